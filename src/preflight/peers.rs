//! Preflight checks of BGP peers: reachability, AS number, and sessions of other speakers on this host.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::{Check, Verdict};
use crate::announce::{backends, speaker};
use crate::bgp::{Error, PeerSettings, Reach, SpeakerConfig, reach};
use crate::clock::now;
use crate::config::{Config, Connect};
use crate::net::{Identity, router_id};

/// How long a router may take to answer a SYN.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long GoBGP rejects connections after an aborted one, such as that of a previous check.
const IDLE: Duration = Duration::from_secs(5);

pub(super) async fn look(config: &Config) -> Vec<Check> {
    if !config.bgp.is_on {
        return Vec::new();
    }
    if config.bgp.peers.is_empty() {
        let text = "not checked, because a provider supplies the peers at run time";
        return vec![Check::unknown("peers", text)];
    }
    let mut checks = vec![identity(config).await];
    let sessions = sessions();
    let id = config.bgp.router_id.unwrap_or(Ipv4Addr::LOCALHOST);
    let speaker = speaker::settings(config, id);
    let (speaker, sessions) = (&speaker, &sessions);
    let one = |peer: &PeerSettings| {
        let peer = peer.clone();
        async move {
            let check = format!("peer {}", peer.name());
            let at = peer.host.address().map(|address| SocketAddr::new(address, peer.port));
            // Match both outgoing and incoming connections.
            let is_it = |session: &&Session| {
                let is_ours = session.local == speaker.listen_port;
                at.is_some_and(|at| session.remote == at || (is_ours && session.remote.ip() == at.ip()))
            };
            match sessions.iter().find(is_it) {
                Some(session) => taken(check, &session.owner),
                None => dial(check, &peer, speaker).await,
            }
        }
    };
    checks.extend(judge(join_all(speaker.peers.iter().map(one)).await));
    checks
}

/// The result of checking one peer.
struct PeerCheck {
    check: Check,
    reachability: Reachability,
}

/// Whether this node can have a session with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reachability {
    Usable,
    /// The peer does not answer or does not know this node, like the router of another rack.
    Unreachable,
    /// The peer was not probed, or has another problem.
    Other,
}

/// Unreachable peers are only a warning if another peer is usable, because all racks may share one peer list.
fn judge(peers: Vec<PeerCheck>) -> Vec<Check> {
    let has_usable = peers.iter().any(|peer| peer.reachability == Reachability::Usable);
    let judged = |PeerCheck { mut check, reachability }| {
        if has_usable && reachability == Reachability::Unreachable {
            let remedy = check.remedy.map(|remedy| format!("; otherwise {remedy}")).unwrap_or_default();
            check.remedy = Some(format!("ignore this if the router serves another rack{remedy}"));
            check.verdict = Verdict::Warning;
        }
        check
    };
    peers.into_iter().map(judged).collect()
}

async fn identity(config: &Config) -> Check {
    let name = "router ID";
    if let Some(id) = config.bgp.router_id {
        return Check::good(name, id.to_string());
    }
    let peers: Vec<IpAddr> = config.bgp.peers.iter().filter_map(|peer| peer.host.address()).collect();
    let all = match backends::addresses(config).await {
        Ok(addresses) => addresses.all().await.unwrap_or_default(),
        Err(_) => Default::default(),
    };
    match router_id(Identity::find(&peers, &all, &config.vip_addresses())) {
        Some(id) => Check::good(name, format!("{id}, derived from the node's addresses")),
        None => Check::wrong(name, "this host has neither an IPv4 nor a global IPv6 address")
            .remedy("set --bgpRouterID (bgp_routerid)"),
    }
}

fn taken(check: String, owner: &str) -> PeerCheck {
    let check = match owner {
        "vipcast" => Check::good(check, "has a session with the running vipcast; not probed"),
        "kube-vip" => Check::warning(check, "has a session with the running kube-vip; not probed")
            .remedy("stop kube-vip before starting vipcast: a router accepts one session per address pair"),
        owner => Check::wrong(check, format!("already has a session with {owner} on this host; not probed")).remedy(
            "a router accepts one session per address pair, and MetalLB, Calico or Cilium may hold it: use another \
             --sourceIP or another peer",
        ),
    };
    let reachability = if check.verdict == Verdict::Wrong { Reachability::Other } else { Reachability::Usable };
    PeerCheck { check, reachability }
}

async fn dial(check: String, peer: &PeerSettings, speaker: &SpeakerConfig) -> PeerCheck {
    let unknown = |why| PeerCheck { check: Check::unknown(&check, why), reachability: Reachability::Other };
    if peer.host.address().is_none() {
        return unknown("unnumbered peer, discovered at run time");
    }
    if peer.connect == Connect::Passive {
        return unknown("passive peer, which connects once vipcast is running");
    }
    let end = now() + IDLE;
    let reached = loop {
        match reach(peer, speaker, TIMEOUT).await {
            Ok(Reach::Closes) if now() < end => sleep(Duration::from_secs(1)).await,
            reached => break reached,
        }
    };
    let is_unreachable = matches!(
        reached,
        Ok(Reach::Closes | Reach::Rejects(_) | Reach::Refused | Reach::Silent | Reach::OutOfReach | Reach::Failed(_))
    );
    let check = describe(check, peer, reached);
    let reachability = match check.verdict {
        Verdict::Good => Reachability::Usable,
        _ if is_unreachable => Reachability::Unreachable,
        _ => Reachability::Other,
    };
    PeerCheck { check, reachability }
}

