//! Transcripts of single calls. The simulation's `capacity` runs many against an API of finite capacity.

use std::time::Duration;

use super::*;
use vipcast_base::call::Fault;
use vipcast_base::time::Instant;

/// A request is late after 1 s.
const TIMEOUT: Duration = Duration::from_secs(9);

fn at(millis: u64) -> Instant {
    Instant::from_boot(Duration::from_millis(millis))
}

fn send(server: &str) -> Step {
    Step::Send(server.to_owned(), Connection::Open)
}

/// One caller, and the servers `a`, `b` and `c`.
struct Fixture {
    table: Table,
    caller: Caller,
    call: Call,
}

impl Fixture {
    /// Sends a request to `a` at time 0.
    fn start(caller: Caller, operation: Operation) -> Self {
        let mut table = Table::default();
        table.set_servers(["a", "b", "c"].into_iter());
        let call = Call::new(at(0), &table, &caller, operation, TIMEOUT);
        let mut fixture = Self { table, caller, call };
        assert_eq!(fixture.poll(0), send("a"));
        fixture
    }

    fn renewal() -> Self {
        Self::start(Caller::renewing(), Operation::Object)
    }

    fn next_call(&mut self, millis: u64) -> Step {
        self.call = Call::new(at(millis), &self.table, &self.caller, Operation::Object, TIMEOUT);
        self.poll(millis)
    }

    fn poll(&mut self, millis: u64) -> Step {
        self.call.poll(at(millis), &mut self.table, &mut self.caller)
    }

    fn answer(&mut self, millis: u64, server: &str) {
        self.call.record_answer(at(millis), &mut self.table, &mut self.caller, server);
    }

    fn fail(&mut self, millis: u64, server: &str, fault: Fault) -> Step {
        self.call.record_failure(at(millis), &mut self.table, &mut self.caller, server, fault);
        self.poll(millis)
    }

    fn pass_probe(&mut self, millis: u64, server: &str) {
        self.table.record_probe(at(millis), server, Readiness::Ready);
    }

    /// The names of the servers that have been probed since the last call.
    fn probes(&mut self) -> String {
        let effects = self.table.take_effects().into_iter();
        effects.filter_map(|effect| if let Effect::Probe(name) = effect { Some(name) } else { None }).collect()
    }

    fn server_of_others(&self, millis: u64) -> String {
        self.table.choose(at(millis), &Caller::renewing()).unwrap()
    }
}

#[test]
fn a_late_renewal_is_copied_once_and_all_callers_follow_until_the_failback() {
    let mut f = Fixture::renewal();
    assert_eq!((f.poll(999), f.probes().as_str()), (Step::Wait(at(1000)), ""));
    assert_eq!((f.poll(1000), f.probes().as_str()), (Step::Wait(at(1500)), "abc"));
    f.pass_probe(1010, "c");
    assert_eq!(f.poll(1010), send("c"));
    f.pass_probe(1020, "b");
    assert_eq!((f.poll(5000), f.probes().as_str()), (Step::Wait(at(5500)), ""));
    f.answer(5000, "c");
    assert!(f.call.is_duplicated());
    assert_eq!(f.server_of_others(5000), "c");

    f.table.record_probe(at(9000), "a", Readiness::Silent);
    assert_eq!((f.next_call(11_000), f.probes().as_str()), (send("c"), "a"));
    f.pass_probe(11_010, "a");
    // The answer to an earlier request does not undo the failback.
    f.answer(11_020, "c");
    assert_eq!(f.server_of_others(11_020), "a");
}

#[test]
fn a_failback_needs_a_probe_that_is_prompt_or_no_slower_than_the_server_in_use() {
    for (latency, probe_time, expected) in [(10, 300, "a"), (10, 301, "c"), (800, 800, "a"), (800, 801, "c")] {
        let mut f = Fixture::renewal();
        f.poll(1000);
        f.pass_probe(1010, "c");
        assert_eq!(f.poll(1010), send("c"));
        f.answer(1010 + latency, "c");
        f.table.record_probe(at(9000), "a", Readiness::Silent);

        assert_eq!(f.next_call(11_000), send("c"));
        f.pass_probe(11_000 + probe_time, "a");
        assert_eq!(f.server_of_others(12_000), expected, "a probe of {probe_time} ms against {latency} ms");
    }
}

