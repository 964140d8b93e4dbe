use super::*;
use vipcast_base::time::Until;
use vipcast_base::vip::GrantKey;
use vipcast_host::net::Mac;
use vipcast_host::net::lan::ClaimKind;

fn at(millis: u64) -> Instant {
    Instant::from_boot(Duration::from_millis(millis))
}

fn vip(number: u32) -> Vip {
    Vip::new(std::net::Ipv4Addr::from_bits(0x0a00_0000 + number).into())
}

fn with_tenure(tenure: Tenure) -> Announcement {
    Announcement {
        tenure,
        term: Some(7),
        deadline: Deadline::Shared(GrantKey::All),
        ..Announcement::new(Until::Forever)
    }
}

fn renew(arp: &mut Announcements, until: u64) {
    arp.set_deadlines(&Deadlines::from_iter([(GrantKey::All, Until::At(at(until)))]));
}

/// One VIP per tenure, on a link that is up. They are owned for 10 s.
fn announcing(tenures: &[Tenure]) -> Announcements {
    let mut arp = Announcements::new(at(0), "eth0", Duration::from_secs(3), Duration::ZERO);
    arp.link_up(at(0));
    renew(&mut arp, 10_000);
    for (number, tenure) in (0..).zip(tenures) {
        arp.insert(at(0), vip(number), &with_tenure(*tenure), true);
    }
    arp
}

/// Sends all that is due.
fn send(arp: &mut Announcements, now: u64) -> Vec<Vip> {
    let mut vips = Vec::new();
    while let Some(turn) = arp.due(at(now)) {
        arp.sent(at(now), turn, 2);
        vips.push(turn.vip);
    }
    vips
}

fn no_carrier() -> LinkFault {
    LinkFault { reason: "no carrier".to_owned(), is_covered_by_health: false }
}

#[test]
fn nothing_is_announced_after_expiry_or_repeated_during_a_handover() {
    let mut arp = announcing(&[Tenure::Settled, Tenure::Ending]);
    assert_eq!(send(&mut arp, 0), [vip(0), vip(1)]);
    assert_eq!(send(&mut arp, 9999), [vip(0)]);

    let mut late = announcing(&[Tenure::Settled]);
    assert_eq!(send(&mut late, 10_000), []);
    assert_eq!(late.next_turn(), None);
    renew(&mut late, 11_000);
    assert_eq!(send(&mut late, 10_001), [vip(0)]);
}

#[test]
fn a_short_carrier_loss_ends_a_handover_but_not_a_holdover() {
    let mut arp = announcing(&[Tenure::Ending, Tenure::Holdover]);
    arp.link_down(at(100), no_carrier());
    assert_eq!(arp.status().contested, [vip(0)].into());
    assert_eq!(arp.next_timeout(), Some(at(100) + MAX_FLAP));
    arp.handle_timeout(at(100) + MAX_FLAP);
    assert_eq!(arp.status().contested, [vip(0), vip(1)].into());
}

#[test]
fn an_address_that_the_successor_has_announced_stays_outstanding_for_a_moment() {
    let mut arp = announcing(&[Tenure::Ending, Tenure::Ending]);
    assert!(arp.contest(at(100), vip(0)));
    arp.remove(at(100), vip(0));
    arp.remove(at(100), vip(1));
    assert_eq!(*arp.status(), BackendStatus { outstanding: [vip(0)].into(), ..BackendStatus::default() });
    assert!(!arp.handle_timeout(at(129)));
    assert!(arp.handle_timeout(at(130)));
    assert_eq!(*arp.status(), BackendStatus::default());
    assert!(arp.is_idle());
}

#[test]
fn detailed_conflict_replaces_earlier_report() {
    let mut arp = announcing(&[Tenure::Settled]);
    let mut reported_after = |claim, now| {
        let observed = ObservedClaim { address: vip(0).address(), mac: Mac([2, 0, 0, 0, 0, 7]), claim };
        arp.record_conflict(at(now), &observed, String::new);
        arp.announced[&vip(0)].conflict.as_ref().map(|conflict| conflict.claim)
    };
    assert_eq!(reported_after(ClaimKind::Answered, 0), Some(ClaimKind::Answered));
    assert_eq!(reported_after(ClaimKind::AnnouncedByKubeVip, 1000), Some(ClaimKind::AnnouncedByKubeVip));
    assert_eq!(reported_after(ClaimKind::Answered, 2000), Some(ClaimKind::AnnouncedByKubeVip));

    // The report ends 30 s after the last packet.
    let is_reported = [31_999, 32_000].map(|now| {
        arp.handle_timeout(at(now));
        arp.status().warnings.contains_key(&vip(0))
    });
    assert_eq!(is_reported, [true, false]);
}

