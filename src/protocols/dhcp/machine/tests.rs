use proptest::prelude::*;

use super::*;

const START: Instant = Instant::from_boot(Duration::ZERO);

/// Each step returns the machine's actions as text. The machine never inspects addresses, so both versions use IPv4 ones.
struct Script {
    machine: Machine,
    now: Instant,
}

fn ip(host: u8) -> IpAddr {
    [10, 0, 0, host].into()
}

fn offer(host: u8) -> ReplyKind {
    ReplyKind::Offer { address: ip(host), preference: 0 }
}

fn ack(host: u8) -> ReplyKind {
    ReplyKind::Ack(vec![Grant::new(ip(host), 100, 115, 130)])
}

fn nak() -> ReplyKind {
    ReplyKind::Nak("no".to_owned())
}

impl Script {
    fn new(family: IpVersion, known: Option<u8>) -> Self {
        Self { machine: Machine::new(family, known.map(ip), 1, START), now: START }
    }

    /// Server 1 has offered address 9.
    fn probing(family: IpVersion) -> Self {
        let mut s = Self::new(family, None);
        assert_eq!([s.wait(), s.reply(1, offer(9)), s.wait()], ["Discover(None)", "", "Probe(9)"]);
        s
    }

    /// Server 1 has leased address 9.
    fn bound(family: IpVersion) -> Self {
        let mut s = Self::new(family, Some(9));
        assert_eq!([s.wait(), s.reply(1, ack(9))], ["Reboot(9)", "Ok(9)"]);
        s
    }

    /// Address 9 is in use, and INIT-REBOOT got no reply.
    fn unverified() -> Self {
        let mut s = Self::probing(IpVersion::V4);
        assert_eq!([s.probe(Probe::InUse), s.wait(), s.wait()], ["Reboot(9)"; 3]);
        assert_eq!(s.wait(), "Discover(None)");
        s
    }

    fn renewing(family: IpVersion) -> Self {
        let mut s = Self::bound(family);
        if family == IpVersion::V4 {
            assert_eq!([s.wait(), s.wait()], ["Reboot(9)", "Ok(9)"]);
        }
        assert_eq!((&*s.wait(), s.seconds()), ("Renew(9, [1])", 100));
        s
    }

    fn seconds(&self) -> u64 {
        self.now.since_boot().as_secs()
    }

    fn wait(&mut self) -> String {
        self.now = self.now.max(self.machine.deadline());
        self.machine.handle_timeout(self.now);
        self.actions()
    }

    fn reply(&mut self, server: u8, kind: ReplyKind) -> String {
        self.machine.handle_reply(Reply { server: vec![server], kind }, self.now);
        self.actions()
    }

    fn probe(&mut self, probe: Probe) -> String {
        self.machine.handle_probe(probe, self.now);
        self.actions()
    }

    fn actions(&mut self) -> String {
        let probe = self.machine.address_to_probe().map(|address| format!("Probe({address})"));
        let actions = std::iter::from_fn(|| self.machine.next_action()).map(|action| match action {
            Action::Send(request, _) => format!("{request:?}"),
            Action::Report(result) => format!("{result:?}"),
        });
        actions.chain(probe).collect::<Vec<_>>().join(" ").replace("10.0.0.", "")
    }
}

#[test]
fn a_new_address_is_probed_requested_and_confirmed() {
    for family in IpVersion::ALL {
        let mut s = Script::probing(family);
        let xid = s.machine.xid();
        assert_eq!(s.probe(Probe::Available), "Select(9, [1])");
        assert_eq!(s.machine.xid() != xid, family == IpVersion::V6);
        assert_eq!([s.reply(1, ack(9)), s.wait(), s.reply(1, ack(9))], ["", "Reboot(9)", "Ok(9)"]);
    }
}

#[test]
fn offers_are_ranked_by_preference_then_server() {
    let mut s = Script::new(IpVersion::V6, None);
    s.wait();
    for (server, preference) in [(1, 0), (3, 7), (2, 7), (4, 7)] {
        s.reply(server, ReplyKind::Offer { address: ip(server), preference });
    }
    assert_eq!([s.reply(5, nak()), s.wait()], ["", "Probe(2)"]);
}

