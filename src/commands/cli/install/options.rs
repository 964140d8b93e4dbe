//! Reads the options back from a pod, and changes those that the operator has given.

use std::ffi::OsString;
use std::path::Path;

use serde_json::Value;

use super::error::Error;
use super::pod::{Pod, items_at, text_at};
use crate::commands::cli::args::{self, Action, DaemonArgs, Flags};
use crate::commands::cli::file;
use crate::commands::cli::manifest::{Image, SECRET_DIRECTORY};
use vipcast_settings::options::{
    ADDRESS, ARP, BGP_PEER_OPTIONS, BGP_PEERS, CONFIG_FILE, CONTROL_PLANE, HEARTBEAT_INTERVAL, KUBECONFIG, Kind,
    LEADER_ELECTION, LEASE_DURATION, METAL_KEY, METAL_KEY_FILE, NODE_NAME, OPTIONS, PEER_ADDRESS, PEER_AS, PEER_PASS,
    PEER_PASS_FILE, RENEW_DEADLINE, RETRY_PERIOD, SERVICES_ELECTION, Spec, VIP,
};
use vipcast_settings::{Command, Origin, RawConfig, RuntimeInputs, go_bool, listed, map_passwords, with_password_file};

/// Two ways to set the same thing. Either replaces the other.
static ALTERNATIVES: [[&Spec; 2]; 3] = [[&ADDRESS, &VIP], [&PEER_PASS, &PEER_PASS_FILE], [&METAL_KEY, &METAL_KEY_FILE]];
/// The options that the peers of a configuration file replace.
static PEER_OPTIONS: [&Spec; 6] = [&BGP_PEERS, &BGP_PEER_OPTIONS, &PEER_ADDRESS, &PEER_AS, &PEER_PASS, &PEER_PASS_FILE];
/// kube-vip's defaults since 1.1. The earlier ones are vipcast's.
static KUBE_VIP_TIMERS: [(&Spec, &str); 3] = [(&LEASE_DURATION, "15"), (&RENEW_DEADLINE, "10"), (&RETRY_PERIOD, "2")];
/// The heartbeat interval of the default lease, which would otherwise grow with kube-vip's.
const HEARTBEAT_MILLISECONDS: &str = "100";
const PASSWORD_FILE_KEY: &str = "password-file=";

/// The options of a pod, as the operator would type them on its node.
#[derive(Clone)]
pub(super) struct Options {
    pub(super) command: Command,
    pub(super) flags: Flags,
    /// The variables that are no options, or whose values only the kubelet knows.
    pub(super) kept_variables: Vec<Value>,
}

impl Options {
    /// The options that `raw` sets, including those that it sets to the empty text.
    pub(super) fn new(raw: &RawConfig) -> Self {
        let values = OPTIONS.iter().map(|&spec| (spec, raw.get(spec)));
        let explicit = values.filter(|(_, value)| value.origin != Origin::Default);
        let flags = explicit.map(|(spec, value)| (spec, value.text.to_owned())).collect();
        Self { command: Command::Manager, flags, kept_variables: Vec::new() }
    }

    pub(super) fn of(pod: &Pod) -> Result<Self, Error> {
        let DaemonArgs { command, flags, .. } = daemon_args(&pod.container)?;
        // `start` ranks a flag below the file, but the variable that the generator makes of it above.
        let has_other_flags = flags.iter().any(|(spec, _)| !spec.is_one_of(&[&CONFIG_FILE, &KUBECONFIG]));
        let (variables, kept_variables) = split_environment(&pod.container);
        let raw = RawConfig::new(flags, variables);
        if command == Command::Start && raw.file_path().is_some() && has_other_flags {
            return Err(Error::ForeignCommand);
        }

        let mut options = Self { command, kept_variables, ..Self::new(&raw) };
        for (spec, text) in &mut options.flags {
            *text = unescape(spec.kind, text);
        }
        // Otherwise `--services` would turn the control plane off.
        if command == Command::Start || raw.implies_control_plane() {
            options.set(&CONTROL_PLANE, "true");
        }
        let kubeconfig = Path::new(raw.get(&KUBECONFIG).text);
        if let Some(source) = pod.host_path(kubeconfig).filter(|source| source != kubeconfig) {
            options.set(&KUBECONFIG, &source.to_string_lossy());
        }
        Ok(options)
    }

