//! How processes address and identify each other. These values are published in Leases.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};

use super::rack::Rack;
use vipcast_base::time::Instant;

/// The maximum number of successors. The leader and one successor then form a majority, and so do both successors.
pub(super) const MAX_SUCCESSORS: usize = 2;
/// The maximum number of addresses of one process. A missed heartbeat is repeated on every pair of addresses.
pub const MAX_ADDRESSES: usize = 4;

/// The X25519 public key of a process. A restarted process has a new key, so it is not bound by the acknowledgements of
/// its predecessor, which it cannot remember.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Key(pub [u8; 32]);

impl From<Key> for String {
    fn from(key: Key) -> Self {
        STANDARD_NO_PAD.encode(key.0)
    }
}

impl TryFrom<String> for Key {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = STANDARD_NO_PAD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or("expected 32 bytes in Base64")
    }
}

/// Where a process receives heartbeats.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Contact {
    pub node: String,
    /// The only address that older releases use.
    pub address: SocketAddr,
    pub key: Key,
    /// The further addresses of a node with several links or an address on `lo`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_addresses: Vec<SocketAddr>,
    /// Where the node is attached to the fabric, so that leaders can choose successors in other racks.
    #[serde(default, skip_serializing_if = "Rack::is_unknown")]
    pub rack: Rack,
    /// The process's report about the uplink of a rack. It is set only while some rack may have lost its uplink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uplink: Option<Uplink>,
    /// Whether the process reaches neither its gateway nor another node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_path_lost: bool,
}

impl Contact {
    pub fn new(node: String, address: SocketAddr, key: Key) -> Self {
        Self {
            node,
            address,
            key,
            other_addresses: Vec::new(),
            rack: Rack::default(),
            uplink: None,
            is_path_lost: false,
        }
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        let others = self.other_addresses.iter().copied();
        std::iter::once(self.address).chain(others).take(MAX_ADDRESSES).collect()
    }

    pub const fn rack(&self) -> &Rack {
        &self.rack
    }

    /// The part that a [`Group`] repeats: only what is needed to exchange heartbeats.
    pub(super) fn for_group(&self) -> Self {
        let other_addresses = self.other_addresses.clone();
        Self { other_addresses, ..Self::new(self.node.clone(), self.address, self.key) }
    }

    /// Whether the process reports that it reaches no other rack.
    pub const fn has_lost_uplink(&self) -> bool {
        matches!(self.uplink, Some(Uplink::Lost(_)))
    }
}

/// What a process reports while a rack may have lost its uplink.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Uplink {
    /// It reaches no other rack.
    Lost(LossId),
    /// It reaches a third rack, but not those that report these losses.
    Confirms(BTreeSet<LossId>),
}

/// Identifies one loss, so that the confirmation in a failed node's Lease does not apply to a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LossId(u64);

impl LossId {
    /// Identifies a loss by the time at which it began. Clocks start at boot, so the same microsecond on two nodes is
    /// unlikely.
    pub(super) fn new(began: Instant) -> Self {
        Self(u64::try_from(began.since_boot().as_micros()).unwrap_or(u64::MAX))
    }
}

/// A leader and the nodes that may take over from it before its lease expires.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Group {
    pub(crate) leader: Contact,
    /// In order of succession.
    pub successors: Vec<Contact>,
    /// Whether the leader's kernel answers ARP and NDP for its VIPs after the process has died.
    pub(crate) arp: bool,
}

impl Group {
    /// The position of `key` among the successors. `None` in a group with more successors than this release can query.
    pub(crate) fn rank(&self, key: Key) -> Option<usize> {
        if self.successors.len() > MAX_SUCCESSORS {
            return None;
        }
        self.successors.iter().position(|successor| successor.key == key)
    }

    /// The successor other than `key`.
    pub(crate) fn other(&self, key: Key) -> Option<&Contact> {
        self.successors.iter().find(|successor| successor.key != key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: &str =
        r#"{"node":"n1","address":"10.0.0.1:7470","key":"BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc"}"#;

    #[test]
    fn new_fields_only_extend_the_released_format() {
        let plain = Contact::new("n1".to_owned(), "10.0.0.1:7470".parse().unwrap(), Key([7; 32]));
        assert_eq!(serde_json::from_str::<Contact>(RELEASED).unwrap(), plain);
        assert_eq!(serde_json::to_string(&plain).unwrap(), RELEASED);

        let full = Contact {
            other_addresses: vec!["10.9.0.1:7470".parse().unwrap()],
            rack: Rack { router_as: [65101].into(), subnets: [([10, 0, 0, 0].into(), 24)].into() },
            uplink: Some(Uplink::Lost(LossId(5))),
            ..plain
        };
        let added = r#","otherAddresses":["10.9.0.1:7470"],"rack":{"routerAs":[65101],"subnets":[["10.0.0.0",24]]},"uplink":{"lost":5}}"#;
        let text = serde_json::to_string(&full).unwrap();
        assert_eq!(text, RELEASED.replace('}', added));
        assert_eq!(serde_json::from_str::<Contact>(&text).unwrap(), full);
    }
}
