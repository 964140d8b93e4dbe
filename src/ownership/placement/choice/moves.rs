//! Decides whether a unit, the demands that must be served by one node, leaves a node that is as healthy as any other.
//!
//! A move interrupts clients, so only two things justify it. A Service can ask to *fail back* to a node that it
//! prefers. And a unit that was placed recently may go to a *newcomer*, a node that has only just joined, because the
//! first pod of a new DaemonSet would otherwise keep every address.

use std::collections::BTreeSet;
use std::time::Duration;

use super::super::plan::Node;
use super::super::roster::Member;
use super::{Choice, Chooser, Members, Strategy, UnitHints};
use crate::base::time::Instant;

/// How long a preferred node must have been healthy before an address fails back to it.
pub(crate) const FAIL_BACK_DELAY: Duration = Duration::from_secs(10);

/// A unit that may stay on its node.
pub(super) struct CurrentPlacement<'a> {
    pub(super) node: &'a Node,
    pub(super) hints: UnitHints<'a>,
    /// The number of its demands.
    pub(super) size: usize,
    /// The nodes that have just joined. `None` unless the unit was placed recently.
    pub(super) newcomers: Option<&'a BTreeSet<Node>>,
}

/// Whether a node justifies moving a unit away from an equally healthy one.
enum MoveVerdict {
    Move,
    Stay,
    /// The node is a newcomer, and the load decides.
    ByLoad {
        evens_out: bool,
    },
    /// The unit fails back to the node once that has been healthy for long enough.
    FailBackAt(Instant),
}

impl<'a> Chooser<'a> {
    /// The `nodes` that justify moving a unit whose node is as healthy. Notes in `choice` what could change that.
    pub(super) fn filter_improvements(
        &self,
        nodes: Members<'a>,
        placement: &CurrentPlacement<'_>,
        choice: &mut Choice<'_>,
    ) -> Members<'a> {
        let mut improvements = Vec::new();
        for (node, member) in nodes {
            let is_improvement = match self.judge_move(node, member, placement) {
                MoveVerdict::Move => true,
                MoveVerdict::Stay => false,
                MoveVerdict::ByLoad { evens_out } => {
                    choice.depends_on_load = true;
                    evens_out
                }
                MoveVerdict::FailBackAt(fail_back_at) => {
                    let earliest = choice.deadline.map_or(fail_back_at, |deadline| deadline.min(fail_back_at));
                    choice.deadline = Some(earliest);
                    false
                }
            };
            if is_improvement {
                improvements.push((node, member));
            }
        }
        improvements
    }

    /// Decides whether `node` justifies a move away from the current node, which is as healthy.
    fn judge_move(&self, node: &Node, member: &Member, placement: &CurrentPlacement<'_>) -> MoveVerdict {
        // A node that suspects a fault may be about to lose the unit again.
        let suspects_fault = !member.report.profile.suspected.is_empty();
        if node == placement.node || suspects_fault {
            return MoveVerdict::Stay;
        }

        let order = placement.hints.preference(node).cmp(&placement.hints.preference(placement.node));
        let is_preferred = order.is_lt();
        let is_newcomer = placement.newcomers.is_some_and(|newcomers| newcomers.contains(node));
        if is_newcomer {
            // The load decides only between equally preferred nodes, and only if addresses are spread.
            if order.is_ne() || self.strategy == Strategy::Pack {
                return if is_preferred { MoveVerdict::Move } else { MoveVerdict::Stay };
            }
            // A move must even out the load, so the owner keeps at least the average.
            let remaining_load = self.load(placement.node).saturating_sub(placement.size);
            let evens_out = remaining_load >= self.average_load && self.load(node) < remaining_load;
            return MoveVerdict::ByLoad { evens_out };
        }
        if !is_preferred || !placement.hints.fails_back() {
            return MoveVerdict::Stay;
        }

        // The delay keeps a flapping node from attracting the address each time.
        let fail_back_at = member.steady_since + FAIL_BACK_DELAY;
        if self.inputs.at.now >= fail_back_at { MoveVerdict::Move } else { MoveVerdict::FailBackAt(fail_back_at) }
    }
}
