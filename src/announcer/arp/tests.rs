use super::*;
use crate::host::net::Mac;
use crate::host::net::lan::ClaimKind;

fn at(millis: u64) -> Instant {
    Instant::from_boot(Duration::from_millis(millis))
}

fn announced(count: usize, is_ending: bool) -> AnnouncedVip {
    let mut announced =
        AnnouncedVip { is_ending, ..AnnouncedVip::new(&Announcement::new(Until::At(at(10_000))), at(0)) };
    for _ in 0..count {
        announced.cadence.sent(at(0), Duration::from_secs(3));
    }
    announced
}

#[test]
fn nothing_is_announced_after_expiry_or_repeated_during_a_handover() {
    let may = |(now, count, is_ending)| announced(count, is_ending).may_announce(at(now));
    assert_eq!([(9999, 5, false), (9999, 0, true)].map(may), [true; 2]);
    assert_eq!([(10_000, 0, false), (9999, 1, true)].map(may), [false; 2]);
}

#[tokio::test]
async fn a_short_carrier_loss_ends_a_handover_but_not_a_holdover() {
    let (_links, links) = watch::channel(Links::new());
    let mut arp =
        LinkAnnouncer::new("eth0", true, ArpSettings::new(Duration::from_secs(3), Duration::ZERO, links)).unwrap();
    let handover = Announcement { tenure: Tenure::Ending, ..Announcement::new(Until::Forever) };
    let mut holdover = handover.clone();
    holdover.preference.med = Some(u32::MAX);
    let [handed_over, held_over] = [1, 2].map(|last| Vip::new([192, 0, 2, last].into()));
    arp.apply(&[(handed_over, &handover), (held_over, &holdover)], &BTreeSet::new());
    arp.lost_at = Some(now());
    assert_eq!(arp.status().contested, [handed_over].into());
    arp.lost_at = Some(now().saturating_sub(MAX_FLAP));
    assert_eq!(arp.status().contested, [handed_over, held_over].into());
}

#[tokio::test]
async fn detailed_conflict_replaces_earlier_report() {
    let (_links, links) = watch::channel(Links::new());
    let mut arp =
        LinkAnnouncer::new("eth0", true, ArpSettings::new(Duration::from_secs(3), Duration::ZERO, links)).unwrap();
    let address = IpAddr::from([192, 0, 2, 7]);
    let mac = Mac([2, 0, 0, 0, 0, 7]);
    arp.announced.insert(Vip::new(address), announced(5, false));
    let mut reported_after = |claim| {
        arp.handle_claims(&[ObservedClaim { address, mac, claim }]);
        arp.announced
            .values()
            .filter_map(|announced| announced.conflict.as_ref())
            .map(|conflict| conflict.claim)
            .collect::<Vec<_>>()
    };
    assert_eq!(reported_after(ClaimKind::Answered), [ClaimKind::Answered]);
    assert_eq!(reported_after(ClaimKind::AnnouncedByKubeVip), [ClaimKind::AnnouncedByKubeVip]);
    assert_eq!(reported_after(ClaimKind::Answered), [ClaimKind::AnnouncedByKubeVip]);
}
