//! Jobs that fail as a whole after the addresses have been bound, as they do without file descriptors.

use super::*;

/// Numbers of addresses: one with its own lifetime, and enough to share one.
const SEPARATE: u32 = 1;
const SHARED: u32 = 100;

fn no_descriptors() -> BindFailure {
    BindFailure::local("open a netlink socket: Too many open files")
}

fn timeout() -> BindFailure {
    BindFailure::timeout("complete a netlink request")
}

/// A node that has been given `count` addresses, and has not bound them yet.
pub(super) fn new_owner(expires: bool, count: u32) -> Node {
    let mut node = Node::new(expires, BTreeSet::new());
    node.facts.services = (0..count).map(|number| (vip(number), Arc::from([service(number, placed())]))).collect();
    node.renew_role();
    node
}

pub(super) fn owner(expires: bool, count: u32) -> Node {
    let mut node = new_owner(expires, count);
    node.settle();
    node
}

impl Node {
    /// Lets a second pass, in which the lease is renewed if the node has it.
    fn pass_second(&mut self) {
        self.now = self.now + Duration::from_secs(1);
        if self.facts.roles.contains_key(&SERVE) {
            self.renew_role();
        }
    }

    /// Lets a second pass, and fails the jobs that are then due. There must be one.
    fn fail_jobs(&mut self, failure: &BindFailure) {
        self.pass_second();
        self.reconcile();
        self.start_job();
        assert!(self.job.is_some(), "no job is due");
        while self.job.is_some() {
            self.finish_job(|_| Err(JobError::Unknown(failure.clone())));
            self.reconcile();
            self.start_job();
        }
    }

    /// Reports the expiry of the addresses as the kernel does, which names none that shares a lifetime.
    fn expire(&mut self, count: u32) {
        self.reconciler.handle_removal((count == SEPARATE).then_some(vip(0)));
    }

    /// The numbers of bound, announced and failed addresses.
    fn counts(&self) -> [u32; 3] {
        let announced = self.applied.vips.values().filter(|directive| matches!(directive, Directive::Announce(_)));
        let state = &self.reconciler.state;
        [state.bound.len(), announced.count(), state.failures.len()].map(|count| count.try_into().unwrap())
    }
}

#[test]
fn a_failed_renewal_changes_nothing_while_the_kernel_has_the_address() {
    for count in [SEPARATE, SHARED] {
        let mut node = owner(true, count);
        node.fail_jobs(&no_descriptors());
        assert_eq!(node.counts(), [count, count, count]);

        node.pass_second();
        node.settle();
        assert_eq!(node.counts(), [count, count, 0]);
    }
}

#[test]
fn an_address_that_expires_while_its_jobs_fail_is_not_bound_whatever_the_error() {
    for count in [SEPARATE, SHARED] {
        for failure in [no_descriptors(), timeout(), BindFailure::local("internal error")] {
            let mut node = owner(true, count);
            node.fail_jobs(&failure);
            node.expire(count);
            node.fail_jobs(&failure);
            assert_eq!(node.counts(), [0, 0, count]);
            assert_eq!(node.reconciler.state.failures.get(&vip(0)), Some(&failure));

            node.pass_second();
            node.settle();
            assert_eq!(node.counts(), [count, count, 0]);
            // The expiry is forgotten, so one more failure changes nothing.
            node.fail_jobs(&failure);
            assert_eq!(node.counts(), [count, count, count]);
        }
    }
}

#[test]
fn an_address_without_a_lifetime_stays_bound_until_the_kernel_reports_its_removal() {
    let mut node = owner(false, SEPARATE);
    node.reconciler.handle_removal(None);
    node.fail_jobs(&no_descriptors());
    assert_eq!(node.counts(), [1, 1, 1]);

    node.reconciler.handle_removal(Some(vip(0)));
    node.fail_jobs(&no_descriptors());
    assert_eq!(node.counts(), [0, 0, 1]);
}

#[test]
fn an_expiry_during_a_successful_renewal_is_not_forgotten() {
    let mut node = owner(true, SEPARATE);
    node.pass_second();
    node.reconcile();
    node.start_job();
    assert_eq!(node.job.as_ref().map(|job| job.operation), Some(Operation::Renew));
    node.expire(SEPARATE);
    node.finish_job(|_| Ok(false));
    node.fail_jobs(&no_descriptors());
    assert_eq!(node.counts(), [0, 0, 1]);
}

#[test]
fn an_address_that_cannot_be_unbound_is_released_once_it_has_expired() {
    for is_deleted in [true, false] {
        let mut node = owner(true, SEPARATE);
        if is_deleted {
            node.facts.services = Facts::default().services;
        } else {
            node.facts.roles.remove(&SERVE);
        }
        node.fail_jobs(&no_descriptors());
        assert_eq!(node.counts(), [1, 0, 1]);

        node.expire(SEPARATE);
        node.fail_jobs(&no_descriptors());
        assert_eq!(node.counts(), [0, 0, 0]);
        assert_eq!(node.reconciler.absent, [].into());
    }
}

