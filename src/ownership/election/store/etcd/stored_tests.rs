//! Reads the etcd keys that earlier builds wrote.

use serde_json::{Value, json};

use super::*;

#[test]
fn stored_leases_are_found_and_read_whole() {
    let samples = [
        include_str!("../../../../../tests/golden/stored/2-etcd.txt"),
        include_str!("../../../../../tests/golden/stored/3-etcd.txt"),
    ];
    for sample in samples {
        let lines: Vec<&str> = sample.lines().collect();
        // The election's Lease and its candidate come first, each as a key and a value.
        for pair in lines[..4].chunks(2) {
            let stored = KeyValue { value: pair[1].into(), create_revision: 7, mod_revision: 9, ..KeyValue::default() };
            let lease = decode(&stored).unwrap();
            assert_eq!(key_of(&name_of(&lease)), pair[0]);

            let mut expected: Value = serde_json::from_str(pair[1]).unwrap();
            expected["metadata"]["uid"] = json!("7");
            expected["metadata"]["resourceVersion"] = json!("9");
            assert_eq!(json!(lease), expected);
        }
    }
}
