//! Validates the log level and format.

use super::reader::{Reader, Validated};
use crate::settings::options::{LOG, LOG_FORMAT};
use crate::settings::{LogConfig, LogFormat, LogLevel};

pub(super) fn parse_log_config(reader: &mut Reader<'_>) -> Validated<LogConfig> {
    let level = parse_level(reader);
    let format = match reader.required_text(&LOG_FORMAT)? {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        other => reader.reject(&LOG_FORMAT, format!("{other:?} is not a log format; expected text or json")),
    };
    Ok(LogConfig { level: level?, format: format? })
}

/// Parses a Go `slog` level, rounding up to the next named level.
fn parse_level(reader: &mut Reader<'_>) -> Validated<LogLevel> {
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
    Ok(level)
}
