use super::*;

/// The random number that leaves the period unchanged.
const NO_JITTER: u64 = 100;
/// A latency beyond every limit.
const NEVER: u64 = 1_000_000;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn error() -> CheckResult {
    CheckResult::Failed("500".into())
}

fn new_gate(timeout: Timeout) -> TimedGate {
    TimedGate::new(CheckPolicy { period: ms(1000), fall: 3, rise: 2 }, timeout, Instant::from_boot(ms(0)))
}

/// Runs one check with the latencies of this server and of the others. Returns when the target was first unhealthy.
fn run_check(gate: &mut TimedGate, result: &CheckResult, own: u64, others: u64) -> Option<Instant> {
    let started_at = gate.next_check();
    let mut check = gate.start(started_at);
    let mut unhealthy_at = None;
    for elapsed in (0..).step_by(100) {
        let now = started_at + ms(elapsed);
        if check.compare_at().is_some_and(|at| now >= at + ms(others)) {
            check.record_other_answer(now);
        }
        let outcome = if elapsed >= own { Some(result.clone()) } else { gate.handle_timeout(now, &mut check) };
        if let Some(outcome) = outcome.clone() {
            gate.finish(now, check, outcome, NO_JITTER);
        }
        if gate.health().state == HealthState::Bad {
            unhealthy_at.get_or_insert(now);
        }
        if outcome.is_some() {
            break;
        }
    }
    unhealthy_at
}

/// How long a healthy target stays healthy from the first of ten such checks.
fn unhealthy_after(timeout: Timeout, result: &CheckResult, own: u64, others: u64) -> Option<Duration> {
    let mut gate = new_gate(timeout);
    run_check(&mut gate, &CheckResult::Good, 0, 0);
    let start = gate.next_check();
    let unhealthy_at = (0..10).find_map(|_| run_check(&mut gate, result, own, others))?;
    Some(unhealthy_at - start)
}

#[test]
fn a_slow_answer_is_an_answer() {
    // The last two servers answer just after the others, at the end of a shared stall.
    for (own, others) in [(700, 0), (1500, 0), (3100, 0), (2500, 2500), (6000, 6000), (4200, 2000), (6400, 4000)] {
        assert_eq!(unhealthy_after(Timeout::Comparative, &CheckResult::Good, own, others), None, "{own} {others}");
    }
}

#[test]
fn silence_counts_sooner_if_another_server_answers() {
    for (others, expected) in [(0, 3800), (1200, 3800), (2500, 5000), (4700, 6800), (NEVER, 6800)] {
        assert_eq!(unhealthy_after(Timeout::Comparative, &CheckResult::Good, NEVER, others), Some(ms(expected)));
    }
}

#[test]
fn errors_count_within_three_periods_or_when_they_arrive() {
    for (latency, expected) in [(0, 2000), (900, 2900), (1200, 3000), (2000, 3000), (2900, 3000), (4000, 4000)] {
        assert_eq!(unhealthy_after(Timeout::Comparative, &error(), latency, NEVER), Some(ms(expected)), "{latency}");
    }
    let refused = CheckResult::Refused("refused".to_owned());
    assert_eq!(unhealthy_after(Timeout::Comparative, &refused, 0, NEVER), Some(ms(0)));
}

#[test]
fn a_single_error_does_not_shorten_later_checks() {
    let mut gate = new_gate(Timeout::Comparative);
    let good = CheckResult::Good;
    for (result, latency) in [(&good, 0), (&error(), 0), (&good, 3000), (&error(), 2000), (&good, 0), (&good, 3000)] {
        assert_eq!(run_check(&mut gate, result, latency, 0), None);
    }
}

#[test]
fn a_slow_handshake_outlives_the_verdict() {
    let mut gate = new_gate(Timeout::Comparative);
    assert_eq!(run_check(&mut gate, &CheckResult::Good, 7500, 0), Some(Instant::from_boot(ms(3800))));
    assert_eq!(gate.health().state, HealthState::Good);
    assert_eq!(gate.health().last_error.as_ref().unwrap().text, "timed out after 3.8s");
}

