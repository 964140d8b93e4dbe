//! Starts the changes that lead each address to its target: a first assignment, an offer to another node, or a release.
//!
//! `targets` has chosen the target, the node that should own the address. Each change is a new phase of the address's
//! entry, which the owner has to acknowledge.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::super::demand::{Demand, History};
use super::super::plan::{Entry, Node, Phase};
use super::targets::{Target, Targets};
use super::{Planner, Round, SPREAD_WINDOW};
use vipcast_base::message::Message;

/// Lower than any term.
const NO_PREVIOUS_TERM: u64 = 0;

impl Planner {
    /// Releases the addresses that have no target.
    pub(super) fn release_untargeted(&mut self, round: &Round<'_>, targets: &Targets<'_>) {
        let now = round.inputs.at.now;
        for &address in &round.visited {
            // The timer is reset unless the address still awaits its release.
            let ineligible_since = self.ineligible_since.remove(&address);
            if targets.nodes.contains_key(&address) {
                continue;
            }
            let Some(entry) = self.cache.ledger.entries().get(&address).cloned() else { continue };

            let should_release = match targets.without_node.get(&address) {
                Some(reason) => {
                    let Some(grace) = reason.grace() else { continue };
                    let since = ineligible_since.unwrap_or(now);
                    self.ineligible_since.insert(address, since);
                    self.poll_address_deadline(now, address, since + grace)
                }
                // No Service requests it any more.
                None => true,
            };
            if should_release && !entry.is_releasing() {
                let phase = Phase::Releasing { since: round.revision };
                self.cache.ledger.put(address, Some(Entry { phase, ..entry }));
            }
        }
    }

    /// Steers the addresses that the plan has room for. A plan that outgrew its annotation could never be stored, and
    /// so could not release any address either.
    pub(super) fn steer_all(&mut self, round: &mut Round<'_>, targets: BTreeMap<IpAddr, Target<'_>>) {
        let mut sizes = self.cache.ledger.sizes().clone();
        // Entries that have just lost their owner keep their room, because they may return to the plan in this round.
        for address in round.orphans.keys() {
            sizes.add(*address);
        }

        for (address, Target { node, demand }) in targets {
            let has_reserved_room =
                self.cache.ledger.entries().contains_key(&address) || round.orphans.contains_key(&address);
            if !has_reserved_room {
                if !sizes.has_room(address) {
                    let reason = Message::new(
                        format!("{address} waits for room in the placement plan"),
                        "release other addresses",
                    );
                    round.unserved.insert(demand.service.clone(), reason);
                    // Any change of the plan may make room, so every round tries again.
                    self.cache.load_dependent.insert(address);
                    continue;
                }
                sizes.add(address);
            }
            self.steer(round, address, node, demand);
        }
    }

    /// Starts or redirects the change that gives `address` to `node`.
    fn steer(&mut self, round: &Round<'_>, address: IpAddr, node: Node, demand: &Demand) {
        let since = round.revision;
        let current_entry = self.cache.ledger.entries().get(&address);
        let orphaned_entry = round.orphans.get(&address);
        let entry = match (current_entry, orphaned_entry) {
            // The address is already headed for `node`, or its release has to complete first.
            (Some(entry), _) if entry.destination().is_none_or(|destination| *destination == node) => return,
            // The address was offered to another node. The offer is withdrawn, and the owner starts a new term.
            (Some(entry), _) if entry.owner == node => round.reassign(entry, node, Phase::Starting { since }),
            // The owner has to agree before the address moves.
            (Some(entry), _) => Entry { phase: Phase::Offered { since, to: node }, ..entry.clone() },
            // The previous owner is gone, so the new one starts at once.
            (None, Some(orphan)) => {
                // Only a first placement is spread to nodes that join later.
                self.spread_until.put(address, None);
                let mut entry = round.reassign(orphan, node, Phase::Starting { since });
                // Another host may have taken a released address.
                let was_released = orphan.is_releasing();
                if self.uses_arp && was_released && demand.history == History::New {
                    entry.needs_probe = true;
                }
                entry
            }
            (None, None) => self.start_first_owner(round, address, node, demand),
        };

        self.cache.ledger.put(address, Some(entry));
    }

    /// Starts the spread window of an address without a previous owner, and returns its first entry.
    fn start_first_owner(&mut self, round: &Round<'_>, address: IpAddr, node: Node, demand: &Demand) -> Entry {
        let now = round.inputs.at.now;
        self.spread_until.put(address, Some(now + SPREAD_WINDOW));

        let may_have_legacy_owner = self.may_have_legacy_owner(now);
        // An address that may be in use by the cluster is not probed, because its previous owner would answer.
        let is_new = match demand.history {
            History::New => true,
            History::Served => false,
            History::Unknown => !may_have_legacy_owner,
        };
        // The address may have had an owner until this round, or at any earlier time.
        let released_term = round.stored.entries.get(&address).map(|entry| entry.term);
        let previous_term = released_term.or(round.stored.removed_term).unwrap_or(NO_PREVIOUS_TERM);
        let phase = Phase::Starting { since: round.revision };
        Entry {
            owner: node,
            term: round.next_term(previous_term),
            fence: round.fences.at_rest(),
            needs_probe: self.uses_arp && is_new,
            phase,
        }
    }
}
