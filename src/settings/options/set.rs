//! The options that are set, in a form without secrets, for `vipcast config` and `vipcast report`.
//!
//! A report also shows the options of a pod that cannot start, so a value may be invalid. A value that could hold a
//! secret is shown only in part, and not at all unless it parses.

use std::fmt;
use std::sync::Arc;

use super::reload::defers_bgp;
use super::{
    BGP_PEER_OPTIONS, BGP_PEERS, GAIN_COMMAND, GAIN_URL, Group, HEALTH_COMMAND, LOSS_COMMAND, LOSS_URL, OPTIONS, Row,
    Spec, VIP_OPTIONS, rows,
};
use crate::hooks::{Program, Url};
use crate::items::{self, Scope, is_safe_to_quote};
use crate::peer::parse_address;
use crate::raw::may_hold_password;
use crate::{Config, Origin, RawConfig, map_passwords, without_passwords};

/// Stands for a secret.
pub const HIDDEN: &str = "(hidden)";

/// An option that a flag, a variable or the file sets.
#[derive(Clone, Debug)]
pub struct SetOption {
    spec: &'static Spec,
    /// Without its secrets.
    pub value: String,
    pub origin: Origin,
}

impl SetOption {
    /// The flag, or the variable if there is no flag.
    pub fn name(&self) -> String {
        self.spec.name()
    }
}

/// The options from which a configuration was built, in the order of the reference.
#[derive(Clone)]
pub struct SetOptions(Arc<[SetOption]>);

impl SetOptions {
    pub(crate) fn new(raw: &RawConfig) -> Self {
        let mut options = Vec::new();
        for &spec in OPTIONS {
            let value = raw.get(spec);
            if value.origin != Origin::Default {
                options.push(SetOption { spec, value: without_secrets(spec, value.text), origin: value.origin });
            }
        }
        Self::sorted(options)
    }

    /// The options that are in effect after a reload. One that waits for a restart keeps its running value.
    pub(crate) fn after_reload(running: &Config, new: &Config) -> Self {
        let options = rows().filter_map(|row| {
            let source = if waits_for_restart(row, running, new) { running } else { new };
            source.options.iter().find(|option| option.spec.flag == row.spec.flag)
        });
        Self::sorted(options.cloned().collect())
    }

    fn sorted(mut options: Vec<SetOption>) -> Self {
        options.sort_by_key(|option| Group::ALL.iter().position(|group| *group == option.spec.group));
        Self(options.into())
    }

    pub fn iter(&self) -> impl Iterator<Item = &SetOption> {
        self.0.iter()
    }
}

/// Omits the options, because the other fields of a [`Config`] show their effect.
impl fmt::Debug for SetOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SetOptions(..)")
    }
}

fn waits_for_restart(row: &Row, running: &Config, new: &Config) -> bool {
    let needs_restart = row.rules.restart.is_some_and(|restart| (restart.has_changed)(running, new));
    needs_restart || (row.spec.group == Group::Bgp && defers_bgp(running, new))
}

/// The value of an option, with [`HIDDEN`] in place of its secrets. It need not be valid.
pub fn without_secrets(spec: &Spec, text: &str) -> String {
    let visible = if text.is_empty() {
        Some(String::new())
    } else if spec.is_one_of(&[&BGP_PEERS]) {
        peers_without_passwords(text)
    } else if spec.is_one_of(&[&GAIN_COMMAND, &LOSS_COMMAND, &HEALTH_COMMAND]) {
        program_without_arguments(text)
    } else if spec.is_one_of(&[&GAIN_URL, &LOSS_URL]) {
        // Many providers put a token into the path.
        Url::parse(text).ok().map(|url| format!("{}/{HIDDEN}", url.origin))
    } else if is_harmless(spec, text) {
        Some(without_url_secrets(text))
    } else {
        None
    };
    visible.unwrap_or_else(|| HIDDEN.to_owned())
}

