//! The records that a helper process prints, one per line.
//!
//! Scenarios poll a probe up to 100 times per second, and its log grows to tens of thousands of lines. Parsing each
//! line once keeps the polling from taking the CPU from the programs under test.

use std::str::Lines;
use std::sync::{Mutex, PoisonError};

use crate::process::{Log, Process};

/// The parsed lines of a growing log.
#[derive(Debug)]
pub(super) struct Records<T> {
    log: Log,
    /// Returns `None` for a line that is not a record.
    parse: fn(&str) -> Option<T>,
    state: Mutex<ParseState<T>>,
}

/// The records of the part of the log that has been read.
#[derive(Debug)]
struct ParseState<T> {
    records: Vec<T>,
    /// The log offset of the first line that has not been parsed.
    offset: u64,
}

impl<T: Clone> Records<T> {
    /// The records of this process, without those of earlier processes in the same log.
    pub(super) fn of(process: &Process, parse: fn(&str) -> Option<T>) -> Self {
        Self::since(process.log().clone(), process.start_offset(), parse)
    }

    fn since(log: Log, offset: u64, parse: fn(&str) -> Option<T>) -> Self {
        Self { log, parse, state: Mutex::new(ParseState { records: Vec::new(), offset }) }
    }

    /// All records so far, oldest first.
    pub(super) fn all(&self) -> Vec<T> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let text = self.log.since(state.offset);
        // A partly written line would parse as a wrong number, so it waits for the next call.
        if let Some((complete_text, _)) = text.rsplit_once('\n') {
            state.records.extend(complete_text.lines().filter_map(self.parse));
            state.offset += (complete_text.len() + "\n".len()) as u64;
        }
        state.records.clone()
    }
}

/// The lines of a growing file, without a last one that is still being written.
pub(super) fn complete_lines(text: &str) -> Lines<'_> {
    let (complete_text, _) = text.rsplit_once('\n').unwrap_or_default();
    complete_text.lines()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_complete_line_is_parsed_once() {
        let path = std::env::temp_dir().join(format!("testbed-records-{}", std::process::id()));
        let records = Records::since(Log::at(path.clone()), 2, |line| line.parse::<u32>().ok());
        let read_after = |text: &str| {
            std::fs::write(&path, text).unwrap();
            records.all()
        };
        assert_eq!(read_after("9\n1\nnoise\n2"), [1]);
        assert_eq!(read_after("9\n1\nnoise\n23\n"), [1, 23]);
        assert_eq!(read_after("9\n1\nnoise\n23\n"), [1, 23]);
        std::fs::remove_file(path).unwrap();
    }
}