fn describe(check: String, peer: &PeerSettings, reached: Result<Reach, Error>) -> Check {
    match reached {
        Ok(Reach::Answers { asn: Some(asn), .. }) if peer.asn.is_some_and(|expected| expected != asn) => {
            Check::wrong(check, format!("is in AS {asn}, not {}", peer.asn.unwrap_or_default()))
                .remedy("correct --peerAS, or the second field of --bgppeers")
        }
        Ok(Reach::Answers { from, asn: Some(asn) }) => {
            Check::good(check, format!("is reachable from {}, and is in AS {asn}", from.ip()))
        }
        Ok(Reach::Answers { from, asn: None }) => Check::good(check, format!("is reachable from {}", from.ip())),
        Ok(Reach::Rejects(why)) => Check::wrong(check, format!("rejected the session: {why}"))
            .remedy("configure this node as a neighbour on the router, and check the router's log"),
        Ok(Reach::Closes) => Check::wrong(check, "accepted the connection and closed it immediately").remedy(
            "configure this node as a neighbour on the router; if it is one, retry in a minute, because some routers \
             hold down a failed session",
        ),
        Ok(Reach::OutOfReach) => Check::wrong(check, "is not directly connected, and multihop is off (TTL 1)")
            .remedy("set --multihop, or the peer's fourth field in --bgppeers to true"),
        Ok(Reach::Refused) => Check::wrong(check, "connection refused")
            .remedy("configure this node as a neighbour on the router, or correct the port"),
        Ok(Reach::Silent) if peer.password.is_some() => {
            Check::wrong(check, format!("connection timed out after {} s", TIMEOUT.as_secs())).remedy(
                "check the TCP-MD5 password on the router and any firewall in between; `vipcast status` shows the \
                 cause once vipcast is running",
            )
        }
        Ok(Reach::Silent) => Check::wrong(check, format!("connection timed out after {} s", TIMEOUT.as_secs()))
            .remedy("check that the router is up, is not filtered, and does not require a TCP-MD5 password"),
        Ok(Reach::Failed(why)) => Check::wrong(check, format!("cannot be reached: {why}")),
        Err(error) => Check::wrong(check, format!("failed to {error}")),
    }
}

/// An established TCP connection of this host.
struct Session {
    /// The local port.
    local: u16,
    remote: SocketAddr,
    /// The process's name.
    owner: String,
}

fn sessions() -> Vec<Session> {
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let established: Vec<(u16, SocketAddr, u64)> =
        tables.iter().flat_map(|table| table.lines().filter_map(connection)).collect();
    if established.is_empty() {
        return Vec::new();
    }
    let owners = owners();
    let owner = |inode| owners.get(&inode).cloned().unwrap_or_else(|| "another process".to_owned());
    established.into_iter().map(|(local, remote, inode)| Session { local, remote, owner: owner(inode) }).collect()
}

/// Parses an established connection in `/proc/net/tcp` into local port, remote address and socket inode.
fn connection(line: &str) -> Option<(u16, SocketAddr, u64)> {
    const ESTABLISHED: &str = "01";
    let words: Vec<&str> = line.split_whitespace().collect();
    let (local, remote, state, inode) = (words.get(1)?, words.get(2)?, words.get(3)?, words.get(9)?);
    (*state == ESTABLISHED).then_some(())?;
    let (address, port) = remote.split_once(':')?;
    let number = |port| u16::from_str_radix(port, 16).ok();
    let local = number(local.rsplit_once(':')?.1)?;
    Some((local, SocketAddr::new(in_hex(address)?, number(port)?), inode.parse().ok()?))
}

/// An address as the kernel prints it: 32-bit words in the host's byte order.
fn in_hex(text: &str) -> Option<IpAddr> {
    let word = |at: usize| Some(u32::from_str_radix(text.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    match text.len() {
        8 => Some(IpAddr::V4(Ipv4Addr::from(word(0)?))),
        32 => {
            let words = [word(0)?, word(8)?, word(16)?, word(24)?];
            let octets: [u8; 16] = words.concat().try_into().ok()?;
            let v6 = Ipv6Addr::from(octets);
            Some(v6.to_ipv4_mapped().map_or(IpAddr::V6(v6), IpAddr::V4))
        }
        _ => None,
    }
}

/// Maps socket inodes to process names, for the processes that this user may inspect.
fn owners() -> BTreeMap<u64, String> {
    let mut owners = BTreeMap::new();
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Ok(files) = fs::read_dir(process.path().join("fd")) else { continue };
        let inodes = files.flatten().filter_map(|file| socket_inode(&fs::read_link(file.path()).ok()?));
        let inodes: Vec<u64> = inodes.collect();
        if inodes.is_empty() {
            continue;
        }
        let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default().trim().to_owned();
        owners.extend(inodes.into_iter().map(|inode| (inode, name.clone())));
    }
    owners
}

fn socket_inode(link: &Path) -> Option<u64> {
    link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn reads_the_kernels_table_of_connections() {
        let head = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode";
        let up = "   1: 0B004D0A:A0E6 01004D0A:00B3 01 00000000:00000000 02:000A8B6C 00000000     0        0 41235 2";
        let syn = up.replace(" 01 ", " 02 ");
        assert_eq!(
            [head, up, &syn].map(connection),
            [None, Some((41190, "10.77.0.1:179".parse().unwrap(), 41235)), None]
        );
        let address = |text: &str| Some(text.parse::<IpAddr>().unwrap());
        assert_eq!(in_hex("B80D0120000000000000000001000000"), address("2001:db8::1"));
        assert_eq!(in_hex("0000000000000000FFFF00000100000A"), address("10.0.0.1"));
        assert_eq!(in_hex("0A"), None);
        assert_eq!(socket_inode(Path::new("socket:[41235]")), Some(41235));
        assert_eq!(socket_inode(Path::new("/dev/null")), None);
    }
}
