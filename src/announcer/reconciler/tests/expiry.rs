//! The kernel lifetime of an elected BGP VIP.

use super::*;
use vipcast_base::peer::HoldTime;
use vipcast_base::time::{FOREVER, lifetime};
use vipcast_base::vip::Retention;

const SECOND: Duration = Duration::from_secs(1);

/// A job with the lifetime that it requests for each address, in seconds.
type Job = (Operation, Vec<u32>);

/// A node with this many control-plane VIPs and this hold time, which has just got its lease.
fn leader(count: u32, hold_seconds: u32) -> Node {
    let route_hold_time = Some(SECOND * hold_seconds);
    let policy = BindPolicy { expires: false, route_hold_time, detects_conflicts: false, binds_services: true };
    let mut node = Node::with_policy(policy, BTreeSet::new());
    let claims: Vec<Claim> = (0..count).map(|number| Claim::new(vip(number), lease("a"))).collect();
    node.facts.control_plane = claims.into();
    let until = Until::At(node.now + SECOND * 3600);
    grant(&mut node, advertise(until, Tenure::Settled));
    node
}

fn grant(node: &mut Node, grant: Grant) {
    node.facts.grants.insert(lease("a"), grant);
}

/// Lets this many seconds pass, and then runs jobs until there are none.
fn jobs_after(node: &mut Node, seconds: u32) -> Vec<Job> {
    node.now = node.now + SECOND * seconds;
    let mut jobs = Vec::new();
    loop {
        node.reconcile();
        node.start_job();
        let Some(job) = &node.job else { return jobs };
        let lifetimes = job.bindings.iter().map(|binding| lifetime(binding.until, node.now).unwrap());
        jobs.push((job.operation, lifetimes.collect()));
        node.finish_job(|_| Ok(true));
    }
}

#[test]
fn the_lifetime_outlasts_the_hold_time_and_is_refreshed_every_two_seconds() {
    for (hold_seconds, seconds) in [(3, 12), (12, 14), (90, 92)] {
        let mut node = leader(1, hold_seconds);
        assert_eq!(jobs_after(&mut node, 0), [(Operation::Bind, vec![seconds])]);
        for _ in 0..3 {
            assert_eq!(node.reconciler.deadline(node.now), Some(node.now + SECOND * 2));
            assert_eq!(jobs_after(&mut node, 1), []);
            assert_eq!(jobs_after(&mut node, 1), [(Operation::Refresh, vec![seconds])]);
        }
    }
}

#[test]
fn a_grant_that_is_about_to_end_gives_the_same_lifetime() {
    let grants: [fn(Instant) -> Grant; 3] = [
        |until| advertise(Until::At(until), Tenure::Holdover),
        // A standby route, and the bootstrap.
        |until| Grant::Advertise {
            until: Until::At(until),
            term: None,
            tenure: Tenure::Settled,
            preference: Preference::worst(0),
        },
        |until| Grant::Bind { until },
    ];
    for grant_until in grants {
        let mut node = leader(1, 12);
        let until = node.now + SECOND / 2;
        grant(&mut node, grant_until(until));
        assert_eq!(jobs_after(&mut node, 0), [(Operation::Bind, vec![14])]);
    }
}

#[test]
fn the_lifetime_follows_a_session_whose_hold_time_was_raised() {
    let mut node = leader(1, 12);
    assert_eq!(jobs_after(&mut node, 0), [(Operation::Bind, vec![14])]);
    for (hold_seconds, seconds) in [(9, 14), (30, 32), (90, 92)] {
        node.facts.longest_hold_time = Some(HoldTime::Limited(SECOND * hold_seconds));
        assert_eq!(jobs_after(&mut node, 2), [(Operation::Refresh, vec![seconds])]);
    }
}

#[test]
fn the_vip_becomes_permanent_if_a_router_has_no_hold_timer() {
    let mut node = leader(1, 12);
    assert_eq!(jobs_after(&mut node, 0), [(Operation::Bind, vec![14])]);
    node.facts.longest_hold_time = Some(HoldTime::Unlimited);
    assert_eq!(jobs_after(&mut node, 2), [(Operation::Refresh, vec![FOREVER])]);
}

#[test]
fn anycast_vips_services_and_the_vips_beyond_the_limit_are_permanent() {
    let mut anycast = leader(1, 12);
    grant(&mut anycast, advertise(Until::Forever, Tenure::Settled));
    let mut services = leader(0, 12);
    services.facts.services.insert(vip(0), [service(0, lease("a"))].into());
    let mut routing_table = leader(1, 12);
    routing_table.reconciler.policy.route_hold_time = None;
    for mut node in [anycast, services, routing_table] {
        assert_eq!(jobs_after(&mut node, 0), [(Operation::Bind, vec![FOREVER])]);
        assert_eq!(jobs_after(&mut node, 14), []);
    }

    let mut node = leader(17, 12);
    assert_eq!(jobs_after(&mut node, 0), [(Operation::Bind, [vec![14; 16], vec![FOREVER]].concat())]);
    assert_eq!(jobs_after(&mut node, 2), [(Operation::Refresh, vec![14; 16])]);
}

#[test]
fn an_address_that_is_no_longer_elected_is_refreshed_until_it_is_permanent() {
    let mut node = leader(1, 12);
    jobs_after(&mut node, 0);
    grant(&mut node, advertise(Until::Forever, Tenure::Settled));
    assert_eq!(jobs_after(&mut node, 10), [(Operation::Refresh, vec![14])]);
    assert_eq!(jobs_after(&mut node, 5), [(Operation::Refresh, vec![14]), (Operation::Bind, vec![FOREVER])]);
    assert_eq!(jobs_after(&mut node, 2), []);
}

#[test]
fn an_address_is_refreshed_until_its_route_has_ended_but_not_while_it_is_retained() {
    let mut node = leader(1, 12);
    node.facts.retention.control_plane = Retention::UntilSynced;
    jobs_after(&mut node, 0);
    node.status.outstanding.insert(vip(0));
    grant(&mut node, Grant::Withdraw(Leftovers::Remove));
    assert_eq!(jobs_after(&mut node, 2), [(Operation::Refresh, vec![14])]);

    node.status.outstanding.remove(&vip(0));
    assert_eq!(jobs_after(&mut node, 2), [(Operation::Retain, vec![599])]);
    assert_eq!(jobs_after(&mut node, 60), []);

    let until = Until::At(node.now + SECOND * 5);
    grant(&mut node, advertise(until, Tenure::Settled));
    assert_eq!(jobs_after(&mut node, 0), [(Operation::Bind, vec![14]), (Operation::Refresh, vec![14])]);
}

#[test]
fn an_address_that_is_gone_or_gets_no_refresh_is_bound_again() {
    let mut node = leader(1, 12);
    jobs_after(&mut node, 0);
    node.reconciler.handle_removal(Some(vip(0)));
    assert_eq!(jobs_after(&mut node, 2), [(Operation::Bind, vec![14]), (Operation::Refresh, vec![14])]);

    for outcome in [Ok(false), Err(JobError::Unknown(BindFailure::local("no answer")))] {
        node.now = node.now + SECOND * 2;
        node.start_job();
        node.finish_job(|_| outcome.clone());
        assert!(node.reconciler.state.bound.contains(&vip(0)) && node.reconciler.state.failures.is_empty());
        assert_eq!(jobs_after(&mut node, 0), [(Operation::Bind, vec![14])]);
    }
}
