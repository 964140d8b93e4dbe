//! Logging: one line per event on stderr, as text or JSON, with RFC 3339 timestamps in UTC.
//!
//! Logs go to stderr, as in kube-vip, so that they never mix with a manifest or report on stdout.
//!
//! A [`queue`] keeps a stalled reader from blocking the threads that log.

mod queue;
mod recent;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde_json::Value;
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::reload::{self, Handle};
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, Registry, fmt, registry};

use self::queue::Queue;
pub(crate) use self::recent::recent_lines;
use vipcast_base::text::{MAX_MESSAGE, elide, escape, escape_json};
use vipcast_settings::{LogConfig, LogFormat, LogLevel};

/// The size of the log queue: several thousand lines.
const QUEUE_BYTES: usize = 1 << 20;
/// The most bytes of a line. It has room for a cause and a remedy of the longest kind, and for the other fields.
const MAX_LINE: usize = 4 * MAX_MESSAGE;
/// How long an exiting process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Changes the log level at run time. Set by [`init`].
static FILTER_HANDLE: OnceLock<Handle<Targets, Registry>> = OnceLock::new();
/// Set by [`write_in_background`]. Until then, lines go directly to stderr.
static QUEUE: OnceLock<Arc<Queue>> = OnceLock::new();

/// Starts logging. It has no effect if the process already has a subscriber.
pub(crate) fn init(config: LogConfig) {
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
        let line = render(self.0, String::from_utf8_lossy(event).trim_end());
        match QUEUE.get() {
            Some(queue) => queue.push(&line),
            None => io::stderr().write_all(format!("{line}\n").as_bytes())?,
        }
        recent::record(line);
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An event may quote foreign text of any length. A long line loses its middle, and in JSON each long value does.
fn render(format: LogFormat, event: &str) -> String {
    match format {
        LogFormat::Text => elide(&escape(event), MAX_LINE).into_owned(),
        LogFormat::Json if event.len() <= MAX_LINE => escape_json(event),
        LogFormat::Json => escape_json(&with_short_values(event)),
    }
}

fn with_short_values(event: &str) -> String {
    let Ok(Value::Object(mut fields)) = serde_json::from_str(event) else { return event.to_owned() };
    for value in fields.values_mut() {
        if let Value::String(text) = value {
            *text = elide(text, MAX_MESSAGE).into_owned();
        }
    }
    Value::Object(fields).to_string()
}

/// Changes the log level.
pub(crate) fn set_level(level: LogLevel) {
    if let Some(handle) = FILTER_HANDLE.get() {
        // This fails only if the subscriber has been dropped.
        let _ = handle.modify(|filter| *filter = filter_for(level));
    }
}

/// The name of the current log level.
pub(crate) fn level_name() -> Option<String> {
    let levels = [Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
    let lowest = |filter: &Targets| levels.into_iter().find(|level| filter.would_enable(module_path!(), level));
    let level = FILTER_HANDLE.get()?.with_current(lowest).ok()??;
    Some(level.as_str().to_lowercase())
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
        // A target is a prefix, so this includes `vipcast_protocols` and the other crates.
        .with_target(env!("CARGO_CRATE_NAME"), vipcast)
}

#[cfg(test)]
mod tests {
    use std::any::type_name;

    use super::*;

    /// The levels at which `target` logs if `configured` is the log level.
    fn enabled_levels(target: &str, configured: LogLevel) -> Vec<Level> {
        let filter = filter_for(configured);
        let levels = [Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
        levels.into_iter().filter(|level| filter.would_enable(target, level)).collect()
    }

    #[test]
    fn a_long_quotation_costs_a_line_neither_its_event_nor_its_format() {
        for quoted in ["x", "ä", "\u{1b}", "\"", "\n"].map(|character| character.repeat(256 * 1024)) {
            let line = render(LogFormat::Text, &format!("WARN {quoted} is invalid event=\"finding\""));
            assert!(line.len() <= MAX_LINE && line.starts_with("WARN ") && line.ends_with("event=\"finding\""));

            let event = serde_json::json!({"message": format!("{quoted} is invalid"), "event": "finding", "count": 1});
            let line: Value = serde_json::from_str(&render(LogFormat::Json, &event.to_string())).unwrap();
            let message = line["message"].as_str().unwrap();
            assert!(message.len() <= MAX_MESSAGE && message.ends_with(" is invalid"));
            assert_eq!([&line["event"], &line["count"]], [&event["event"], &event["count"]]);
        }
    }

    #[test]
    fn an_ordinary_line_keeps_its_text_and_the_order_of_its_keys() {
        let line = format!(r#"{{"timestamp":"t","message":"{}","event":"e"}}"#, "x".repeat(2 * MAX_MESSAGE));
        assert_eq!([LogFormat::Text, LogFormat::Json].map(|format| render(format, &line)), [line.as_str(); 2]);
    }

    #[test]
    fn vipcast_logs_from_the_configured_level() {
        let target = module_path!();
        assert_eq!(enabled_levels(target, LogLevel::Debug), [Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR]);
        assert_eq!(enabled_levels(target, LogLevel::Info), [Level::INFO, Level::WARN, Level::ERROR]);
        assert_eq!(enabled_levels(target, LogLevel::Warn), [Level::WARN, Level::ERROR]);
        assert_eq!(enabled_levels(target, LogLevel::Error), [Level::ERROR]);
    }

    #[test]
    fn the_other_crates_of_vipcast_log_from_the_configured_level() {
        for target in [type_name::<LogLevel>(), type_name::<vipcast_protocols::bgp::PeerStatus>()] {
            assert!(filter_for(LogLevel::Debug).would_enable(target, &Level::DEBUG), "{target}");
            assert!(!filter_for(LogLevel::Info).would_enable(target, &Level::DEBUG), "{target}");
        }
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
}
