use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use vipcast_settings::hooks::Program;

pub(in crate::daemon::hooks) fn hooks() -> Hooks {
    let hook = Some(Hook::Command(Program::parse("/opt/hook").unwrap()));
    let addresses = Vec::new();
    let timeout = Duration::from_secs(10);
    Hooks { gain: hook.clone(), loss: hook, addresses, timeout, retries: 7, headers_file: None, ca: None }
}

pub(in crate::daemon::hooks) fn call(event: Event, last: u8, term: u64) -> Call {
    Call { event, vip: vip(last), ownership: Ownership { term: Some(term), services: Vec::new() } }
}

fn at(seconds: u64) -> Instant {
    Instant::from_boot(Duration::from_secs(seconds))
}

fn vip(last: u8) -> Vip {
    Vip::new([192, 0, 2, last].into())
}

/// The first VIP, in this term.
fn held(term: u64) -> Map<Vip, Ownership> {
    [(vip(1), call(Event::Gain, 1, term).ownership)].into()
}

fn start(event: Event, term: u64) -> Action {
    Action::Start(call(event, 1, term))
}

fn failed() -> AttemptResult {
    AttemptResult::Failure("exit status: 1".into())
}

#[test]
fn each_term_has_one_gain_and_one_loss() {
    let mut schedule = Schedule::new(&hooks());
    assert_eq!(schedule.update(at(0), [].into()), []);
    for term in [7, 8] {
        assert_eq!(schedule.update(at(term), held(term)), [start(Event::Gain, term)]);
        assert_eq!(schedule.finish(at(term), vip(1), AttemptResult::Success), None);
        assert_eq!(schedule.update(at(term), held(term)), []);
    }
    assert_eq!(schedule.update(at(9), [].into()), [start(Event::Loss, 8)]);
    assert!(!schedule.is_idle());
    schedule.finish(at(9), vip(1), AttemptResult::Success);
    assert_eq!((schedule.update(at(9), [].into()), schedule.is_idle(), schedule.changes.len()), (vec![], true, 0));
    let attempts = [((Event::Gain, Outcome::Success), 2), ((Event::Loss, Outcome::Success), 1)].into();
    assert_eq!(schedule.progress(), Progress { attempts, pending: 0, failing: Map::new() });
}

#[test]
fn retries_back_off_and_end() {
    let mut schedule = Schedule::new(&hooks());
    let mut next = Some(at(0));
    let mut attempts = Vec::new();
    while let Some(now) = next {
        assert_eq!(schedule.update(now, held(7)), [start(Event::Gain, 7)]);
        attempts.push((now.since_boot().as_secs(), schedule.finish(now, vip(1), failed())));
        assert_eq!(schedule.update(now, held(7)), []);
        next = schedule.next_retry(now);
    }
    let retried = [0, 1, 3, 7, 15, 31, 61].map(|seconds| (seconds, None));
    assert_eq!(attempts, [&retried[..], &[(91, Some(Event::Gain))]].concat());
    let reason = "exit status: 1".into();
    let failing = HookFailure { vip: vip(1), event: Event::Gain, attempts: 8, reason, will_retry: false };
    assert_eq!(schedule.progress().failing, [(vip(1), failing)].into());
}

#[test]
fn a_loss_cancels_the_gain_hook_and_its_retries() {
    let mut schedule = Schedule::new(&hooks());
    schedule.update(at(0), held(7));
    assert_eq!(schedule.update(at(1), [].into()), [Action::Cancel(vip(1))]);
    schedule.finish(at(1), vip(1), AttemptResult::Cancelled);
    assert_eq!(schedule.update(at(1), [].into()), [start(Event::Loss, 7)]);

    let mut schedule = Schedule::new(&Hooks { loss: None, ..hooks() });
    schedule.update(at(0), held(7));
    schedule.finish(at(0), vip(1), failed());
    assert_eq!(schedule.update(at(5), [].into()), []);
    assert_eq!((schedule.next_retry(at(0)), schedule.is_idle()), (None, true));
}

