//! Derives from the plan which addresses this node serves. Each is a *duty*.
//!
//! A duty begins when the plan assigns the address to this node's current epoch. It can outlast that assignment: in a
//! planned move the old owner serves until its successor has announced, so that clients see no gap. Only changed
//! entries are evaluated.
//!
//! An *epoch* is one uninterrupted membership of the node, and ends when its member Lease is revoked.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use super::plan::{Entry, Phase, Plan};
use super::report::Epoch;
use crate::session::overlap_end;
use vipcast_base::keyed::Map;
use vipcast_base::schedule::Schedule;
use vipcast_base::time::Instant;
use vipcast_base::vip::{FenceAttributes, Tenure};

/// How long a node that agreed to yield keeps serving if it never learns that its successor has started.
const HANDOVER_LIMIT: Duration = Duration::from_secs(10);

/// How this node serves one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Duty {
    /// The term of the assignment. It increases with each owner.
    pub term: u64,
    /// The attributes of the route.
    pub fence: FenceAttributes,
    /// Whether the address is probed for conflicts first, defended, or yielded to a successor.
    pub tenure: Tenure,
    /// When the duty ends even if the node keeps renewing its Lease.
    pub limit: Option<Instant>,
    /// When this node began to serve the address in this term.
    pub since: Instant,
}

impl Duty {
    /// The same duty, ending by `limit` at the latest.
    fn with_limit(self, limit: Instant) -> Self {
        Self { limit: Some(self.limit.map_or(limit, |current| current.min(limit))), ..self }
    }

    /// What remains of the duty once the plan's `entry` no longer assigns the address to `node` for good.
    fn wind_down(self, now: Instant, entry: Option<&Entry>, node: &str, is_api_down: bool) -> Option<Self> {
        let Some(entry) = entry else { return self.keep_if_ending() };
        if *entry.owner == *node {
            return match entry.phase {
                // The successor's route may beat only the entry's attributes.
                Phase::Offered { .. } => Self { fence: entry.fence, ..self }.await_successor(now, is_api_down),
                // No successor follows, so there is nothing to overlap with.
                Phase::Releasing { .. } => None,
                // The assignment is to an earlier epoch of this node.
                Phase::Starting { .. } | Phase::Settled | Phase::Moving { .. } => self.keep_if_ending(),
            };
        }

        let is_successor_starting = matches!(&entry.phase, Phase::Moving { from, .. } if **from == *node);
        if is_successor_starting {
            self.await_successor(now, is_api_down)
        } else if self.tenure == Tenure::Ending {
            // The successor has confirmed its announcement.
            Some(self.with_limit(overlap_end(now)))
        } else {
            // The address has another owner, and no handover to it has begun.
            None
        }
    }

    /// A duty that is already ending runs until its limit, and any other ends at once.
    const fn keep_if_ending(self) -> Option<Self> {
        if self.limit.is_some() { Some(self) } else { None }
    }

    /// The duty while the successor starts.
    fn await_successor(self, now: Instant, is_api_down: bool) -> Option<Self> {
        let duty = self.begin_handover(now + HANDOVER_LIMIT)?;
        // While the API is down, nobody knows whether the successor has started. The entitlement and holdover still
        // limit the duty, and a successor's announcement wins.
        Some(if is_api_down { Self { limit: None, ..duty } } else { duty })
    }

    /// The duty during a handover. An address that still needs a conflict probe is not served at all.
    fn begin_handover(self, limit: Instant) -> Option<Self> {
        if self.tenure == Tenure::First {
            return None;
        }
        let ending = Self { tenure: Tenure::Ending, ..self };
        Some(ending.with_limit(limit))
    }
}

/// The inputs of [`Duties::update`].
pub(crate) struct DutyInputs<'a> {
    pub(crate) now: Instant,
    pub(crate) node: &'a str,
    /// Without a plan, only the duties that are already ending remain.
    pub(crate) plan: Option<&'a Plan>,
    /// This node's epoch, once it has read its member Lease.
    pub(crate) epoch: Option<Epoch>,
    /// Whether this node's requests to the API fail or hang.
    pub(crate) is_store_failing: bool,
    /// Whether the node serves nothing, because a successor may have taken its addresses.
    pub(crate) is_absent: bool,
}

/// The inputs in which a change affects all duties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Context {
    /// Whether the plan names this node's current epoch. Assignments are valid only for that one.
    is_epoch_current: bool,
    /// Whether the API is down while that epoch lasts, which suspends [`HANDOVER_LIMIT`].
    is_api_down: bool,
    is_absent: bool,
}

/// This node's duties, and the inputs from which they were last derived.
#[derive(Clone, Debug, Default)]
pub struct Duties {
    /// The current duty for each address that this node serves.
    all: Map<IpAddr, Duty>,
    /// The duties that have a limit, ordered by it.
    limits: Schedule<IpAddr>,
    /// The plan's entries at the last update.
    entries: Map<IpAddr, Entry>,
    /// The global inputs of the last update. `None` makes the next one evaluate all addresses.
    context: Option<Context>,
}

