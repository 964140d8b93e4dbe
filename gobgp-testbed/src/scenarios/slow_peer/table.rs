//! A synthetic routing table, encoded as UPDATE messages.

use std::ops::Range;

use crate::parts::scripted::wire::{attribute, update};
use crate::scenarios::conformance::AS;
use crate::scenarios::conformance::update::{next_hop, origin};

// Flags and codes of path attributes (RFC 4271 §4.3, RFC 1997).
const OPTIONAL: u8 = 0x80;
const TRANSITIVE: u8 = 0x40;
const AS_PATH: u8 = 2;
const MED: u8 = 4;
const COMMUNITIES: u8 = 8;
/// The type of an ordered segment of an AS path.
const AS_SEQUENCE: u8 = 2;

/// Generates UPDATEs from a fixed seed, each with a path of two to seven ASes, communities and one to ten prefixes.
pub(super) struct TableGenerator {
    rng_state: u64,
}

impl TableGenerator {
    pub(super) const fn new() -> Self {
        Self { rng_state: 0x9e37_79b9_7f4a_7c15 }
    }

    /// Returns a pseudo-random number below `limit`.
    fn random_below(&mut self, limit: u64) -> u64 {
        // xorshift64. The quality of the distribution does not matter.
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        self.rng_state % limit
    }

    fn attributes(&mut self) -> Vec<u8> {
        let path = self.random_path();
        let med = attribute(OPTIONAL, MED, &100_u32.to_be_bytes());
        let communities = self.random_communities();
        [origin(), path, next_hop(), med, communities].concat()
    }

    fn random_path(&mut self) -> Vec<u8> {
        let hops = 1 + self.random_below(6);
        let count = u8::try_from(1 + hops).unwrap_or(u8::MAX);
        let mut segment = vec![AS_SEQUENCE, count];
        segment.extend(u32::from(AS).to_be_bytes());
        for _ in 0..hops {
            let asn = 1 + self.random_below(400_000);
            segment.extend(u32::try_from(asn).unwrap_or(1).to_be_bytes());
        }
        attribute(TRANSITIVE, AS_PATH, &segment)
    }

    /// Up to five communities of four bytes each.
    fn random_communities(&mut self) -> Vec<u8> {
        let count = self.random_below(6);
        if count == 0 {
            return Vec::new();
        }
        let bytes: Vec<u8> = (0..4 * count).map(|n| u8::try_from(n).unwrap_or(0)).collect();
        attribute(OPTIONAL | TRANSITIVE, COMMUNITIES, &bytes)
    }

    /// Encodes UPDATEs that advertise the prefixes with these numbers.
    pub(super) fn announce(&mut self, numbers: Range<u32>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut next = numbers.start;
        while next < numbers.end {
            let count = u32::try_from(1 + self.random_below(10)).unwrap_or(1);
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

    let mut bytes = Vec::new();
    for number in numbers {
        let [_, a, b, c] = (FIRST_NETWORK + number).to_be_bytes();
        bytes.extend([24, a, b, c]);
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
