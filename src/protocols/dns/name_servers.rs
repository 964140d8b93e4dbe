//! Queries the name servers of `resolv.conf` in order, with failover.
//!
//! Each server gets its own hickory resolver. hickory's server pool either races the servers, which lets a public
//! fallback server override an internal zone, or spends the whole timeout on a first server that drops packets.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use hickory_resolver::Resolver;
use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::Name;
use hickory_resolver::system_conf::parse_resolv_conf;
use tokio::time::timeout;

use super::{Answer, RESOLV_CONF};
use vipcast_host::net::source_towards;

/// How long a server has to answer before the next one is queried too.
const FAILOVER_DELAY: Duration = Duration::from_millis(400);
/// The timeout for one record type of one name. It is shorter than [`SERVER_TIMEOUT`], so that a server that drops AAAA
/// queries still yields its A records.
const QUERY_TIMEOUT: Duration = Duration::from_millis(2000);
/// The timeout for one server, including all search domains.
const SERVER_TIMEOUT: Duration = Duration::from_millis(2200);
/// `MAXNS` in resolv.conf(5).
const MAX_SERVERS: usize = 3;
const PORT: u16 = 53;

/// The contents of `resolv.conf`.
pub(super) struct NameServers {
    servers: Vec<NameServerConfig>,
    search: Vec<Name>,
    options: ResolverOpts,
}

impl NameServers {
    pub(super) fn parse(resolv_conf: &str) -> io::Result<Self> {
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
    pub(super) async fn query(&self, name: &str) -> io::Result<Answer> {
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
    use crate::dns::tests::{TTL, answer};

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

    #[test]
    fn three_servers_are_used_from_ports_of_the_kernel_and_a_search_list_replaces_the_domain() {
        let servers = NameServers::parse(&("nameserver 10.0.0.1\n".repeat(4) + "domain a.test\n")).unwrap();
        assert_eq!((servers.servers.len(), servers.options.os_port_selection), (3, true));
        let search = |servers: NameServers| {
            Vec::from_iter(servers.search.iter().map(|name| name.to_ascii().trim_end_matches('.').to_owned()))
        };
        assert_eq!(search(servers), ["a.test"]);
        assert_eq!(search(NameServers::parse("domain a.test\nsearch b.test\n").unwrap()), ["b.test"]);
    }
}
