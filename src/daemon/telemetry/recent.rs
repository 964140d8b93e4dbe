//! The last lines of the log, for `vipcast report`. A process can read neither its pod's log nor the journal.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The most bytes that are kept: several hundred lines.
const CAPACITY: usize = 128 << 10;

static RECENT: Mutex<Lines> = Mutex::new(Lines::new());

pub(super) fn record(line: String) {
    lock().push(line);
}

/// The last lines, oldest first.
pub(crate) fn recent_lines() -> Vec<String> {
    lock().lines.iter().cloned().collect()
}

fn lock() -> MutexGuard<'static, Lines> {
    RECENT.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Lines {
    lines: VecDeque<String>,
    bytes: usize,
}

impl Lines {
    const fn new() -> Self {
        Self { lines: VecDeque::new(), bytes: 0 }
    }

    fn push(&mut self, line: String) {
        // Such a line would displace all others.
        if line.len() > CAPACITY / 2 {
            return;
        }
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.bytes > CAPACITY
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes -= oldest.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_lines_that_fit_are_kept() {
        let line = |letter: &str| letter.repeat(CAPACITY / 2);
        let mut recent = Lines::new();
        for line in [line("a"), line("b"), line("c"), line("too long")] {
            recent.push(line);
        }
        assert_eq!(recent.lines, [line("b"), line("c")]);
    }
}
