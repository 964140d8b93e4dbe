//! Addresses that stay bound after their routes have ended.

use super::*;
use vipcast_base::vip::{Retention, RetentionPolicy};

const SECOND: Duration = Duration::from_secs(1);

/// A node that has advertised a Service's address and has just lost its lease. The route has ended.
fn former_owner(retention: Retention) -> Node {
    let mut node = Node::new(false, BTreeSet::new());
    node.facts.services.insert(vip(1), Arc::new([service(1, lease("web"))]));
    node.facts.retention = RetentionPolicy { services: retention, ..RetentionPolicy::default() };
    grant(&mut node, advertise(Until::Forever, Tenure::Settled));
    assert_eq!(operations(&mut node), [Operation::Bind]);
    node.status.outstanding.insert(vip(1));
    node.reconcile();

    grant(&mut node, Grant::Withdraw(Leftovers::Remove));
    node.status.outstanding.remove(&vip(1));
    node
}

/// The same node, once the address has its lifetime.
fn retaining() -> Node {
    let mut node = former_owner(Retention::UntilSynced);
    assert_eq!(operations(&mut node), [Operation::Retain]);
    node
}

fn grant(node: &mut Node, grant: Grant) {
    node.facts.grants.insert(lease("web"), grant);
}

/// Runs jobs until there are none.
fn operations(node: &mut Node) -> Vec<Operation> {
    let mut operations = Vec::new();
    loop {
        node.reconcile();
        node.start_job();
        let Some(job) = &node.job else { return operations };
        operations.push(job.operation);
        node.finish_job(|_| Ok(true));
    }
}

/// Whether the address is reported as bound, and as retained.
fn reported(node: &Node) -> (bool, bool) {
    let state = node.reconciler.state();
    (state.bound.contains(&vip(1)), state.retained.contains(&vip(1)))
}

#[test]
fn an_address_stays_for_a_second_after_its_withdrawal_and_is_not_owned() {
    let mut node = former_owner(Retention::Brief);
    assert_eq!(operations(&mut node), []);
    assert_eq!(reported(&node), (false, true));
    assert_eq!(node.applied.vips.get(&vip(1)), None);
    assert_eq!(node.reconciler.deadline(node.now), Some(node.now + SECOND));

    node.now = node.now + SECOND;
    assert_eq!(operations(&mut node), [Operation::Unbind]);
    assert_eq!(reported(&node), (false, false));
}

#[test]
fn after_a_lost_session_it_stays_with_a_lifetime_until_a_second_after_the_node_is_synced() {
    // The report of the loss may arrive after the route has ended.
    let mut node = former_owner(Retention::Brief);
    node.reconcile();
    node.facts.retention.services = Retention::UntilSynced;
    node.reconcile();
    node.start_job();
    assert_eq!(node.job.as_ref().unwrap().bindings[0].until, Until::At(node.now + SECOND * 600));
    node.finish_job(|_| Ok(true));

    node.now = node.now + SECOND * 30;
    node.facts.retention.services = Retention::Brief;
    assert_eq!(operations(&mut node), []);
    node.now = node.now + SECOND;
    assert_eq!(operations(&mut node), [Operation::Unbind]);
}

#[test]
fn each_limit_ends_the_retention() {
    let limits: [fn(&mut Node); 6] = [
        |node| node.now = node.now + SECOND * 598,
        |node| node.facts.retention.services = Retention::Off,
        |node| node.facts.is_leaving = true,
        |node| _ = node.facts.services.remove(&vip(1)),
        |node| node.facts.retention.subnets = vec!["10.0.0.9/24".parse().unwrap()],
        |node| assert!(node.reconciler.handle_removal(Some(vip(1)))),
    ];
    for limit in limits {
        let mut node = retaining();
        limit(&mut node);
        assert_eq!(operations(&mut node), [Operation::Unbind]);
        assert_eq!(reported(&node), (false, false));
    }
}

#[test]
fn an_address_that_gets_no_lifetime_is_unbound() {
    let mut node = former_owner(Retention::UntilSynced);
    node.reconcile();
    node.start_job();
    node.finish_job(|_| Err(JobError::Unknown(BindFailure::local("timed out"))));
    assert_eq!(operations(&mut node), [Operation::Unbind]);
}

#[test]
fn an_address_that_returns_is_bound_again_before_it_is_advertised() {
    let mut node = retaining();
    grant(&mut node, advertise(Until::Forever, Tenure::Settled));
    node.reconcile();
    assert_eq!(node.applied.vips.get(&vip(1)), Some(&Directive::HandsOff));
    assert_eq!(operations(&mut node), [Operation::Bind]);
    assert_eq!(reported(&node), (true, false));

    // Routers may still have the route of the lost session, although none was sent since.
    grant(&mut node, Grant::Withdraw(Leftovers::Remove));
    assert_eq!(operations(&mut node), [Operation::Retain]);
    assert_eq!(reported(&node), (false, true));
}

#[test]
fn an_address_that_has_never_had_a_route_is_not_retained() {
    let mut node = Node::new(false, BTreeSet::new());
    node.facts.control_plane = vec![Claim::new(vip(1), lease("web"))].into();
    node.facts.retention.control_plane = Retention::UntilSynced;
    let until = node.now + SECOND;
    grant(&mut node, Grant::Bind { until });
    assert_eq!(operations(&mut node), [Operation::Bind]);
    node.now = until;
    assert_eq!(operations(&mut node), [Operation::Unbind]);
}

#[test]
fn an_address_that_another_process_takes_over_is_left_in_place() {
    let mut node = retaining();
    grant(&mut node, Grant::Withdraw(Leftovers::Foreign));
    node.facts.is_leaving = true;
    assert_eq!(operations(&mut node), []);
    assert_eq!(reported(&node), (true, false));
}