#[test]
fn a_fixed_timeout_ignores_the_other_servers() {
    for others in [0, NEVER] {
        assert_eq!(unhealthy_after(Timeout::Fixed(ms(1000)), &CheckResult::Good, 1500, others), Some(ms(3000)));
    }
}

#[test]
fn only_silence_and_slow_errors_are_timeouts() {
    let refused = CheckResult::Refused("refused".to_owned());
    for timeout in [Timeout::Comparative, Timeout::Fixed(ms(1000))] {
        let mut gate = new_gate(timeout);
        for (result, latency, expected) in
            [(&error(), NEVER, true), (&refused, 0, false), (&error(), 2000, true), (&error(), 0, false)]
        {
            run_check(&mut gate, result, latency, NEVER);
            assert_eq!(gate.has_timed_out(), expected, "{timeout:?} {result:?} {latency}");
        }
    }
}

#[test]
fn a_negative_answer_differs_from_a_timeout_and_from_an_invalid_check() {
    let start = Instant::from_boot(Duration::ZERO);
    let policy = CheckPolicy { period: Duration::from_secs(1), fall: 1, rise: 1 };
    for (seconds, result, expected) in [
        (2, CheckResult::Failed("".into()), HealthCause::CheckFailed),
        (3, CheckResult::Failed("".into()), HealthCause::CheckUnanswered),
        (0, CheckResult::Fault("".into()), HealthCause::CheckInvalid),
    ] {
        let mut gate = TimedGate::new(policy, Timeout::Fixed(Duration::from_secs(3)), start);
        let check = gate.start(start);
        gate.finish(start + Duration::from_secs(seconds), check, result, 0);
        assert_eq!(gate.cause(), expected);
    }
}

fn limited(timeout: u64, lone_silence: u64) -> Timeout {
    Timeout::Limited { timeout: ms(timeout), lone_silence: ms(lone_silence) }
}

#[test]
fn a_limited_timeout_ends_early_only_if_another_server_answers() {
    for (timeout, others, expected) in [
        (limited(3000, 3000), 0, 3000),
        (limited(10_000, 9000), 0, 9000),
        (limited(3_600_000, 9000), 0, 9000),
        (limited(3_600_000, 9000), 20_000, 28_500),
        // The silence spans several checks.
        (limited(2000, 3000), 0, 3000),
        (limited(3000, 6000), 0, 6000),
        (limited(3000, 3000), NEVER, 9000),
        (limited(10_000, 9000), NEVER, 30_000),
    ] {
        assert_eq!(unhealthy_after(timeout, &CheckResult::Good, NEVER, others), Some(ms(expected)), "{timeout:?}");
    }
}

#[test]
fn a_limited_timeout_tolerates_a_slow_server_and_a_slow_cluster() {
    for (timeout, own, others) in
        [(limited(3000, 3000), 2900, 0), (limited(10_000, 3000), 3500, 3500), (limited(10_000, 9000), 8900, 0)]
    {
        assert_eq!(unhealthy_after(timeout, &CheckResult::Good, own, others), None, "{timeout:?}");
    }
}

#[test]
fn a_server_that_stays_slower_than_its_limit_does_not_flap() {
    let mut gate = new_gate(limited(10_000, 3000));
    run_check(&mut gate, &CheckResult::Good, 0, 0);
    for _ in 0..5 {
        run_check(&mut gate, &CheckResult::Good, 3500, 0);
        assert_eq!(gate.health().state, HealthState::Bad);
    }
    run_check(&mut gate, &CheckResult::Good, 0, 0);
    assert_eq!(gate.health().state, HealthState::Good);
}

#[test]
fn an_answer_ends_the_silence() {
    let mut gate = new_gate(limited(2000, 3000));
    for latency in [0, NEVER, 0, NEVER, 0, NEVER] {
        assert_eq!(run_check(&mut gate, &CheckResult::Good, latency, 0), None);
    }
}
