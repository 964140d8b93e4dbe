//! Value types of vipcast's file format. File validation and the JSON schema both derive from them.

use super::tree::{Entry, Node, Value};
use crate::settings::options::{self, Kind, Row, Spec};
use crate::settings::scalar::{OFF, decimal};
use crate::settings::typo::closest;

/// Messages list the keys of a mapping up to this number.
const MAX_LISTED_KEYS: usize = 8;
/// The length of the longest value that messages quote.
const MAX_SHOWN_VALUE: usize = 40;

/// The type of a value.
#[derive(Clone, Copy)]
pub(in crate::settings) enum ValueType {
    /// `true` or `false`, without quotes.
    Switch,
    /// A decimal number, optionally quoted.
    Number { from: u64, to: u64 },
    /// A decimal number or the keyword `keyword`.
    NumberOr { from: u64, to: u64, keyword: &'static str },
    /// A string. It must be quoted if YAML would read it as another type.
    Text,
    /// Text that is never shown.
    Secret,
    /// One of these keywords.
    Keyword(&'static [&'static str]),
    /// A list. With `accepts_scalar`, a scalar is accepted as a list of one.
    List { of: &'static ValueType, min_items: usize, accepts_scalar: bool },
    /// A list of values in [`Form::Patch`].
    Patches(&'static ValueType),
    /// A string or the given mapping.
    TextOr(&'static ValueType),
    /// A mapping with these keys and no others.
    Keys(&'static [KeyGroup]),
    /// A mapping of any keys to text.
    Labels,
}

/// Whether a value stands alone or changes another one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Complete,
    /// A merge patch, in which no key is required and `null` deletes a value.
    Patch,
}

/// Consecutive keys of a mapping.
#[derive(Clone, Copy)]
pub(in crate::settings) enum KeyGroup {
    /// Keys that the layout spells out.
    Listed(&'static [Field]),
    /// The keys that the option table declares in the section with this path.
    Options {
        section: &'static str,
        /// The keys that the reference lists first. The others follow in the order of the option table.
        order: &'static [&'static str],
    },
}

impl KeyGroup {
    fn fields(&self) -> Vec<Field> {
        match *self {
            Self::Listed(fields) => fields.to_vec(),
            Self::Options { section, order } => {
                let mut fields: Vec<Field> = options::rows().filter_map(|row| option_field(row, section)).collect();
                fields.sort_by_key(|field| order.iter().position(|key| *key == field.key).unwrap_or(order.len()));
                fields
            }
        }
    }
}

/// The option's key, if it is directly in `section`.
fn option_field(row: &Row, section: &str) -> Option<Field> {
    let path = row.rules.file_key?;
    let (parent, key) = path.rsplit_once('.').unwrap_or(("", path));
    if parent != section {
        return None;
    }

    let implied_type = match (row.spec.kind, row.rules.range) {
        (_, Some(range)) => ValueType::number(range.min, range.max),
        (Kind::Switch, None) => ValueType::Switch,
        (Kind::Value | Kind::List, None) => ValueType::Text,
        (Kind::Secret | Kind::SecretList, None) => ValueType::Secret,
    };
    let value_type = row.rules.file_type.unwrap_or(implied_type);
    Some(Field { key, value_type, target: Target::Option(row.spec), help: "", required: false })
}

/// A key of a mapping.
#[derive(Clone, Copy)]
pub(in crate::settings) struct Field {
    pub key: &'static str,
    pub value_type: ValueType,
    pub target: Target,
    /// A one-line description. If empty, that of the option or setting is used.
    pub help: &'static str,
    pub required: bool,
}

impl Field {
    pub(super) fn is_required_in(&self, form: Form) -> bool {
        self.required && form == Form::Complete
    }
}

/// What a key sets.
#[derive(Clone, Copy)]
pub(in crate::settings) enum Target {
    /// This option.
    Option(&'static Spec),
    /// This key of `--bgpPeerOptions` or `--vipOptions`.
    Setting(&'static str),
    /// A section, or a key with custom handling.
    Custom,
}

/// A type error in a value or one of its keys.
pub(super) struct SchemaError<'a> {
    /// The location of the error, unless `key` is set.
    pub node: &'a Node,
    pub key: Option<&'a Entry>,
    pub text: String,
}

impl ValueType {
    pub(in crate::settings) const AS_NUMBER: Self = Self::number(1, u32::MAX as u64);
    pub(in crate::settings) const TEXTS: Self = Self::List { of: &Self::Text, min_items: 1, accepts_scalar: true };
    /// A program and its arguments, which may hold credentials.
    pub(in crate::settings) const COMMAND: Self = Self::List { of: &Self::Secret, min_items: 1, accepts_scalar: true };

    pub(in crate::settings) const fn number(from: u64, to: u64) -> Self {
        Self::Number { from, to }
    }

    pub(in crate::settings) const fn number_or_off(from: u64, to: u64) -> Self {
        Self::NumberOr { from, to, keyword: OFF }
    }

    /// The fields of a `Keys` mapping. Empty for other types.
    pub(super) fn fields(&self) -> impl Iterator<Item = Field> {
        let groups: &'static [KeyGroup] = if let Self::Keys(groups) = self { groups } else { &[] };
        groups.iter().flat_map(KeyGroup::fields)
    }

    pub(super) fn field(&self, key: &str) -> Option<Field> {
        self.fields().find(|field| field.key == key)
    }

    /// Collects all type errors.
    pub(super) fn check<'a>(&self, node: &'a Node, form: Form, errors: &mut Vec<SchemaError<'a>>) {
        let mut report = |text: String| errors.push(SchemaError { node, key: None, text });
        match (self, &node.value) {
            (_, Value::Null) if form == Form::Patch => {}
            (Self::Keys(_), Value::Null) => report(format!("has no value; expected {}, or {{}}", self.expected())),
            (_, Value::Null) => report(format!("has no value; expected {}", self.expected())),
            (Self::TextOr(_), Value::Scalar { .. }) => Self::Text.check(node, form, errors),
            (Self::TextOr(value_type), _) => value_type.check(node, form, errors),
            (Self::Keys(_), Value::Map(entries)) => self.check_keys(node, entries, form, errors),
            (Self::Labels, Value::Map(entries)) => {
                for entry in entries {
                    Self::Text.check(&entry.value, Form::Complete, errors);
                }
            }
            (Self::List { of, min_items, .. }, Value::List(items)) => {
                if items.len() < *min_items {
                    report(format!("is empty; expected {}", self.expected()));
                }
                for item in items {
                    // A patch replaces a list as a whole, so its items are never patches.
                    of.check(item, Form::Complete, errors);
                }
            }
            (Self::Patches(of), Value::List(items)) => {
                for item in items {
                    of.check(item, Form::Patch, errors);
                }
            }
            (Self::List { of, accepts_scalar: true, .. }, Value::Scalar { .. }) => of.check(node, form, errors),
            (_, Value::Scalar { text, quoted }) => {
                if let Some(error) = self.check_scalar(text, *quoted) {
                    report(error);
                }
            }
            (_, Value::List(_)) => report(format!("is a list; expected {}", self.expected())),
            (_, Value::Map(_)) => report(format!("is a mapping; expected {}", self.expected())),
        }
    }

    fn check_keys<'a>(&self, node: &'a Node, entries: &'a [Entry], form: Form, errors: &mut Vec<SchemaError<'a>>) {
        for entry in entries {
            match self.field(&entry.key) {
                Some(field) => field.value_type.check(&entry.value, form, errors),
                None => {
                    // This is an error, so that a misspelled `password` cannot disable authentication.
                    let text = format!("unknown key{}", self.suggestion(&entry.key));
                    errors.push(SchemaError { node: &entry.value, key: Some(entry), text });
                }
            }
        }

        let missing = self.fields().filter(|field| field.is_required_in(form) && node.get(field.key).is_none());
        for field in missing {
            let text = format!("has no {}; expected {}", field.key, field.value_type.expected());
            errors.push(SchemaError { node, key: None, text });
        }
    }

    /// The hint that follows "unknown key".
    fn suggestion(&self, key: &str) -> String {
        let keys: Vec<&str> = self.fields().map(|field| field.key).collect();
        let other_case = keys.iter().copied().find(|candidate| candidate.eq_ignore_ascii_case(key));
        match other_case.or_else(|| closest(key, keys.iter().copied())) {
            Some(candidate) => format!("; did you mean {candidate}?"),
            None => format!("; expected one of {}", keys.join(", ")),
        }
    }

    /// The type error in a scalar, if any.
    fn check_scalar(&self, text: &str, quoted: bool) -> Option<String> {
        match self {
            Self::Number { from, to } if is_number(text, *from, *to) => None,
            Self::NumberOr { from, to, keyword } if text == *keyword || is_number(text, *from, *to) => None,
            Self::Keyword(keywords) if keywords.contains(&text) => None,
            Self::Number { .. } | Self::NumberOr { .. } | Self::Keyword(_) => {
                Some(self.mismatch(&format!("{} is not valid", quote_if_safe(text))))
            }

            Self::Switch if quoted => Some(self.mismatch("is a quoted string")),
            Self::Switch if is_switch(text) => None,
            Self::Switch => Some(self.mismatch(&format!("{} is not a boolean", quote_if_safe(text)))),

            Self::Text | Self::Secret if text.is_empty() => Some(self.mismatch("is empty")),
            Self::Text | Self::Secret if quoted => None,
            Self::Text | Self::Secret => {
                non_string_type(text).map(|yaml_type| format!("is {yaml_type} in YAML; put it in quotes"))
            }

            Self::Keys(_) if is_switch(text) => {
                Some(format!("is a boolean; expected {}, or {{}} to turn it on", self.expected()))
            }
            Self::List { .. } | Self::Patches(_) | Self::TextOr(_) | Self::Keys(_) | Self::Labels => {
                Some(self.mismatch("is a single value"))
            }
        }
    }

    /// The message for a value that has this `problem`, followed by the expected type.
    fn mismatch(&self, problem: &str) -> String {
        format!("{problem}; expected {}", self.expected())
    }

    /// Describes the type for error messages.
    pub(super) fn expected(&self) -> String {
        match self {
            Self::Switch => "true or false".to_owned(),
            Self::Number { from, to } => format!("a number, {from} to {to}"),
            Self::NumberOr { from, to, keyword } => format!("a number, {from} to {to}, or {keyword}"),
            Self::Text | Self::Secret => "text".to_owned(),
            Self::Keyword([only]) => format!("{only:?}"),
            Self::Keyword(keywords) => format!("one of {}", keywords.join(", ")),
            Self::List { of, accepts_scalar: true, .. } => format!("one or a list of {}", of.expected()),
            Self::List { of, .. } | Self::Patches(of) => format!("a list of {}", of.expected()),
            Self::TextOr(value_type) => format!("text or {}", value_type.expected()),
            Self::Keys(_) if self.fields().count() > MAX_LISTED_KEYS => "a mapping".to_owned(),
            Self::Keys(_) => {
                let keys: Vec<&str> = self.fields().map(|field| field.key).collect();
                format!("a mapping with {}", keys.join(", "))
            }
            Self::Labels => "a mapping of text to text".to_owned(),
        }
    }
}

/// Quotes an invalid value, unless it may contain a password.
fn quote_if_safe(text: &str) -> String {
    let is_safe_to_quote = text.len() <= MAX_SHOWN_VALUE && !text.contains([':', ',', ' ']);
    if is_safe_to_quote { format!("{text:?}") } else { "the value (not shown)".to_owned() }
}

pub(super) fn is_switch(text: &str) -> bool {
    matches!(text, "true" | "True" | "TRUE" | "false" | "False" | "FALSE")
}

fn is_number(text: &str, from: u64, to: u64) -> bool {
    decimal(text).is_some_and(|number| (from..=to).contains(&number))
}

/// The non-string type of a plain scalar under the YAML 1.2 core schema, if any.
fn non_string_type(text: &str) -> Option<&'static str> {
    let digits = text.trim_start_matches(['+', '-', '.']);
    let is_hex_or_octal = digits.starts_with("0x") || digits.starts_with("0o");
    let is_decimal = digits.starts_with(|c: char| c.is_ascii_digit()) && text.parse::<f64>().is_ok();
    let is_number = is_decimal || is_hex_or_octal;
    if is_switch(text) {
        Some("a boolean")
    } else if is_number {
        Some("a number")
    } else {
        None
    }
}
