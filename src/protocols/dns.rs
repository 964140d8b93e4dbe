//! Host name resolution for the whole program.
//!
//! A name is looked up in the hosts file, then in the cache, then in DNS. `localhost` and this host's name resolve even
//! if none of them lists it. The C library is never used: it would load the modules that `nsswitch.conf` names, which
//! crashes a statically linked program.
//! Changes to the hosts file and to `resolv.conf` take effect without a restart.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::path::Path;
use std::slice;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use hickory_resolver::Resolver;
use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::Name;
use hickory_resolver::system_conf::parse_resolv_conf;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::base::clock::{now, sleep_until};
use crate::base::files;
use crate::base::time::Instant;
use crate::host::net::source_towards;

const HOSTS_FILE: &str = "/etc/hosts";
const RESOLV_CONF: &str = "/etc/resolv.conf";
const HOST_NAME_FILE: &str = "/proc/sys/kernel/hostname";
/// The size limit of `resolv.conf` and the host name file. The hosts file has its own.
const MAX_FILE_SIZE: u64 = 1 << 20;
/// How often watched names are checked. A check sends a query only if the cached answer has expired.
const WATCH_INTERVAL: Duration = Duration::from_secs(3);
/// The first retry delay for a watched name that does not resolve; it doubles up to [`WATCH_INTERVAL`].
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Bounds how long two nodes can disagree about a VIP whose record has changed.
const MAX_TTL: Duration = Duration::from_secs(30);
/// The route lookup needs a port, although nothing is sent to it.
const PROBE_PORT: u16 = 53;
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
/// The timeout for one record type of one name. It is shorter than [`SERVER_TIMEOUT`], so that a server that drops AAAA
/// queries still yields its A records.
const QUERY_TIMEOUT: Duration = Duration::from_millis(2000);
/// The timeout for one server, including all search domains.
const SERVER_TIMEOUT: Duration = Duration::from_millis(2200);
/// `MAXNS` in resolv.conf(5).
const MAX_SERVERS: usize = 3;
const PORT: u16 = 53;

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
        || io::Error::new(ErrorKind::InvalidInput, format!("invalid address {target:?}; use HOST:PORT"));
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

/// The A and AAAA records of a name.
#[derive(Debug, PartialEq, Eq)]
struct Answer {
    addresses: Vec<IpAddr>,
    /// The lowest TTL of the records, including any CNAME that led to them.
    ttl: Duration,
}

/// Addresses and their expiry, by name. It is shared by all name servers, so a hit never waits for a dead one.
struct Cache(Mutex<BTreeMap<String, Entry>>);

struct Entry {
    addresses: Vec<IpAddr>,
    expiry: Instant,
}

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

// Looks up a name in the hosts file.
//
// As in glibc and Go, an entry overrides DNS for both address families. hickory would still query DNS for the family
// that the file does not list, and would wait for it while DNS is down.

/// Files with block lists have several megabytes. The rest of a larger file is ignored.
const MAX_SIZE: u64 = 16 << 20;

/// The addresses of all lines that list `name`, ignoring case and a trailing dot.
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

/// Documentation addresses, which only a default route matches.
const DEFAULT_ROUTE_TARGETS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1)), IpAddr::V6(Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1))];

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

// Queries the name servers of `resolv.conf` in order, with failover.
//
// Each server gets its own hickory resolver. hickory's server pool either races the servers, which lets a public
// fallback server override an internal zone, or spends the whole timeout on a first server that drops packets.

/// How long a server has to answer before the next one is queried too.
const FAILOVER_DELAY: Duration = Duration::from_millis(400);

/// The contents of `resolv.conf`.
struct NameServers {
    servers: Vec<NameServerConfig>,
    search: Vec<Name>,
    options: ResolverOpts,
}

