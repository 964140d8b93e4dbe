//! The source of all latencies and jitter in a run.

use std::convert::Infallible;

use rand::TryRng;
use rand::rngs::Xoshiro256PlusPlus;

#[derive(Clone)]
pub(super) enum Random {
    Seeded(Xoshiro256PlusPlus),
    /// Always draws the middle of a range, so that one more draw changes no later one.
    Fixed,
}

impl TryRng for Random {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        match self {
            Self::Seeded(generator) => generator.try_next_u32(),
            Self::Fixed => Ok(1 << 31),
        }
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        match self {
            Self::Seeded(generator) => generator.try_next_u64(),
            Self::Fixed => Ok(1 << 63),
        }
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        match self {
            Self::Seeded(generator) => generator.try_fill_bytes(bytes)?,
            Self::Fixed => bytes.fill(1 << 7),
        }
        Ok(())
    }
}