#[test]
fn an_unanswered_lease_is_renewed_rebound_and_rediscovered_but_not_dropped() {
    for (family, read_back) in [(IpVersion::V4, " Reboot(9)"), (IpVersion::V6, "")] {
        let mut s = Script::renewing(family);
        let renew = format!("Renew(9, [1]){read_back}");
        let rebind = format!("Rebind(9){read_back}");
        assert_eq!([s.wait(), s.wait(), s.wait()], [&*renew, &renew, "Err(Timeout)"]);
        for (second, next) in [(115, "Err(Timeout)"), (130, "Discover(Some(9))")] {
            assert_eq!((&*s.wait(), s.seconds()), ("Rebind(9)", second));
            assert_eq!([s.wait(), s.wait(), s.wait()], [&*rebind, &rebind, next]);
        }
        assert_eq!([s.wait(), s.wait(), s.wait()], ["Discover(Some(9))", "Discover(Some(9))", "Err(Timeout)"]);
    }
}

#[test]
fn only_the_leasing_server_can_refuse_a_renewal() {
    let mut s = Script::renewing(IpVersion::V4);
    assert_eq!([s.reply(2, nak()), s.wait()], ["", "Renew(9, [1]) Reboot(9)"]);
    assert_eq!([s.reply(1, nak()), s.wait()], ["Reboot(9)", "Discover(Some(9))"]);
    assert_eq!([s.wait(), s.wait(), s.wait()], ["Discover(Some(9))", "Discover(Some(9))", "Err(Refused(\"no\"))"]);
}

#[test]
fn a_lost_binding_is_requested_again_without_a_probe() {
    assert_eq!(Script::renewing(IpVersion::V6).reply(1, ReplyKind::NoBinding(String::new())), "Select(9, [1])");
}

#[test]
fn a_replacement_address_is_probed() {
    assert_eq!(Script::renewing(IpVersion::V6).reply(1, ack(8)), "Probe(8)");
}

#[test]
fn a_node_follows_a_lease_that_another_node_moved() {
    let mut s = Script::bound(IpVersion::V4);
    assert_eq!((&*s.wait(), s.seconds()), ("Reboot(9)", 50));
    assert_eq!(
        [s.reply(1, nak()), s.wait(), s.reply(1, offer(8)), s.wait()],
        ["", "Discover(Some(9))", "", "Probe(8)"]
    );
}

#[test]
fn the_owner_of_the_vip_is_not_a_conflict() {
    for (family, query, reply) in [(IpVersion::V4, "Reboot(9)", ack(9)), (IpVersion::V6, "Discover(None)", offer(9))] {
        let mut s = Script::probing(family);
        assert_eq!([s.probe(Probe::InUse), s.reply(1, reply)], [query, "Select(9, [1])"]);
        assert_eq!([s.reply(1, ack(9)), s.wait(), s.reply(1, ack(9))], ["", "Reboot(9)", "Ok(9)"]);
    }
}

#[test]
fn lost_replies_do_not_decline_the_vip() {
    let mut s = Script::unverified();
    assert_eq!([s.wait(), s.wait(), s.wait()], ["Discover(None)", "Discover(None)", "Err(Timeout)"]);
    let mut s = Script::unverified();
    assert_eq!([s.reply(1, offer(9)), s.reply(1, ack(9))], ["Reboot(9)", "Select(9, [1])"]);
    assert_eq!([s.reply(1, ack(9)), s.wait(), s.reply(1, ack(9))], ["", "Reboot(9)", "Ok(9)"]);
}

#[test]
fn an_occupied_address_that_is_offered_twice_but_not_leased_is_declined() {
    let mut s = Script::unverified();
    assert_eq!([s.reply(1, offer(9)), s.wait(), s.wait()], ["Reboot(9)"; 3]);
    assert_eq!([s.wait(), s.reply(1, ack(9))], ["Select(9, [1])", "Decline(9, [1]) Err(Declined(9))"]);
}

#[test]
fn an_occupied_ipv4_address_is_declined_and_discovery_waits_ten_seconds() {
    let mut s = Script::unverified();
    assert_eq!([s.reply(1, offer(8)), s.reply(1, ack(9))], ["Select(9, [1])", "Decline(9, [1]) Err(Declined(9))"]);
    let declined = s.seconds();
    assert_eq!((&*s.wait(), s.seconds() - declined), ("Discover(None)", 10));
}