impl NameServers {
    fn parse(resolv_conf: &str) -> io::Result<Self> {
        // hickory provides only the search list and the options, but rejects a file without a name server.
        let (config, mut options) = parse_resolv_conf(format!("nameserver 127.0.0.1\n{resolv_conf}"))
            .map_err(|error| io::Error::other(format!("cannot use {RESOLV_CONF}: {error}")))?;
        let (local_domain, mut search, _) = config.into_parts();

        // resolv.conf(5): the local domain is the default search list, not an addition to it.
        if search.is_empty() {
            search.extend(local_domain);
        }

        let mut servers: Vec<_> = resolv_conf.lines().filter_map(parse_name_server).take(MAX_SERVERS).collect();
        // resolv.conf(5): the default is the name server on the local machine.
        if servers.is_empty() {
            servers.push(NameServerConfig::udp_and_tcp(Ipv4Addr::LOCALHOST.into()));
        }

        // Failover, caching and the hosts file are handled outside hickory.
        options.timeout = QUERY_TIMEOUT;
        options.attempts = 0;
        options.cache_size = 0;
        options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
        options.use_hosts_file = ResolveHosts::Never;

        // hickory's own choice of source port could fall into the NodePort range or on a BFD port.
        options.os_port_selection = true;
        Ok(Self { servers, search, options })
    }

    /// Returns the first answer that has addresses. After a negative answer no further server is queried, but pending
    /// queries may still succeed.
    async fn query(&self, name: &str) -> io::Result<Answer> {
        let name = Name::from_ascii(name).map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
        let mut unqueried_servers = self.servers.iter();
        let mut pending_queries = FuturesUnordered::new();
        let mut has_negative_answer = false;
        let mut failures = Vec::new();

        loop {
            if !has_negative_answer && let Some(server) = unqueried_servers.next() {
                let query = timeout(SERVER_TIMEOUT, self.query_server(server, name.clone()));
                pending_queries.push(async move { (server.ip, query.await.unwrap_or(Err(NetError::Timeout))) });
            }

            // The next server is queried after the delay, or as soon as a query fails.
            let Ok(response) = timeout(FAILOVER_DELAY, pending_queries.next()).await else { continue };
            match response {
                Some((_, Ok(answer))) => return Ok(answer),
                Some((server, Err(error))) if error.is_no_records_found() => {
                    has_negative_answer = true;
                    failures.push(format!("name server {server}: no such host"));
                }
                Some((server, Err(error))) => failures.push(format!("name server {server}: {error}")),
                // No query is pending, and no further server is to be queried.
                None => break,
            }
        }

        // Keep the text independent of response order, because callers log an error again when its text changes.
        failures.sort_unstable();
        let kind = if has_negative_answer { ErrorKind::NotFound } else { ErrorKind::Other };
        Err(io::Error::new(kind, failures.join(", ")))
    }

    async fn query_server(&self, server: &NameServerConfig, name: Name) -> Result<Answer, NetError> {
        let config = ResolverConfig::from_parts(None, self.search.clone(), vec![server.clone()]);
        let builder = Resolver::builder_with_config(config, TokioRuntimeProvider::default());
        let resolver = builder.with_options(self.options.clone()).build()?;
        let lookup = resolver.lookup_ip(name).await?;
        let addresses: Vec<_> = lookup.iter().collect();
        let lowest_ttl = lookup.as_lookup().answers().iter().map(|record| record.ttl).min();
        match lowest_ttl {
            Some(ttl) if !addresses.is_empty() => Ok(Answer { addresses, ttl: Duration::from_secs(ttl.into()) }),
            _ => Err(NetError::Message("the response contains no address")),
        }
    }
}

/// Parses a `nameserver` line. hickory has no place for the zone of a link-local address, so the connections to such a
/// server are bound to an address on its link.
fn parse_name_server(line: &str) -> Option<NameServerConfig> {
    let mut fields = line.split(['#', ';']).next()?.split_whitespace();
    if fields.next()? != "nameserver" {
        return None;
    }

    // The field is `ADDRESS` or `ADDRESS%ZONE`.
    let mut parts = fields.next()?.split('%');
    let ip: IpAddr = parts.next()?.parse().ok()?;
    let zone_index = parts.next().and_then(interface_index);

    let mut server = NameServerConfig::udp_and_tcp(ip);
    if let (IpAddr::V6(address), Some(index)) = (ip, zone_index) {
        let source = source_towards(SocketAddrV6::new(address, PORT, 0, index).into());
        for connection in &mut server.connections {
            connection.bind_addr = source;
        }
    }
    Some(server)
}

/// A zone is the index or the name of an interface (RFC 4007 §11.2).
fn interface_index(zone: &str) -> Option<u32> {
    if let Ok(index) = zone.parse() {
        return Some(index);
    }
    let socket = UdpSocket::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))).ok()?;
    rustix::net::netdevice::name_to_index(&socket, zone).ok()
}

