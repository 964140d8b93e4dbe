//! The matches and verdicts that the relay's sender and receiver share.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use crate::net::firewall::batch::{Batch, KeyType};
use crate::net::firewall::expr::{
    Field, INVALID, IPPROTO_TCP, NEW, Statement, TCP_FIN, TCP_RST, has_state, in_set, octets, verdict,
};
use crate::net::firewall::rules::icmp;
use vipcast_base::ip_version::IpVersion;

/// Conntrack never adopts a connection by a FIN or RST. Other invalid segments are outside the window of a known
/// connection, or their replies bypass conntrack. Another node would reset them.
pub(super) fn unknown_segments() -> [Statement; 2] {
    [has_state(unknown_states()), [has_state(INVALID), Field::TcpFlags.has_any(&[TCP_FIN | TCP_RST])].concat()]
}

/// The states of a segment in the middle of a connection that conntrack does not know.
pub(super) fn unknown_states() -> u32 {
    let setting = std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_tcp_loose");
    if setting.is_ok_and(|text| text.trim() == "0") { NEW | INVALID } else { NEW }
}

/// Matches the `destinations` of one family. `None` if there are none.
pub(super) fn is_for_any(
    batch: &mut Batch,
    family: IpVersion,
    destinations: &BTreeSet<SocketAddr>,
) -> Option<Statement> {
    let mut of_family = destinations.iter().filter(|to| IpVersion::of(to.ip()) == family).peekable();
    of_family.peek()?;
    let keys = of_family.map(|to| [&octets(to.ip())[..], &to.port().to_be_bytes(), &[0; 2]].concat());
    let set = batch.add_anonymous_set(KeyType::socket_address(family), keys);
    Some(in_set(&[Field::Destination(family), Field::DestinationPort], &set))
}

/// Like [`is_for_any`], for any port and protocol.
pub(super) fn is_for_address(
    batch: &mut Batch,
    family: IpVersion,
    destinations: &BTreeSet<SocketAddr>,
) -> Option<Statement> {
    is_among(batch, family, Field::Destination(family), &addresses(destinations))
}

/// Matches if `field` is one of the `addresses` of this family. `None` if there are none.
pub(super) fn is_among(
    batch: &mut Batch,
    family: IpVersion,
    field: Field,
    addresses: &BTreeSet<IpAddr>,
) -> Option<Statement> {
    let mut of_family = addresses.iter().copied().filter(|address| IpVersion::of(*address) == family).peekable();
    of_family.peek()?;
    let set = batch.add_anonymous_set(KeyType::address(family), of_family.map(octets));
    Some(in_set(&[field], &set))
}

pub(super) fn addresses(destinations: &BTreeSet<SocketAddr>) -> BTreeSet<IpAddr> {
    destinations.iter().map(SocketAddr::ip).collect()
}

pub(super) fn is_icmp(family: IpVersion, kind: u8) -> Statement {
    [Field::Protocol.is(&[icmp(family)]), Field::IcmpType.is(&[kind])].concat()
}

/// Matches "fragmentation needed" (RFC 1191) or "packet too big" (RFC 8201).
pub(super) fn is_too_big(family: IpVersion) -> Statement {
    const UNREACHABLE: u8 = 3;
    const FRAGMENTATION_NEEDED: u8 = 4;
    const PACKET_TOO_BIG: u8 = 2;
    match family {
        IpVersion::V4 => [is_icmp(family, UNREACHABLE), Field::IcmpCode.is(&[FRAGMENTATION_NEEDED])].concat(),
        IpVersion::V6 => is_icmp(family, PACKET_TOO_BIG),
    }
}

pub(super) fn is_not_tcp() -> Statement {
    Field::Protocol.is_not(&[IPPROTO_TCP])
}

pub(super) fn accept() -> Statement {
    verdict(libc::NF_ACCEPT)
}

pub(super) fn discard() -> Statement {
    verdict(libc::NF_DROP)
}