#[test]
fn an_occupied_ipv6_address_is_declined_until_the_server_replies() {
    let mut s = Script::probing(IpVersion::V6);
    assert_eq!([s.probe(Probe::InUse), s.reply(1, offer(8))], ["Discover(None)", "Select(9, [1])"]);
    assert_eq!([s.reply(1, ack(9)), s.wait()], ["Decline(9, [1])"; 2]);
    assert_eq!(s.reply(1, ReplyKind::Empty(String::new())), "Err(Declined(9))");
}

#[test]
fn a_server_that_keeps_changing_the_address_ends_the_attempt() {
    let mut s = Script::probing(IpVersion::V6);
    let results = [1, 2, 3, 4, 5, 6].map(|host| {
        s.probe(Probe::Available);
        s.reply(1, ack(host))
    });
    assert_eq!(results, ["Probe(1)", "Probe(2)", "Probe(3)", "Probe(4)", "Probe(5)", "Err(Unstable)"]);
}

#[test]
fn only_a_lease_is_released_and_ipv6_waits_for_the_reply() {
    for (family, expected) in [(IpVersion::V4, "Release(9, [1]) Ok(9)"), (IpVersion::V6, "Release(9, [1])")] {
        assert!(!Script::probing(family).machine.release(START));
        for mut s in [Script::bound(family), Script::renewing(family)] {
            assert!(s.machine.release(s.now));
            assert_eq!(s.actions(), expected);
        }
    }
}

#[test]
fn a_lease_is_renewed_within_a_day_and_a_new_one_within_ten_seconds() {
    for (known, t1, expected) in [(Some(9), 200_000, 86_400), (Some(9), 0, 1), (None, 200_000, 10)] {
        let machine = Script::new(IpVersion::V4, known).machine;
        let grant = Grant { t1: Duration::from_secs(t1), ..Grant::new(ip(9), 100, 300_000, 400_000) };
        assert_eq!(machine.lease_from(vec![1], grant, START).t1, START + Duration::from_secs(expected));
    }
}

#[test]
fn a_check_does_not_postpone_the_renewal() {
    let mut s = Script::bound(IpVersion::V4);
    assert_eq!([s.now, s.machine.deadline()].map(|at| s.machine.idle_address(at)), [Some(ip(9)), None]);
    assert_eq!([s.wait(), s.reply(1, ack(9))], ["Reboot(9)", "Ok(9)"]);
    assert_eq!((&*s.wait(), s.seconds()), ("Renew(9, [1])", 100));
}

#[test]
fn a_second_refusal_of_a_request_ends_the_attempt() {
    let mut s = Script::probing(IpVersion::V4);
    assert_eq!([s.probe(Probe::Available), s.reply(1, nak()), s.wait()], ["Select(9, [1])", "", "Discover(None)"]);
    assert_eq!([s.reply(1, offer(9)), s.wait(), s.probe(Probe::Available)], ["", "Probe(9)", "Select(9, [1])"]);
    assert_eq!([s.reply(1, nak()), s.wait()], ["", "Err(Refused(\"no\"))"]);
}

proptest! {
    /// Address 2 is occupied by another host.
    #[test]
    fn no_replies_lead_to_a_conflicting_address_or_a_stall(
        family in prop::sample::select(IpVersion::ALL.to_vec()),
        steps in prop::collection::vec((0..8, 1..3_u8, 1..3_u8), 0..200),
    ) {
        let mut s = Script::new(family, None);
        for (step, server, host) in steps {
            let actions = match (s.machine.address_to_probe(), step) {
                (Some(address), _) => s.probe(if address == ip(2) { Probe::Conflict } else { Probe::Available }),
                (None, 0) => s.reply(server, offer(host)),
                (None, 1 | 2) => s.reply(server, ack(host)),
                (None, 3) => s.reply(server, nak()),
                (None, 4) => s.reply(server, ReplyKind::NoBinding(String::new())),
                (None, _) => Some(s.wait()).filter(|actions| !actions.is_empty()).expect("a deadline without an action"),
            };
            prop_assert!(!actions.contains("Ok(2)") && !actions.contains("Decline(1"), "{}", actions);
        }
    }
}
