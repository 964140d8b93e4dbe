//! Validates the log level and format.

use super::reader::Reader;
use crate::settings::options::{LOG, LOG_FORMAT};
use crate::settings::{LogConfig, LogFormat, LogLevel};

pub(super) fn log(reader: &mut Reader<'_>) -> Option<LogConfig> {
    let level = level(reader);
    let format = match reader.text(&LOG_FORMAT)? {
        "text" => Some(LogFormat::Text),
        "json" => Some(LogFormat::Json),
        other => reader.reject(&LOG_FORMAT, format!("{other:?} is not a log format; expected text or json")),
    };
    Some(LogConfig { level: level?, format: format? })
}

/// Parses a Go `slog` level, rounding up to the next named level.
fn level(reader: &mut Reader<'_>) -> Option<LogLevel> {
    let text = reader.raw.get(&LOG).text;
    let Ok(number) = text.parse::<i32>() else {
        let expected = "expected -4 (debug), 0 (info), 4 (warn) or 8 (error)";
        return reader.reject(&LOG, format!("{text:?} is not a log level; {expected}"));
    };

    let (level, name) = match number {
        ..=-4 => (LogLevel::Debug, "-4 (debug)"),
        -3..=0 => (LogLevel::Info, "0 (info)"),
        1..=4 => (LogLevel::Warn, "4 (warn)"),
        // Debug and trace before kube-vip v0.8.10.
        5 | 6 => (LogLevel::Debug, "-4 (debug), as in kube-vip before v0.8.10"),
        7.. => (LogLevel::Error, "8 (error)"),
    };
    if !matches!(number, -4 | 0 | 4 | 8) {
        reader.warn(&LOG, format!("{number} is not a standard level; using {name}"));
    }
    Some(level)
}
