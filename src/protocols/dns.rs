//! Host name resolution for the whole program.
//!
//! A name is looked up in the hosts file, then in the cache, then in DNS. `localhost` and this host's name resolve even
//! if none of them lists it. The C library is never used: it would load the modules that `nsswitch.conf` names, which
//! crashes a statically linked program.
//! Changes to the hosts file and to `resolv.conf` take effect without a restart.
//!
//! [`name_servers`] sends the queries.

mod name_servers;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::slice;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use tokio::net::TcpStream;

use self::name_servers::NameServers;
use vipcast_base::time::Instant;
use vipcast_host::net::source_towards;
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::files;

const HOSTS_FILE: &str = "/etc/hosts";
const RESOLV_CONF: &str = "/etc/resolv.conf";
const HOST_NAME_FILE: &str = "/proc/sys/kernel/hostname";
/// The size limit of `resolv.conf` and the host name file. The hosts file has its own.
const MAX_FILE_SIZE: u64 = 1 << 20;
/// Files with block lists have several megabytes. The rest of a larger file is ignored.
const MAX_SIZE: u64 = 16 << 20;
/// How often watched names are checked. A check sends a query only if the cached answer has expired.
const WATCH_INTERVAL: Duration = Duration::from_secs(3);
/// The first retry delay for a watched name that does not resolve; it doubles up to [`WATCH_INTERVAL`].
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Bounds how long two nodes can disagree about a VIP whose record has changed.
const MAX_TTL: Duration = Duration::from_secs(30);
/// The route lookup needs a port, although nothing is sent to it.
const PROBE_PORT: u16 = 53;
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
/// Documentation addresses, which only a default route matches.
const DEFAULT_ROUTE_TARGETS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1)), IpAddr::V6(Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1))];

/// The cache is shared by the whole process, as `resolv.conf` is. It holds no settings, and only saves queries. A
/// handle would have to pass through every client that takes a host name, including public constructors that have no
/// parameter for it.
static CACHE: Cache = Cache::new();

/// Resolves a host name or an IP literal, with or without brackets, to at least one address. IPv4 addresses come first.
/// Takes at most three seconds. The error does not repeat the name.
pub async fn lookup(host: &str) -> io::Result<Vec<IpAddr>> {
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
pub async fn socket_addrs(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    match lookup(host).await {
        Ok(addresses) => Ok(addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect()),
        Err(error) => Err(io::Error::new(error.kind(), format!("failed to resolve {host}: {error}"))),
    }
}

/// Connects to `HOST:PORT`, trying each address of the host in turn.
pub async fn connect(target: &str) -> io::Result<TcpStream> {
    if let Ok(address) = target.parse::<SocketAddr>() {
        return TcpStream::connect(address).await;
    }
    let invalid_target =
        || io::Error::new(ErrorKind::InvalidInput, format!("invalid address {target:?}; use HOST:PORT"));
    let (host, port) = target.rsplit_once(':').ok_or_else(invalid_target)?;
    let port = port.parse().map_err(|_| invalid_target())?;
    let addresses = socket_addrs(host, port).await?;
    TcpStream::connect(addresses.as_slice()).await
}

/// Resolves `names` periodically and reports each round's results, in the order of `names`. Never returns.
pub async fn watch(names: &[String], mut report: impl FnMut(Vec<io::Result<Vec<IpAddr>>>)) {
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

/// Addresses by host name. Clones share their contents.
#[derive(Clone, Debug, Default)]
pub struct Directory(Arc<Mutex<BTreeMap<String, Vec<IpAddr>>>>);

impl Directory {
    /// The last known addresses of a host name or IP literal; empty if the name has never resolved.
    #[must_use]
    pub fn of(&self, host: &str) -> Vec<IpAddr> {
        match host.parse::<IpAddr>() {
            Ok(address) => vec![address.to_canonical()],
            Err(_) => self.0.lock().unwrap_or_else(PoisonError::into_inner).get(host).cloned().unwrap_or_default(),
        }
    }

    /// Keeps the names among `hosts` current and calls `on_lookup` after each lookup. Returns only if there are none.
    pub async fn follow(&self, hosts: Vec<String>, on_lookup: impl Fn()) {
        let names = host_names(&hosts);
        let on_lookup = &on_lookup;
        // One watch per name, so that a name that times out does not delay the others.
        let watches = names.iter().map(|name| {
            watch(slice::from_ref(name), move |results| {
                let addresses = results.into_iter().filter_map(Result::ok).flatten().collect();
                self.store(name, addresses);
                on_lookup();
            })
        });
        join_all(watches).await;
    }

    /// Resolves the names among `hosts` once.
    pub async fn look_up(&self, hosts: &[String]) {
        let lookups = host_names(hosts).into_iter().map(|name: String| async move {
            let addresses = lookup(&name).await.unwrap_or_default();
            self.store(&name, addresses);
        });
        join_all(lookups).await;
    }

    /// Replaces the addresses of `name`. If the lookup failed or found only loopback addresses, the previous ones stay.
    fn store(&self, name: &str, addresses: Vec<IpAddr>) {
        // Debian maps a host's own name to 127.0.1.1, which other hosts cannot reach.
        let addresses: Vec<IpAddr> =
            addresses.iter().map(IpAddr::to_canonical).filter(|ip| !ip.is_loopback()).collect();
        if !addresses.is_empty() {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), addresses);
        }
    }
}

