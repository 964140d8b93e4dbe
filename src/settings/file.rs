//! Configuration files, in vipcast's format and in all of kube-vip's.
//!
//! A file is parsed into a tree with source locations ([`tree`]) and converted to option values, which variables and
//! flags override. [`kubevip`] converts kube-vip's formats and [`native`] converts vipcast's, whose [`layout`] also
//! defines the JSON schema.
//!
//! vipcast's format can end with `overrides`, a list of patches for single nodes. [`selection`] decides which of them
//! apply, and [`merge`] applies them.
//!
//! Messages name the file, line, column and key, but never quote the surrounding text.

mod kubevip;
mod layout;
mod merge;
mod native;
mod place;
mod reference;
mod schema;
mod selection;
mod tree;
mod type_check;
mod type_errors;
mod value_type;
mod values;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use serde::de::IgnoredAny;

use super::mpbgp::MpBgp;
use super::option_keys::Setting;
use super::{ConfigErrors, Diagnostic, PeerSettings, describe_invisible};
pub(crate) use place::Place;
use place::Source;
pub(super) use reference::{key_of, key_of_setting, rows};
pub use schema::schema;
pub use selection::Target;
use selection::{NODE_SELECTOR_KEY, NODES_KEY, OverrideFilter, Selection};
use tree::{Node, Position, SyntaxError, Value};
use type_errors::TypeErrors;
pub(super) use value_type::ValueType;
pub(crate) use values::FileOptions;
use vipcast_base::message::Message;
use vipcast_base::vip::Vip;

/// A per-peer or per-VIP setting in a file.
#[derive(Clone)]
pub(super) struct PlacedSetting {
    pub(crate) place: Place,
    /// Its key in `--bgpPeerOptions` or `--vipOptions`.
    pub(crate) key: &'static str,
    pub(crate) setting: Setting,
}

/// A peer defined in a file.
#[derive(Clone)]
pub(super) struct FilePeer {
    pub(crate) place: Place,
    pub(crate) peer: PeerSettings,
    /// The next-hop options of a peer in kube-vip's format.
    pub(crate) mpbgp: MpBgp,
    /// The settings that validation has yet to apply to `peer`.
    pub(crate) settings: Vec<PlacedSetting>,
}

/// A VIP's settings in a file.
#[derive(Clone)]
pub(super) struct FileVip {
    pub(crate) place: Place,
    pub(crate) vip: Vip,
    pub(crate) settings: Vec<PlacedSetting>,
}

/// A parsed configuration file. Not `Debug`, because it may contain passwords.
#[derive(Clone)]
pub struct File {
    source: Source,
    root: Node,
    /// False for all of kube-vip's formats.
    is_vipcast_format: bool,
    /// The first invisible character, which may explain the file's errors and unknown keys.
    invisible: Option<(Position, Message)>,
}

impl File {
    /// Parses a file. `name` appears in messages, and a `.json` extension selects strict JSON.
    ///
    /// # Errors
    /// If the text is not a YAML or JSON mapping.
    pub fn parse(name: &str, text: &str) -> Result<Self, ConfigErrors> {
        let source = Source(Arc::from(name));
        let invisible = find_invisible(text);
        let root = parse_mapping(name, text).map_err(|errors| {
            let hint = invisible.iter().map(|(at, text)| SyntaxError { at: *at, text: text.to_string() });
            syntax_errors(&source, hint.chain(errors).collect())
        })?;

        // kube-vip has neither key.
        let is_vipcast_format = ["apiVersion", "kind"].iter().any(|key| root.get(key).is_some());
        Ok(Self { source, root, is_vipcast_format, invisible })
    }

    /// The node name set in the file, ignoring overrides.
    #[must_use]
    pub fn node_name(&self) -> Option<&str> {
        let name =
            if self.is_vipcast_format { self.root.get("node")?.get("name")? } else { kubevip::node_name(&self.root)? };
        name.text()
    }

    /// Whether any override has a `nodeSelector`.
    #[must_use]
    pub(crate) fn wants_labels(&self) -> bool {
        self.is_vipcast_format && self.overrides().any(|item| item.get(NODE_SELECTOR_KEY).is_some())
    }

    /// The option values and errors for a node with the given lowercase name and labels. Overrides that select labels
    /// are skipped if `labels` is `None`.
    #[must_use]
    pub fn options_for(&self, node: &str, labels: Option<&BTreeMap<String, String>>) -> FileOptions {
        let selection = Selection { node, labels };
        let mut options = self.convert_with_overrides(OverrideFilter::ForNode(&selection));
        for item in self.overrides() {
            selection.record_misses(item, &self.source, &mut options);
        }
        options
    }

    /// The settings without overrides, then with each override alone, then with all of them.
    pub fn variants(&self) -> Vec<FileOptions> {
        let count = self.overrides().count();
        let mut variants = vec![self.convert_with_overrides(OverrideFilter::None)];
        // Each override gets a document of its own, so that its cost does not depend on the number of the others.
        for item in self.overrides() {
            variants.push(self.with_only_overrides(&[item]).convert_with_overrides(OverrideFilter::All));
        }
        // With one override, this would repeat the last variant.
        if count > 1 {
            variants.push(self.convert_with_overrides(OverrideFilter::All));
        }
        variants
    }

    /// The distinct nodes that the overrides select. kube-vip's formats have none.
    #[must_use]
    pub fn targets(&self) -> Vec<Target> {
        if self.is_vipcast_format { selection::targets(&self.root).into_iter().collect() } else { Vec::new() }
    }

