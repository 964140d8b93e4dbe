//! Parses option values and collects the findings about them.
//!
//! An error prevents startup. A warning is logged at startup. A note, which reports a setting without effect, appears
//! only in `vipcast check`, in `vipcast manifest` and in the debug log.
//!
//! Pass a warning that has a remedy as `(cause, remedy)`. Do the same for an error after which a default applies.

use crate::options::{Kind, NumberRange, OPTIONS, Spec};
use crate::scalar::{go_bool, go_integer, is_interface_name};
use crate::{Checked, Config, Diagnostic, FileOptions, HostFacts, Origin, RawConfig, describe_invisible};
use vipcast_base::message::Message;

/// The result of a validator: the setting, or [`Invalid`].
///
/// A setting that can be off or unset is a `Validated<Option<T>>`, in which `Ok(None)` means that the options are valid
/// and select no value.
pub(super) type Validated<T> = Result<T, Invalid>;

/// Marks a setting as invalid. It carries no message, because the [`Reader`] collects the messages of all validators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Invalid;

/// The raw options, the host's facts, and the findings so far.
pub(super) struct Reader<'a> {
    pub(crate) raw: &'a RawConfig,
    pub(crate) facts: &'a HostFacts,
    errors: Vec<Diagnostic>,
    warnings: Vec<Diagnostic>,
    /// Warnings from before validation, mostly about ignored input.
    input_warnings: Vec<Diagnostic>,
    notes: Vec<Diagnostic>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(raw: &'a RawConfig, facts: &'a HostFacts) -> Self {
        let file = raw.file();
        let errors = file.map(FileOptions::errors).unwrap_or_default();
        let mut input_warnings = file.map(|file| file.warnings.clone()).unwrap_or_default();
        input_warnings.extend(raw.conflicts());
        input_warnings.extend(raw.misspelled());
        input_warnings.extend_from_slice(&raw.discarded);
        Self { raw, facts, errors, warnings: Vec::new(), input_warnings, notes: Vec::new() }
    }

    /// Returns the validated configuration, or the errors. Ignored input may explain an error, so it is reported with
    /// the errors.
    pub(super) fn finish(self, config: Validated<Config>) -> Result<Checked, Vec<Diagnostic>> {
        let Self { mut errors, warnings, mut input_warnings, notes, .. } = self;
        if !errors.is_empty() {
            errors.extend(input_warnings);
            return Err(errors);
        }

        let config = config.map_err(|Invalid| errors)?;
        input_warnings.extend(warnings);
        Ok(Checked { config, warnings: input_warnings, notes })
    }

    /// Records an error. Skips unset options if the file is malformed, because the malformed part may set them.
    pub(super) fn error(&mut self, spec: &'static Spec, text: impl Into<Message>) {
        let may_be_set_in_file = self.is_default(spec) && self.raw.file().is_some_and(FileOptions::is_broken);
        if !may_be_set_in_file {
            self.error_at(self.name(spec), text);
        }
        if let Some(cause) = self.raw.get(spec).text.chars().find_map(describe_invisible) {
            self.error_at(self.name(spec), cause);
        }
    }

    /// Records an error, and returns the result for a validator to pass on.
    pub(super) fn reject<T>(&mut self, spec: &'static Spec, text: impl Into<Message>) -> Validated<T> {
        self.error(spec, text);
        Err(Invalid)
    }

    /// Records an error about `subject`, which need not be an option.
    pub(super) fn error_at(&mut self, subject: String, text: impl Into<Message>) {
        push_unique(&mut self.errors, Diagnostic { subject, text: text.into() });
    }

    pub(super) fn warn_at(&mut self, subject: String, text: impl Into<Message>) {
        push_unique(&mut self.warnings, Diagnostic { subject, text: text.into() });
    }

    /// Records a warning that is also reported with errors, because the ignored input may explain them.
    pub(super) fn warn_of_ignored_input(&mut self, subject: String, text: impl Into<Message>) {
        self.input_warnings.push(Diagnostic { subject, text: text.into() });
    }

    pub(super) fn warn(&mut self, spec: &'static Spec, text: impl Into<Message>) {
        self.warn_at(self.name(spec), text);
    }

    /// Warns about each of `specs` that is set.
    pub(super) fn warn_if_set(&mut self, specs: &[&'static Spec], text: impl Into<Message> + Clone) {
        for &spec in specs {
            if !self.is_default(spec) {
                self.warn(spec, text.clone());
            }
        }
    }

    pub(super) fn note(&mut self, spec: &'static Spec, text: impl Into<Message>) {
        self.notes.push(Diagnostic { subject: self.name(spec), text: text.into() });
    }

    /// The subject of a message about the option: its flag and variable, or its location in the file.
    pub(super) fn name(&self, spec: &'static Spec) -> String {
        self.raw.get(spec).origin.name(spec)
    }

    /// Whether the option is unset.
    pub(super) fn is_default(&self, spec: &'static Spec) -> bool {
        self.raw.get(spec).origin == Origin::Default
    }

    /// The option's value or default. `None` if both are empty.
    pub(super) fn text(&self, spec: &'static Spec) -> Option<&'a str> {
        let value = self.raw.get(spec).text;
        [value, spec.default].into_iter().find(|text| !text.is_empty())
    }

    /// The value of an option that declares a default, and so is never empty.
    pub(super) fn required_text(&self, spec: &'static Spec) -> Validated<&'a str> {
        self.text(spec).ok_or(Invalid)
    }

    /// Parses a boolean option.
    pub(super) fn switch(&mut self, spec: &'static Spec) -> Validated<bool> {
        debug_assert_eq!(spec.kind, Kind::Switch);
        let text = self.raw.get(spec).text;
        match go_bool(text) {
            Some(is_on) => Ok(is_on),
            None => {
                self.reject(spec, (format!("{text:?} is not a boolean"), "expected true or false (1, t, T, 0, f, F)"))
            }
        }
    }

    /// Validates all booleans that are set.
    pub(super) fn check_switches(&mut self) {
        for &spec in OPTIONS.iter().filter(|spec| spec.kind == Kind::Switch) {
            if !self.raw.get(spec).text.is_empty() {
                // Only the recorded error matters here.
                let _ = self.switch(spec);
            }
        }
    }

    /// Parses a number within the range that the option declares. The range must fit in `N`.
    pub(super) fn number<N: TryFrom<u64>>(&mut self, spec: &'static Spec) -> Validated<N> {
        let range = spec.rules().range;
        debug_assert!(range.is_some(), "{} declares no range", spec.flag);
        let NumberRange { min, max, noun } = range.ok_or(Invalid)?;

        let text = self.raw.get(spec).text;
        match go_integer(text) {
            Some(number) if (min..=max).contains(&number) => N::try_from(number).map_err(|_| Invalid),
            _ => self.reject(spec, (format!("{text:?} is not {noun}"), format!("expected {min} to {max}"))),
        }
    }

    /// Validates an interface name. `None` if the option is not set.
    pub(super) fn interface(&mut self, spec: &'static Spec) -> Validated<Option<String>> {
        let Some(name) = self.text(spec) else { return Ok(None) };
        if !is_interface_name(name) {
            let expected = "expected 1 to 127 bytes without \"/\", \":\" or white space";
            return self.reject(spec, (format!("{name:?} is not a valid interface name"), expected));
        }
        if let Some(available) = &self.facts.interfaces
            && !available.iter().any(|interface| interface == name)
        {
            let available = available.join(", ");
            let cause = format!("{name:?} is not an interface of this host");
            return self.reject(spec, (cause, format!("available: {available}")));
        }
        Ok(Some(name.to_owned()))
    }
}

/// Adds a finding unless it is a duplicate.
fn push_unique(findings: &mut Vec<Diagnostic>, finding: Diagnostic) {
    if !findings.contains(&finding) {
        findings.push(finding);
    }
}
