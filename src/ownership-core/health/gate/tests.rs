use proptest::prelude::*;

use super::*;

const RULES: CheckPolicy = CheckPolicy { period: Duration::from_secs(1), fall: 3, rise: 2 };

fn at(millis: u64) -> Instant {
    Instant::from_boot(Duration::from_millis(millis))
}

fn failed() -> CheckResult {
    CheckResult::Failed("500".into())
}

fn refused() -> CheckResult {
    CheckResult::Refused("refused".to_owned())
}

fn fault() -> CheckResult {
    CheckResult::Fault("certificate".into())
}

/// The verdict after each of these, one a second.
fn states(outcomes: &[CheckResult]) -> Vec<HealthState> {
    let mut gate = Gate::new(RULES, at(0));
    let mut after = |(n, outcome): (u64, &CheckResult)| {
        gate.record(at(1000 * n), at(1000 * n + 5), outcome.clone(), 100);
        gate.health().state
    };
    (0..).zip(outcomes).map(&mut after).collect()
}

use CheckResult::Good as Ok;
use HealthState::{Bad, Good};

#[test]
fn a_healthy_target_that_refuses_is_checked_ten_times_in_the_next_period() {
    let mut gate = Gate::new(RULES, at(0));
    let mut times = Vec::new();
    for outcome in [vec![Ok], vec![refused(); 12]].concat() {
        let now = gate.next_check();
        gate.record(now, now, outcome, 100);
        times.push(now);
    }
    assert_eq!(times, [0, 1000, 1100, 1200, 1300, 1400, 1500, 1600, 1700, 1800, 1900, 2000, 3000].map(at));
}

#[test]
fn the_first_check_decides_the_state() {
    assert_eq!(
        Gate::new(RULES, at(7)).health(),
        &Health { state: HealthState::Unknown, was_good: false, last_error: None }
    );
    assert_eq!(states(&[Ok]), [Good]);
    // It has never been healthy, so one success is still enough.
    assert_eq!(states(&[failed(), refused(), Ok]), [Bad, Bad, Good]);
}

#[test]
fn three_failures_in_a_row_fall_and_two_successes_in_a_row_rise() {
    let seen = [Ok, failed(), failed(), Ok, failed(), failed(), failed(), Ok, failed(), Ok, Ok];
    assert_eq!(states(&seen), [Good, Good, Good, Good, Good, Good, Bad, Bad, Bad, Bad, Good]);
}

#[test]
fn a_refused_connection_or_configuration_error_counts_at_once() {
    assert_eq!(states(&[Ok, refused(), Ok, Ok]), [Good, Bad, Bad, Good]);
    assert_eq!(states(&[Ok, fault(), Ok, Ok]), [Good, Bad, Bad, Good]);
}

#[test]
fn health_records_the_last_failure() {
    let mut gate = Gate::new(RULES, at(0));
    gate.record(at(0), at(5), Ok, 0);
    gate.record(at(1000), at(1007), failed(), 0);
    let failure = |millis, text: &str| {
        Some(Failure { at: at(millis), text: text.to_owned(), is_refused: text == "refused", auth_failure: None })
    };
    assert_eq!(gate.health(), &Health { state: Good, was_good: true, last_error: failure(1007, "500") });
    gate.record(at(2000), at(2009), refused(), 0);
    assert_eq!(gate.health(), &Health { state: Bad, was_good: true, last_error: failure(2009, "refused") });
    gate.record(at(3000), at(3009), failed(), 0);
    assert_eq!(gate.health(), &Health { state: Bad, was_good: true, last_error: failure(3009, "500") });
}

#[test]
fn checks_are_a_period_apart_give_or_take_a_tenth_and_never_overlap() {
    let mut gate = Gate::new(RULES, at(0));
    assert_eq!(gate.next_check(), at(0));
    let next = |gate: &mut Gate, started, over, random| {
        gate.record(at(started), at(over), Ok, random);
        gate.next_check()
    };
    assert_eq!(next(&mut gate, 0, 3, 0), at(900));
    assert_eq!(next(&mut gate, 900, 905, 200), at(2000));
    assert_eq!(next(&mut gate, 2000, 2005, 100), at(3000));
    assert_eq!(next(&mut gate, 3000, 3999, 0), at(3999));
}

#[test]
fn before_the_first_good_check_they_are_a_quarter_of_a_period_apart() {
    let mut gate = Gate::new(RULES, at(0));
    let next = |gate: &mut Gate, started, outcome| {
        gate.record(at(started), at(started + 1), outcome, 100);
        gate.next_check()
    };
    assert_eq!(next(&mut gate, 0, refused()), at(250));
    assert_eq!(next(&mut gate, 250, failed()), at(500));
    assert_eq!(next(&mut gate, 500, Ok), at(1500));
    assert_eq!(next(&mut gate, 1500, failed()), at(2500));
}

proptest! {
    /// For any sequence of results, the state changes only at a threshold.
    #[test]
    fn only_the_thresholds_change_the_state(kinds in prop::collection::vec(0u8..10, 1..200)) {
        let outcomes: Vec<CheckResult> =
            kinds.iter().map(|kind| match kind { 0..=4 => Ok, 5..=8 => failed(), _ => refused() }).collect();
        let seen = states(&outcomes);
        for (n, pair) in seen.windows(2).enumerate() {
            let before = &outcomes[..=n + 1];
            let last = |count: usize| &before[before.len() - count.min(before.len())..];
            match (pair[0], pair[1]) {
                (Good, Bad) => {
                    let three = last(3);
                    let certain = matches!(outcomes[n + 1], CheckResult::Refused(_));
                    prop_assert!(certain || (three.len() == 3 && three.iter().all(|o| *o != Ok)));
                }
                (Bad, Good) if seen[..=n].contains(&Good) => prop_assert!(last(2).iter().all(|o| *o == Ok)),
                (Bad, Good) => prop_assert_eq!(&outcomes[n + 1], &Ok),
                _ => {}
            }
        }
    }
}