    /// The file without the overrides that name only other nodes, so that a node's cost does not depend on their number.
    #[must_use]
    pub fn without_other_nodes(&self, target: &Target) -> Self {
        let selection = Selection { node: target.name.as_deref().unwrap_or_default(), labels: None };
        // A selector makes every node wait for its labels.
        let matters = |item: &&Node| selection.matches_name(item) || item.get(NODE_SELECTOR_KEY).is_some();
        self.with_only_overrides(&Vec::from_iter(self.overrides().filter(matters)))
    }

    /// Whether a diagnostic is about a place in this file.
    #[must_use]
    pub fn is_subject_of(&self, diagnostic: &Diagnostic) -> bool {
        diagnostic.subject.strip_prefix(&*self.source.0).is_some_and(|rest| rest.starts_with(':'))
    }

    fn with_only_overrides(&self, items: &[&Node]) -> Self {
        Self {
            source: self.source.clone(),
            root: selection::with_only_overrides(&self.root, items),
            is_vipcast_format: self.is_vipcast_format,
            invisible: self.invisible.clone(),
        }
    }

    /// Converts the file with the overrides that `filter` includes. kube-vip's formats have none.
    fn convert_with_overrides(&self, filter: OverrideFilter<'_>) -> FileOptions {
        let mut options = if self.is_vipcast_format {
            self.convert_native(filter)
        } else {
            kubevip::convert(&self.root, &self.source)
        };
        // A warning is also printed with the errors, and cannot stop a file whose errors are tolerated.
        let has_findings = !options.errors.is_empty() || !options.warnings.is_empty();
        if has_findings && let Some((at, text)) = &self.invisible {
            options.warn(&self.source.at(*at, ""), text.clone());
        }
        options
    }

    fn convert_native(&self, filter: OverrideFilter<'_>) -> FileOptions {
        // Convert the rest of the document, so that one type error does not hide all other errors.
        let type_errors = TypeErrors::find(&self.root, &self.source);
        let well_typed = type_errors.remove_from(&self.root);

        let merged = merge::apply_overrides(&well_typed, filter);
        let mut options = native::convert(&merged, &self.source);
        options.depends_on_labels = self.wants_labels();
        options.awaits_labels = options.depends_on_labels && filter.lacks_labels();
        type_errors.add_to(&mut options);

        for item in self.overrides() {
            self.check_override(item, &mut options);
        }
        options
    }

    fn overrides(&self) -> impl Iterator<Item = &Node> {
        selection::overrides(&self.root).iter()
    }

    /// Reports what the type check cannot see in an override.
    fn check_override(&self, item: &Node, options: &mut FileOptions) {
        if item.get(NODES_KEY).is_none() && item.get(NODE_SELECTOR_KEY).is_none() {
            options.error(&self.source.place(item), "selects no node; set nodes, nodeSelector or both");
        }
        if let Some(name) = item.get("node").and_then(|node| node.get("name")) {
            options.error(&self.source.place(name), "cannot be overridden, because it selects the overrides");
        }
        if options.awaits_labels && item.get(NODE_SELECTOR_KEY).is_some() {
            let reason = "selects nodes by label, and this node's labels are not known yet";
            options.warn(&self.source.place(item), reason);
        }
    }
}

fn parse_mapping(name: &str, text: &str) -> Result<Node, Vec<SyntaxError>> {
    if Path::new(name).extension().is_some_and(|extension| extension.eq_ignore_ascii_case("json")) {
        check_json_syntax(text).map_err(|error| vec![error])?;
    }
    let root = tree::parse(text)?;
    if !matches!(root.value, Value::Map(_)) {
        return Err(vec![SyntaxError { at: root.at, text: "is not a mapping of keys to values".to_owned() }]);
    }
    Ok(root)
}

/// The first invisible character that is in neither a comment nor quotes. The text need not be valid YAML.
fn find_invisible(text: &str) -> Option<(Position, Message)> {
    for (line, content) in (1..).zip(text.lines()) {
        let mut open_quote = None;
        for (column, character) in (1..).zip(content.chars()) {
            match (open_quote, character) {
                (Some(quote), _) if character == quote => open_quote = None,
                (Some(_), _) => {}
                (None, '"' | '\'') => open_quote = Some(character),
                (None, '#') => break,
                (None, _) => {
                    if let Some(text) = describe_invisible(character) {
                        return Some((Position { line, column }, text));
                    }
                }
            }
        }
    }
    None
}

/// Checks JSON syntax, which is stricter than YAML.
fn check_json_syntax(text: &str) -> Result<(), SyntaxError> {
    let Err(error) = serde_json::from_str::<IgnoredAny>(text) else { return Ok(()) };

    // serde_json reports 0 at the start of a line or file, whereas positions count from 1.
    let at = Position { line: error.line().max(1), column: error.column().max(1) };
    let message = error.to_string();
    // The message quotes no input. Strip its trailing position.
    let reason = message.split(" at line ").next().unwrap_or_default();
    Err(SyntaxError { at, text: format!("is not JSON: {reason}") })
}

fn syntax_errors(source: &Source, errors: Vec<SyntaxError>) -> ConfigErrors {
    let findings = errors
        .into_iter()
        .map(|error| Diagnostic { subject: source.at(error.at, "").to_string(), text: error.text.into() });
    ConfigErrors(findings.collect())
}
