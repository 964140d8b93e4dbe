//! Options for logging.

use super::options;
use crate::file::ValueType;

// The named levels of Go's `log/slog`, whose numbers kube-vip takes.
pub(crate) const SLOG_DEBUG: i32 = -4;
pub(crate) const SLOG_INFO: i32 = 0;
pub(crate) const SLOG_WARN: i32 = 4;
pub const SLOG_ERROR: i32 = 8;

options! { LOG_ROWS:
    Log {
        LOG = value("log", &["vip_loglevel"], "LEVEL", "log level: -4 debug, 0 info, 4 warn, 8 error")
            .default("0")
            .choices(&["-4", "0", "4", "8"])
            .differs("until v0.8.10 kube-vip's numbers meant other levels (4 was info); 5 and 6 still mean debug")
            .kube_vip_keys(&["logging"])
            .reloads(|running, new| running.log.level = new.log.level);

        LOG_FORMAT = value("logFormat", &["log_format"], "FORMAT", "log format: text or json")
            .default("text")
            .extension()
            .file_key("log.format")
            .file_type(ValueType::Keyword(&["text", "json"]))
            .restart_if(|old, new| old.log.format != new.log.format);
    }
}
