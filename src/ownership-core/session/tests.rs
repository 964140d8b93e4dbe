use super::*;
use crate::liveness::{Key, Promise, Quality};
use vipcast_base::time::Until;
use vipcast_base::vip::{Assignment, FenceAttributes, Grant, Preference, Role};
use vipcast_wire::bgp::Origin;

fn at(millis: u64) -> Instant {
    Instant::from_boot(Duration::from_millis(millis))
}

/// A session whose write, sent at 0 ms, was confirmed after 10 ms.
fn renewed(mode: AnnounceMode, policy: HoldoverPolicy) -> Session {
    let config = LeaseConfig {
        name: "lease".to_owned(),
        namespace: "kube-system".to_owned(),
        duration: Duration::from_secs(5),
        renew_deadline: Duration::from_secs(3),
        retry_period: Duration::from_secs(1),
    };
    let mut session = Session::new(config, mode, policy);
    session.sending_write(at(0), None);
    session.confirm(at(10), at(0), None);
    session.renew(at(10), at(0));
    session
}

/// The same session at 4 s, after its renewal has been pending since 1 s.
fn stalled(mode: AnnounceMode, policy: HoldoverPolicy, is_alone: bool) -> Session {
    let mut session = renewed(mode, policy);
    session.sending_write(at(1000), None);
    for millis in [1500, 2500, 3500] {
        session.hold_over(at(millis), is_alone);
    }
    session
}

const HOLDOVER: FenceAttributes = FenceAttributes { prepend: 15, origin: Origin::Incomplete, med: Some(9) };
const ANNOUNCEMENT: Announcement = Announcement { tenure: Tenure::Settled, holdover: HOLDOVER, limit: None };

#[test]
fn entitlement_counts_from_the_send_time_and_grows_with_latency() {
    let mut session = renewed(AnnounceMode::Bgp, HoldoverPolicy::Off);
    assert_eq!(session.until(), Some(at(4000)));

    session.renew(at(2500), at(1000));
    assert_eq!(session.until(), Some(at(5500)));

    // It stays below the lease duration.
    session.renew(at(6000), at(3000));
    assert_eq!(session.until(), Some(at(7750)));
}

#[test]
fn confirmed_write_grants_nothing_without_a_renewal() {
    let mut session = renewed(AnnounceMode::Arp, HoldoverPolicy::AnyMode);
    session.relinquish();
    session.sending_write(at(1000), None);
    session.confirm(at(1010), at(1000), None);
    assert_eq!(session.role_grant(at(1010), &ANNOUNCEMENT), None);
}

#[test]
fn holdover_needs_the_policy_and_a_way_to_rule_out_a_successor() {
    let holds_over = |mode, policy, is_alone| stalled(mode, policy, is_alone).extension(at(4000)).is_some();

    assert!(!holds_over(AnnounceMode::Arp, HoldoverPolicy::Off, true));
    assert!(holds_over(AnnounceMode::Arp, HoldoverPolicy::ArpOnly, false));
    for mode in [AnnounceMode::Bgp, AnnounceMode::Both] {
        assert!(!holds_over(mode, HoldoverPolicy::ArpOnly, true));
        assert!(!holds_over(mode, HoldoverPolicy::AnyMode, false));
        assert!(holds_over(mode, HoldoverPolicy::AnyMode, true));
    }
}

#[test]
fn unleased_owner_has_the_worst_preference_unless_a_stale_route_would_win() {
    let role = Role::Serve { tenure: Tenure::Settled, limit: None };
    let fence = FenceAttributes { prepend: 3, origin: Origin::Incomplete, med: Some(7) };
    let old = Assignment { role, term: 7, fence, stale_until: None };
    let recent = Assignment { stale_until: Some(at(9000)), ..old };
    let grant = |mode, assignment| {
        let grant = stalled(mode, HoldoverPolicy::AnyMode, true).role_grant(at(4000), &ANNOUNCEMENT);
        grant.unwrap().of(assignment)
    };
    let expected =
        |tenure, preference| Grant::Advertise { until: Until::At(at(7000)), term: Some(7), tenure, preference };

    assert_eq!(grant(AnnounceMode::Arp, &recent), expected(Tenure::Holdover, Preference::of(HOLDOVER)));
    assert_eq!(grant(AnnounceMode::Bgp, &old), expected(Tenure::Settled, Preference::of(HOLDOVER)));
    assert_eq!(grant(AnnounceMode::Bgp, &recent), expected(Tenure::Settled, Preference::of(fence)));
}

#[test]
fn grant_in_holdover_changes_only_with_the_extension() {
    let mut session = stalled(AnnounceMode::Bgp, HoldoverPolicy::AnyMode, true);
    let first = session.role_grant(at(4000), &ANNOUNCEMENT);
    assert!(matches!(first, Some(RoleGrant::Own { rank: Rank::WorstUnlessStale { .. }, .. })));
    session.hold_over(at(4499), true);
    assert_eq!(session.role_grant(at(4499), &ANNOUNCEMENT), first);

    session.hold_over(at(4500), true);
    let rank = Rank::WorstUnlessStale { floor: HOLDOVER, at: at(4500) };
    let extended = RoleGrant::Own { until: at(8000), tenure: Tenure::Settled, rank };
    assert_eq!(session.role_grant(at(4600), &ANNOUNCEMENT), Some(extended));
}

#[test]
fn address_that_no_node_has_served_gets_no_holdover() {
    let first = Announcement { tenure: Tenure::First, ..ANNOUNCEMENT };
    let session = stalled(AnnounceMode::Arp, HoldoverPolicy::AnyMode, false);
    assert_eq!(session.role_grant(at(4000), &first), Some(first.regular_grant(at(4000))));
}

#[test]
fn routes_that_an_outage_has_withdrawn_return_in_holdover_only_if_the_store_stays_down() {
    let contact = |node: u8| Contact::new(format!("n{node}"), ([10, 0, 0, node], 7470).into(), Key([node; 32]));
    let group = Group { leader: contact(1), successors: vec![contact(2)], arp: false };
    let evidence = |since, quality| {
        let promise = Promise { since: at(since), quality, is_store_failing: true, is_replaced: false };
        Arc::new(Evidence { promises: [(contact(2).key, promise)].into(), ..Evidence::default() })
    };
    let mut session = renewed(AnnounceMode::Bgp, HoldoverPolicy::AnyMode);
    session.set_evidence(at(10), evidence(0, Quality::Steady));
    session.sending_write(at(100), Some(group));

    // Heartbeats are lost from 0.2 s to 1.2 s.
    session.set_evidence(at(400), evidence(0, Quality::Overdue));
    session.set_evidence(at(600), Arc::default());
    session.set_evidence(at(1200), evidence(1200, Quality::New));

    session.hold_over(at(3000), false);
    assert_eq!(session.role_grant(at(3000), &ANNOUNCEMENT), None);
    assert_eq!(session.deadline(at(3000)), Some(at(3200)));
    assert!(session.role_grant(at(3200), &ANNOUNCEMENT).is_some());
}
