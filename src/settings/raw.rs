//! Raw option values and their origins: flag, environment variable or file.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use super::options::{
    ADDRESS, CONFIG_FILE, CONTROL_PLANE, Group, Kind, METALLB_NAMESPACE, OPTIONS, SERVICES, Spec, VIP,
};
use super::scalar::go_bool;
use super::typo::intended_variable;
use super::{Diagnostic, FileOptions, Place};

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// This environment variable.
    Variable(&'static str),
    /// The flag, in any of its spellings.
    Flag,
    /// This location in the configuration file.
    File(Place),
    /// The option is unset.
    Default,
}

impl Origin {
    /// The name under which the option was set, with the alternative name in parentheses.
    #[must_use]
    pub fn name(&self, spec: &Spec) -> String {
        match (self, spec.variables.first()) {
            (Self::File(place), _) => place.to_string(),
            (Self::Variable(variable), _) if spec.is_flag => format!("{variable} ({})", spec.name()),
            (Self::Variable(variable), _) => (*variable).to_owned(),
            (Self::Flag | Self::Default, Some(variable)) if spec.is_flag => format!("{} ({variable})", spec.name()),
            (Self::Flag | Self::Default, _) => spec.name(),
        }
    }

    /// Like [`Self::name`], but without the alternative name.
    fn short_name(&self, spec: &Spec) -> String {
        match self {
            Self::Variable(variable) => (*variable).to_owned(),
            Self::File(place) => place.to_string(),
            Self::Flag | Self::Default => spec.name(),
        }
    }
}

/// An option's effective value.
#[derive(Clone, PartialEq, Eq)]
pub struct OptionValue<'a> {
    /// Its text, not yet checked; may be secret.
    pub text: &'a str,
    /// Where it came from.
    pub origin: Origin,
}

