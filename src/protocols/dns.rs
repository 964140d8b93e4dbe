//! Host name resolution for the whole program.
//!
//! A name is looked up in the hosts file, then in the cache, then in DNS. `localhost` and this host's name resolve even
//! if none of them lists it. The C library is never used: it would load the modules that `nsswitch.conf` names, which
//! crashes a statically linked program.
//! Changes to the hosts file and to `resolv.conf` take effect without a restart.

mod cache;
mod directory;
mod hosts;
mod local;
mod servers;

use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use tokio::net::TcpStream;

use self::cache::Cache;
pub use self::directory::Directory;
use self::servers::NameServers;
use crate::base::clock::{now, sleep_until};
use crate::base::files;

const HOSTS_FILE: &str = "/etc/hosts";
const RESOLV_CONF: &str = "/etc/resolv.conf";
const HOST_NAME_FILE: &str = "/proc/sys/kernel/hostname";
/// The size limit of `resolv.conf` and the host name file. The hosts file has its own.
const MAX_FILE_SIZE: u64 = 1 << 20;
/// How often watched names are checked. A check sends a query only if the cached answer has expired.
const WATCH_INTERVAL: Duration = Duration::from_secs(3);
/// The first retry delay for a watched name that does not resolve; it doubles up to [`WATCH_INTERVAL`].
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The cache is shared by the whole process, as `resolv.conf` is. It holds no settings, and only saves queries. A
/// handle would have to pass through every client that takes a host name, including public constructors that have no
/// parameter for it.
static CACHE: Cache = Cache::new();

/// Resolves a host name or an IP literal, with or without brackets, to at least one address. IPv4 addresses come first.
/// Takes at most three seconds. The error does not repeat the name.
pub(crate) async fn lookup(host: &str) -> io::Result<Vec<IpAddr>> {
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if let Ok(address) = host.parse() {
        return Ok(vec![address]);
    }
    let mut addresses = match lookup_name(host).await {
        Ok(addresses) => addresses,
        Err(error) => lookup_own_name(host, &error).await.ok_or(error)?,
    };
    addresses.sort_by_key(IpAddr::is_ipv6);
    Ok(addresses)
}

/// Like [`lookup`], with a port. The error names the host.
pub(crate) async fn socket_addrs(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    match lookup(host).await {
        Ok(addresses) => Ok(addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect()),
        Err(error) => Err(io::Error::new(error.kind(), format!("failed to resolve {host}: {error}"))),
    }
}

/// Connects to `HOST:PORT`, trying each address of the host in turn.
pub(crate) async fn connect(target: &str) -> io::Result<TcpStream> {
    if let Ok(address) = target.parse::<SocketAddr>() {
        return TcpStream::connect(address).await;
    }
    let invalid_target =
        || io::Error::new(io::ErrorKind::InvalidInput, format!("invalid address {target:?}; use HOST:PORT"));
    let (host, port) = target.rsplit_once(':').ok_or_else(invalid_target)?;
    let port = port.parse().map_err(|_| invalid_target())?;
    let addresses = socket_addrs(host, port).await?;
    TcpStream::connect(addresses.as_slice()).await
}

/// Resolves `names` periodically and reports each round's results, in the order of `names`. Never returns.
pub(crate) async fn watch(names: &[String], mut report: impl FnMut(Vec<io::Result<Vec<IpAddr>>>)) {
    let mut schedule = WatchSchedule::new();
    loop {
        let started = now();
        let results = join_all(names.iter().map(|name| lookup(name))).await;
        let delay = if results.iter().all(Result::is_ok) { schedule.after_success() } else { schedule.after_failure() };
        report(results);
        sleep_until(started + delay).await;
    }
}

/// The delays between the rounds of [`watch`].
struct WatchSchedule {
    /// The delay after the next failed round.
    retry: Duration,
}

impl WatchSchedule {
    const fn new() -> Self {
        Self { retry: FIRST_RETRY_DELAY }
    }

    const fn after_success(&mut self) -> Duration {
        self.retry = FIRST_RETRY_DELAY;
        WATCH_INTERVAL
    }

    fn after_failure(&mut self) -> Duration {
        let delay = self.retry;
        self.retry = WATCH_INTERVAL.min(delay * 2);
        delay
    }
}

/// Looks up a name in the order that the module comment gives.
async fn lookup_name(name: &str) -> io::Result<Vec<IpAddr>> {
    let owned_name = name.to_owned();
    let from_hosts_file = read_file(HOSTS_FILE, move |path| hosts::find(File::open(path)?, &owned_name)).await?;
    if !from_hosts_file.is_empty() {
        return Ok(from_hosts_file);
    }

    if local::is_localhost(name) {
        return Ok(local::LOOPBACK.into());
    }
    if let Some(cached) = CACHE.get(name, now()) {
        return Ok(cached);
    }

    let resolv_conf = read_text(RESOLV_CONF).await?;
    let servers = NameServers::parse(&resolv_conf)?;
    let answer = servers.query(name).await?;
    CACHE.insert(name, &answer, now());
    Ok(answer.addresses)
}

/// Resolves this host's name after the regular lookup has failed with `error`.
async fn lookup_own_name(name: &str, error: &io::Error) -> Option<Vec<IpAddr>> {
    let host_name = read_text(HOST_NAME_FILE).await.ok()?;
    if !host_name.trim().eq_ignore_ascii_case(name.trim_end_matches('.')) {
        return None;
    }
    // DNS has answered that it does not know the name.
    if error.kind() == io::ErrorKind::NotFound {
        return Some(local::own_addresses());
    }
    // DNS has failed, and may have a record that differs from this host's addresses. Loopback addresses work locally,
    // and a `Directory` ignores them, so it keeps the last record during the outage.
    Some(local::LOOPBACK.into())
}

/// Reads a small text file.
async fn read_text(path: &'static str) -> io::Result<String> {
    let bytes = read_file(path, |path| files::read(path, MAX_FILE_SIZE)).await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Runs `reader` on a blocking thread. A missing file counts as empty.
async fn read_file<T: Default + Send + 'static>(
    path: &'static str,
    reader: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    match tokio::task::spawn_blocking(move || reader(Path::new(path))).await? {
        Ok(content) => Ok(content),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        Err(error) => Err(io::Error::new(error.kind(), format!("failed to read {path}: {error}"))),
    }
}

/// The A and AAAA records of a name.
#[derive(Debug, PartialEq, Eq)]
struct Answer {
    addresses: Vec<IpAddr>,
    /// The lowest TTL of the records, including any CNAME that led to them.
    ttl: Duration,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outage_starts_with_the_first_retry_delay() {
        let mut schedule = WatchSchedule::new();
        for _outage in 0..2 {
            let retries = [(); 5].map(|()| schedule.after_failure().as_millis());
            assert_eq!(retries, [500, 1000, 2000, 3000, 3000]);
            let checks = [(); 3].map(|()| schedule.after_success().as_millis());
            assert_eq!(checks, [3000; 3]);
        }
    }
}