#[test]
fn a_standby_that_dies_with_the_current_server_does_not_get_the_copy() {
    let mut f = Fixture::renewal();
    f.answer(10, "a");
    assert_eq!(f.probes(), "b");
    f.pass_probe(20, "b");
    f.next_call(100);
    assert_eq!(f.poll(1100), Step::Wait(at(1600)));
    f.pass_probe(1110, "c");
    assert_eq!(f.poll(1110), send("c"));
}

#[test]
fn two_slow_answers_delay_the_copy_but_one_does_not() {
    let mut f = Fixture::renewal();
    f.answer(10, "a");
    for (start, late_at) in [(10_000, 11_000), (20_000, 21_000), (30_000, 32_800)] {
        f.next_call(start);
        assert_eq!(f.poll(start), Step::Wait(at(late_at)));
        f.answer(start + 1400, "a");
    }
}

#[test]
fn while_all_servers_are_silent_nothing_is_copied_and_background_requests_take_turns() {
    let mut f = Fixture::renewal();
    for millis in (1000..9000).step_by(500) {
        assert_eq!(f.poll(millis), Step::Wait(at(millis + 500)));
        f.table.check_silence(at(millis), "a");
        assert_eq!(f.table.slots_per_request(at(millis)), if millis < 3000 { 1 } else { SLOTS });
    }
    assert_eq!((f.poll(9000), f.probes().as_str()), (Step::TimedOut("a".to_owned(), TIMEOUT), "abc"));
    assert_eq!(f.next_call(9000), send("a"));
    let limits = [11_999, 12_000, 15_000, 18_000, 24_000].map(|millis| SLOTS / f.table.slots_per_request(at(millis)));
    assert_eq!(limits, [1, 2, 3, 5, 10]);
}

#[test]
fn a_server_that_fails_readyz_gets_the_copy_as_a_last_resort() {
    let mut f = Fixture::renewal();
    f.poll(1000);
    f.table.record_probe(at(1010), "c", Readiness::Unready);
    assert_eq!([f.poll(4000), f.poll(4500)], [Step::Wait(at(4500)), send("c")]);
}

#[test]
fn other_requests_are_never_copied_and_leave_only_a_failed_server() {
    let cases = [
        (Class::Background, Operation::Object),
        (Class::Background, Operation::Collection),
        (Class::Lease, Operation::Collection),
    ];
    for (class, operation) in cases {
        let mut f = Fixture::start(Caller::new(class), operation);
        f.poll(1000);
        f.pass_probe(1010, "b");
        f.table.check_silence(at(3000), "a");
        assert_eq!(f.poll(3000), Step::Wait(at(3500)));
        f.table.check_silence(at(3500), "a");
        assert_eq!(f.poll(3500), Step::Move("b".to_owned()));
    }
}

#[test]
fn a_list_outlasts_the_timeout_unless_its_server_is_down() {
    let mut f = Fixture::start(Caller::new(Class::Background), Operation::Collection);
    assert_eq!(f.poll(20_000), Step::Wait(at(20_500)));
    f.table.record_probe(at(28_000), "a", Readiness::Silent);
    assert_eq!(f.poll(28_000), Step::TimedOut("a".to_owned(), TIMEOUT));
}

#[test]
fn a_refused_connection_is_no_copy_and_the_first_answer_ends_the_outage() {
    let mut f = Fixture::start(Caller::new(Class::Background), Operation::Object);
    let steps = ["a", "b", "c"].map(|server| f.fail(1, server, Fault::Unreachable));
    assert_eq!(steps, [send("b"), send("c"), Step::GiveUp]);
    assert!(f.table.is_api_down() && !f.call.is_duplicated());
    assert_eq!(
        [f.next_call(2), f.fail(3, "a", Fault::Unreachable), f.next_call(4)],
        [send("a"), Step::GiveUp, send("b")]
    );
    f.answer(5, "b");
    assert_eq!((f.table.recoveries(), f.server_of_others(5).as_str()), (1, "b"));
}

#[test]
fn the_rejection_of_a_background_request_does_not_move_the_renewals() {
    for fault in [Fault::Account, Fault::Other, Fault::Throttled(TIMEOUT)] {
        let mut f = Fixture::start(Caller::new(Class::Background), Operation::Object);
        assert_eq!([f.fail(1, "a", fault), f.next_call(2)], [Step::GiveUp, send("b")]);
        f.answer(3, "b");
        assert_eq!(f.server_of_others(3), "a");
    }
}

#[test]
fn a_failed_renewal_gets_one_more_attempt() {
    for fault in [Fault::Starting, Fault::Other, Fault::Throttled(TIMEOUT)] {
        let mut f = Fixture::renewal();
        assert_eq!([f.fail(1, "a", fault), f.fail(2, "b", fault)], [send("b"), Step::GiveUp]);
    }
}

