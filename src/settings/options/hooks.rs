//! Options for the hooks that run when this node gains or loses a VIP.

use super::declaration::Restart;
use super::options;
use crate::Config;
use crate::file::ValueType;
use crate::hooks::{Hook, Hooks, METHODS};

// The URL, method and body make up one HTTP call, so a change of any of them is reported under the URL option.
const GAIN_CALL: Restart = Restart::named("--gainHookURL (gain_hook_url)", |old, new| {
    matches!(changed_hook(gain_hook(old), gain_hook(new)), Some(Hook::Http(_)))
});
const LOSS_CALL: Restart = Restart::named("--lossHookURL (loss_hook_url)", |old, new| {
    matches!(changed_hook(loss_hook(old), loss_hook(new)), Some(Hook::Http(_)))
});

options! { HOOK_ROWS:
    Hooks {
        GAIN_COMMAND = secret(
            "gainHookCommand",
            &["gain_hook_command"],
            "COMMAND",
            "command to run when this node gains a VIP: an absolute path and arguments, separated by spaces or as a \
             JSON array; there is no shell",
        )
        .extension()
        .file_key("hooks.gain.command")
        .file_type(ValueType::COMMAND)
        .restart_if(|old, new| matches!(changed_hook(gain_hook(old), gain_hook(new)), Some(Hook::Command(_))));

        GAIN_URL = secret("gainHookURL", &["gain_hook_url"], "URL", "URL to call when this node gains a VIP")
            .extension()
            .file_key("hooks.gain.url")
            .restart_with(GAIN_CALL);

        GAIN_METHOD = value(
            "gainHookMethod",
            &["gain_hook_method"],
            "METHOD",
            "HTTP method for --gainHookURL: GET, POST, PUT, PATCH or DELETE",
        )
        .default("POST")
        .choices(&METHODS)
        .extension()
        .file_key("hooks.gain.method")
        .restart_with(GAIN_CALL);

        GAIN_BODY = secret(
            "gainHookBody",
            &["gain_hook_body"],
            "TEXT",
            "request body for --gainHookURL; defaults to the event as JSON, except for GET and DELETE",
        )
        .extension()
        .file_key("hooks.gain.body")
        .restart_with(GAIN_CALL);

        LOSS_COMMAND = secret(
            "lossHookCommand",
            &["loss_hook_command"],
            "COMMAND",
            "command to run when this node loses a VIP",
        )
        .extension()
        .file_key("hooks.loss.command")
        .file_type(ValueType::COMMAND)
        .restart_if(|old, new| matches!(changed_hook(loss_hook(old), loss_hook(new)), Some(Hook::Command(_))));

        LOSS_URL = secret("lossHookURL", &["loss_hook_url"], "URL", "URL to call when this node loses a VIP")
            .extension()
            .file_key("hooks.loss.url")
            .restart_with(LOSS_CALL);

        LOSS_METHOD = value("lossHookMethod", &["loss_hook_method"], "METHOD", "HTTP method for --lossHookURL")
            .default("POST")
            .choices(&METHODS)
            .extension()
            .file_key("hooks.loss.method")
            .restart_with(LOSS_CALL);

        LOSS_BODY = secret("lossHookBody", &["loss_hook_body"], "TEXT", "request body for --lossHookURL")
            .extension()
            .file_key("hooks.loss.body")
            .restart_with(LOSS_CALL);

        HOOK_ADDRESSES = list(
            "hookAddresses",
            &["hook_addresses"],
            "IP|CIDR",
            "run hooks only for these VIPs; defaults to all VIPs, including those of Services",
        )
        .extension()
        .file_key("hooks.addresses")
        .file_type(ValueType::TEXTS)
        .restart_if(|old, new| has_changed(old, new, |hooks| &hooks.addresses));

        HOOK_TIMEOUT = value("hookTimeout", &["hook_timeout"], "SECONDS", "timeout of one attempt to run a hook")
            .default("10")
            .extension()
            .number(1..=600, "a number of seconds")
            .file_key("hooks.timeoutSeconds")
            .restart_if(|old, new| has_changed(old, new, |hooks| &hooks.timeout));

        HOOK_RETRIES = value(
            "hookRetries",
            &["hook_retries"],
            "NUMBER",
            "how often to retry a failed hook, after delays that double from 1 s to 30 s",
        )
        .default("10")
        .extension()
        .number(0..=100_000, "a number of retries")
        .file_key("hooks.retries")
        .restart_if(|old, new| has_changed(old, new, |hooks| &hooks.retries));

        HOOK_HEADERS = value(
            "hookHeadersFile",
            &["hook_headers_file"],
            "PATH",
            "file with HTTP headers for the hook URLs, one NAME: VALUE per line; read before each call",
        )
        .extension()
        .file_key("hooks.headersFile")
        .restart_if(|old, new| has_changed(old, new, |hooks| &hooks.headers_file));

        HOOK_CA = value(
            "hookCA",
            &["hook_ca"],
            "PATH",
            "CA certificate for the hook URLs; defaults to the system's or the built-in public roots",
        )
        .extension()
        .file_key("hooks.caFile")
        .restart_if(|old, new| has_changed(old, new, |hooks| &hooks.ca));
    }
}

fn gain_hook(config: &Config) -> Option<&Hook> {
    config.hooks.as_ref()?.gain.as_ref()
}

fn loss_hook(config: &Config) -> Option<&Hook> {
    config.hooks.as_ref()?.loss.as_ref()
}

/// The hook that was added, changed or removed. Any change of a hook is reported under its command or URL option.
fn changed_hook<'a>(old: Option<&'a Hook>, new: Option<&'a Hook>) -> Option<&'a Hook> {
    if old == new { None } else { new.or(old) }
}

/// Whether a setting that all hooks share has changed. It has no value to compare unless both sides have a hook.
fn has_changed<T: PartialEq>(old: &Config, new: &Config, setting: fn(&Hooks) -> &T) -> bool {
    let Some(old) = &old.hooks else { return false };
    let Some(new) = &new.hooks else { return false };
    setting(old) != setting(new)
}
