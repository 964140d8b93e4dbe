//! The desired state: which VIPs this node should bind and advertise, and until when. Performs no I/O.
//!
//! The configuration and each Service state a [`Claim`] for every address that they need. The election, placement or
//! the health check gives this node a [`Grant`], which says what it may do with a group of claims. [`Facts`] holds all
//! claims and grants, and yields a [`DesiredVip`] for each address, which the announcer makes true.

mod attributes;
mod claim;
mod condition;
mod deadline;
mod desired;
mod facts;
mod grant;
mod lifetimes;
mod masks;
mod peering;
mod retention;
mod role;
mod via;

pub use attributes::{Attributes, PeerHost};
pub use attributes::{FenceAttributes, Preference, RESTING_MED};
pub use claim::{Claim, Nodes};
pub use claim::{Interface, Owner};
pub use condition::NodeHealth;
pub use condition::{Condition, HealthCause, HealthImpairment};
pub use deadline::{Deadline, Deadlines, GrantKey};
#[cfg(any(test, feature = "testing"))]
pub use desired::desired_of;
pub use desired::{Announcement, DesiredVip, VipSet};
pub use facts::{Facts, ServiceClaims, by_address};
pub use grant::{Grant, Tenure};
pub use grant::{Leftovers, WITHDRAW_LEAD};
pub use lifetimes::Lifetimes;
pub use masks::KubeVipMasks;
pub use peering::Peering;
pub use retention::{Retention, RetentionPolicy};
pub use role::{Assignment, Rank, Role, RoleGrant};
pub use via::{Route, Via};

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

/// A virtual IP: announced as a host route, /32 or /128.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vip(IpAddr);

impl Vip {
    /// The VIP of this address.
    #[must_use]
    pub const fn new(address: IpAddr) -> Self {
        Self(address)
    }

    /// Its address.
    #[must_use]
    pub const fn address(self) -> IpAddr {
        self.0
    }

    /// Its host route: /32 or /128.
    #[must_use]
    pub fn network(self) -> IpNetwork {
        IpNetwork::from(self.0)
    }
}

impl fmt::Display for Vip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.network())
    }
}

/// The `namespace/name` of a Lease or Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName(Arc<str>);

impl ObjectName {
    /// The object of this name in this namespace.
    #[must_use]
    pub fn new(namespace: &str, name: &str) -> Self {
        Self(format!("{namespace}/{name}").into())
    }

    /// Its namespace and its name alone.
    #[must_use]
    pub fn parts(&self) -> (&str, &str) {
        self.0.split_once('/').unwrap_or(("", &self.0))
    }

    /// A hash of this name and `other` (FNV-1a) that is the same on every node.
    #[must_use]
    pub fn hash_with(&self, other: &str) -> u64 {
        const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
        const FNV_PRIME: u64 = 0x0100_0000_01b3;
        /// 2^64 divided by the golden ratio, as in Fibonacci hashing.
        const MIX_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

        let bytes = self.0.bytes().chain(" ".bytes()).chain(other.bytes());
        let hash = bytes.fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME));
        // Mix the result, because the last bytes affect few of its bits.
        let folded = hash ^ (hash >> 32);
        // The low bits of a product depend on few bits of its input, so they are dropped.
        folded.wrapping_mul(MIX_MULTIPLIER) >> 8
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different releases must prefer the same holder, and name the same Leases.
    #[test]
    fn the_hash_of_a_name_is_the_same_in_every_build() {
        assert_eq!(ObjectName::new("shop", "web").hash_with("n1"), 0x66_2c2e_7ce7_e18f);
    }
}