/// `None` for an invalid list, in which any field may be a part of a password.
fn peers_without_passwords(text: &str) -> Option<String> {
    without_passwords(text, |_| true).ok()?;
    Some(map_passwords(text, |password| if password.is_empty() { String::new() } else { HIDDEN.to_owned() }))
}

fn program_without_arguments(text: &str) -> Option<String> {
    let Program { path, arguments } = Program::parse(text).ok()?;
    let path = path.display();
    Some(if arguments.is_empty() { path.to_string() } else { format!("{path} {HIDDEN}") })
}

/// Whether the value is no secret, not even one that was given to the wrong option.
fn is_harmless(spec: &Spec, text: &str) -> bool {
    if spec.kind.is_secret() {
        return false;
    }
    if spec.is_one_of(&[&BGP_PEER_OPTIONS]) {
        return has_only_known_items(text, Scope::Peers);
    }
    if spec.is_one_of(&[&VIP_OPTIONS]) {
        return has_only_known_items(text, Scope::Vips);
    }
    let is_peer_with_password = without_passwords(text, |_| true).is_ok_and(|list| !list.passwords.is_empty());
    parse_address(text).is_some() || !(may_hold_password(spec, text) || is_peer_with_password)
}

/// Whether all keys are known, and no selector can be `host:AS:password`.
fn has_only_known_items(text: &str, scope: Scope) -> bool {
    let (items, errors) = items::parse(text, scope);
    errors.is_empty() && items.iter().all(|item| !item.selector.contains(':') || is_safe_to_quote(item.selector))
}

/// Any text, with the login and the query of each URL in it replaced by [`HIDDEN`].
pub fn without_url_secrets(text: &str) -> String {
    const SCHEME_END: &str = "://";
    let mut result = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(SCHEME_END) {
        // A quotation mark and its escape character end a URL in JSON and in a log line.
        let end = after.find(|c: char| c.is_whitespace() || matches!(c, '"' | '\\')).unwrap_or(after.len());
        let (url, later) = after.split_at(end);
        result.push_str(before);
        result.push_str(SCHEME_END);
        result.push_str(&without_login_and_query(url));
        rest = later;
    }
    result + rest
}

