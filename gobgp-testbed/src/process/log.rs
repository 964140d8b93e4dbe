//! Reads the log of a process while it is being written.
//!
//! A restarted program appends to the same file. A *mark* is a byte offset from which a scenario reads, so that it sees
//! only the lines that follow one of its actions.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::wait;

/// Starts the line that [`Process::spawn`](super::Process::spawn) writes before the output of each process.
pub(super) const HEADER_PREFIX: &str = "# ";

/// A log file that is still being written.
#[derive(Debug, Clone)]
pub struct Log {
    path: PathBuf,
}

impl Log {
    /// The log in this file.
    #[must_use]
    pub fn at(path: PathBuf) -> Self {
        Self { path }
    }

    /// The path of the file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The current end offset, for [`Log::since`].
    #[must_use]
    pub fn mark(&self) -> u64 {
        File::open(&self.path).and_then(|file| file.metadata()).map_or(0, |meta| meta.len())
    }

    /// Everything written so far.
    #[must_use]
    pub fn text(&self) -> String {
        self.since(0)
    }

    /// The text written after `mark`. It is empty if the file cannot be read.
    #[must_use]
    pub fn since(&self, mark: u64) -> String {
        let bytes = self.read_from(mark).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn read_from(&self, offset: u64) -> std::io::Result<Vec<u8>> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(offset))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// The text written since the program was last started under this name.
    #[must_use]
    pub fn since_last_start(&self) -> String {
        let text = self.text();
        // The first header has no newline before it.
        let header_offset = text.rfind(&format!("\n{HEADER_PREFIX}")).map_or(0, |newline| newline + 1);
        let from_header = text.get(header_offset..).unwrap_or_default();
        match from_header.split_once('\n') {
            Some((first_line, output)) if first_line.starts_with(HEADER_PREFIX) => output.to_owned(),
            // No process has been started with this log.
            Some(_) | None => String::new(),
        }
    }

    /// The last `count` lines.
    #[must_use]
    pub fn tail(&self, count: usize) -> String {
        let text = self.text();
        let lines: Vec<&str> = text.lines().collect();
        let first_index = lines.len().saturating_sub(count);
        lines.get(first_index..).unwrap_or_default().join("\n")
    }

    /// Waits for a line after `mark` that contains all of `fragments`, and returns it.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_line(&self, mark: u64, fragments: &[&str], within: Duration) -> Result<String> {
        wait::until(&format!("a line with {fragments:?} in {}", self.path.display()), within, || {
            let text = self.since(mark);
            let line = text.lines().find(|line| fragments.iter().all(|fragment| line.contains(fragment)));
            let last = text.lines().last().unwrap_or_default();
            line.map(str::to_owned).with_context(|| format!("the last line is {last:?}"))
        })
    }
}
