//! Validates the settings of the member election, in which the nodes replicate the lease among themselves and need
//! neither Kubernetes nor etcd.
//!
//! It uses the options of kube-vip's former Raft election: `--localPeer` is this node, and `--remotePeers` are the
//! others. Configurations of that time had no election type, so these options alone can select it.

use std::net::IpAddr;
use std::path::PathBuf;

use super::reader::{Invalid, Reader, Validated};
use super::{enabled, metal};
use crate::options::{ARP_TAKE, ELECTION_TYPE, LEADER_ELECTION, LOCAL_PEER, MEMBER_KEY, REMOTE_PEERS, START_AS_LEADER};
use crate::scalar::{decimal, is_host_name, listed, without_brackets};
use crate::{MemberConfig, MembersConfig, Origin};

/// The value of the election type option that selects the member election.
const ELECTION_TYPE_MEMBERS: &str = "members";

/// Whether the member election is selected, explicitly or by a legacy kube-vip configuration.
pub(super) fn is_selected(reader: &Reader<'_>) -> bool {
    if reader.text(&ELECTION_TYPE) == Some(ELECTION_TYPE_MEMBERS) {
        return true;
    }
    reader.is_default(&ELECTION_TYPE) && is_implied(reader) && !enabled::is_single_node(reader)
}

/// Whether members are listed without another election or routing mode, which implies one LAN. `vip_localpeer` alone
/// does not count, because kube-vip's generator also wrote it for Kubernetes elections.
pub(super) fn is_implied(reader: &Reader<'_>) -> bool {
    // `--startAsLeader` belongs to the member election, so with it the variable counts after all.
    let is_from_variable = matches!(reader.raw.get(&LOCAL_PEER).origin, Origin::Variable(_));
    let is_generated = is_from_variable && !enabled::is_on(reader, &START_AS_LEADER);
    let has_local_peer = reader.text(&LOCAL_PEER).is_some() && !is_generated;
    let has_members = has_local_peer || reader.text(&REMOTE_PEERS).is_some();

    let has_routing_mode = enabled::has_bgp(reader) || enabled::has_table(reader) || metal::is_eip(reader);
    has_members && !has_routing_mode && !enabled::is_on(reader, &LEADER_ELECTION)
}

/// Reports member options that are ignored.
pub(super) fn report_unused(reader: &mut Reader<'_>) {
    let type_option = reader.name(&ELECTION_TYPE);
    let reason = if enabled::uses_election(reader) {
        "another lease store is configured"
    } else {
        "leader election is disabled"
    };
    let has_remote_peers = !reader.is_default(&REMOTE_PEERS);

    for spec in [&LOCAL_PEER, &REMOTE_PEERS, &MEMBER_KEY, &START_AS_LEADER] {
        let text = (format!("is ignored: {reason}"), format!("set {type_option} members to use the member election"));
        // `--startAsLeader=false` is the default, and asks for nothing.
        let is_turned_off = reader.text(spec) == Some("false");
        if reader.is_default(spec) || is_turned_off {
            continue;
        }
        // kube-vip's generator wrote `vip_localpeer` for every kind of election, so alone it is no sign of intent.
        if spec.is_one_of(&[&LOCAL_PEER]) && !has_remote_peers {
            reader.note(spec, text);
        } else {
            reader.warn(spec, text);
        }
    }
}

/// The member configuration.
pub(super) fn parse_members(reader: &mut Reader<'_>) -> Validated<MembersConfig> {
    let starts_as_leader = reader.switch(&START_AS_LEADER);
    let Some(text) = reader.text(&LOCAL_PEER) else {
        return reader.reject(
            &LOCAL_PEER,
            "is required for the member election; expected a value such as server1:10.0.0.1:10000",
        );
    };

    let own = match parse_member(text) {
        Some(member) => Ok(member),
        None => reader.reject(
            &LOCAL_PEER,
            format!("{text:?} is not a valid member; expected a value such as server1:10.0.0.1:10000"),
        ),
    };

    let others = parse_remote_members(reader, own.as_ref().ok())?;
    report_cluster_size(reader, others.len() + 1);
    if !others.is_empty() && reader.text(&MEMBER_KEY).is_none() {
        let cause = "not set, so election traffic is unauthenticated, and any pod on a member can take part in it";
        let remedy = "generate a key with `openssl rand -hex 32`, and give all members the same key file";
        reader.warn(&MEMBER_KEY, (cause, remedy));
    }
    if matches!(starts_as_leader, Ok(true)) && enabled::is_on(reader, &ARP_TAKE) {
        let text =
            format!("does not serve before the first quorum, because {} disables the probe", reader.name(&ARP_TAKE));
        reader.note(&START_AS_LEADER, text);
    }
    Ok(MembersConfig {
        own: own?,
        others,
        leads: starts_as_leader?,
        key_file: reader.text(&MEMBER_KEY).map(PathBuf::from),
    })
}