#[test]
fn a_gain_waits_for_the_running_loss_hook_and_ends_its_retries() {
    let mut schedule = Schedule::new(&Hooks { retries: 0, ..hooks() });
    schedule.update(at(0), held(7));
    schedule.finish(at(0), vip(1), AttemptResult::Success);
    schedule.update(at(1), [].into());
    assert_eq!(schedule.update(at(2), held(7)), []);
    assert_eq!(schedule.finish(at(3), vip(1), failed()), None);
    assert_eq!(schedule.update(at(3), held(7)), [start(Event::Gain, 7)]);
    assert_eq!(schedule.progress().failing, Map::new());
}

#[test]
fn services_take_turns_and_never_delay_the_control_plane() {
    let service = |last| (vip(last), Ownership { term: Some(7), services: vec!["a/b".to_owned()] });
    let mut schedule = Schedule::new(&hooks());
    let mut owned = (10..20).map(service).collect::<Map<_, _>>();
    assert_eq!(schedule.update(at(0), owned.clone()).len(), MAX_RUNNING);
    assert_eq!(schedule.next_retry(at(0)), None);
    schedule.finish(at(0), vip(10), failed());
    let next = Call { event: Event::Gain, vip: vip(14), ownership: service(14).1 };
    assert_eq!(schedule.update(at(5), owned.clone()), [Action::Start(next)]);
    owned.extend(held(7));
    assert_eq!(schedule.update(at(5), owned), [start(Event::Gain, 7)]);
}

#[test]
fn a_change_among_thousands_leaves_the_other_hooks_alone() {
    let service = |number: u32| {
        let ownership = Ownership { term: Some(7), services: vec![number.to_string()] };
        (Vip::new(std::net::Ipv4Addr::from_bits(number).into()), ownership)
    };
    let mut owned: Map<Vip, Ownership> = (0..3000).map(service).collect();
    let mut schedule = Schedule::new(&Hooks { loss: None, ..hooks() });
    assert_eq!(schedule.update(at(0), owned.clone()).len(), MAX_RUNNING);
    assert_eq!(schedule.progress().pending, 3000);
    owned.remove(&service(2000).0);
    assert_eq!(schedule.update(at(1), owned), []);
    assert_eq!(schedule.progress().pending, 2999);
    assert_eq!(schedule.services_queue.len(), 2999 - MAX_RUNNING);
}

#[test]
fn the_indexes_agree_with_the_changes_after_every_step() {
    let mut random = StdRng::seed_from_u64(1);
    let mut schedule = Schedule::new(&Hooks { retries: 2, ..hooks() });
    let mut owned = Map::new();
    for step in 0..3000 {
        let now = at(step / 4);
        let vip = vip(random.random_range(0..10));
        let services = vec!["a/b".to_owned(); random.random_range(0..2)];
        match random.random_range(0..6) {
            0 => drop(owned.insert(vip, Ownership { term: Some(random.random_range(0..2)), services })),
            1 => drop(owned.remove(&vip)),
            2 => _ = schedule.finish(now, vip, AttemptResult::Success),
            _ => _ = schedule.finish(now, vip, failed()),
        }
        schedule.update(now, owned.clone());

        let mut fresh = Schedule::new(&hooks());
        for change in schedule.changes.values() {
            fresh.insert(change.clone());
        }
        assert_eq!(schedule.control_plane_queue, fresh.control_plane_queue, "step {step}");
        assert_eq!(schedule.services_queue, fresh.services_queue, "step {step}");
        assert_eq!(schedule.pending, fresh.pending, "step {step}");
        assert_eq!(schedule.failing, fresh.failing, "step {step}");
        let gains = schedule.changes.values().filter(|change| change.call.event == Event::Gain);
        let gains: Map<Vip, Ownership> = gains.map(|change| (change.call.vip, change.call.ownership.clone())).collect();
        assert_eq!(gains, owned, "step {step}");
    }
}
