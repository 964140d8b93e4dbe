//! Reads the failover notices that earlier builds wrote.

use super::{FAILOVER, FailoverNotice};
use crate::election::record::read_sample;

#[test]
fn stored_notices_are_read_whole() {
    let samples = [
        include_str!("../../../../../tests/golden/stored/3-election.json"),
        include_str!("../../../../../tests/golden/stored/7-election.json"),
        include_str!("../../../../../tests/golden/stored/8-election.json"),
    ];
    for record in samples.map(read_sample) {
        let notice = FailoverNotice::of(&record);
        assert_eq!(serde_json::to_string(&notice).unwrap(), record.annotations[FAILOVER]);
    }
}
