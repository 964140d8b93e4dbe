//! The kernel state that sends replies out of the interface on which the request arrived.
//!
//! ```text
//! request ─► DNAT ─► nftables marks it and its connection ─► rp_filter finds the interface's table ─► pod or socket
//! reply ───► nftables copies the connection's mark ────────► a policy rule selects that table ──────► gateway
//! ```
//!
//! The nftables table disappears with the process. Rules and routes do not, but have no effect without it.
//!
//! Each such interface is a [`Network`]. It claims a [`Slot`], which gives it a packet mark, a routing table and rule
//! priorities that no other interface or vipcast process on this host uses.

mod gateways;
mod pass;
mod routes;
mod rules;
mod slot;
mod valid_mark;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use rtnetlink::sys::protocols::NETLINK_ROUTE;

pub use self::gateways::{DefaultRoute, default_routes};
use self::pass::SyncPass;
use self::routes::synchronize_routes;
use self::rules::synchronize_rules;
use self::slot::Claim;
pub(super) use self::slot::Slot;
use self::valid_mark::synchronize_valid_mark;
use super::netlink::Socket;
use super::{Firewall, MarkMask, StepError};
use vipcast_base::ip_version::IpVersion;

/// What the kernel needs for the nftables rules, as shown in errors.
const NFTABLES: &str = "to be Linux 5.12 or later, with the modules nf_tables, nft_ct and nft_fib_inet";

/// This process's part of the kernel state. All methods block.
#[derive(Debug)]
pub struct ReturnPath {
    mask: MarkMask,
    /// The slot of each network, by interface index.
    claims: BTreeMap<u32, Claim>,
    /// `None` while no network has a slot.
    marking: Option<Marking>,
    /// The interfaces on which a vipcast process has turned `src_valid_mark` on.
    changed_interfaces: BTreeSet<String>,
}

impl ReturnPath {
    pub const fn new(mask: MarkMask) -> Self {
        Self { mask, claims: BTreeMap::new(), marking: None, changed_interfaces: BTreeSet::new() }
    }

    /// Makes the kernel state match `networks`, and removes what exited processes have left. An error on one network
    /// does not affect the others.
    pub fn apply(&mut self, networks: &[Network], vips: &BTreeSet<IpAddr>) -> Vec<StepError> {
        let mut errors = Vec::new();
        let slots = self.claim_slots(networks, &mut errors);
        if let Err(error) = self.apply_routing(&slots, &mut errors) {
            errors.push(error);
        }
        if let Err(error) = self.apply_marking(slots, vips) {
            errors.push(StepError::of("install the nftables rules", NFTABLES)(error));
        }
        errors
    }

    /// Releases the slots of former networks, and claims one for each new network. Returns the networks that have one.
    fn claim_slots(&mut self, networks: &[Network], errors: &mut Vec<StepError>) -> Vec<(Slot, Network)> {
        self.claims.retain(|index, _| networks.iter().any(|network| network.index == *index));

        let mut slots = Vec::new();
        for network in networks {
            let claim = match self.claims.remove(&network.index) {
                Some(claim) => Ok(claim),
                None => Claim::first_free(self.mask),
            };
            match claim {
                Ok(claim) => {
                    slots.push((claim.slot(), network.clone()));
                    self.claims.insert(network.index, claim);
                }
                Err(error) => {
                    errors.push(StepError::routing(format!("reserve a packet mark for {}", network.name))(error))
                }
            }
        }
        slots
    }

    /// Synchronizes routes, rules and `src_valid_mark`. A failed change goes to `errors`; a failed listing ends the
    /// attempt.
    fn apply_routing(&mut self, networks: &[(Slot, Network)], errors: &mut Vec<StepError>) -> Result<(), StepError> {
        let socket = Socket::open(NETLINK_ROUTE).map_err(StepError::routing("open a netlink socket"))?;
        let mut sync = SyncPass { socket, errors, own_slots: networks.iter().map(|(slot, _)| *slot).collect() };
        synchronize_routes(&mut sync, networks)?;
        synchronize_rules(&mut sync, self.mask, networks)?;
        synchronize_valid_mark(&mut sync, networks, &mut self.changed_interfaces)
    }

    /// Installs, updates or removes the nftables table.
    fn apply_marking(&mut self, networks: Vec<(Slot, Network)>, vips: &BTreeSet<IpAddr>) -> io::Result<()> {
        if networks.is_empty() {
            // Dropping the firewall removes its table.
            self.marking = None;
            return Ok(());
        }

        match &mut self.marking {
            Some(marking) if marking.networks == networks && marking.vips == *vips => {}
            Some(marking) => {
                marking.firewall.mark_return_path(self.mask, &networks, vips)?;
                marking.networks = networks;
                marking.vips = vips.clone();
            }
            None => {
                let mut firewall = Firewall::new()?;
                firewall.mark_return_path(self.mask, &networks, vips)?;
                self.marking = Some(Marking { firewall, networks, vips: vips.clone() });
            }
        }
        Ok(())
    }
}

/// An interface whose replies need policy routing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Network {
    pub index: u32,
    pub name: String,
    /// The next hop for each IP version that has one. A point-to-point link needs no address.
    pub gateways: BTreeMap<IpVersion, Option<IpAddr>>,
}

/// The nftables table and what it was built from.
#[derive(Debug)]
struct Marking {
    firewall: Firewall,
    networks: Vec<(Slot, Network)>,
    vips: BTreeSet<IpAddr>,
}

#[cfg(test)]
mod tests;