#[test]
fn a_renewal_or_a_repeat_among_thousands_of_addresses_leaves_the_status_shared() {
    let mut arp = announcing(&[Tenure::Settled; 2000]);
    assert_eq!(send(&mut arp, 0).len(), 2000);
    let before = arp.status().clone();
    renew(&mut arp, 11_000);
    let turn = arp.due(at(50)).unwrap();
    arp.sent(at(50), turn, 2);
    assert!(arp.status().advertised.ptr_eq(&before.advertised) && arp.status().recipients.ptr_eq(&before.recipients));
}

#[test]
fn only_first_announcements_with_a_long_backlog_are_brief() {
    let mut arp = announcing(&[Tenure::Settled; 66]);
    arp.insert(at(0), vip(100), &with_tenure(Tenure::Settled), false);
    let mut brief = Vec::new();
    for now in [0, 50] {
        while let Some(turn) = arp.due(at(now)) {
            brief.extend(arp.is_brief(turn).then_some(turn.vip));
            arp.sent(at(now), turn, 1);
        }
    }
    assert_eq!(brief, [vip(0), vip(1)]);
}

#[test]
fn the_queue_and_the_status_agree_with_a_pass_over_all_addresses() {
    use rand::{RngExt as _, SeedableRng as _};

    const TENURES: [Tenure; 3] = [Tenure::Settled, Tenure::Ending, Tenure::Holdover];
    let mut random = rand::rngs::StdRng::seed_from_u64(1);
    let mut arp = announcing(&TENURES);
    let mut now = 0;
    for step in 0..3000 {
        let one = vip(random.random_range(0..4));
        now += random.random_range(0..300);
        arp.handle_timeout(at(now));
        match random.random_range(0..12) {
            0 | 1 => arp.insert(at(now), one, &with_tenure(TENURES[random.random_range(0..3)]), random.random()),
            2 => arp.remove(at(now), one),
            3 => _ = arp.contest(at(now), one),
            4 => arp.link_down(at(now), no_carrier()),
            5 | 6 => arp.link_up(at(now)),
            7 => renew(&mut arp, now + 3000),
            8 => _ = arp.due(at(now)).map(|turn| arp.failed(at(now), turn, 2, "no".to_owned())),
            _ => _ = send(&mut arp, now),
        }

        let active = arp.announced.iter().filter(|(vip, one)| one.may_announce() && !arp.expired.contains(vip));
        let turns: BTreeSet<Turn> = active.flat_map(|(vip, one)| one.cadence.turns(*vip, one.is_service)).collect();
        let mut queue = arp.queue.clone();
        for turn in &turns {
            assert!(queue.remove(turn), "step {step}");
        }
        assert_eq!(queue.next(), None, "step {step}");
        let status = std::mem::take(&mut arp.status);
        (0..4).for_each(|number| arp.update_status(vip(number)));
        assert_eq!(status, arp.status, "step {step}");
    }
}

#[test]
fn a_secondary_interface_neither_confirms_nor_ends_the_ownership() {
    let mut arp = announcing(&[]);
    let via = vipcast_base::vip::Via::Lan(["eth0".into()].into());
    let secondary = Announcement { interface: Interface::Named("eth1".into()), via, ..with_tenure(Tenure::Holdover) };
    arp.insert(at(0), vip(0), &secondary, true);
    assert_eq!(send(&mut arp, 0), [vip(0)]);
    assert_eq!((arp.status().recipients.len(), arp.status().advertised.len()), (1, 0));

    arp.link_down(at(1), no_carrier());
    arp.handle_timeout(at(1) + MAX_FLAP);
    assert_eq!(*arp.status(), BackendStatus::default());
}

#[test]
fn a_pause_before_any_packet_ends_the_burst_until_a_renewal() {
    let ipv6 = Vip::new("2001:db8::1".parse().unwrap());
    // Two packets for each IPv4 address, and one for the IPv6 address.
    let packet_owners = [vip(0), vip(0), vip(1), vip(1), ipv6];
    for sent_before_pause in 0..packet_owners.len() {
        let mut arp = announcing(&[Tenure::Settled, Tenure::Holdover]);
        arp.insert(at(0), ipv6, &with_tenure(Tenure::Settled), true);

        let mut sent = Vec::new();
        'turns: while let Some(turn) = arp.due(at(0)) {
            for _ in arp.packets(turn) {
                let now = if sent.len() < sent_before_pause { at(0) } else { at(10_000) };
                if !arp.confirm_ownership(now, turn.vip) {
                    continue 'turns;
                }
                sent.push(turn.vip);
            }
            arp.sent(at(0), turn, 2);
        }
        assert_eq!(sent, packet_owners[..sent_before_pause]);

        renew(&mut arp, 20_000);
        assert_eq!(send(&mut arp, 10_000)[0], packet_owners[sent_before_pause]);
    }
}