#[test]
fn retry_after_is_shortened_only_for_leases() {
    for (mut caller, now, requested, expected) in [
        (Caller::renewing(), 1000, 200, 2250),
        (Caller::renewing(), 7000, 200, 10_000),
        (Caller::new(Class::Lease), 1000, 8, 8000),
        (Caller::new(Class::Lease), 1000, 200, 10_000),
        (Caller::new(Class::Background), 1000, 200, 200_000),
    ] {
        caller.record_answer(at(0), "a");
        caller.record_failure(at(now), "a", Fault::Throttled(Duration::from_secs(requested)), TIMEOUT);
        assert_eq!(caller.throttled_for(at(now), "a").as_millis(), expected);
    }
}

#[test]
fn the_backoff_doubles_and_starts_again_after_a_calm_period() {
    let mut retry = Retry::new(1);
    let mut now = at(0);
    for full in [250, 500, 1000, 2000, 4000, 8000, 16_000, 16_000] {
        let due = retry.after_failure(now);
        assert!((full * 3 / 4..=full).contains(&(due - now).as_millis()), "{full}");
        now = due;
    }
    assert!(retry.after_failure_within(now, TIMEOUT) <= now + TIMEOUT);
    assert!(retry.after_failure(at(200_000)) <= at(200_250));
}

fn reconnect() -> Step {
    Step::Send("a".to_owned(), Connection::New)
}

#[test]
fn without_another_server_the_copy_takes_a_new_connection_but_not_too_often() {
    let mut f = Fixture::renewal();
    f.poll(1000);
    f.table.record_probe(at(1010), "b", Readiness::Unreachable);
    f.table.record_probe(at(1010), "c", Readiness::Silent);
    assert_eq!([f.poll(2900), f.poll(3000)], [Step::Wait(at(3000)), reconnect()]);
    // The first request is still in flight.
    assert_eq!(f.fail(3010, "a", Fault::Other), Step::Wait(at(3510)));
    assert_eq!([f.next_call(4000), f.fail(4010, "a", Fault::Other)], [send("a"), Step::GiveUp]);
    assert_eq!([f.next_call(5000), f.fail(5010, "a", Fault::Other)], [send("a"), reconnect()]);
    assert!(f.call.is_duplicated());
}

#[test]
fn the_list_of_an_elections_lease_keeps_its_timeout_and_then_leaves_the_connection() {
    let mut f = Fixture::start(Caller::new(Class::Lease), Operation::NamedCollection);
    f.table.set_servers(["a"].into_iter());
    assert_eq!(f.poll(9000), Step::TimedOut("a".to_owned(), TIMEOUT));
    f.call = Call::new(at(9000), &f.table, &f.caller, Operation::NamedCollection, TIMEOUT);
    assert_eq!(f.poll(9000), reconnect());
}

#[test]
fn a_slow_server_that_dies_is_left_before_the_timeout() {
    let mut f = Fixture::renewal();
    f.answer(5000, "a");
    f.pass_probe(5010, "b");
    f.next_call(10_000);
    assert_eq!(f.poll(13_000), Step::Wait(at(16_000)));
    // Another task finds it down sooner.
    f.table.record_failure(at(14_000), "a", Fault::Unreachable);
    f.pass_probe(14_010, "c");
    assert_eq!(f.poll(14_010), send("c"));
}

#[test]
fn watches_leave_an_unready_server_only_for_one_that_has_proved_to_have_etcd() {
    for (second_result, is_abandoned) in [(Readiness::Unready, true), (Readiness::Ready, false)] {
        let mut f = Fixture::renewal();
        f.answer(10, "a");
        f.next_call(1000);
        f.poll(2000);
        f.table.record_probe(at(2010), "a", Readiness::Unready);
        f.pass_probe(2010, "c");
        assert_eq!(f.poll(2010), send("c"));
        assert!(!f.table.is_abandoned("a"));

        f.answer(2020, "c");
        assert!(!f.table.is_abandoned("a"));
        f.table.record_probe(at(2030), "a", second_result);
        assert_eq!(f.table.is_abandoned("a"), is_abandoned);
    }
}

#[test]
fn a_process_without_leases_trusts_readyz() {
    let mut f = Fixture::start(Caller::new(Class::Background), Operation::Object);
    f.poll(1000);
    f.table.record_probe(at(1010), "a", Readiness::Unready);
    f.pass_probe(1010, "b");
    assert_eq!(f.poll(1010), Step::Move("b".to_owned()));
}

