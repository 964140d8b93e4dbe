//! The documented limits under which a property need not hold. See "Properties" in docs/design/testing.md.

/// A reason to accept what would otherwise be a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exception {
    /// Six or more faults move an address whose owner has none that justifies it.
    StormMove,
    /// A new cluster hands a Service to a node that has had none.
    Spreading,
    /// A replaced owner resumes, because a slow API has kept the coordinator from confirming its successor.
    ResumedOwner,
    /// A paused machine relies on a deadline from before its clock stopped.
    StoppedClock,
    /// The coordinator writes a plan from before its clock stopped.
    OutdatedFence,
    /// A leader has not noticed yet that its Lease was deleted or restored.
    ReplacedLease,
    /// The store has lost the last term, or the set of stale routes.
    LostRecord,
    /// A router still uses a route that its node has withdrawn or replaced.
    UnappliedWithdrawal,
    /// For the same reason, a handover interrupts the address where no fence decides.
    HandoverGap,
    /// A host answers ARP for a process that was stopped while another node replaced it.
    UnattendedHost,
    /// A host is back from a power loss before the takeover, and answers its successors' probes.
    QuickReboot,
}

impl Exception {
    pub(crate) const ALL: [Self; 11] = [
        Self::StormMove,
        Self::Spreading,
        Self::ResumedOwner,
        Self::StoppedClock,
        Self::OutdatedFence,
        Self::ReplacedLease,
        Self::LostRecord,
        Self::UnappliedWithdrawal,
        Self::HandoverGap,
        Self::UnattendedHost,
        Self::QuickReboot,
    ];
}
