use super::*;

#[test]
fn each_changed_new_or_removed_cell_is_reported() {
    let old = "# timers state event vip-arp\n5/3/1 calm kill 0.5/1 0.5/1 - 0.5/1\n5/3/1 calm stop 0.0/1\n";
    let new = "\n5/3/1   calm   kill   0.5/1   0.5/2   down/0   0.4/1\n";
    let expected = [
        "5/3/1 calm kill service-arp: - -> down/0",
        "5/3/1 calm kill service-bgp: 0.5/1 -> 0.4/1",
        "5/3/1 calm kill vip-bgp: 0.5/1 -> 0.5/2",
        "5/3/1 calm stop vip-arp: 0.0/1 -> -",
    ];
    assert_eq!(changes(old, new), expected);
}
