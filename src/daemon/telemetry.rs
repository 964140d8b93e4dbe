//! Logging: one line per event on stderr, as text or JSON, with RFC 3339 timestamps in UTC.
//!
//! Logs go to stderr, as in kube-vip, so that they never mix with a manifest or report on stdout.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::reload::{self, Handle};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, Registry, fmt, registry};

use crate::base::text::{escape, escape_json};
use crate::settings::{LogConfig, LogFormat, LogLevel};

/// The size of the log queue: several thousand lines.
const QUEUE_BYTES: usize = 1 << 20;
/// How long an exiting process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Changes the log level at run time. Set by [`init`].
static FILTER_HANDLE: OnceLock<Handle<Targets, Registry>> = OnceLock::new();
/// Set by [`write_in_background`]. Until then, lines go directly to stderr.
static QUEUE: OnceLock<Arc<Queue>> = OnceLock::new();

/// Starts logging. It has no effect if the process already has a subscriber.
pub fn init(config: LogConfig) {
    let writer = move || LineWriter(config.format);
    let layer = match config.format {
        LogFormat::Text => fmt::layer().with_writer(writer).with_ansi(false).boxed(),
        LogFormat::Json => fmt::layer().json().flatten_event(true).with_writer(writer).boxed(),
    };
    let (filter, handle) = reload::Layer::new(filter_for(config.level));
    let subscriber = registry().with(layer.with_filter(filter));
    let result = subscriber.try_init();
    if result.is_ok() {
        let _ = FILTER_HANDLE.set(handle);
    }
}

/// Moves the writing of logs to a thread of its own. From then on, [`flush`] must be called before the process exits.
pub(crate) fn write_in_background() -> io::Result<()> {
    // If another subscriber was installed before `init`, nothing would write to the queue.
    let has_own_subscriber = FILTER_HANDLE.get().is_some();
    let is_started = QUEUE.get().is_some();
    if !has_own_subscriber || is_started {
        return Ok(());
    }
    let queue = Queue::start(QUEUE_BYTES, io::stderr(), log_dropped_lines)?;
    let _ = QUEUE.set(queue);
    // The default hook writes to stderr directly: it would lose the queued lines, or hang instead of aborting.
    std::panic::set_hook(Box::new(log_panic));
    Ok(())
}

fn log_dropped_lines(count: u64) {
    tracing::warn!(count, event = "log_lines_dropped", "dropped log lines because stderr was not writable");
}

fn log_panic(panic: &std::panic::PanicHookInfo<'_>) {
    let Some(queue) = QUEUE.get() else { return };
    queue.push(&escape(&format!("vipcast {panic}")));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        queue.push(&backtrace.to_string());
    }
    flush();
}

/// Waits briefly for queued lines to be written.
pub(crate) fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_TIMEOUT);
    }
}

/// The number of log lines dropped since the start.
pub(crate) fn dropped_lines() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.dropped())
}

/// Escapes and emits log lines. The formatter passes each event in a single write.
struct LineWriter(LogFormat);

