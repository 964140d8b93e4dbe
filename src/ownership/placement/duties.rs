//! Derives from the plan which addresses this node serves. Only changed entries are evaluated.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use super::plan::{Entry, Phase, Plan};
use super::report::Epoch;
use super::schedule::Schedule;
use crate::base::keyed::Map;
use crate::base::time::Instant;
use crate::base::vip::Tenure;
use crate::ownership::session::overlap_end;

/// How long a node that agreed to yield keeps serving if it never learns that its successor has started.
const HANDOVER_LIMIT: Duration = Duration::from_secs(10);

/// How this node serves one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Duty {
    pub(crate) term: u64,
    pub(crate) prepend: u8,
    pub(crate) tenure: Tenure,
    /// When the duty ends even if the node keeps renewing its Lease.
    pub(crate) limit: Option<Instant>,
    /// When this node began to serve the address in this term.
    pub(crate) since: Instant,
}

impl Duty {
    fn limited(self, limit: Instant) -> Self {
        Self { limit: Some(self.limit.map_or(limit, |known| known.min(limit))), ..self }
    }

    /// What remains of the duty under `entry`, unless the entry renews it. `is_stalled` if the API is down.
    fn remainder(self, now: Instant, entry: Option<&Entry>, node: &str, is_stalled: bool) -> Option<Self> {
        // A duty that is already ending runs until its limit.
        let if_limited = if self.limit.is_some() { Some(self) } else { None };
        let Some(entry) = entry else { return if_limited };
        let is_owner = *entry.owner == *node;
        match &entry.phase {
            Phase::Offered { .. } if is_owner => self.yielding(now, is_stalled),
            Phase::Releasing { .. } if is_owner => None,
            _ if is_owner => if_limited,
            Phase::Moving { from, .. } if **from == *node => self.yielding(now, is_stalled),
            // The successor has confirmed its announcement.
            _ if self.tenure == Tenure::Ending => Some(self.limited(overlap_end(now))),
            _ => None,
        }
    }

    /// The duty while the successor starts.
    fn yielding(self, now: Instant, is_stalled: bool) -> Option<Self> {
        let duty = self.ending(now + HANDOVER_LIMIT)?;
        // While the API is down, nobody knows whether the successor has started. The entitlement and holdover still
        // limit the duty, and a successor's announcement wins.
        Some(if is_stalled { Self { limit: None, ..duty } } else { duty })
    }

    /// The duty during a handover. An address that still needs a conflict probe is not served at all.
    fn ending(self, limit: Instant) -> Option<Self> {
        if self.tenure == Tenure::First {
            return None;
        }
        let ending = Self { tenure: Tenure::Ending, ..self };
        Some(ending.limited(limit))
    }
}

/// The inputs of [`Duties::update`].
pub(crate) struct DutyInputs<'a> {
    pub(crate) now: Instant,
    pub(crate) node: &'a str,
    /// Without a plan, only the duties that are already ending remain.
    pub(crate) plan: Option<&'a Plan>,
    pub(crate) epoch: Option<Epoch>,
    pub(crate) is_store_failing: bool,
    /// Whether the node serves nothing, because a successor may have taken its addresses.
    pub(crate) is_absent: bool,
}

/// The inputs in which a change affects all duties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Context {
    /// Whether the plan names this node's current epoch. Assignments are valid only for that one.
    is_assignable: bool,
    is_stalled: bool,
    is_absent: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Duties {
    all: Map<IpAddr, Duty>,
    limits: Schedule<Instant>,
    /// The inputs of the last update. Without a context, the next one evaluates all addresses.
    entries: Map<IpAddr, Entry>,
    context: Option<Context>,
}

impl Duties {
    pub(crate) const fn all(&self) -> &Map<IpAddr, Duty> {
        &self.all
    }

    /// When the next duty ends by itself.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.limits.first()
    }

    /// Ends all duties by `limit`, because their epoch is over.
    pub(crate) fn retire(&mut self, limit: Instant) {
        self.replace_all(|duty| Some(duty.limited(limit)));
    }

    /// Like [`Self::retire`], but yields each address to the first node that announces it.
    pub(crate) fn hand_over(&mut self, limit: Instant) {
        self.replace_all(|duty| duty.ending(limit));
    }

    /// Makes the next update evaluate all addresses.
    pub(crate) const fn invalidate(&mut self) {
        self.context = None;
    }

    /// Follows the plan.
    pub(crate) fn update(&mut self, inputs: &DutyInputs<'_>) {
        let named = inputs.plan.and_then(|plan| plan.epochs.get(inputs.node).copied());
        let is_assignable = inputs.epoch.is_some() && named == inputs.epoch;
        let is_stalled = is_assignable && inputs.is_store_failing;
        let context = Context { is_assignable, is_stalled, is_absent: inputs.is_absent };
        for address in self.take_changes(inputs, context) {
            let duty = self.duty(inputs, context, address);
            self.put(address, duty);
        }
    }

    /// Records the inputs, and returns the addresses that their changes affect.
    fn take_changes(&mut self, inputs: &DutyInputs<'_>, context: Context) -> BTreeSet<IpAddr> {
        let entries = inputs.plan.map(|plan| plan.entries.clone()).unwrap_or_default();
        let mut dirty: BTreeSet<IpAddr> = self.limits.due(inputs.now).collect();
        dirty.extend(entries.changed_keys(&self.entries));
        if self.context != Some(context) {
            let own = entries.iter().filter(|(_, entry)| *entry.owner == *inputs.node);
            dirty.extend(own.map(|(address, _)| address).chain(self.all.keys()));
        }

        self.entries = entries;
        self.context = Some(context);
        dirty
    }

    fn duty(&self, inputs: &DutyInputs<'_>, context: Context, address: IpAddr) -> Option<Duty> {
        let now = inputs.now;
        let before = self.all.get(&address).copied();
        let entry = self.entries.get(&address);
        if context.is_assignable
            && let Some(Entry { owner, term, prepend, needs_probe, phase }) = entry
            && **owner == *inputs.node
            && matches!(phase, Phase::Starting { .. } | Phase::Settled | Phase::Moving { .. })
        {
            let tenure = if *needs_probe { Tenure::First } else { Tenure::Settled };
            let since = match before {
                Some(duty) if duty.term == *term => duty.since,
                Some(_) | None => now,
            };
            return Some(Duty { term: *term, prepend: *prepend, tenure, limit: None, since });
        }

        let duty = before?.remainder(now, entry, inputs.node, context.is_stalled)?;
        // A node that does not serve has nothing to overlap with its successor.
        let is_pointless = context.is_absent && duty.tenure == Tenure::Ending;
        let is_over = duty.limit.is_some_and(|limit| now >= limit);
        if is_pointless || is_over { None } else { Some(duty) }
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
