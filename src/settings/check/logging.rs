//! Validates the log level and format.

use super::reader::{Reader, Validated};
use crate::options::{LOG, LOG_FORMAT, SLOG_DEBUG, SLOG_ERROR, SLOG_INFO, SLOG_WARN};
use crate::{LogConfig, LogFormat, LogLevel};

// Before v0.8.10, kube-vip numbered its levels differently. These two keep their meaning.
const LEGACY_DEBUG: i32 = 5;
const LEGACY_TRACE: i32 = 6;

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

    let (level, name) = if number <= SLOG_DEBUG {
        (LogLevel::Debug, "-4 (debug)")
    } else if number <= SLOG_INFO {
        (LogLevel::Info, "0 (info)")
    } else if number <= SLOG_WARN {
        (LogLevel::Warn, "4 (warn)")
    } else if matches!(number, LEGACY_DEBUG | LEGACY_TRACE) {
        (LogLevel::Debug, "-4 (debug), as in kube-vip before v0.8.10")
    } else {
        (LogLevel::Error, "8 (error)")
    };
    if !matches!(number, SLOG_DEBUG | SLOG_INFO | SLOG_WARN | SLOG_ERROR) {
        reader.warn(&LOG, (format!("{number} is not a standard level"), format!("using {name}")));
    }
    Ok(level)
}