/// The unvalidated option values from all sources.
#[derive(Clone, Default)]
pub struct RawConfig {
    /// The values of the flags by [`Spec::flag`], whichever spelling was used.
    flags: BTreeMap<&'static str, String>,
    /// The values of the environment variables, by name.
    variables: BTreeMap<&'static str, String>,
    file: Option<FileOptions>,
    /// Whether the file takes precedence over flags.
    is_file_first: bool,
    /// Unknown variables and their probable intended names.
    misspelled: Vec<(String, &'static str)>,
    /// The options that were set, and have been reset to their defaults, by [`Spec::flag`].
    removed: Vec<&'static str>,
    /// Warnings about input that was discarded.
    pub(super) discarded: Vec<Diagnostic>,
}

impl RawConfig {
    /// Collects flags and variables. A repeated list flag appends; otherwise the last value wins. Empty variables count
    /// as unset. Unknown variables are dropped, except for the names of likely typos.
    #[must_use]
    pub fn new(
        flags: impl IntoIterator<Item = (&'static Spec, String)>,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Self {
        let mut raw = Self::default();
        for (spec, text) in flags {
            raw.add_flag(spec, text);
        }
        for (name, text) in variables {
            raw.add_variable(name, text);
        }
        raw
    }

    fn add_flag(&mut self, spec: &'static Spec, text: String) {
        if spec.kind.is_list()
            && let Some(list) = self.flags.get_mut(spec.flag)
        {
            list.push(',');
            list.push_str(&text);
        } else {
            self.flags.insert(spec.flag, text);
        }
    }

    fn add_variable(&mut self, name: String, text: String) {
        if text.is_empty() {
            return;
        }

        let mut declared_names = OPTIONS.iter().flat_map(|spec| spec.variables);
        if let Some(declared_name) = declared_names.find(|declared_name| **declared_name == name) {
            self.variables.insert(declared_name, text);
            return;
        }

        // A URL is no sign of a typo, because Kubernetes sets LB_PORT=tcp://10.96.0.1:80 for a Service named `lb`.
        let is_url = text.contains("://");
        if !is_url && let Some(intended_name) = intended_variable(&name) {
            self.misspelled.push((name, intended_name));
        }
    }

    /// Adds a file's values, which take precedence only over the defaults.
    #[must_use]
    pub fn with_file(self, file: FileOptions) -> Self {
        Self { file: Some(file), ..self }
    }

    /// Records a warning about discarded input.
    pub fn warn(&mut self, warning: Diagnostic) {
        self.discarded.push(warning);
    }

    /// Forgets the flag and the variables of an option.
    pub fn unset(&mut self, spec: &Spec) {
        self.flags.remove(spec.flag);
        self.variables.retain(|name, _| !spec.variables.contains(name));
    }

    /// Resets an option to its default.
    pub(super) fn remove(&mut self, spec: &Spec) {
        self.removed.push(spec.flag);
        self.unset(spec);
        if let Some(file) = &mut self.file {
            file.remove(spec);
        }
    }

    pub(super) fn was_removed(&self, spec: &Spec) -> bool {
        self.removed.contains(&spec.flag)
    }

    /// Turns the errors below a top-level key of the file into warnings; returns whether there were any.
    pub(super) fn tolerate_file_section(&mut self, key: &str, outcome: &str) -> bool {
        self.file.as_mut().is_some_and(|file| file.tolerate_section(key, outcome))
    }

    /// Gives the file precedence over flags, as `start -c` has since v0.1.5. Variables override both.
    #[must_use]
    pub fn with_file_first(self) -> Self {
        Self { is_file_first: true, ..self }
    }

    /// Whether the value comes from a flag that the file's structured settings override.
    pub(super) fn is_outranked_by_file(&self, spec: &'static Spec) -> bool {
        self.is_file_first && self.get(spec).origin == Origin::Flag
    }

    /// The path of the configuration file, if set.
    #[must_use]
    pub fn file_path(&self) -> Option<&Path> {
        let path = self.get(&CONFIG_FILE).text;
        if path.is_empty() { None } else { Some(Path::new(path)) }
    }

    /// The option's name in messages.
    #[must_use]
    pub fn name(&self, spec: &'static Spec) -> String {
        self.get(spec).origin.name(spec)
    }

    /// The file's values, if there is a file.
    pub(super) fn file(&self) -> Option<&FileOptions> {
        self.file.as_ref()
    }

    /// The effective value. As in kube-vip, the precedence is variable, flag, file, default. `with_file_first` swaps
    /// flag and file.
    #[must_use]
    pub fn get(&self, spec: &'static Spec) -> OptionValue<'_> {
        self.values_by_precedence(spec).next().unwrap_or(OptionValue { text: spec.default, origin: Origin::Default })
    }

    /// Whether `--controlplane` is implied, as kube-vip's documented `manifest` commands assume: a VIP is set, the flag
    /// is unset, and Services are off. `start` always implies it.
    #[must_use]
    pub fn implies_control_plane(&self) -> bool {
        let has_services = go_bool(self.get(&SERVICES).text) == Some(true) || self.is_set(&METALLB_NAMESPACE);
        self.has_address_without_switch() && !has_services
    }

    /// Whether a VIP is set, and `--controlplane` is neither on nor off.
    pub(crate) fn has_address_without_switch(&self) -> bool {
        let has_vip = self.is_set(&ADDRESS) || self.is_set(&VIP);
        has_vip && !self.is_set(&CONTROL_PLANE)
    }

    /// Whether a flag, a variable or the file gives the option a non-empty value.
    fn is_set(&self, spec: &'static Spec) -> bool {
        let value = self.get(spec);
        value.origin != Origin::Default && !value.text.is_empty()
    }

    /// One finding for each value that a different value overrides.
    #[must_use]
    pub fn conflicts(&self) -> Vec<Diagnostic> {
        let mut conflicts = Vec::new();
        for &spec in OPTIONS {
            let mut values = self.values_by_precedence(spec);
            let Some(winner) = values.next() else { continue };
            for loser in values.filter(|loser| !is_same_value(spec.kind, winner.text, loser.text)) {
                conflicts.push(describe_conflict(spec, &winner, &loser));
            }
        }
        conflicts
    }

    /// One finding for each misspelled variable.
    pub(super) fn misspelled(&self) -> impl Iterator<Item = Diagnostic> {
        self.misspelled.iter().map(|(name, intended)| Diagnostic {
            subject: name.clone(),
            text: ("unknown variable", format!("did you mean {intended}?")).into(),
        })
    }

    /// Every value that is set for the option, starting with the effective one.
    fn values_by_precedence(&self, spec: &'static Spec) -> impl Iterator<Item = OptionValue<'_>> {
        let variables = spec.variables.iter().filter_map(|&name| {
            self.variables.get(name).map(|text| OptionValue { text, origin: Origin::Variable(name) })
        });
        let flag = self.flags.get(spec.flag).map(|text| OptionValue { text, origin: Origin::Flag });
        let file = self.file.as_ref().and_then(|file| file.get(spec));
        let file = file.map(|(text, place)| OptionValue { text, origin: Origin::File(place.clone()) });
        let others = if self.is_file_first { [file, flag] } else { [flag, file] };
        variables.chain(others.into_iter().flatten())
    }
}

/// Whether two values are equal, or spell the same boolean, as `1` and `true` do.
fn is_same_value(kind: Kind, a: &str, b: &str) -> bool {
    a == b || (kind == Kind::Switch && go_bool(a).is_some() && go_bool(a) == go_bool(b))
}

/// Whether `text` may contain a password: a secret option, a URL with user information, or `address:AS:password` in a
/// BGP option.
pub(super) fn may_hold_password(spec: &Spec, text: &str) -> bool {
    let has_fields = text.split(',').any(|part| {
        let is_address = part.trim().parse::<IpAddr>().is_ok();
        part.contains(':') && !is_address
    });
    let may_be_peer = spec.group == Group::Bgp && has_fields;
    spec.kind.is_secret() || text.contains('@') || may_be_peer
}

/// The warning that `winner` overrides `loser`, with the rule of precedence.
fn describe_conflict(spec: &'static Spec, winner: &OptionValue<'_>, loser: &OptionValue<'_>) -> Diagnostic {
    let winner_name = winner.origin.short_name(spec);
    let loser_name = loser.origin.short_name(spec);
    let rule = match (&winner.origin, &loser.origin) {
        (Origin::File(_), _) => "with `start`, the file takes precedence over a flag, as in kube-vip",
        (Origin::Variable(_), Origin::Variable(_)) => "the newer name takes precedence",
        (_, Origin::File(_)) => "variables and flags take precedence over the file",
        // The only remaining pair is a variable over a flag.
        _ => "a variable takes precedence over a flag, as in kube-vip",
    };
    let text = if may_hold_password(spec, winner.text) || may_hold_password(spec, loser.text) {
        format!("differs from {loser_name}, which is ignored: {rule}")
    } else {
        format!("{winner_name} is {:?} and {loser_name} is {:?}, which is ignored: {rule}", winner.text, loser.text)
    };
    Diagnostic { subject: winner.origin.name(spec), text: text.into() }
}

/// Shows the values, with secrets redacted.
impl fmt::Debug for RawConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut map = f.debug_map();
        for &spec in OPTIONS {
            for value in self.values_by_precedence(spec) {
                let text = if may_hold_password(spec, value.text) { "[REDACTED]" } else { value.text };
                map.entry(&value.origin.short_name(spec), &text);
            }
        }
        map.finish()
    }
}

/// Omits the value, which may be secret.
impl fmt::Debug for OptionValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OptionValue").field("origin", &self.origin).finish_non_exhaustive()
    }
}