/// `url` is the text after the scheme.
fn without_login_and_query(url: &str) -> String {
    let (location, query) = match url.split_once('?') {
        // The question mark may be part of a password.
        Some((_, query)) if query.contains('@') => return HIDDEN.to_owned(),
        Some((location, _)) => (location, format!("?{HIDDEN}")),
        None => (url, String::new()),
    };
    match location.rsplit_once('@') {
        Some((_, server)) => format!("{HIDDEN}@{server}{query}"),
        None => format!("{location}{query}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{config, spec};

    #[test]
    fn each_kind_of_secret_is_hidden() {
        for (flag, text, expected) in [
            ("bgppeers", "10.0.0.1:65001:s3 t:true,[fd::1]:1::true", "10.0.0.1:65001:(hidden):true,[fd::1]:1::true"),
            ("bgppeers", "unnumbered:eth1::s3\n10.0.0.2:2:s3", "unnumbered:eth1::(hidden)\n10.0.0.2:2:(hidden)"),
            ("bgppeers", "10.0.0.1:65001:s3,s3:false", HIDDEN),
            ("bgppeers", "10.0.0.1:65001:s3:s3", HIDDEN),
            ("bgppeers", "10.0.0.1:s3", HIDDEN),
            ("peerPass", "10.0.0.1", HIDDEN),
            ("metalKey", "s3", HIDDEN),
            ("metalAuthToken", "s3", HIDDEN),
            ("gainHookCommand", "/opt/hook --token s3", "/opt/hook (hidden)"),
            ("lossHookCommand", r#"["/opt/hook", "s3"]"#, "/opt/hook (hidden)"),
            ("lossHookCommand", "TOKEN=s3 /opt/hook", HIDDEN),
            ("controlPlaneHealthCheckCommand", "/opt/check -ps3", "/opt/check (hidden)"),
            ("gainHookURL", "https://ann:s3@api.test/s3?token=s3", "https://api.test/(hidden)"),
            ("lossHookURL", "api.test/s3", HIDDEN),
            ("gainHookBody", "s3", HIDDEN),
            ("controlPlaneHealthCheckAddress", "https://db.test/up?token=s3", "https://db.test/up?(hidden)"),
            ("etcdEndpoints", "http://e1:2379,root:s3@e2:2379", HIDDEN),
            // These give a secret to the wrong option.
            ("peerAddress", "10.0.0.1:65001:s3", HIDDEN),
            ("address", "10.0.0.1:65001:s3", HIDDEN),
            ("bgpPeerOptions", "*;password=s3", HIDDEN),
            ("bgpPeerOptions", "10.0.0.1:65001:s3;bfd", HIDDEN),
        ] {
            assert_eq!(without_secrets(spec(flag), text), expected, "--{flag} {text}");
        }
    }

    #[test]
    fn other_values_are_shown() {
        for (flag, text) in [
            ("bgppeers", "10.0.0.1:65001,[fd00::1]:65002::true:1179"),
            ("peerPass", ""),
            ("peerPassFile", "/etc/vipcast/password"),
            ("peerAddress", "[fd00::1]:1179"),
            ("mpbgpIPv6", "fd00::9"),
            ("address", "10.88.0.40,fd88::40,2001:db8:1:2:3:4:5:6,vip.test"),
            ("bgpPeerOptions", "*;community=65000:1 no-export,fd00::1;description=ann@rack 1,eth1;bfd"),
            ("vipOptions", "fd88::40;community=65000:1:2"),
            ("gainHookCommand", "/opt/hook"),
            ("localPeer", "n1:10.0.0.1:10000"),
            ("etcdEndpoints", "http://e1:2379,http://e2:2379"),
            ("prometheusHTTPServer", "10.0.0.1:2112"),
        ] {
            assert_eq!(without_secrets(spec(flag), text), text, "--{flag}");
        }
    }

    #[test]
    fn no_secret_option_shows_a_plain_word() {
        for spec in OPTIONS.iter().filter(|spec| spec.kind.is_secret()) {
            assert_eq!(without_secrets(spec, "s3"), HIDDEN, "--{}", spec.flag);
        }
    }

    #[test]
    fn urls_in_a_text_lose_their_logins_and_queries() {
        let text = r#"n1: http://n1:2113/?key=s3 and "https://ann:s3@h/a?b=s3", url=\"tcp://a:s3?s3@h\" http://h/a"#;
        let expected =
            r#"n1: http://n1:2113/?(hidden) and "https://(hidden)@h/a?(hidden)", url=\"tcp://(hidden)\" http://h/a"#;
        assert_eq!(without_url_secrets(text), expected);
    }

    fn value(config: &Config, flag: &str) -> Option<String> {
        let option = config.options.iter().find(|option| option.spec.flag == flag)?;
        Some(option.value.clone())
    }

    #[test]
    fn an_overridden_or_discarded_value_is_not_listed() {
        let config = config(&[("localAS", "1"), ("dnsMode", "any"), ("port", "0")], &[("bgp_as", "2")]);
        assert_eq!(value(&config, "localAS").as_deref(), Some("2"));
        assert_eq!(value(&config, "port"), None);
    }

    #[test]
    fn a_change_that_waits_for_a_restart_is_not_listed() {
        let running = config(&[("leaderElection", "true"), ("interface", "eth0"), ("log", "4")], &[]);
        let reload = |flags: &[(&str, &str)]| {
            let (reloaded, _) = running.apply_reload(config(&[&[("leaderElection", "true")], flags].concat(), &[]));
            ["interface", "log", "bgpHoldTimer", "localAS"].map(|flag| value(&reloaded, flag).unwrap_or_default())
        };
        assert_eq!(reload(&[("interface", "eth1"), ("bgpHoldTimer", "90")]), ["eth0", "", "90", ""]);
        // With an election, all BGP settings wait for another AS.
        assert_eq!(reload(&[("log", "8"), ("bgpHoldTimer", "90"), ("localAS", "1")]), ["eth0", "8", "", ""]);
    }
}
