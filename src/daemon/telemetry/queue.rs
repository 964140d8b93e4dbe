//! A bounded queue between the threads that log and the one thread that writes. If the reader of the output stalls,
//! lines are dropped and counted; logging never blocks.
//!
//! tracing-appender bounds its queue by lines, not bytes, and can flush only once, by dropping a guard. vipcast also
//! has to flush from a panic hook and before a forced exit.

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{mem, thread};

/// Lines waiting to be written.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The most bytes that may wait, besides the batch that is being written.
    capacity: usize,
    /// Never held during a write.
    buffer: Mutex<Buffer>,
    /// Signals new lines to the writer thread, and a finished batch to [`Self::flush`].
    changed: Condvar,
}

impl Queue {
    /// Starts the writer thread. It calls `report` with the number of lost lines once the output accepts data again.
    pub(super) fn start(
        capacity: usize,
        output: impl Write + Send + 'static,
        report: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self { capacity, ..Self::default() });
        let writer = queue.clone();
        thread::Builder::new().name("log".to_owned()).spawn(move || writer.write_to(output, report))?;
        Ok(queue)
    }

    /// Queues a line and a line feed, or drops them if the queue is full.
    pub(super) fn push(&self, line: &str) {
        let mut buffer = self.lock();
        if buffer.pending.len() + line.len() >= self.capacity {
            buffer.dropped += 1;
            return;
        }
        buffer.pending.push_str(line);
        buffer.pending.push('\n');
        drop(buffer);
        self.changed.notify_all();
    }

    /// Waits until everything is written, or for `timeout`.
    pub(super) fn flush(&self, timeout: Duration) {
        let is_busy = |buffer: &mut Buffer| buffer.is_writing || !buffer.pending.is_empty();
        drop(self.changed.wait_timeout_while(self.lock(), timeout, is_busy));
    }

    /// The number of lines lost since the start.
    pub(super) fn dropped(&self) -> u64 {
        self.lock().dropped
    }

    /// The loop of the writer thread.
    fn write_to(&self, mut output: impl Write, report: impl Fn(u64)) {
        let mut reported_drops = 0;
        loop {
            let batch = self.next_batch();
            let failed_writes = write_lines(&mut output, &batch);
            self.lock().dropped += failed_writes;

            // The report is a log line itself. It would loop if the output fails, and be lost if the queue is full.
            let dropped = self.dropped();
            if dropped > reported_drops && failed_writes == 0 && self.has_room() {
                report(dropped - reported_drops);
                reported_drops = dropped;
            }
        }
    }

    /// Whether the queue is less than half full.
    fn has_room(&self) -> bool {
        self.lock().pending.len() < self.capacity / 2
    }

    /// Marks the previous batch as written, waits for more lines, and takes all of them.
    fn next_batch(&self) -> String {
        let mut buffer = self.lock();
        buffer.is_writing = false;
        self.changed.notify_all();
        let woken = self.changed.wait_while(buffer, |buffer| buffer.pending.is_empty());
        let mut buffer = woken.unwrap_or_else(PoisonError::into_inner);
        buffer.is_writing = true;
        mem::take(&mut buffer.pending)
    }

    fn lock(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state that the logging threads share with the writer thread.
#[derive(Debug, Default)]
struct Buffer {
    /// The queued lines, each with its line feed.
    pending: String,
    /// Whether the writer thread has taken a batch and not finished it yet.
    is_writing: bool,
    /// The number of lines lost since the start, to a full queue or a failed write.
    dropped: u64,
}

/// Returns the number of failed writes. One write per line keeps lines whole in a pipe that has other writers.
fn write_lines(output: &mut impl Write, batch: &str) -> u64 {
    let mut failed_writes = 0;
    for line in batch.split_inclusive('\n') {
        let result = output.write_all(line.as_bytes());
        if result.is_err() {
            failed_writes += 1;
        }
    }
    failed_writes
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::sync::mpsc::sync_channel;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);
    const CAPACITY: usize = 4096;

    #[test]
    fn a_full_pipe_drops_whole_lines_and_reports_them() {
        const LINES: u64 = 50_000;
        let (reader, writer) = io::pipe().unwrap();
        let (report, reports) = sync_channel(LINES as usize);
        let queue = Queue::start(CAPACITY, writer, move |count| report.send(count).unwrap()).unwrap();
        // Nothing reads yet, and lines of 100 bytes soon fill both the pipe and the queue.
        for number in 0..LINES {
            queue.push(&format!("{number:099}"));
        }
        queue.flush(Duration::from_millis(1));
        let dropped = queue.dropped();
        assert!(dropped > 0);

        let kept = BufReader::new(reader).lines().take((LINES - dropped) as usize);
        let numbers: Vec<u64> = kept.map(|line| line.unwrap().parse().unwrap()).collect();
        assert!(numbers.is_sorted_by(|a, b| a < b));
        queue.flush(TIMEOUT);
        assert_eq!(reports.try_iter().sum::<u64>(), dropped);
    }

    #[test]
    fn lines_for_a_closed_pipe_are_counted_but_not_reported() {
        let (report, reports) = sync_channel(1);
        // An output without capacity fails every write.
        let closed = io::Cursor::new([0; 0]);
        let queue = Queue::start(CAPACITY, closed, move |count| report.send(count).unwrap()).unwrap();
        queue.push("one");
        queue.push("two");
        queue.flush(TIMEOUT);
        assert_eq!((queue.dropped(), reports.try_recv().ok()), (2, None));
    }
}