/// Reports a cluster size with poor fault tolerance. `size` includes this node.
fn report_cluster_size(reader: &mut Reader<'_>, size: usize) {
    match size {
        1 => reader.warn(&REMOTE_PEERS, "lists no other member, so this node always owns the VIPs"),
        2 => reader.warn(
            &REMOTE_PEERS,
            ("a two-member cluster loses quorum and the VIP if either member fails", "add a third member"),
        ),
        _ if size.is_multiple_of(2) => {
            let text = format!(
                "the cluster has {size} members, which tolerates no more failures than one fewer; use an odd number"
            );
            reader.note(&REMOTE_PEERS, text);
        }
        // An odd number of three or more.
        _ => {}
    }
}

/// The other members.
fn parse_remote_members(reader: &mut Reader<'_>, own: Option<&MemberConfig>) -> Validated<Vec<MemberConfig>> {
    let mut others = Vec::new();
    let mut is_valid = true;
    for text in listed(reader.text(&REMOTE_PEERS).unwrap_or_default()) {
        let member = parse_member(text);
        // The list may include this node, so that all nodes can share it.
        if let (Some(own), Some(member)) = (own, &member)
            && has_same_address(own, member)
        {
            continue;
        }
        match check_remote_member(member, own, &others) {
            Ok(member) => others.push(member),
            Err(reason) => {
                reader.error(&REMOTE_PEERS, format!("{text:?} {reason}"));
                is_valid = false;
            }
        }
    }
    if is_valid { Ok(others) } else { Err(Invalid) }
}

/// Checks a member against this node and the earlier members. `member` is `None` if its text could not be parsed.
fn check_remote_member(
    member: Option<MemberConfig>,
    own: Option<&MemberConfig>,
    earlier: &[MemberConfig],
) -> Result<MemberConfig, &'static str> {
    let member = member.ok_or("is not a valid member; expected a value such as server2:10.0.0.2:10000")?;
    if earlier.iter().chain(own).any(|other| is_duplicate(other, &member)) {
        return Err("duplicates another member's name or address");
    }
    // Members identify each other by source address, which fails across families.
    if own.is_some_and(|own| families_differ(own, &member)) {
        return Err("and --localPeer use different address families; use one family for all members");
    }
    Ok(member)
}

fn has_same_address(a: &MemberConfig, b: &MemberConfig) -> bool {
    a.host == b.host && a.port == b.port
}

fn is_duplicate(a: &MemberConfig, b: &MemberConfig) -> bool {
    a.id == b.id || has_same_address(a, b)
}

fn families_differ(a: &MemberConfig, b: &MemberConfig) -> bool {
    match (is_ipv4(a), is_ipv4(b)) {
        (Some(a), Some(b)) => a != b,
        _ => false,
    }
}

/// Whether the member's address is IPv4. `None` for a host name, which may resolve to both families.
fn is_ipv4(member: &MemberConfig) -> Option<bool> {
    member.host.parse::<IpAddr>().ok().map(|address| address.to_canonical().is_ipv4())
}

/// Parses `ID:HOST:PORT`. Brackets around an IPv6 address are optional.
fn parse_member(text: &str) -> Option<MemberConfig> {
    let (id, address) = text.split_once(':')?;
    let (host, port) = address.rsplit_once(':')?;
    let host = without_brackets(host);
    let is_host = host.parse::<IpAddr>().is_ok() || is_host_name(host);
    let port = u16::try_from(decimal(port)?).ok()?;
    if id.is_empty() || !is_host || port == 0 {
        return None;
    }
    Some(MemberConfig { id: id.to_owned(), host: host.to_owned(), port })
}