#[test]
fn a_fallback_address_is_needed_only_without_the_first_server_or_for_its_watches() {
    let mut f = Fixture::renewal();
    assert!(f.table.needs_fallback("c"));
    f.answer(10, "a");
    f.table.record_lease_answer(at(10), "c", Duration::ZERO);
    assert!(!f.table.needs_fallback("c"));
    f.table.record_failure(at(20), "a", Fault::Unreachable);
    assert!(f.table.needs_fallback("c"));
    f.table.record_answer("c");
    f.table.record_answer("a");
    assert!(f.table.needs_fallback("c"));
}

fn read(server: &str) -> Step {
    Step::Read(server.to_owned(), Connection::Open)
}

impl Fixture {
    fn next_write(&mut self, millis: u64) -> Step {
        self.call = Call::new(at(millis), &self.table, &self.caller, Operation::Object, TIMEOUT).for_write();
        self.poll(millis)
    }

    /// A write to `a` that is late, and whose read has left for `b` at 1010.
    fn reading() -> Self {
        let mut f = Self::renewal();
        f.next_write(0);
        f.poll(1000);
        f.pass_probe(1010, "b");
        f.pass_probe(1010, "c");
        assert_eq!(f.poll(1010), read("b"));
        f
    }

    fn end_read(&mut self, millis: u64, result: Result<(), Fault>) -> Step {
        self.call.record_read(at(millis), &mut self.table, &mut self.caller, result);
        self.poll(millis)
    }
}

#[test]
fn the_copy_of_a_write_waits_for_a_read_although_readyz_passes() {
    let mut f = Fixture::reading();
    f.table.check_silence(at(5000), "a");
    assert_eq!((f.poll(5000), f.call.is_duplicated()), (Step::Wait(at(5500)), false));
    assert_eq!([f.end_read(5400, Ok(())), f.poll(5400)], [send("b"), Step::Wait(at(5900))]);
    assert!(f.call.is_duplicated());
}

/// A write that is late at 1500. Half of its timeout has passed at 6750.
fn long_write() -> Fixture {
    let mut f = Fixture::renewal();
    f.call = Call::new(at(0), &f.table, &f.caller, Operation::Object, TIMEOUT * 3 / 2).for_write();
    f.poll(0);
    f.poll(1500);
    f
}

#[test]
fn a_server_that_fails_readyz_gets_the_read_once_no_other_can_pass() {
    for (c, expected) in [
        (None, read("b")),
        (Some(Readiness::Unreachable), read("b")),
        (Some(Readiness::Unready), Step::Wait(at(6000))),
        // A probe that has taken so long to pass replaces the read.
        (Some(Readiness::Ready), send("c")),
    ] {
        let mut f = long_write();
        f.table.record_probe(at(3500), "b", Readiness::Unready);
        assert_eq!(f.poll(5400), Step::Wait(at(5500)));
        if let Some(readiness) = c {
            f.table.record_probe(at(5450), "c", readiness);
        }
        assert_eq!(f.poll(5500), expected);
    }
}

#[test]
fn a_server_that_is_starting_gets_the_read_only_as_a_last_resort() {
    let mut f = long_write();
    f.table.record_probe(at(1510), "b", Readiness::Starting);
    assert_eq!([f.poll(5500), f.poll(6750)], [Step::Wait(at(6000)), read("b")]);
}

/// All servers have passed a probe, because a request was late at 1000.
fn recently_probed() -> Fixture {
    let mut f = Fixture::renewal();
    f.answer(10, "a");
    f.pass_probe(20, "b");
    f.table.suspect(at(1000));
    for server in ["a", "b", "c"] {
        f.pass_probe(1010, server);
    }
    f.probes();
    f
}

#[test]
fn a_server_that_has_died_since_its_last_probe_does_not_get_the_read() {
    let mut f = recently_probed();
    f.next_write(2000);
    assert_eq!((f.poll(3000), f.probes().as_str()), (Step::Wait(at(3500)), "bc"));
    f.pass_probe(3010, "c");
    assert_eq!((f.poll(3010), f.probes().as_str()), (read("c"), ""));
}

#[test]
fn a_probe_that_ended_less_than_a_second_ago_is_not_repeated() {
    for (poll_at, expected) in [(3499, ""), (3500, "c")] {
        let mut f = Fixture::renewal();
        f.table.suspect(at(1000));
        f.pass_probe(2500, "c");
        f.probes();
        f.next_write(2000);
        f.poll(poll_at);
        assert_eq!(f.probes(), expected);
    }
}

