//! Seeded random numbers. Each component has its own stream, so removing a fault barely changes the rest of a run.

/// The independent sequences of one seed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stream {
    /// The scenario's timers and topology.
    Topology,
    Faults,
    Routers,
    /// The scenario's optional features.
    Features,
    /// Whether the scenario uses ARP.
    Arp,
    /// Whether it uses the member election.
    Members,
    /// The clock and the latencies of the node with this index.
    Node(usize),
}

impl Stream {
    /// Changing a number changes the run of every seed.
    fn number(self) -> u64 {
        match self {
            Self::Topology => 1,
            Self::Faults => 2,
            Self::Routers => 3,
            Self::Features => 4,
            Self::Arp => 5,
            Self::Members => 6,
            Self::Node(index) => 10 + u64::try_from(index).unwrap_or(0),
        }
    }
}

/// The SplitMix64 generator.
#[derive(Clone, Debug)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64, stream: Stream) -> Self {
        let mut random = Self(seed ^ stream.number().wrapping_mul(0xd6e8_feb8_6659_fd93));
        random.next();
        random
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Draws a number in `0..bound`, or zero if that range is empty.
    pub(crate) fn below(&mut self, bound: i64) -> i64 {
        let bound = u64::try_from(bound).unwrap_or(0).max(1);
        i64::try_from(self.next() % bound).unwrap_or(0)
    }

    /// Draws a number in `low..high`.
    pub(crate) fn between(&mut self, low: i64, high: i64) -> i64 {
        low + self.below(high - low)
    }

    /// An index into something with `len` elements.
    pub(crate) fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(i64::try_from(len).unwrap_or(1))).unwrap_or(0)
    }

    /// Draws one of these choices.
    pub(crate) fn pick<T: Copy, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices[self.index(N)]
    }

    /// True with this probability.
    pub(crate) fn chance(&mut self, percent: i64) -> bool {
        self.below(100) < percent
    }
}
