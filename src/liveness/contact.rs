//! How processes address and identify each other. These values are published in Leases.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};

/// The maximum number of successors. With the leader, one promise is a majority and so are two expired ones.
pub(super) const MAX_SUCCESSORS: usize = 2;

/// The X25519 public key of a process. A restarted process has a new key, so it never forgets a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Key(pub(crate) [u8; 32]);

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
pub(crate) struct Contact {
    pub(crate) node: String,
    pub(crate) address: SocketAddr,
    pub(crate) key: Key,
}

/// A leader and the nodes that may take over from it before its lease expires.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Group {
    pub(crate) leader: Contact,
    /// In order of succession.
    pub(crate) successors: Vec<Contact>,
    /// Whether the leader's kernel answers ARP and NDP for its VIPs after the process has died.
    pub(crate) arp: bool,
}

impl Group {
    /// The position of `key` among the successors. A larger group than this release can poll has none.
    pub(crate) fn rank(&self, key: Key) -> Option<usize> {
        self.successors.iter().position(|one| one.key == key).filter(|_| self.successors.len() <= MAX_SUCCESSORS)
    }

    /// The successor other than `key`.
    pub(crate) fn other(&self, key: Key) -> Option<&Contact> {
        self.successors.iter().find(|one| one.key != key)
    }
}
