//! Smoke test of the fuzz targets: runs each on its seeds and on a fixed sequence of mutations of them.
//!
//! libFuzzer needs a C++ compiler and a sanitizer build, which takes over a minute. This test calls the same functions
//! and takes seconds. For long runs, use `gobgp-testbed/run fuzz`.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic fails the test")]

#[path = "../bgp-fixtures/fuzz/src/lib.rs"]
#[expect(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "fuzz targets fail by panicking")]
#[expect(dead_code, reason = "only the corpus generator reads the names of seeds")]
#[expect(unreachable_pub, reason = "it is also the library of the fuzz targets")]
mod targets;

use std::path::Path;
use std::thread;

use targets::seeds::{self, Seed};
use targets::{TARGETS, Target};

/// Number of mutated inputs per target.
const MUTATIONS: usize = 20_000;
/// The `stream` target gets fewer, because it decodes each input once per offset.
const STREAM_MUTATIONS: usize = MUTATIONS / 100;
/// Limits the cost of the `stream` target, which is quadratic in the length of its input.
const MAX_INPUT_LEN: usize = 1500;
const MAX_EDITS: usize = 4;
/// Exclusive upper bound on the number of octets that one edit copies from another seed.
const SPLICE_LEN_BOUND: usize = 40;
const RANDOM_SEED: u64 = 0x9e37_79b9_7f4a_7c15;

/// One change to an input, at a random offset.
#[derive(Clone, Copy)]
enum Edit {
    Remove,
    Insert,
    Truncate,
    /// Inserts a run of octets from another seed.
    Splice,
    Overwrite,
}

const EDITS: [Edit; 5] = [Edit::Remove, Edit::Insert, Edit::Truncate, Edit::Splice, Edit::Overwrite];

/// Mutates inputs reproducibly, using Marsaglia's xorshift generator.
struct Mutator {
    state: u64,
}

impl Mutator {
    /// Returns a random number below `bound`, or 0 if `bound` is 0.
    fn below(&mut self, bound: usize) -> usize {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        usize::try_from(self.state >> 33).unwrap() % bound.max(1)
    }

    fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    /// Returns a random octet. Half are boundary values, which are the likeliest to expose bugs in lengths and flags.
    fn octet(&mut self) -> u8 {
        const BOUNDARY_VALUES: [u8; 10] = [0, 1, 2, 3, 4, 0x10, 0x40, 0x7f, 0x80, 0xff];
        let use_boundary = self.below(2) == 0;
        if use_boundary { self.choose(&BOUNDARY_VALUES) } else { u8::try_from(self.below(256)).unwrap() }
    }

    /// Applies a few random edits to `bytes`. Splices copy from `donor`.
    fn mutate(&mut self, bytes: &mut Vec<u8>, donor: &[u8]) {
        let edit_count = 1 + self.below(MAX_EDITS);
        for _ in 0..edit_count {
            let offset = self.below(bytes.len());
            let edit = self.choose(&EDITS);
            match edit {
                Edit::Remove | Edit::Overwrite if bytes.is_empty() => {}
                Edit::Remove => {
                    bytes.remove(offset);
                }
                Edit::Insert => bytes.insert(offset, self.octet()),
                Edit::Truncate => bytes.truncate(offset),
                Edit::Splice => {
                    let start = self.below(donor.len());
                    let length = self.below(SPLICE_LEN_BOUND);
                    let octets = donor[start..].iter().take(length).copied();
                    bytes.splice(offset..offset, octets);
                }
                Edit::Overwrite => bytes[offset] = self.octet(),
            }
        }
        bytes.truncate(MAX_INPUT_LEN);
    }
}

/// Runs a target on each of its seeds, then on mutations of them.
fn fuzz(target: &Target, all_seeds: &[Seed]) {
    let own_seeds = all_seeds.iter().filter(|seed| seed.target == target.name);
    let corpus: Vec<&[u8]> = own_seeds.map(|seed| seed.bytes.as_slice()).collect();
    assert!(!corpus.is_empty(), "no seed for {}", target.name);
    for input in &corpus {
        (target.run)(input);
    }

    let mut mutator = Mutator { state: RANDOM_SEED };
    let mutations = if target.name == "stream" { STREAM_MUTATIONS } else { MUTATIONS };
    for _ in 0..mutations {
        let mut input = mutator.choose(&corpus).to_vec();
        let donor = mutator.choose(&corpus);
        input.truncate(MAX_INPUT_LEN);
        mutator.mutate(&mut input, donor);
        (target.run)(&input);
    }
}

#[test]
fn every_target_survives_its_seeds_and_their_mutations() {
    let all_seeds = seeds::all(Path::new("bgp-fixtures"));
    // The scope panics if any of its threads does.
    thread::scope(|scope| {
        for target in TARGETS {
            scope.spawn(|| fuzz(target, &all_seeds));
        }
    });
}