#[test]
fn a_recent_probe_suffices_during_a_stall_and_for_a_request_that_needs_no_read() {
    let mut stalled = recently_probed();
    stalled.table.record_strain(at(1500));
    stalled.next_write(2000);
    assert_eq!((stalled.poll(3000), stalled.probes().as_str()), (read("b"), ""));

    let mut reading = recently_probed();
    reading.next_call(2000);
    assert_eq!((reading.poll(3000), reading.probes().as_str()), (send("b"), ""));

    let mut background = recently_probed();
    background.caller = Caller::new(Class::Background);
    background.next_write(2000);
    assert_eq!((background.poll(3000), background.probes().as_str()), (Step::Wait(at(3500)), ""));

    let mut slow = recently_probed();
    for _ in 0..2 {
        slow.table.record_lease_answer(at(1500), "a", Duration::from_millis(1100));
    }
    slow.next_write(2000);
    assert_eq!((slow.poll(4200), slow.probes().as_str()), (send("b"), ""));
}

#[test]
fn during_a_stall_the_read_takes_the_place_of_the_copy() {
    let mut f = Fixture::reading();
    for millis in (1500..9000).step_by(500) {
        assert_eq!(f.poll(millis), Step::Wait(at(millis + 500)));
    }
    assert_eq!(f.poll(9000), Step::TimedOut("a".to_owned(), TIMEOUT));
}

#[test]
fn a_read_is_repeated_only_if_no_server_has_received_it() {
    assert_eq!(Fixture::reading().end_read(1020, Err(Fault::Unreachable)), read("c"));
    for fault in [Fault::Other, Fault::Account, Fault::Throttled(TIMEOUT)] {
        assert_eq!(Fixture::reading().end_read(1020, Err(fault)), Step::Wait(at(1520)));
    }
}

#[test]
fn a_write_moves_if_its_server_and_that_of_its_read_have_failed() {
    let mut f = Fixture::reading();
    f.table.record_failure(at(2000), "a", Fault::Unreachable);
    f.table.record_failure(at(2000), "b", Fault::Unreachable);
    assert_eq!(f.poll(2000), Step::Move("c".to_owned()));
}

#[test]
fn a_slow_api_gets_the_copy_without_a_read() {
    for (latency, probe_time, expected) in [(1000, 1000, read("c")), (1001, 10, send("c")), (10, 1001, send("c"))] {
        let mut f = Fixture::renewal();
        f.answer(latency, "a");
        f.next_write(10_000);
        f.poll(12_100);
        f.pass_probe(12_100 + probe_time, "c");
        assert_eq!(f.poll(12_100 + probe_time), expected);
    }
}

#[test]
fn a_write_that_starts_during_a_stall_gets_a_read_only_from_a_fast_api() {
    for (latency, expected) in [(300, read("c")), (301, send("c"))] {
        let mut f = Fixture::renewal();
        f.answer(latency, "a");
        f.table.record_strain(at(9000));
        f.next_write(10_000);
        f.poll(12_100);
        f.pass_probe(12_110, "c");
        assert_eq!(f.poll(12_110), expected);
    }
}

#[test]
fn behind_one_address_a_single_read_releases_the_copies_of_all_writes() {
    let mut f = Fixture::renewal();
    f.table.set_servers(["a"].into_iter());
    f.answer(0, "a");
    f.next_write(0);
    let other_write = f.call.clone();
    assert_eq!(f.poll(3000), Step::Read("a".to_owned(), Connection::New));
    assert_eq!(f.end_read(4000, Ok(())), send("a"));

    let first_write = std::mem::replace(&mut f.call, other_write);
    assert_eq!(f.poll(4000), Step::Wait(at(4500)));
    first_write.record_answer(at(4010), &mut f.table, &mut f.caller, "a");
    assert_eq!(f.poll(4010), send("a"));
}

#[test]
fn a_lone_server_with_slow_writes_and_quick_reads_gets_no_further_copies() {
    let mut f = Fixture::renewal();
    f.table.set_servers(["a"].into_iter());
    f.next_write(0);
    f.poll(3000);
    assert_eq!(f.end_read(3010, Ok(())), send("a"));
    f.answer(3600, "a");
    f.next_write(10_000);
    assert_eq!(f.poll(13_500), Step::Wait(at(16_000)));
}