#[test]
fn a_route_that_cannot_be_unbound_is_retried_because_its_anchor_may_be_renewed() {
    let mut node = owner(true, SHARED);
    node.facts.services = Facts::default().services;
    node.expire(SHARED);
    node.fail_jobs(&no_descriptors());
    assert_eq!(node.counts(), [SHARED, 0, SHARED]);

    node.pass_second();
    node.settle();
    assert_eq!((node.counts(), node.shared.len()), ([0, 0, 0], 0));
}

/// The first address of a shared lifetime has moved to another node. It cannot be unbound, and its deadline has passed.
fn owner_with_overdue_route(failure: &BindFailure) -> Node {
    let mut node = owner(true, SHARED);
    node.facts.services.insert(vip(0), Arc::from([service(0, lease("elsewhere"))]));
    for _ in 0..6 {
        node.fail_jobs(failure);
    }
    assert_eq!(node.reconciler.overdue, [vip(0)].into());
    node
}

#[test]
fn routes_fail_once_they_have_expired_behind_one_that_cannot_be_unbound() {
    for failure in [no_descriptors(), timeout()] {
        let mut node = owner_with_overdue_route(&failure);
        assert_eq!(node.counts()[..2], [SHARED, SHARED - 1]);

        node.expire(SHARED);
        node.fail_jobs(&failure);
        assert_eq!(node.counts(), [1, 0, SHARED]);

        node.pass_second();
        node.settle();
        assert_eq!(node.counts(), [SHARED - 1, SHARED - 1, 0]);
    }
}

#[test]
fn a_new_address_fails_behind_a_route_that_cannot_be_unbound() {
    let mut node = owner_with_overdue_route(&no_descriptors());
    node.facts.services.insert(vip(SHARED), Arc::from([service(SHARED, placed())]));
    node.fail_jobs(&no_descriptors());
    assert_eq!(node.reconciler.state.failures.get(&vip(SHARED)), Some(&no_descriptors()));

    node.pass_second();
    node.settle();
    assert_eq!(node.counts(), [SHARED, SHARED, 0]);
}

impl Node {
    /// Runs the jobs of the next second, in which only those of one operation fail. Returns how many have.
    fn fail_only(&mut self, failing: Operation, error: &JobError) -> usize {
        self.pass_second();
        let mut failed_jobs = 0;
        loop {
            self.reconcile();
            self.start_job();
            let Some(job) = &self.job else { return failed_jobs };
            failed_jobs += usize::from(job.operation == failing);
            self.finish_job(|operation| if operation == failing { Err(error.clone()) } else { Ok(false) });
        }
    }
}

#[test]
fn a_conflict_of_the_control_plane_does_not_keep_failed_routes_from_their_retry() {
    let conflict = JobError::Refused(BindFailure::everywhere("bind"));
    for mut node in [owner(true, SHARED), owner_with_overdue_route(&no_descriptors())] {
        let routes = node.counts()[1];
        node.expire(SHARED);
        node.fail_jobs(&no_descriptors());
        node.facts.control_plane = vec![Claim::new(vip(SHARED), lease("a"))].into();
        node.facts.grants.insert(lease("a"), advertise(Until::At(node.now + Duration::from_secs(60)), Tenure::First));

        assert_eq!(node.fail_only(Operation::Bind, &conflict), 1);
        assert_eq!(node.counts(), [routes, routes, 1]);
    }
}

#[test]
fn an_address_that_cannot_be_unbound_does_not_keep_a_failed_bind_from_its_retry() {
    let mut node = owner(true, SEPARATE);
    node.facts.services.insert(vip(1), Arc::from([service(1, placed())]));
    node.fail_jobs(&no_descriptors());
    node.facts.services.remove(&vip(0));

    assert_eq!(node.fail_only(Operation::Unbind, &JobError::Refused(BindFailure::local("unbind"))), 1);
    assert_eq!(node.counts(), [2, 1, 1]);
}

#[test]
fn an_unbind_and_a_bind_that_keep_timing_out_leave_other_jobs_a_turn() {
    let mut node = owner(false, SEPARATE);
    node.facts.services = [(vip(1), Arc::from([service(1, placed())]))].into();
    node.fail_jobs(&timeout());

    // Each job outlasts the retry interval.
    let mut operations = Vec::new();
    node.pass_second();
    node.reconcile();
    node.start_job();
    while let Some(job) = &node.job {
        operations.push(job.operation);
        assert!(operations.len() <= 2, "{operations:?}");
        node.pass_second();
        node.finish_job(|_| Err(JobError::Refused(timeout())));
        node.reconcile();
        node.start_job();
    }
    assert_eq!(operations, [Operation::Unbind, Operation::Bind]);
}

#[test]
fn an_address_whose_binds_have_failed_is_released_only_if_the_kernel_would_expire_it() {
    for (expires, failure, bound) in [(true, no_descriptors(), 0), (true, timeout(), 1), (false, no_descriptors(), 1)] {
        let mut node = new_owner(expires, SEPARATE);
        node.fail_jobs(&failure);
        node.facts.roles.remove(&SERVE);
        node.fail_jobs(&failure);
        assert_eq!(node.reconciler.state.bound.len(), bound, "expires: {expires}, {failure}");
    }
}
