//! Value types of vipcast's file format. File validation and the JSON schema both derive from them.

use crate::options::{self, Kind, Row, Spec};
use crate::scalar::OFF;

/// The type of a value.
#[derive(Clone, Copy)]
pub(crate) enum ValueType {
    /// `true` or `false`, without quotes.
    Switch,
    /// A decimal number, optionally quoted.
    Number { min: u64, max: u64 },
    /// A decimal number or the keyword `keyword`.
    NumberOr { min: u64, max: u64, keyword: &'static str },
    /// A string. It must be quoted if YAML would read it as another type.
    Text,
    /// Text that is never shown.
    Secret,
    /// One of these keywords.
    Keyword(&'static [&'static str]),
    /// A list. With `accepts_scalar`, a scalar is accepted as a list of one.
    List { item_type: &'static ValueType, min_items: usize, accepts_scalar: bool },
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
pub(crate) enum KeyGroup {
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

    // Unless the row declares a type, it follows from the range or else the kind.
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
pub(crate) struct Field {
    pub(crate) key: &'static str,
    pub(crate) value_type: ValueType,
    pub(crate) target: Target,
    /// A one-line description. If empty, that of the option or setting is used.
    pub(crate) help: &'static str,
    pub(crate) required: bool,
}

impl Field {
    pub(super) fn is_required_in(&self, form: Form) -> bool {
        self.required && form == Form::Complete
    }
}

/// What a key sets.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    /// This option.
    Option(&'static Spec),
    /// This key of `--bgpPeerOptions` or `--vipOptions`.
    Setting(&'static str),
    /// A section, or a key with custom handling.
    Custom,
}

impl ValueType {
    pub(crate) const AS_NUMBER: Self = Self::number(1, u32::MAX as u64);
    pub(crate) const TEXTS: Self = Self::List { item_type: &Self::Text, min_items: 1, accepts_scalar: true };
    /// A program and its arguments, which may hold credentials.
    pub(crate) const COMMAND: Self = Self::List { item_type: &Self::Secret, min_items: 1, accepts_scalar: true };

    pub(crate) const fn number(min: u64, max: u64) -> Self {
        Self::Number { min, max }
    }

    pub(crate) const fn number_or_off(min: u64, max: u64) -> Self {
        Self::NumberOr { min, max, keyword: OFF }
    }

    /// The fields of a `Keys` mapping. Empty for other types.
    pub(super) fn fields(&self) -> impl Iterator<Item = Field> {
        let groups: &'static [KeyGroup] = if let Self::Keys(groups) = self { groups } else { &[] };
        groups.iter().flat_map(KeyGroup::fields)
    }

    pub(super) fn field(&self, key: &str) -> Option<Field> {
        self.fields().find(|field| field.key == key)
    }
}
