//! Shrinks a failing seed to a minimal list of faults that reproduces the failure.

use crate::Defect;
use crate::checker::{Invariant, Violation};
use crate::fault::Fault;
use crate::scenario::Scenario;
use crate::world::{Tracing, World};

/// The violation of this invariant that these faults cause, if any.
fn reproduce(
    seed: u64,
    scenario: &Scenario,
    plan: &[Fault],
    defect: Option<Defect>,
    invariant: Invariant,
) -> Option<Violation> {
    let violation = World::new(seed, scenario, plan, defect, Tracing::Off).run().err()?;
    if violation.invariant == invariant { Some(violation) } else { None }
}

/// Removes one fault after another, for as long as the violation remains.
pub(crate) fn shrink(
    seed: u64,
    scenario: &Scenario,
    plan: &[Fault],
    defect: Option<Defect>,
    violation: Violation,
) -> (Vec<Fault>, Violation) {
    let mut plan: Vec<Fault> = plan.iter().filter(|fault| fault.at <= violation.at).copied().collect();
    let mut violation = violation;

    let mut index = 0;
    while index < plan.len() {
        let mut fewer = plan.clone();
        fewer.remove(index);
        match reproduce(seed, scenario, &fewer, defect, violation.invariant) {
            // A fault that was needed before may be unnecessary now.
            Some(reproduced) => {
                plan = fewer;
                violation = reproduced;
                index = 0;
            }
            None => index += 1,
        }
    }
    (plan, violation)
}
