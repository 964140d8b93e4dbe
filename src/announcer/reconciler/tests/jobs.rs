//! Which job follows an input or a result.

use super::lasting_failures::{new_owner, owner};
use super::*;

impl Node {
    /// Starts the next job, and returns its operation and the number of its addresses.
    fn next(&mut self) -> Option<(Operation, usize)> {
        self.reconcile();
        self.start_job();
        self.job.as_ref().map(|job| (job.operation, job.vips.len()))
    }

    /// Reports the removal of the first address, and waits until verifications are allowed again.
    fn lose_address(&mut self) {
        assert!(self.reconciler.handle_removal(Some(vip(0))));
        self.now = self.now + Duration::from_millis(100);
    }

    fn is_announced(&self) -> bool {
        matches!(self.applied.vips.get(&vip(0)), Some(Directive::Announce(_)))
    }
}

fn refused(_: Operation) -> Result<bool, JobError> {
    Err(JobError::Refused(BindFailure::local("no")))
}

#[test]
fn an_address_that_is_removed_before_the_result_of_its_bind_is_bound_again() {
    let mut node = new_owner(false, 1);
    node.next();
    node.lose_address();
    node.finish_job(|_| Ok(true));
    assert_eq!(node.next(), Some((Operation::Bind, 1)));
}

#[test]
fn an_address_that_another_program_keeps_removing_is_restored_at_a_limited_rate() {
    let mut node = owner(false, 1);
    node.lose_address();
    assert_eq!(node.settle().1, [1]);
    node.reconciler.handle_removal(Some(vip(0)));
    assert_eq!(node.next(), None);
    assert_eq!(node.reconciler.deadline(node.now), Some(node.now + Duration::from_millis(100)));
}

#[test]
fn an_address_that_cannot_be_restored_is_no_longer_announced() {
    let mut node = owner(false, 1);
    node.lose_address();
    node.next();
    node.finish_job(refused);
    assert_eq!((node.next(), node.is_announced()), (None, false));
}

#[test]
fn an_address_whose_first_bind_is_refused_needs_no_unbind() {
    let mut node = new_owner(false, 1);
    node.next();
    node.finish_job(refused);
    node.facts.services.clear();
    node.reconcile();
    assert!(node.reconciler.state.bound.is_empty());
}

#[test]
fn an_address_whose_unbind_is_not_answered_is_bound_again_before_it_is_announced() {
    let mut node = owner(false, 1);
    let services = std::mem::take(&mut node.facts.services);
    assert_eq!(node.next(), Some((Operation::Unbind, 1)));
    node.finish_job(|_| Err(JobError::Unknown(BindFailure::local("no answer"))));
    node.facts.services = services;
    node.reconcile();
    assert!(!node.is_announced());
}

#[test]
fn a_shutdown_tries_a_failed_unbind_once_more() {
    let mut node = owner(false, 1);
    node.facts.services.clear();
    node.next();
    node.finish_job(refused);
    assert_eq!(node.next(), None);
    node.facts.is_leaving = true;
    assert_eq!(node.next(), Some((Operation::Unbind, 1)));
    assert!(node.reconciler.state.failures.is_empty());
}

#[test]
fn a_leftover_is_bound_again_before_it_is_announced() {
    let mut node = new_owner(true, 1);
    let roles = std::mem::take(&mut node.facts.roles);
    assert_eq!(node.next(), Some((Operation::Check, 1)));
    node.finish_job(|_| Ok(true));
    node.facts.roles = roles;
    node.reconcile();
    assert!(!node.is_announced());
}

#[test]
fn probes_are_limited_and_addresses_in_conflict_take_turns() {
    let mut node = Node::new(true, BTreeSet::new());
    node.facts.control_plane = (0..5).map(|number| Claim::new(vip(number), lease("a"))).collect::<Vec<_>>().into();
    node.facts.grants.insert(lease("a"), advertise(Until::At(node.now + Duration::from_secs(60)), Tenure::First));
    let mut batches = Vec::new();
    for elapsed in [0, 0, 0, 1, 1] {
        node.now = node.now + RETRY_INTERVAL * elapsed;
        node.reconcile();
        node.job = node.reconciler.next_job(node.now, 2);
        batches.push(node.job.as_ref().unwrap().vips.clone());
        node.finish_job(|_| Err(JobError::Refused(BindFailure::everywhere("taken"))));
    }
    let expected: [&[u32]; 5] = [&[0, 1], &[2, 3], &[4], &[0], &[1]];
    assert_eq!(batches, expected.map(|numbers| Vec::from_iter(numbers.iter().copied().map(vip))));
}

#[test]
fn the_anchor_has_one_renewal_beside_a_job_when_that_is_due_and_its_failure_has_all_verified() {
    let mut node = owner(true, 100);
    node.lose_address();
    node.next();
    assert!(node.reconciler.next_anchor_job(node.now).is_none());
    node.now = node.now + Duration::from_secs(2);
    node.renew_role();
    node.reconcile();
    let Request { operation, vips, .. } = node.reconciler.next_anchor_job(node.now).unwrap();
    node.finish_job(|_| Ok(true));
    assert_eq!(node.next(), None, "a job could overtake the renewal");

    node.reconciler.finish_anchor_job(&FinishedJob { operation, vips, outcomes: vec![refused(operation)] });
    node.now = node.now + Duration::from_millis(100);
    assert_eq!(node.settle().1.into_iter().max(), Some(100));
}
