//! Finds the guard keys that an earlier build wrote.

use crate::kube_vip::etcd_interlock::Interlock;
use vipcast_settings::testing::config;

#[test]
fn stored_guards_have_the_current_keys() {
    let sample = include_str!("../../../../tests/golden/stored/3-etcd.txt");
    let election = config(&[("leaderElection", "true")], &[]).election.unwrap();
    let [current, former] = Interlock::new(&election).guards();
    // The guards follow the keys and values of two Leases.
    let guards: Vec<&str> = sample.lines().skip(4).collect();
    assert_eq!(guards, [&current, "n1", &former, "n1"]);
}
