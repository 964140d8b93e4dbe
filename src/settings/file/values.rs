//! The option values that a configuration file sets.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::place::PlacedText;
use super::selection::UnmatchedName;
use super::{FilePeer, FileVip, Place};
use crate::option_keys::Setting;
use crate::options::Spec;
use crate::{Diagnostic, RawConfig};
use vipcast_base::message::Message;

/// A file's option values with their locations, and its structured settings.
#[derive(Clone, Default)]
pub struct FileOptions {
    /// The values by [`Spec::flag`], each in the syntax of its flag.
    values: BTreeMap<&'static str, PlacedText>,
    /// The structured peer list and its location, if the file has one.
    pub(crate) peers: Option<(Place, Vec<FilePeer>)>,
    /// The per-VIP settings.
    pub(crate) vips: Vec<FileVip>,
    /// Whether an override selects Node labels.
    pub(crate) depends_on_labels: bool,
    /// Whether such an override was skipped, because the labels are not known yet.
    pub(crate) awaits_labels: bool,
    /// The `nodes` of the overrides that do not name this node.
    pub(crate) unmatched_names: Vec<UnmatchedName>,
    pub(super) errors: Vec<PlacedText<Message>>,
    pub(crate) warnings: Vec<Diagnostic>,
}

impl RawConfig {
    /// Whether the file lists peers. They are no value of an option.
    #[must_use]
    pub fn has_file_peers(&self) -> bool {
        self.file().is_some_and(|file| file.peers.is_some())
    }
}

impl FileOptions {
    /// Sets an option, replacing any previous value.
    pub(super) fn set(&mut self, spec: &'static Spec, text: impl Into<String>, place: Place) {
        self.values.insert(spec.flag, PlacedText { place, text: text.into() });
    }

    /// Sets an option unless the file already has.
    pub(super) fn set_if_absent(&mut self, spec: &'static Spec, text: impl Into<String>, place: Place) {
        self.values.entry(spec.flag).or_insert_with(|| PlacedText { place, text: text.into() });
    }

    pub(crate) fn remove(&mut self, spec: &Spec) {
        self.values.remove(spec.flag);
    }

    /// Turns the errors below a top-level key into warnings, which end with `outcome`. Returns whether there
    /// were any.
    pub(crate) fn tolerate_section(&mut self, key: &str, outcome: &str) -> bool {
        let is_below = |place: &Place| place.key.split_once('.').is_some_and(|(top, _)| top.eq_ignore_ascii_case(key));
        let mut has_tolerated = false;
        for PlacedText { place, text } in self.errors.extract_if(.., |error| is_below(&error.place)) {
            self.warnings.push(Diagnostic::tolerated(place.to_string(), text, outcome));
            has_tolerated = true;
        }
        has_tolerated
    }

    /// Appends an item to a list option, which keeps the location of its first item.
    pub(super) fn push(&mut self, spec: &'static Spec, text: &str, place: Place) {
        let value = self.values.entry(spec.flag).or_insert(PlacedText { place, text: String::new() });
        let list = &mut value.text;
        if !list.is_empty() {
            list.push(',');
        }
        list.push_str(text);
    }

    /// Records an error only once, although the peer defaults are validated with every peer.
    pub(super) fn error(&mut self, place: &Place, text: impl Into<Message>) {
        let error = PlacedText { place: place.clone(), text: text.into() };
        if !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    pub(super) fn warn(&mut self, place: &Place, text: impl Into<Message>) {
        self.warnings.push(Diagnostic { subject: place.to_string(), text: text.into() });
    }

    /// The file's errors.
    pub(crate) fn errors(&self) -> Vec<Diagnostic> {
        let errors = self.errors.iter();
        errors.map(|error| Diagnostic { subject: error.place.to_string(), text: error.text.clone() }).collect()
    }

    /// An option's value and location, unless it is empty.
    pub(crate) fn get(&self, spec: &Spec) -> Option<(&str, &Place)> {
        let PlacedText { place, text } = self.values.get(spec.flag)?;
        if text.is_empty() {
            return None;
        }
        Some((text, place))
    }

    /// The password files of the peers.
    pub(crate) fn password_files(&self) -> impl Iterator<Item = PathBuf> {
        let settings = self.peers.iter().flat_map(|(_, peers)| peers).flat_map(|peer| &peer.settings);
        settings.filter_map(|placed| match &placed.setting {
            Setting::PasswordFile(path) => Some(path.clone()),
            _ => None,
        })
    }

    /// Whether the file has errors, which may hide options that it sets.
    pub(crate) fn is_broken(&self) -> bool {
        !self.errors.is_empty()
    }
}
