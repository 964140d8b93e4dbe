//! Checks a document against the value types of vipcast's file format, and words the errors.

use super::tree::{Entry, Node, Value};
use super::value_type::{Form, ValueType};
use crate::scalar::decimal;
use crate::typo::closest;

/// Messages list the keys of a mapping up to this number.
const MAX_LISTED_KEYS: usize = 8;
/// The length of the longest value that messages quote.
const MAX_SHOWN_VALUE: usize = 40;

/// A type error in a value or one of its keys.
pub(super) struct SchemaError<'a> {
    /// The location of the error, unless `key` is set.
    pub(crate) node: &'a Node,
    pub(crate) key: Option<&'a Entry>,
    pub(crate) text: String,
}

impl ValueType {
    /// Collects all type errors in `node` and the values below it.
    pub(super) fn check<'a>(&self, node: &'a Node, form: Form, errors: &mut Vec<SchemaError<'a>>) {
        let mut report = |text: String| errors.push(SchemaError { node, key: None, text });
        match (self, &node.value) {
            // In a patch, `null` deletes the value.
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
            (Self::List { item_type, min_items, .. }, Value::List(items)) => {
                if items.len() < *min_items {
                    report(format!("is empty; expected {}", self.expected()));
                }
                for item in items {
                    // A patch replaces a list as a whole, so its items are never patches.
                    item_type.check(item, Form::Complete, errors);
                }
            }
            (Self::Patches(item_type), Value::List(items)) => {
                for item in items {
                    item_type.check(item, Form::Patch, errors);
                }
            }
            (Self::List { item_type, accepts_scalar: true, .. }, Value::Scalar { .. }) => {
                item_type.check(node, form, errors)
            }
            (_, Value::Scalar { text, quoted }) => {
                if let Some(error) = self.check_scalar(text, *quoted) {
                    report(error);
                }
            }
            (Self::Text | Self::Secret, Value::Map(_)) => {
                report("is a mapping; expected text, in quotes if it starts with \"{\" or contains \": \"".to_owned())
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
            Self::Number { min, max } if is_number(text, *min, *max) => None,
            Self::NumberOr { min, max, keyword } if text == *keyword || is_number(text, *min, *max) => None,
            Self::Keyword(keywords) if keywords.contains(&text) => None,
            Self::Number { .. } | Self::NumberOr { .. } | Self::Keyword(_) => {
                Some(self.mismatch(&format!("{} is not valid", quote_if_safe(text))))
            }

            Self::Switch if quoted => Some(self.mismatch("is a quoted string")),
            Self::Switch if is_yaml_bool(text) => None,
            Self::Switch => Some(self.mismatch(&format!("{} is not a boolean", quote_if_safe(text)))),

            Self::Text | Self::Secret if text.is_empty() => Some(self.mismatch("is empty")),
            Self::Text | Self::Secret if quoted => None,
            Self::Text | Self::Secret => {
                non_string_type(text).map(|yaml_type| format!("is {yaml_type} in YAML; put it in quotes"))
            }

            // A section enables its feature by being present, so `arp: true` is a likely error.
            Self::Keys(_) if is_yaml_bool(text) => {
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
    fn expected(&self) -> String {
        match self {
            Self::Switch => "true or false".to_owned(),
            Self::Number { min, max } => format!("a number, {min} to {max}"),
            Self::NumberOr { min, max, keyword } => format!("a number, {min} to {max}, or {keyword}"),
            Self::Text | Self::Secret => "text".to_owned(),
            Self::Keyword([only]) => format!("{only:?}"),
            Self::Keyword(keywords) => format!("one of {}", keywords.join(", ")),
            Self::List { item_type, accepts_scalar: true, .. } => format!("one or a list of {}", item_type.expected()),
            Self::List { item_type, .. } | Self::Patches(item_type) => format!("a list of {}", item_type.expected()),
            Self::TextOr(value_type) => format!("text or {}", value_type.expected()),
            // The flags take peers as `host:AS`, so that is what gets written here.
            Self::Keys(_) if self.field("address").is_some() && self.field("as").is_some() => {
                "a mapping such as {address: 10.0.0.1, as: 65001}".to_owned()
            }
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

fn is_yaml_bool(text: &str) -> bool {
    matches!(text, "true" | "True" | "TRUE" | "false" | "False" | "FALSE")
}

fn is_number(text: &str, min: u64, max: u64) -> bool {
    decimal(text).is_some_and(|number| (min..=max).contains(&number))
}

/// The non-string type of a plain scalar under the YAML 1.2 core schema, if any.
fn non_string_type(text: &str) -> Option<&'static str> {
    let digits = text.trim_start_matches(['+', '-', '.']);
    let is_hex_or_octal = digits.starts_with("0x") || digits.starts_with("0o");
    let is_decimal = digits.starts_with(|c: char| c.is_ascii_digit()) && text.parse::<f64>().is_ok();
    let is_number = is_decimal || is_hex_or_octal;
    if is_yaml_bool(text) {
        Some("a boolean")
    } else if is_number {
        Some("a number")
    } else {
        None
    }
}