#[cfg(test)]
mod tests {
    use hickory_resolver::proto::op::{Message, OpCode, ResponseCode};
    use hickory_resolver::proto::rr::rdata::A;
    use hickory_resolver::proto::rr::{RData, Record, RecordType};
    use tokio::net::UdpSocket;

    use super::tests::Mock::{Drops, Fails, Serves, Slow};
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

    /// The TTL of the mock servers' records, in seconds.
    const TTL: u32 = 7;

    /// The behaviour of a mock name server.
    #[derive(Clone, Copy)]
    enum Mock {
        /// Resolves `cp_1.lab.test` to 10.0.0.N.
        Serves(u8),
        /// The same, after the failover delay.
        Slow(u8),
        Fails(ResponseCode),
        Drops,
    }

    async fn serve(socket: UdpSocket, mock: Mock) {
        if let Slow(_) = mock {
            tokio::time::sleep(FAILOVER_DELAY * 2).await;
        }
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let query = request.queries[0].clone();
            let mut response = Message::response(request.metadata.id, OpCode::Query);
            match mock {
                Drops => continue,
                Fails(code) => response.metadata.response_code = code,
                _ if query.name().to_ascii() != "cp_1.lab.test." => {
                    response.metadata.response_code = ResponseCode::NXDomain;
                }
                Serves(host) | Slow(host) if query.query_type() == RecordType::A => {
                    response.add_answer(Record::from_rdata(
                        query.name().clone(),
                        TTL,
                        RData::A(A::new(10, 0, 0, host)),
                    ));
                }
                Serves(_) | Slow(_) => {}
            }
            response.add_query(query);
            socket.send_to(&response.to_vec().unwrap(), client).await.unwrap();
        }
    }

    async fn query(mocks: &[Mock], name: &str) -> Result<Answer, String> {
        let text = "nameserver 127.0.0.1\n".repeat(mocks.len()) + "search other.test lab.test\noptions unknown\n";
        let mut servers = NameServers::parse(&text).unwrap();
        for (server, mock) in servers.servers.iter_mut().zip(mocks) {
            let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            *server = NameServerConfig::udp(server.ip);
            server.connections[0].port = socket.local_addr().unwrap().port();
            tokio::spawn(serve(socket, *mock));
        }
        servers.query(name).await.map_err(|error| error.to_string())
    }

    fn answer(host: u8) -> Answer {
        Answer { addresses: vec![[10, 0, 0, host].into()], ttl: Duration::from_secs(TTL.into()) }
    }

    #[tokio::test]
    async fn search_domains_apply_to_relative_names_only() {
        for name in ["cp_1", "cp_1.lab.test", "cp_1.lab.test."] {
            assert_eq!(query(&[Serves(1)], name).await, Ok(answer(1)), "{name}");
        }
        assert_eq!(query(&[Serves(1)], "cp_1.").await.unwrap_err(), "name server 127.0.0.1: no such host");
    }

    #[test]
    fn invalid_lines_are_skipped_and_the_default_server_is_local() {
        let servers =
            |text| NameServers::parse(text).unwrap().servers.iter().map(|server| server.ip).collect::<Vec<_>>();
        assert_eq!(servers(""), [IpAddr::from(Ipv4Addr::LOCALHOST)]);
        let text =
            "#nameserver 10.0.0.9\nnameserver\nnameserver dns\n nameserver 10.0.0.1;old\nnameserver fe80::1%no-such.7";
        assert_eq!(servers(text), ["10.0.0.1", "fe80::1"].map(|text| text.parse::<IpAddr>().unwrap()));
    }

    #[tokio::test]
    async fn failed_servers_are_skipped() {
        for failed in [Drops, Fails(ResponseCode::ServFail), Fails(ResponseCode::Refused)] {
            assert_eq!(query(&[failed, failed, Serves(3)], "cp_1").await, Ok(answer(3)));
        }
    }

    #[tokio::test]
    async fn a_fallback_server_cannot_deny_a_name_of_a_slow_first_server() {
        assert_eq!(query(&[Slow(1), Fails(ResponseCode::NXDomain)], "cp_1").await, Ok(answer(1)));
    }

    #[tokio::test]
    async fn a_timeout_names_the_server() {
        assert_eq!(query(&[Drops], "cp_1").await.unwrap_err(), "name server 127.0.0.1: request timed out");
    }
}
