//! Reads the record of open connections that an earlier build wrote.

use super::*;

#[test]
fn a_stored_record_is_read_whole() {
    let sample = include_str!("../../../../../tests/golden/stored/5-connections.json");
    let lease: Lease = serde_json::from_str(sample).unwrap();
    let (name, record) = parse(lease.clone());
    assert_eq!(name, "plndr-svcs-lock-connections.n1");
    assert_eq!(serde_json::json!(record).to_string(), lease.annotations()[CONNECTIONS]);
}
