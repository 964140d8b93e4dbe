//! The chains and rules of the load balancer's redirect.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink_packet_netfilter::nftables::InetHookNumber::{LocalIn, LocalOut, PreRouting};

use super::batch::{Batch, ChainType};
use super::expr::{Field, IP_CT_DIR_ORIGINAL, IPPROTO_TCP, Statement, dnat_to_port, in_family, octets, set_tcp_port};
use super::{OUTPUT, PREROUTING};
use vipcast_base::ip_version::IpVersion;

/// Runs before kube-proxy's DNAT changes the destination.
pub(super) const BEFORE_KUBE_PROXY: i32 = libc::NF_IP_PRI_MANGLE;
/// Runs before the `raw`, `mangle` and `filter` priorities.
const BEFORE_HOST_FIREWALL: i32 = libc::NF_IP_PRI_RAW - 10;
/// Runs after the `filter` and `security` priorities, but before IPVS and source NAT, which must see the translated
/// port.
const AFTER_HOST_FIREWALL: i32 = libc::NF_IP_PRI_NAT_SRC - 10;

const BEFORE_FIREWALL_CHAIN: &str = "before-firewall";
const AFTER_FIREWALL_CHAIN: &str = "after-firewall";

const IPPROTO_ICMP: u8 = 1;
const IPPROTO_ICMPV6: u8 = 58;

/// Translates TCP port `from` of `addresses` to port `to`, for remote and local clients.
pub(super) fn redirect(batch: &mut Batch, addresses: &BTreeSet<IpAddr>, from: u16, to: u16) {
    for (chain, hook) in [(PREROUTING, PreRouting), (OUTPUT, LocalOut)] {
        batch.add_chain(chain, ChainType::Nat, hook, BEFORE_KUBE_PROXY);
        for &address in addresses {
            let family = IpVersion::of(address);
            let rule = [
                in_family(family),
                Field::Destination(family).is(&octets(address)),
                is_to_tcp_port(from),
                dnat_to_port(family, to),
            ];
            batch.add_rule(chain, rule);
        }
    }
}

/// Gives redirected packets their original port while they traverse the host firewall's input chains.
///
/// DNAT runs before the input hook, so the firewall would otherwise see the ephemeral port `to`, for which no
/// administrator can write a rule. These rules accept nothing: the firewall's policy for port `from` decides. TPROXY
/// would avoid the translation, but it does not work for packets that arrive on a bridge with `br_netfilter`, which is
/// common on Kubernetes nodes.
pub(super) fn original_port(batch: &mut Batch, from: u16, to: u16) {
    let is_redirected = [
        Field::Direction.is(&[IP_CT_DIR_ORIGINAL]),
        Field::OriginalPort.is(&from.to_be_bytes()),
        Field::TranslatedPort.is(&to.to_be_bytes()),
    ]
    .concat();

    batch.add_chain(BEFORE_FIREWALL_CHAIN, ChainType::Filter, LocalIn, BEFORE_HOST_FIREWALL);
    batch.add_rule(BEFORE_FIREWALL_CHAIN, [is_to_tcp_port(to), is_redirected.clone(), set_tcp_port(from)]);

    batch.add_chain(AFTER_FIREWALL_CHAIN, ChainType::Filter, LocalIn, AFTER_HOST_FIREWALL);
    batch.add_rule(AFTER_FIREWALL_CHAIN, [is_to_tcp_port(from), is_redirected, set_tcp_port(to)]);
}

pub(super) const fn icmp(family: IpVersion) -> u8 {
    match family {
        IpVersion::V4 => IPPROTO_ICMP,
        IpVersion::V6 => IPPROTO_ICMPV6,
    }
}

/// `tcp dport PORT`
fn is_to_tcp_port(port: u16) -> Statement {
    [Field::Protocol.is(&[IPPROTO_TCP]), Field::DestinationPort.is(&port.to_be_bytes())].concat()
}