/// The hosts that are not IP literals.
fn host_names(hosts: &[String]) -> Vec<String> {
    hosts.iter().filter(|host| host.parse::<IpAddr>().is_err()).cloned().collect()
}

/// Looks up a name in the order that the module comment gives.
async fn lookup_name(name: &str) -> io::Result<Vec<IpAddr>> {
    let owned_name = name.to_owned();
    let from_hosts_file = read_file(HOSTS_FILE, move |path| find_in_hosts(File::open(path)?, &owned_name)).await?;
    if !from_hosts_file.is_empty() {
        return Ok(from_hosts_file);
    }

    if is_localhost(name) {
        return Ok(LOOPBACK.into());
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
    if error.kind() == ErrorKind::NotFound {
        return Some(own_addresses());
    }
    // DNS has failed, and may have a record that differs from this host's addresses. Loopback addresses work locally,
    // and a `Directory` ignores them, so it keeps the last record during the outage.
    Some(LOOPBACK.into())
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
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        Err(error) => Err(io::Error::new(error.kind(), format!("failed to read {path}: {error}"))),
    }
}

/// The addresses of all lines that list `name`, ignoring case and a trailing dot.
///
/// As in glibc and Go, an entry overrides DNS for both address families. hickory would still query DNS for the family
/// that the file does not list, and would wait for it while DNS is down.
fn find_in_hosts(file: impl Read, name: &str) -> io::Result<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    let mut line_start = 0;
    // The extra byte shows whether the last line ends at the limit or continues beyond it.
    for line in BufReader::new(file.take(MAX_SIZE + 1)).split(b'\n') {
        let line = line?;
        let line_end = line_start + line.len() as u64;
        // A truncated line could match the wrong name: `api.lab.example` might be cut to `api.lab`.
        if line_end > MAX_SIZE {
            break;
        }
        line_start = line_end + 1;
        if let Some(address) = address_in(&String::from_utf8_lossy(&line), name) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

/// The address of a line, if the line lists `name`.
fn address_in(line: &str, name: &str) -> Option<IpAddr> {
    let mut fields = line.split('#').next()?.split_whitespace();
    let address = fields.next()?.parse().ok()?;
    let matches = |entry: &str| entry.trim_end_matches('.').eq_ignore_ascii_case(name.trim_end_matches('.'));
    if fields.any(matches) { Some(address) } else { None }
}

/// Whether a name always means the loopback addresses (RFC 6761 §6.3).
fn is_localhost(name: &str) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let name = name.strip_suffix(".localdomain").unwrap_or(&name);
    name == "localhost" || name.ends_with(".localhost")
}

/// The source addresses of the default routes, or the loopback addresses if there is no such route.
fn own_addresses() -> Vec<IpAddr> {
    let sources =
        DEFAULT_ROUTE_TARGETS.into_iter().filter_map(|target| source_towards(SocketAddr::new(target, PROBE_PORT)));
    let addresses: Vec<IpAddr> = sources.map(|source| source.ip()).collect();
    if addresses.is_empty() { LOOPBACK.into() } else { addresses }
}

/// Addresses and their expiry, by name. It is shared by all name servers, so a hit never waits for a dead one.
struct Cache(Mutex<BTreeMap<String, Entry>>);

impl Cache {
    const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    fn get(&self, name: &str, now: Instant) -> Option<Vec<IpAddr>> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|_, entry| now < entry.expiry);
        entries.get(name).map(|entry| entry.addresses.clone())
    }

    fn insert(&self, name: &str, answer: &Answer, now: Instant) {
        let entry = Entry { addresses: answer.addresses.clone(), expiry: now + answer.ttl.min(MAX_TTL) };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), entry);
    }
}

struct Entry {
    addresses: Vec<IpAddr>,
    expiry: Instant,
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
    use vipcast_host::namespace::{ip, isolate};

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

