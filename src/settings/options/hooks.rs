//! Options for the hooks that run when this node gains or loses a VIP.

use super::options;
use crate::settings::Features;
use crate::settings::file::ValueType;
use crate::settings::hooks::{Hook, Hooks};

options! { HOOK_ROWS:
    Vip {
        GAIN_COMMAND = secret("gainHookCommand", &["gain_hook_command"], "COMMAND",
            "command to run when this node gains a VIP: an absolute path and arguments, separated by spaces or as a \
             JSON array; there is no shell").ours()
            .file_key("hooks.gain.command").file_type(ValueType::COMMAND)
            .restart_if(|old, new| matches!(changed(gain(old), gain(new)), Some(Hook::Command(_))));
        GAIN_URL = secret("gainHookURL", &["gain_hook_url"], "URL", "URL to call when this node gains a VIP").ours()
            .file_key("hooks.gain.url")
            .restart_if(|old, new| matches!(changed(gain(old), gain(new)), Some(Hook::Http(_))));
        GAIN_METHOD = value("gainHookMethod", &["gain_hook_method"], "METHOD",
            "HTTP method for --gainHookURL: GET, POST, PUT, PATCH or DELETE").default("POST").ours()
            .file_key("hooks.gain.method");
        GAIN_BODY = secret("gainHookBody", &["gain_hook_body"], "TEXT",
            "request body for --gainHookURL; defaults to the event as JSON, except for GET and DELETE").ours()
            .file_key("hooks.gain.body");
        LOSS_COMMAND = secret("lossHookCommand", &["loss_hook_command"], "COMMAND",
            "command to run when this node loses a VIP").ours()
            .file_key("hooks.loss.command").file_type(ValueType::COMMAND)
            .restart_if(|old, new| matches!(changed(loss(old), loss(new)), Some(Hook::Command(_))));
        LOSS_URL = secret("lossHookURL", &["loss_hook_url"], "URL", "URL to call when this node loses a VIP").ours()
            .file_key("hooks.loss.url")
            .restart_if(|old, new| matches!(changed(loss(old), loss(new)), Some(Hook::Http(_))));
        LOSS_METHOD = value("lossHookMethod", &["loss_hook_method"], "METHOD", "HTTP method for --lossHookURL")
            .default("POST").ours()
            .file_key("hooks.loss.method");
        LOSS_BODY = secret("lossHookBody", &["loss_hook_body"], "TEXT", "request body for --lossHookURL").ours()
            .file_key("hooks.loss.body");
        HOOK_ADDRESSES = list("hookAddresses", &["hook_addresses"], "IP|CIDR",
            "run hooks only for these VIPs; defaults to all VIPs, including those of Services").ours()
            .file_key("hooks.addresses").file_type(ValueType::TEXTS)
            .restart_if(|old, new| differs(old, new, |hooks| &hooks.addresses));
        HOOK_TIMEOUT = value("hookTimeout", &["hook_timeout"], "SECONDS", "timeout of one attempt to run a hook")
            .default("10").ours()
            .number(1..=600, "a number of seconds").file_key("hooks.timeoutSeconds")
            .restart_if(|old, new| differs(old, new, |hooks| &hooks.timeout));
        HOOK_RETRIES = value("hookRetries", &["hook_retries"], "NUMBER",
            "how often to retry a failed hook, after delays that double from 1 s to 30 s").default("10").ours()
            .number(0..=100_000, "a number of retries").file_key("hooks.retries")
            .restart_if(|old, new| differs(old, new, |hooks| &hooks.retries));
        HOOK_HEADERS = value("hookHeadersFile", &["hook_headers_file"], "PATH",
            "file with HTTP headers for the hook URLs, one NAME: VALUE per line; read before each call").ours()
            .file_key("hooks.headersFile").restart_if(|old, new| differs(old, new, |hooks| &hooks.headers_file));
        HOOK_CA = value("hookCA", &["hook_ca"], "PATH",
            "CA certificate for the hook URLs; defaults to the system's or the built-in public roots").ours()
            .file_key("hooks.caFile").restart_if(|old, new| differs(old, new, |hooks| &hooks.ca));
    }
}

fn gain(features: &Features) -> Option<&Hook> {
    features.hooks.as_ref()?.gain.as_ref()
}

fn loss(features: &Features) -> Option<&Hook> {
    features.hooks.as_ref()?.loss.as_ref()
}

/// The hook that was added, changed or removed. Any change of a hook is reported under its command or URL option.
fn changed<'a>(old: Option<&'a Hook>, new: Option<&'a Hook>) -> Option<&'a Hook> {
    if old == new { None } else { new.or(old) }
}

/// Whether a setting that all hooks share has changed. It has no value to compare unless both sides have a hook.
fn differs<T: PartialEq>(old: &Features, new: &Features, setting: fn(&Hooks) -> &T) -> bool {
    match (&old.hooks, &new.hooks) {
        (Some(old), Some(new)) => setting(old) != setting(new),
        _ => false,
    }
}
