//! Validates the hooks. No message quotes a command, URL or body, because they may hold credentials.

use std::path::PathBuf;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::reader::{Reader, Validated};
use crate::Config;
use crate::hooks::{Hook, HookError, Hooks, HttpCall, METHODS, Program, Template, Url};
use crate::options::{
    GAIN_BODY, GAIN_COMMAND, GAIN_METHOD, GAIN_URL, HOOK_ADDRESSES, HOOK_CA, HOOK_HEADERS, HOOK_RETRIES, HOOK_TIMEOUT,
    LOSS_BODY, LOSS_COMMAND, LOSS_METHOD, LOSS_URL, Spec,
};
use crate::scalar::{listed, shortened};

/// The options that define the hook for one event.
struct HookOptions {
    command: &'static Spec,
    url: &'static Spec,
    method: &'static Spec,
    body: &'static Spec,
}

static GAIN: HookOptions =
    HookOptions { command: &GAIN_COMMAND, url: &GAIN_URL, method: &GAIN_METHOD, body: &GAIN_BODY };
static LOSS: HookOptions =
    HookOptions { command: &LOSS_COMMAND, url: &LOSS_URL, method: &LOSS_METHOD, body: &LOSS_BODY };

/// The hooks for gaining and losing a VIP, or `None` if neither is set.
pub(super) fn parse_hooks(reader: &mut Reader<'_>) -> Validated<Option<Hooks>> {
    let gain = parse_hook(reader, &GAIN);
    let loss = parse_hook(reader, &LOSS);
    let timeout = reader.number(&HOOK_TIMEOUT);
    let retries = reader.number(&HOOK_RETRIES);
    let addresses = parse_addresses(reader);
    let hooks = Hooks {
        gain: gain?,
        loss: loss?,
        addresses: addresses?,
        timeout: Duration::from_secs(timeout?),
        retries: retries?,
        headers_file: reader.text(&HOOK_HEADERS).map(PathBuf::from),
        ca: reader.text(&HOOK_CA).map(PathBuf::from),
    };

    let has_url = reader.text(&GAIN_URL).is_some() || reader.text(&LOSS_URL).is_some();
    if !has_url {
        reader.warn_if_set(&[&HOOK_HEADERS, &HOOK_CA], "has no effect without --gainHookURL or --lossHookURL");
    }

    if hooks.gain.is_none() && hooks.loss.is_none() {
        reader.warn_if_set(&[&HOOK_ADDRESSES, &HOOK_TIMEOUT, &HOOK_RETRIES], "has no effect without a hook");
        return Ok(None);
    }
    Ok(Some(hooks))
}

/// The command or HTTP call for one event. `None` if neither is set.
fn parse_hook(reader: &mut Reader<'_>, options: &HookOptions) -> Validated<Option<Hook>> {
    let HookOptions { command, url, method, body } = *options;
    let Some(address) = reader.text(url) else {
        reader.warn_if_set(&[method, body], format!("has no effect without {}", url.name()));
        let program = parse_optional(reader, command, Program::parse)?;
        return Ok(program.map(Hook::Command));
    };
    if reader.text(command).is_some() {
        return reader.reject(command, format!("conflicts with {}; set only one of them", reader.name(url)));
    }

    let method = parse_http_method(reader, method);
    let url = match Url::parse(address) {
        Ok(url) => Ok(url),
        Err(error) => reader.reject(url, error.to_string()),
    };
    let body = parse_optional(reader, body, Template::parse);
    Ok(Some(Hook::Http(HttpCall { method: method?, url: url?, body: body? })))
}

fn parse_http_method(reader: &mut Reader<'_>, spec: &'static Spec) -> Validated<&'static str> {
    let name = reader.required_text(spec)?;
    match METHODS.into_iter().find(|method| method.eq_ignore_ascii_case(name)) {
        Some(method) => Ok(method),
        None => {
            reader.reject(spec, format!("{} is not an HTTP method; expected {}", shortened(name), METHODS.join(", ")))
        }
    }
}

/// Applies `parse` to the value of an option, if it is set.
fn parse_optional<T>(
    reader: &mut Reader<'_>,
    spec: &'static Spec,
    parse: fn(&str) -> Result<T, HookError>,
) -> Validated<Option<T>> {
    match reader.text(spec).map(parse).transpose() {
        Ok(value) => Ok(value),
        Err(reason) => reader.reject(spec, reason.to_string()),
    }
}

fn parse_addresses(reader: &mut Reader<'_>) -> Validated<Vec<IpNetwork>> {
    let mut networks = Vec::new();
    for item in listed(reader.text(&HOOK_ADDRESSES).unwrap_or_default()) {
        let Ok(network) = item.parse() else {
            let expected = "expected a value such as 203.0.113.10 or 203.0.113.0/28";
            return reader
                .reject(&HOOK_ADDRESSES, format!("{} is not an IP address or CIDR; {expected}", shortened(item)));
        };
        networks.push(network);
    }
    Ok(networks)
}

/// Warns if the hooks run for no VIP, cannot tell VIPs apart, or expose credentials.
pub(super) fn warn_of_pitfalls(reader: &mut Reader<'_>, config: &Config) {
    let Some(hooks) = &config.hooks else { return };
    let has_static_vips = config.services.is_none() && config.names.is_none();
    if has_static_vips && !config.vips.iter().any(|vip| hooks.covers(vip.address())) {
        reader.warn(&HOOK_ADDRESSES, ("matches no VIP, so no hook runs", "add the addresses of --address"));
    }

    let covers_several_vips = hooks.addresses.is_empty() && (config.services.is_some() || config.vips.len() > 1);
    for (hook, spec) in [(&hooks.gain, &GAIN_URL), (&hooks.loss, &LOSS_URL)] {
        let Some(Hook::Http(HttpCall { method, url, body })) = hook else { continue };
        let names_vip = match body {
            Some(body) => body.names_vip(),
            // All methods but GET and DELETE then send the event, which names the VIP.
            None => !matches!(*method, "GET" | "DELETE"),
        };
        if covers_several_vips && !names_vip && !url.target.names_vip() {
            reader.warn(spec, ("the same request is sent for every VIP", "use {{vip}} in it, or set --hookAddresses"));
        }
        if !url.is_encrypted() && (url.has_credentials() || hooks.headers_file.is_some()) {
            reader.warn(spec, (format!("{} receives credentials unencrypted", url.origin), "use https"));
        }
    }
}