    #[test]
    fn an_answer_expires_after_its_ttl_or_the_maximum() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        for (ttl, expiry) in [(0, 0), (7, 7), (3600, 30)] {
            let cache = Cache::new();
            let answer = Answer { addresses: vec![[10, 0, 0, 1].into()], ttl: Duration::from_secs(ttl) };
            cache.insert("api", &answer, at(0));
            assert_eq!((0..100).find(|second| cache.get("api", at(*second)).is_none()), Some(expiry));
        }
    }

    #[test]
    fn names_and_aliases_match_but_comments_do_not() {
        let file = "10.0.0.1\tAPI.lab cp_1 # old\r\n#10.0.0.2 api.lab\nbroken api.lab\nfd00::1 api.lab.\n";
        let found = ["api.lab", "api.lab.", "cp_1", "api", "old"]
            .map(|name| format!("{:?}", find_in_hosts(file.as_bytes(), name).unwrap()));
        assert_eq!(found, ["[10.0.0.1, fd00::1]", "[10.0.0.1, fd00::1]", "[10.0.0.1]", "[]", "[]"]);
    }

    #[test]
    fn an_entry_after_a_large_block_list_is_found() {
        let file = "0.0.0.0 blocked.example\n".repeat(50_000) + "10.0.0.1 api";
        assert_eq!(find_in_hosts(file.as_bytes(), "api").unwrap(), [IpAddr::from([10, 0, 0, 1])]);
    }

    /// Looks up `api` in a file that starts with a long comment, so that the limit falls between `before` and `after`.
    fn find_at_limit(before: &str, after: &str) -> Vec<IpAddr> {
        let comment = io::repeat(b'#').take(MAX_SIZE - before.len() as u64);
        find_in_hosts(comment.chain(before.as_bytes()).chain(after.as_bytes()), "api").unwrap()
    }

    #[test]
    fn a_line_that_crosses_the_size_limit_is_ignored() {
        let addresses = find_at_limit("\n10.0.0.1 api\n10.0.0.2 api", ".example\n");
        assert_eq!(addresses, [IpAddr::from([10, 0, 0, 1])]);
    }

    #[test]
    fn a_line_that_ends_at_the_size_limit_is_used() {
        for after in ["", "\n10.0.0.2 api\n"] {
            assert_eq!(find_at_limit("\n10.0.0.1 api", after), [IpAddr::from([10, 0, 0, 1])], "{after:?}");
        }
    }

    #[test]
    fn only_the_localhost_domain_is_reserved() {
        for name in ["localhost", "LocalHost.", "api.localhost", "localhost.localdomain"] {
            assert!(is_localhost(name), "{name}");
        }
        for name in ["notlocalhost", "localhost.example", "n1.localdomain", ""] {
            assert!(!is_localhost(name), "{name}");
        }
    }

    fn ips<const N: usize>(texts: [&str; N]) -> Vec<IpAddr> {
        texts.map(|text| text.parse().unwrap()).into()
    }

    #[tokio::test]
    async fn addresses_and_the_localhost_domain_need_no_name_server() {
        assert_eq!(lookup("[fd00::1]").await.unwrap(), ips(["fd00::1"]));
        assert_eq!(lookup("api.localhost").await.unwrap(), LOOPBACK);
        assert_eq!(socket_addrs("10.0.0.1", 80).await.unwrap(), [SocketAddr::from(([10, 0, 0, 1], 80))]);
        for target in ["api.localhost", "api.localhost:http"] {
            assert_eq!(connect(target).await.unwrap_err().kind(), ErrorKind::InvalidInput, "{target}");
        }
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let end = listener.local_addr().unwrap();
        assert_eq!(connect(&format!("api.localhost:{}", end.port())).await.unwrap().peer_addr().unwrap(), end);
    }

    #[test]
    fn a_directory_keeps_the_last_addresses_that_other_hosts_can_reach() {
        let directory = Directory::default();
        for (answer, expected) in [
            (ips(["127.0.1.1"]), ips([])),
            (ips(["::1", "::ffff:10.0.0.1"]), ips(["10.0.0.1"])),
            (ips([]), ips(["10.0.0.1"])),
            (ips(["10.0.0.2"]), ips(["10.0.0.2"])),
        ] {
            directory.store("n1", answer);
            assert_eq!(directory.of("n1"), expected);
        }
        assert_eq!(directory.of("::ffff:10.0.0.3"), ips(["10.0.0.3"]));
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_own_name_has_the_addresses_of_the_node_only_if_dns_does_not_know_it() {
        isolate();
        ip("link add eth0 up type bridge");
        ip("address add 10.0.0.1/24 dev eth0");
        ip("route add default via 10.0.0.254");
        let name = std::fs::read_to_string(HOST_NAME_FILE).unwrap().trim().to_uppercase();
        assert_eq!(lookup_own_name(&name, &ErrorKind::NotFound.into()).await, Some(ips(["10.0.0.1"])));
        assert_eq!(lookup_own_name(&name, &ErrorKind::Other.into()).await, Some(LOOPBACK.into()));
        assert_eq!(lookup_own_name(&format!("x{name}"), &ErrorKind::NotFound.into()).await, None);
    }

    /// The TTL of the mock servers' records, in seconds.
    pub(super) const TTL: u32 = 7;

    pub(super) fn answer(host: u8) -> Answer {
        Answer { addresses: vec![[10, 0, 0, host].into()], ttl: Duration::from_secs(TTL.into()) }
    }
}