impl Write for LineWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let line = match self.0 {
            LogFormat::Text => escape(text.trim_end()),
            LogFormat::Json => escape_json(text.trim_end()),
        };
        match QUEUE.get() {
            Some(queue) => queue.push(&line),
            None => io::stderr().write_all((line + "\n").as_bytes())?,
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Changes the log level.
pub fn set_level(level: LogLevel) {
    if let Some(handle) = FILTER_HANDLE.get() {
        // This fails only if the subscriber has been dropped.
        let _ = handle.modify(|filter| *filter = filter_for(level));
    }
}

/// A name that is not a log level. The text follows "failed to ".
#[derive(Debug, thiserror::Error)]
#[error("set the log level to {0:?}: expected debug, info, warn or error")]
pub(crate) struct UnknownLevel(String);

/// Changes the log level by name, for `vipcast log`.
pub(crate) fn set_level_by_name(name: &str) -> Result<(), UnknownLevel> {
    let level = match name {
        "debug" => LogLevel::Debug,
        "info" => LogLevel::Info,
        "warn" => LogLevel::Warn,
        "error" => LogLevel::Error,
        _ => return Err(UnknownLevel(name.to_owned())),
    };
    set_level(level);
    tracing::info!(event = "log_level_changed", "log level set to {name}");
    Ok(())
}

/// Libraries log warnings and errors only, because their debug lines contain whole requests, including tokens. The
/// Kubernetes client and the resolver log every failed request; their callers report those failures with context.
fn filter_for(level: LogLevel) -> Targets {
    let (vipcast, libraries) = match level {
        LogLevel::Debug => (LevelFilter::DEBUG, LevelFilter::WARN),
        LogLevel::Info => (LevelFilter::INFO, LevelFilter::WARN),
        LogLevel::Warn => (LevelFilter::WARN, LevelFilter::WARN),
        LogLevel::Error => (LevelFilter::ERROR, LevelFilter::ERROR),
    };
    Targets::new()
        .with_default(libraries)
        .with_target("kube_client", LevelFilter::OFF)
        .with_target("hickory", LevelFilter::OFF)
        .with_target(env!("CARGO_CRATE_NAME"), vipcast)
}

// A bounded queue between the threads that log and the one thread that writes. If the reader of the output stalls,
// lines are dropped and counted; logging never blocks.
//
// tracing-appender bounds its queue by lines, not bytes, and can flush only once, by dropping a guard. vipcast also
// has to flush from a panic hook and before a forced exit.

/// Lines waiting to be written.
#[derive(Debug, Default)]
struct Queue {
    /// The most bytes that may wait, besides the batch that is being written.
    capacity: usize,
    /// Never held during a write.
    buffer: Mutex<Buffer>,
    /// Signals new lines to the writer thread, and a finished batch to [`Self::flush`].
    changed: Condvar,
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

impl Queue {
    /// Starts the writer thread. It calls `report` with the number of lost lines once the output accepts data again.
    fn start(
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
    fn push(&self, line: &str) {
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
    fn flush(&self, timeout: Duration) {
        let is_busy = |buffer: &mut Buffer| buffer.is_writing || !buffer.pending.is_empty();
        drop(self.changed.wait_timeout_while(self.lock(), timeout, is_busy));
    }

    /// The number of lines lost since the start.
    fn dropped(&self) -> u64 {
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

    use tracing::Level;

    use super::*;

    /// The levels at which `target` logs if `configured` is the log level.
    fn enabled_levels(target: &str, configured: LogLevel) -> Vec<Level> {
        let filter = filter_for(configured);
        let levels = [Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
        levels.into_iter().filter(|level| filter.would_enable(target, level)).collect()
    }

    #[test]
    fn vipcast_logs_from_the_configured_level() {
        let target = "vipcast::bgp::peer";
        assert_eq!(enabled_levels(target, LogLevel::Debug), [Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR]);
        assert_eq!(enabled_levels(target, LogLevel::Info), [Level::INFO, Level::WARN, Level::ERROR]);
        assert_eq!(enabled_levels(target, LogLevel::Warn), [Level::WARN, Level::ERROR]);
        assert_eq!(enabled_levels(target, LogLevel::Error), [Level::ERROR]);
    }

    #[test]
    fn libraries_never_log_below_warn() {
        let target = "hyper_util::client";
        for configured in [LogLevel::Debug, LogLevel::Info, LogLevel::Warn] {
            assert_eq!(enabled_levels(target, configured), [Level::WARN, Level::ERROR]);
        }
        assert_eq!(enabled_levels(target, LogLevel::Error), [Level::ERROR]);
    }

    #[test]
    fn the_kubernetes_client_never_logs() {
        for configured in [LogLevel::Debug, LogLevel::Info, LogLevel::Warn, LogLevel::Error] {
            assert_eq!(enabled_levels("kube_client::client", configured), Vec::<Level>::new());
        }
    }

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