#[test]
fn a_new_term_starts_the_announcements_again_and_a_handover_or_a_new_deadline_ends_them() {
    let mut arp = announcing(&[Tenure::Settled]);
    send(&mut arp, 0);
    let next_term = |tenure| Announcement { term: Some(8), ..with_tenure(tenure) };
    arp.insert(at(1), vip(0), &next_term(Tenure::Settled), true);
    assert_eq!(send(&mut arp, 1), [vip(0)]);
    assert_eq!(arp.status().advertised[&vip(0)], 8);

    // The claim is older than the handover, so it is not the successor's.
    arp.contest(at(2), vip(0));
    arp.insert(at(3), vip(0), &next_term(Tenure::Ending), true);
    assert_eq!((arp.next_turn(), arp.status().contested.len()), (None, 0));

    let shorter = Announcement { deadline: Deadline::Fixed(Until::At(at(5))), ..next_term(Tenure::Settled) };
    arp.insert(at(4), vip(0), &shorter, true);
    assert_eq!([4, 5].map(|now| arp.is_owned(&vip(0), at(now))), [true, false]);
}

/// One VIP whose first announcements are over. The next one is due at 5 s.
fn settled() -> Announcements {
    let mut arp = announcing(&[Tenure::Settled]);
    for now in [0, 50, 300, 1000, 2000] {
        assert_eq!(send(&mut arp, now), [vip(0)]);
    }
    arp
}

#[test]
fn a_claim_is_reported_and_defended_and_only_a_periodic_announcement_probes() {
    let mut arp = settled();
    let observed =
        ObservedClaim { address: vip(0).address(), mac: Mac([2, 0, 0, 0, 0, 7]), claim: ClaimKind::Announced };
    arp.contest(at(3000), vip(0));
    arp.record_conflict(at(3000), &observed, || "a host".to_owned());
    assert!(arp.status().warnings[&vip(0)].cause.ends_with("a host announces the VIP without holding the lease"));

    let probe = LanPacket::Probe(vip(0).address());
    let defense = arp.due(at(3050)).unwrap();
    assert!(!arp.packets(defense).contains(&probe));
    assert!(arp.sent(at(3050), defense, 2).ends_problem);
    assert_eq!(arp.status().contested.len(), 0);
    let periodic = arp.due(at(6050)).unwrap();
    assert!(arp.packets(periodic).contains(&probe));
}

#[test]
fn another_host_or_the_end_of_a_leader_change_is_a_new_conflict() {
    let mut arp = announcing(&[Tenure::Settled]);
    arp.lease = Duration::from_secs(5);
    let reports = [(7, 0), (7, 1000), (8, 2000), (8, 5000), (8, 6000), (8, 36_000)].map(|(host, now)| {
        let observed =
            ObservedClaim { address: vip(0).address(), mac: Mac([2, 0, 0, 0, 0, host]), claim: ClaimKind::Announced };
        let report = arp.record_conflict(at(now), &observed, String::new);
        assert_eq!(arp.status().duplicated.contains(&vip(0)), now >= 5000, "{now}");
        report.map(|conflict| conflict.is_expected)
    });
    assert_eq!(reports, [Some(true), None, Some(true), Some(false), None, Some(false)]);
}

#[test]
fn periodic_announcements_are_spaced_whether_or_not_they_can_be_sent() {
    for is_sent in [true, false] {
        let mut arp = announcing(&[Tenure::Settled; 2]);
        for now in [0, 50, 300, 1000, 2000] {
            send(&mut arp, now);
        }
        let turn = arp.due(at(5000)).unwrap();
        if is_sent {
            arp.sent(at(5000), turn, 3);
        } else {
            arp.failed(at(5000), turn, 3, "no".to_owned());
        }
        assert_eq!(arp.next_turn(), Some(at(5501)));
    }
}

#[test]
fn a_send_error_is_reported_until_the_retry_a_second_later_succeeds() {
    let mut arp = announcing(&[Tenure::Settled]);
    let turn = arp.due(at(0)).unwrap();
    assert!(arp.failed(at(0), turn, 2, "no buffer".to_owned()));
    assert_eq!((arp.is_failing(), arp.next_turn()), (true, Some(at(1000))));
    assert_eq!(arp.status().lan_errors[&vip(0)], "no buffer");

    arp.link_down(at(1), no_carrier());
    assert_eq!(arp.due(at(1000)), None);
    arp.link_up(at(1000));
    let turn = arp.due(at(1000)).unwrap();
    assert!(arp.sent(at(1000), turn, 2).ends_problem);
    assert_eq!((arp.is_failing(), arp.status().lan_errors.len()), (false, 0));
}

#[test]
fn the_primary_interface_answers_an_announcement_of_a_secondary_one() {
    let mut arp = settled();
    let via = vipcast_base::vip::Via::Lan(["eth1".into()].into());
    let primary = Announcement { interface: Interface::Named("eth0".into()), via, ..with_tenure(Tenure::Settled) };
    arp.insert(at(3000), vip(0), &primary, true);
    arp.handle_own_claim(at(3000), vip(0), |_| false);
    assert_eq!((arp.next_turn(), arp.status().advertised.len()), (Some(at(3050)), 1));
}
