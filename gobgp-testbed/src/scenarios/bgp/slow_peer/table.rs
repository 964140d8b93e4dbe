//! A synthetic routing table, encoded as UPDATE messages.

use std::ops::Range;

use crate::parts::scripted::wire::{attribute, update};
use crate::random::Random;
use crate::scenarios::bgp::conformance::speaker::AS;
use crate::scenarios::bgp::conformance::update::{
    AS_PATH, AS_SEQUENCE, OPTIONAL, OPTIONAL_TRANSITIVE, WELL_KNOWN, next_hop, origin,
};

// Type codes of path attributes (RFC 4271 §4.3, RFC 1997).
const MED: u8 = 4;
const COMMUNITIES: u8 = 8;

/// The ASes that paths lead through, with two and with four octets.
const TRANSIT_ASES: [u32; 8] = [174, 1299, 2914, 3356, 6939, 131_072, 262_144, 393_216];
/// Any seed will do. It is fixed so that every run sends the same table.
const SEED: u64 = 1;

/// Generates UPDATEs from a fixed seed, each with a path of two to seven ASes, communities and one to ten prefixes.
pub(super) struct TableGenerator {
    random: Random,
}

impl TableGenerator {
    pub(super) const fn new() -> Self {
        Self { random: Random::new(SEED) }
    }

    fn attributes(&mut self) -> Vec<u8> {
        let path = self.random_path();
        let med = attribute(OPTIONAL, MED, &100_u32.to_be_bytes());
        let communities = self.random_communities();
        [origin(), path, next_hop(), med, communities].concat()
    }

    /// The peer's own AS, followed by up to six others.
    fn random_path(&mut self) -> Vec<u8> {
        let length: u8 = self.random.pick([2, 3, 4, 5, 6, 7]);
        let mut segment = vec![AS_SEQUENCE, length];
        segment.extend(u32::from(AS).to_be_bytes());
        for _ in 1..length {
            let asn: u32 = self.random.pick(TRANSIT_ASES);
            segment.extend(asn.to_be_bytes());
        }
        attribute(WELL_KNOWN, AS_PATH, &segment)
    }

    /// Up to five communities of four bytes each. Their values do not matter.
    fn random_communities(&mut self) -> Vec<u8> {
        let count: u8 = self.random.pick([0, 1, 2, 3, 4, 5]);
        if count == 0 {
            // An empty attribute would be malformed (RFC 7606 §7.8).
            return Vec::new();
        }
        let bytes: Vec<u8> = (0..4 * count).collect();
        attribute(OPTIONAL_TRANSITIVE, COMMUNITIES, &bytes)
    }

    /// Encodes UPDATEs that advertise the prefixes with these numbers.
    pub(super) fn announce(&mut self, numbers: Range<u32>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut next = numbers.start;
        while next < numbers.end {
            let count = self.random.pick([1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
            let end = (next + count).min(numbers.end);
            bytes.extend(update(&[], &self.attributes(), &prefixes(next..end)));
            next = end;
        }
        bytes
    }
}

/// The table's prefixes: /24s from 16.0.0.0 on.
fn prefixes(numbers: Range<u32>) -> Vec<u8> {
    // The upper 24 bits of 16.0.0.0.
    const FIRST_NETWORK: u32 = 16 << 16;
    const PREFIX_LENGTH: u8 = 24;

    let mut bytes = Vec::new();
    for number in numbers {
        let [_, a, b, c] = (FIRST_NETWORK + number).to_be_bytes();
        bytes.extend([PREFIX_LENGTH, a, b, c]);
    }
    bytes
}

/// Encodes UPDATEs that withdraw the prefixes with these numbers.
pub(super) fn withdraw(numbers: Range<u32>) -> Vec<u8> {
    const PREFIXES_PER_UPDATE: u16 = 500;
    batches(numbers, PREFIXES_PER_UPDATE).flat_map(|batch| update(&prefixes(batch), &[], &[])).collect()
}

/// Splits a range into consecutive ranges of at most `size` numbers.
pub(super) fn batches(numbers: Range<u32>, size: u16) -> impl Iterator<Item = Range<u32>> {
    let end = numbers.end;
    numbers.step_by(usize::from(size)).map(move |start| start..end.min(start + u32::from(size)))
}
