//! Decides when heartbeats in ARP mode leave the address family that a node took for lack of the preferred one. Pure.
//!
//! Nodes exchange heartbeats only within one family. One that starts before its preferred address has come would
//! otherwise stay apart from the others until it restarts.

use std::collections::BTreeMap;

use super::contact::Key;
use super::evidence::Interest;
use vipcast_base::ip_version::IpVersion;

/// Whether the process `own`, which uses the other family and now has an address of the preferred one, should change.
/// `has_successors` is whether one of its Leases names any.
pub fn should_change(own: Key, preferred: IpVersion, interest: &Interest, has_successors: bool) -> bool {
    // A Lease relies on these heartbeats, so they work.
    let is_successor = interest.groups.iter().any(|group| group.rank(own).is_some());
    if has_successors || is_successor {
        return false;
    }

    // A process can be listed once for each election.
    let others = interest.peers.iter().filter(|peer| peer.key != own);
    let families: BTreeMap<Key, IpVersion> = others.map(|peer| (peer.key, IpVersion::of(peer.address.ip()))).collect();
    let with_v6 = families.values().filter(|family| family.is_v6()).count();
    let with_v4 = families.len() - with_v6;
    // Some nodes may never get an IPv6 address, and they must not be left alone.
    if preferred.is_v6() { with_v6 > with_v4 } else { with_v4 > 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::{Contact, Group};

    const OWN: Key = Key([0; 32]);
    const V4: &str = "10.0.0.1:7470";
    const V6: &str = "[2001:db8::1]:7470";

    fn contact(number: u8, address: &str) -> Contact {
        Contact::new(format!("n{number}"), address.parse().unwrap(), Key([number; 32]))
    }

    fn with_peers(addresses: &[&str]) -> Interest {
        let peers = (1..).zip(addresses).map(|(number, address)| contact(number, address)).collect();
        Interest { peers, ..Interest::default() }
    }

    #[test]
    fn a_node_changes_to_ipv4_once_another_uses_it() {
        let changes = |addresses| should_change(OWN, IpVersion::V4, &with_peers(addresses), false);
        assert_eq!([changes(&[V4, V4]), changes(&[V4]), changes(&[V6, V6, V4])], [true; 3]);
        assert_eq!([changes(&[]), changes(&[V6, V6])], [false; 2]);
    }

    #[test]
    fn a_node_changes_to_ipv6_only_if_most_others_use_it() {
        let changes = |addresses| should_change(OWN, IpVersion::V6, &with_peers(addresses), false);
        assert_eq!([changes(&[V6, V6]), changes(&[V6]), changes(&[V6, V6, V4])], [true; 3]);
        assert_eq!([changes(&[]), changes(&[V4, V4]), changes(&[V4, V6])], [false; 3]);
    }

    #[test]
    fn each_other_process_counts_once() {
        let mut interest = with_peers(&[V4, V6]);
        interest.peers.extend([contact(2, V6), contact(0, V6)]);
        assert!(!should_change(OWN, IpVersion::V6, &interest, false));
    }

    #[test]
    fn heartbeats_on_which_a_lease_relies_keep_their_family() {
        let mut interest = with_peers(&[V6, V4]);
        assert!(!should_change(OWN, IpVersion::V4, &interest, true));

        let group = |successor| Group { leader: contact(1, V6), successors: vec![contact(successor, V6)], arp: true };
        interest.groups = vec![group(3)];
        assert!(should_change(OWN, IpVersion::V4, &interest, false));
        interest.groups = vec![group(0)];
        assert!(!should_change(OWN, IpVersion::V4, &interest, false));
    }
}