    pub(super) fn raw(&self) -> RawConfig {
        RawConfig::new(self.flags.clone(), [])
    }

    /// With this node's settings from the configuration file. The validation reports a file that cannot be read.
    pub(super) fn with_file(&self) -> RawConfig {
        let raw = self.raw();
        file::merge(&raw, &RuntimeInputs::default()).unwrap_or(raw)
    }

    pub(super) fn get(&self, spec: &Spec) -> Option<&str> {
        self.flags.iter().find(|(other, _)| other.flag == spec.flag).map(|(_, text)| text.as_str())
    }

    /// The empty text removes the option.
    fn set(&mut self, spec: &'static Spec, text: &str) {
        self.flags.retain(|(other, _)| other.flag != spec.flag);
        self.kept_variables.retain(|variable| !spec.variables.contains(&text_at(variable, "/name")));
        if !text.is_empty() {
            self.flags.push((spec, text.to_owned()));
        }
    }

    /// The options among [`Self::kept_variables`], by variable.
    pub(super) fn unevaluated(&self) -> Vec<&str> {
        let names = self.kept_variables.iter().map(|variable| text_at(variable, "/name"));
        names.filter(|name| is_option(name)).collect()
    }

    /// Applies the `given` options. All others stay.
    pub(super) fn change(&mut self, given: &Self) {
        if given.get(&CONFIG_FILE).is_some_and(|path| !path.is_empty()) {
            self.yield_to_file(&given.with_file());
        }
        let changes_peers = given.get(&BGP_PEERS).is_some();
        let changes_peer_options = given.get(&BGP_PEER_OPTIONS).is_some();
        let stored_passwords = if changes_peers || changes_peer_options { self.take_passwords() } else { Vec::new() };

        for pair in ALTERNATIVES.iter().filter(|pair| pair.iter().any(|spec| given.get(spec).is_some())) {
            for spec in pair {
                self.set(spec, "");
            }
        }
        for (spec, text) in &given.flags {
            self.set(spec, text);
        }
        // The operator has typed these passwords in --bgppeers, so only that option changes them.
        if !changes_peers {
            self.restore_passwords(stored_passwords);
        }
    }

    /// Removes the options that would override a configuration file: those that it sets, and written defaults.
    fn yield_to_file(&mut self, file: &RawConfig) {
        let is_in_file = |spec| matches!(file.get(spec).origin, Origin::File(_));
        for &spec in OPTIONS {
            let is_replaced_peer = file.has_file_peers() && spec.is_one_of(&PEER_OPTIONS);
            let is_replaced_vip = spec.is_one_of(&[&ADDRESS, &VIP]) && (is_in_file(&ADDRESS) || is_in_file(&VIP));
            if is_in_file(spec) || is_replaced_peer || is_replaced_vip || self.get(spec) == Some(spec.default) {
                self.set(spec, "");
            }
        }
    }

    /// Removes the password files that the generator has added to `--bgpPeerOptions`. Returns their peers and paths.
    fn take_passwords(&mut self) -> Vec<(String, String)> {
        let (Some(_), Some(text)) = (self.get(&BGP_PEERS), self.get(&BGP_PEER_OPTIONS)) else { return Vec::new() };
        let generated = format!("{PASSWORD_FILE_KEY}{SECRET_DIRECTORY}/bgp-");
        let mut passwords = Vec::new();
        let mut items = Vec::new();
        for item in listed(text) {
            let (selector, settings) = item.split_once(';').unwrap_or((item, ""));
            let is_generated = |setting: &&str| selector.trim() != "*" && setting.trim().starts_with(&generated);
            let (files, others): (Vec<&str>, Vec<&str>) = settings.split(';').partition(is_generated);
            let paths = files.into_iter().filter_map(|setting| setting.trim().strip_prefix(PASSWORD_FILE_KEY));
            passwords.extend(paths.map(|path| (selector.to_owned(), path.to_owned())));
            if !others.is_empty() {
                items.push(format!("{selector};{}", others.join(";")));
            }
        }
        self.set(&BGP_PEER_OPTIONS, &items.join(","));
        passwords
    }

    /// Undoes [`Self::take_passwords`], except for a peer that has got another file.
    fn restore_passwords(&mut self, passwords: Vec<(String, String)>) {
        for (selector, path) in passwords {
            let text = self.get(&BGP_PEER_OPTIONS).unwrap_or_default();
            let own_item = listed(text).find(|item| item.starts_with(&format!("{selector};")));
            if !own_item.is_some_and(|item| item.contains(PASSWORD_FILE_KEY)) {
                self.set(&BGP_PEER_OPTIONS, &with_password_file(text, &selector, &path));
            }
        }
    }