impl Duties {
    pub(crate) const fn all(&self) -> &Map<IpAddr, Duty> {
        &self.all
    }

    /// When the next duty ends by itself.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.limits.next()
    }

    /// Ends all duties by `limit`, because their epoch is over.
    pub(crate) fn retire(&mut self, limit: Instant) {
        self.replace_all(|duty| Some(duty.with_limit(limit)));
    }

    /// Like [`Self::retire`], but yields each address to the first node that announces it.
    pub(crate) fn hand_over(&mut self, limit: Instant) {
        self.replace_all(|duty| duty.begin_handover(limit));
    }

    /// Makes the next update evaluate all addresses.
    pub(crate) const fn invalidate(&mut self) {
        self.context = None;
    }

    /// Brings the duties up to date with the plan, and ends those whose limit has passed.
    pub(crate) fn update(&mut self, inputs: &DutyInputs<'_>) {
        let epoch_in_plan = inputs.plan.and_then(|plan| plan.epochs.get(inputs.node).copied());
        let is_epoch_current = inputs.epoch.is_some() && epoch_in_plan == inputs.epoch;
        let is_api_down = is_epoch_current && inputs.is_store_failing;
        let context = Context { is_epoch_current, is_api_down, is_absent: inputs.is_absent };
        for address in self.take_changes(inputs, context) {
            let duty = self.evaluate(inputs, context, address);
            self.put(address, duty);
        }
    }

    /// Records the inputs, and returns the addresses that their changes affect.
    fn take_changes(&mut self, inputs: &DutyInputs<'_>, context: Context) -> BTreeSet<IpAddr> {
        let entries = inputs.plan.map(|plan| plan.entries.clone()).unwrap_or_default();
        let mut dirty: BTreeSet<IpAddr> = self.limits.due(inputs.now).collect();
        dirty.extend(entries.changed_keys(&self.entries));
        if self.context != Some(context) {
            let own_entries = entries.iter().filter(|(_, entry)| *entry.owner == *inputs.node);
            dirty.extend(own_entries.map(|(address, _)| address).chain(self.all.keys()));
        }

        self.entries = entries;
        self.context = Some(context);
        dirty
    }

    /// The duty for one address: a regular one if the plan assigns it to this node, or what remains of an earlier one.
    fn evaluate(&self, inputs: &DutyInputs<'_>, context: Context, address: IpAddr) -> Option<Duty> {
        let now = inputs.now;
        let previous_duty = self.all.get(&address).copied();
        let entry = self.entries.get(&address);
        // An address that is offered to another node or released is no regular duty any more.
        if context.is_epoch_current
            && let Some(Entry { owner, term, fence, needs_probe, phase }) = entry
            && **owner == *inputs.node
            && matches!(phase, Phase::Starting { .. } | Phase::Settled | Phase::Moving { .. })
        {
            let tenure = if *needs_probe { Tenure::First } else { Tenure::Settled };
            // A new term is a new assignment, even if the node has served the address before.
            let since = match previous_duty {
                Some(duty) if duty.term == *term => duty.since,
                Some(_) | None => now,
            };
            return Some(Duty { term: *term, fence: *fence, tenure, limit: None, since });
        }

        let duty = previous_duty?.wind_down(now, entry, inputs.node, context.is_api_down)?;
        // A node that does not serve has nothing to overlap with its successor.
        let is_overlap_needless = context.is_absent && duty.tenure == Tenure::Ending;
        let is_over = duty.limit.is_some_and(|limit| now >= limit);
        if is_overlap_needless || is_over { None } else { Some(duty) }
    }

    fn replace_all(&mut self, replace: impl Fn(Duty) -> Option<Duty>) {
        for (address, duty) in self.all.clone() {
            self.put(address, replace(duty));
        }
        self.invalidate();
    }

    fn put(&mut self, address: IpAddr, duty: Option<Duty>) {
        self.limits.put(address, duty.and_then(|duty| duty.limit));
        self.all.put(address, duty);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_that_accepts_an_offer_applies_the_attributes_that_it_has_missed() {
        let now = Instant::from_boot(Duration::from_secs(100));
        let duty = Duty { term: 7, fence: FenceAttributes::BEST, tenure: Tenure::Settled, limit: None, since: now };
        let fence = FenceAttributes { prepend: 12, ..FenceAttributes::BEST };
        let phase = Phase::Offered { since: 3, to: "n2".into() };
        let entry = Entry { owner: "n1".into(), term: 7, fence, needs_probe: false, phase };

        let expected = Duty { fence, tenure: Tenure::Ending, limit: Some(now + HANDOVER_LIMIT), ..duty };
        assert_eq!(duty.wind_down(now, Some(&entry), "n1", false), Some(expected));
    }
}
