//! How long an address stays bound after its route has ended.
//!
//! Routers keep sending traffic until they have applied the withdrawal, or have learned that the route is gone. A node
//! that can serve therefore *retains* the address. That is no ownership: nothing is advertised, and no election waits.

use ipnetwork::IpNetwork;

use super::{Claim, Facts, Interface, Owner, Via, Vip};

/// How long addresses are retained, from the shortest to the longest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Retention {
    /// The node cannot serve, or does not use BGP alone.
    #[default]
    Off,
    /// Routers have acknowledged the withdrawal, and need a moment to apply it.
    Brief,
    /// A session has ended with routes, which routers may still use.
    UntilSynced,
}

/// The retention that this node's health and sessions call for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetentionPolicy {
    pub control_plane: Retention,
    pub services: Retention,
    /// The node's subnets. The kernel answers ARP and NDP for an address in one of them, so none is retained.
    pub subnets: Vec<IpNetwork>,
}

impl RetentionPolicy {
    fn of_claim(&self, claim: &Claim) -> Retention {
        if claim.interface == Interface::None || claim.via != Via::Configured {
            return Retention::Off;
        }
        match claim.owner {
            Owner::ControlPlane => self.control_plane,
            Owner::Service(_) => self.services,
        }
    }
}

impl Facts {
    /// How long this address is retained. One without a claim is not.
    pub fn retention_of(&self, vip: Vip) -> Retention {
        let is_on_link = self.retention.subnets.iter().any(|subnet| subnet.contains(vip.address()));
        if self.is_leaving || is_on_link {
            return Retention::Off;
        }
        self.claims_of(vip).map(|claim| self.retention.of_claim(claim)).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vip::{Nodes, ObjectName, by_address};

    #[test]
    fn only_a_bound_routed_address_outside_the_subnets_is_retained_and_not_at_shutdown() {
        let vip = Vip::new([192, 0, 2, 1].into());
        let retention = |claim: &Claim, edit: fn(&mut Facts)| {
            let subnets = vec!["198.51.100.0/24".parse().unwrap()];
            let retention =
                RetentionPolicy { control_plane: Retention::UntilSynced, services: Retention::Brief, subnets };
            let mut facts = Facts { services: by_address([claim.clone()]), retention, ..Facts::default() };
            edit(&mut facts);
            facts.retention_of(vip)
        };
        let claim = Claim::new(vip, Nodes::All);
        let of_service = Claim { owner: Owner::Service(ObjectName::new("shop", "web")), ..claim.clone() };
        assert_eq!([&claim, &of_service].map(|it| retention(it, |_| {})), [Retention::UntilSynced, Retention::Brief]);

        let exceptions = [
            retention(&Claim { interface: Interface::None, ..claim.clone() }, |_| {}),
            retention(&Claim { via: Via::Lan([].into()), ..claim.clone() }, |_| {}),
            retention(&claim, |facts| facts.is_leaving = true),
            retention(&claim, |facts| facts.retention.subnets.push("192.0.2.9/24".parse().unwrap())),
            retention(&claim, |facts| facts.services.clear()),
        ];
        assert_eq!(exceptions, [Retention::Off; 5]);
    }
}