    /// Writes down the lease timers that the kube-vip of `image` uses by default, unless the operator gives a timer.
    pub(super) fn keep_kube_vip_timers(&mut self, image: &str, given: &Self) {
        let image = Image::new(Some(image));
        // Without a tag, the reference has vipcast's version, which says nothing.
        let tag = image.tag().filter(|tag| *tag != env!("CARGO_PKG_VERSION")).unwrap_or_default();
        let version = tag.trim_start_matches('v');
        let has_short_defaults = version.starts_with("0.") || version.starts_with("1.0.");

        let raw = self.with_file();
        let is_on = |spec| go_bool(raw.get(spec).text) == Some(true);
        let is_unset = |spec| raw.get(spec).origin == Origin::Default;
        let has_election = [&LEADER_ELECTION, &ARP, &SERVICES_ELECTION].into_iter().any(is_on);
        let has_given_timer = KUBE_VIP_TIMERS.iter().any(|(spec, _)| given.get(spec).is_some());
        if has_short_defaults || !has_election || has_given_timer {
            return;
        }
        if is_unset(&LEASE_DURATION) && is_unset(&HEARTBEAT_INTERVAL) {
            self.set(&HEARTBEAT_INTERVAL, HEARTBEAT_MILLISECONDS);
        }
        for (spec, seconds) in KUBE_VIP_TIMERS.into_iter().filter(|(spec, _)| is_unset(spec)) {
            self.set(spec, seconds);
        }
    }
}

/// Parses the container's `command` and `args`.
fn daemon_args(container: &Value) -> Result<DaemonArgs, Error> {
    let after_program = items_at(container, "/command").iter().skip(1);
    let words = after_program.chain(items_at(container, "/args")).map(|word| word.as_str().unwrap_or_default());
    let mut names = items_at(container, "/env").iter().map(|variable| text_at(variable, "/name"));
    if let Some(name) = names.find(|name| words.clone().any(|word| refers_to(word, name))) {
        return Err(Error::VariableInArgs(name.to_owned()));
    }
    match args::parse(["vipcast"].into_iter().chain(words).map(OsString::from)) {
        Ok(Action::Run(args)) => Ok(args),
        Ok(_) | Err(_) => Err(Error::ForeignCommand),
    }
}

/// Whether the kubelet would expand a variable in `text`. It reads `$$` as a plain `$`.
fn refers_to(text: &str, variable: &str) -> bool {
    let reference = format!("$({variable})");
    text.split("$$").any(|part| part.contains(&reference))
}

fn is_option(variable: &str) -> bool {
    OPTIONS.iter().any(|spec| spec.variables.contains(&variable))
}

/// The options with a literal value, and the other variables. The generator writes the node's name again by itself.
fn split_environment(container: &Value) -> (Vec<(String, String)>, Vec<Value>) {
    let mut literals = Vec::new();
    let mut others = Vec::new();
    let mut earlier_names = Vec::new();
    for variable in items_at(container, "/env") {
        let name = text_at(variable, "/name");
        let value = match variable.get("value") {
            Some(Value::String(text)) => text.clone(),
            Some(Value::Null) | None => String::new(),
            Some(unquoted) => unquoted.to_string(),
        };
        // The kubelet expands only earlier variables.
        let is_expanded = earlier_names.iter().any(|earlier: &&str| refers_to(&value, earlier));
        let is_node_name = NODE_NAME.variables.contains(&name)
            && text_at(variable, "/valueFrom/fieldRef/fieldPath") == "spec.nodeName";
        earlier_names.push(name);

        if is_option(name) && !is_expanded && variable.get("valueFrom").is_none() {
            literals.push((name.to_owned(), value));
        } else if !is_node_name {
            others.push(variable.clone());
        }
    }
    (literals, others)
}

/// Undoes the generator's escapes, as the kubelet does.
fn unescape(kind: Kind, text: &str) -> String {
    match kind {
        Kind::Secret => text.replace("$$", "$"),
        Kind::SecretList => map_passwords(text, |password| password.replace("$$", "$")),
        Kind::Switch | Kind::Value | Kind::List => text.to_owned(),
    }
}
