//! The VIPs that wait for a kernel job. Pure.

use std::collections::{BTreeMap, BTreeSet};

use vipcast_base::vip::Vip;

/// What the kernel has to do for a VIP, in order of urgency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Unbind it, because it would end the shared lifetime.
    Evict,
    Unbind,
    /// Bind it with its own lifetime, or with none.
    Bind,
    /// Bind it with the shared lifetime.
    Share,
    /// Probe for another host before the process answers for it.
    Probe,
    /// Give it a lifetime, because it is retained.
    Retain,
    /// Find out whether it is bound.
    Check,
}

/// Identifies a queue. The derived order compares the fields from first to last, so within one step the control plane
/// precedes the Services, and first attempts precede retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Queue {
    pub(super) step: Step,
    pub(super) is_service: bool,
    /// Whether the last job for the VIP failed.
    pub(super) has_failed: bool,
}

/// The queues. A VIP is in one at most.
#[derive(Clone, Debug, Default)]
pub(super) struct Pending {
    by_vip: BTreeMap<Vip, Queue>,
    queues: BTreeMap<Queue, BTreeSet<Vip>>,
}

impl Pending {
    /// Moves a VIP to a queue, or takes it out of all of them.
    pub(super) fn put(&mut self, vip: Vip, queue: Option<Queue>) {
        if let Some(previous) = self.by_vip.remove(&vip) {
            self.queues.entry(previous).or_default().remove(&vip);
        }
        if let Some(queue) = queue {
            self.by_vip.insert(vip, queue);
            self.queues.entry(queue).or_default().insert(vip);
        }
    }

    pub(super) fn contains(&self, vip: &Vip) -> bool {
        self.by_vip.contains_key(vip)
    }

    /// The VIPs that wait for this step, the control plane's first. Those whose last job failed are included only if
    /// `may_retry`.
    pub(super) fn ready(&self, step: Step, may_retry: bool) -> impl Iterator<Item = Vip> {
        self.select(move |queue| queue.step == step && (may_retry || !queue.has_failed))
    }

    /// The VIPs that wait for this step after a failure.
    pub(super) fn failed(&self, step: Step) -> impl Iterator<Item = Vip> {
        self.select(move |queue| queue.step == step && queue.has_failed)
    }

    fn select(&self, is_selected: impl Fn(&Queue) -> bool) -> impl Iterator<Item = Vip> {
        let selected = self.queues.iter().filter(move |(queue, _)| is_selected(queue));
        selected.flat_map(|(_, vips)| vips.iter().copied())
    }
}
