//! The log of one run.

use std::fmt::{self, Write as _};

use vipcast_base::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Off,
    /// Faults, changes of ownership and health, and what the processes log.
    Events,
    /// Also every API request, grant and change of the heartbeat evidence.
    Details,
}

#[derive(Clone)]
pub(super) struct Trace {
    level: Level,
    pub(super) text: String,
}

impl Trace {
    pub(super) const fn new(level: Level) -> Self {
        Self { level, text: String::new() }
    }

    pub(super) fn write(&mut self, level: Level, now: Instant, message: fmt::Arguments<'_>) {
        if level <= self.level {
            writeln!(self.text, "{:8.3} {message}", now.since_boot().as_secs_f64()).unwrap();
        }
    }
}
