//! A YAML or JSON document as a tree with source locations. [`parser`] builds it.

mod parser;

pub(super) use parser::parse;

/// The largest file, in bytes; a ConfigMap can hold no more.
pub(super) const MAX_SIZE: usize = 1 << 20;
/// The most text, in bytes, that anchors, aliases or shared defaults may copy.
pub(super) const MAX_EXPANSION: usize = 4 << 20;
/// The length of the longest key that messages quote.
const MAX_SHOWN_KEY: usize = 63;

/// A line and a column, both from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub line: usize,
    pub column: usize,
}

/// A value and its location in the file. Not `Debug`, because the value may be a password.
#[derive(Clone)]
pub(super) struct Node {
    pub at: Position,
    /// The key path, such as `bgp.peers[0].as`. Empty for the root.
    pub path: String,
    pub value: Value,
}

/// The content of a [`Node`].
#[derive(Clone)]
pub(super) enum Value {
    /// An unquoted scalar that is empty, `~` or `null`.
    Null,
    /// A scalar. `quoted` is true for quoted and block scalars, which are always strings.
    Scalar {
        text: String,
        quoted: bool,
    },
    List(Vec<Node>),
    /// Entries in file order, with unique keys.
    Map(Vec<Entry>),
}

/// A key of a mapping, with its value.
#[derive(Clone)]
pub(super) struct Entry {
    pub key: String,
    pub at: Position,
    pub value: Node,
}

/// A parse error and its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SyntaxError {
    pub at: Position,
    pub text: String,
}

impl Node {
    /// The text of a scalar.
    pub(super) fn text(&self) -> Option<&str> {
        if let Value::Scalar { text, .. } = &self.value { Some(text) } else { None }
    }

    pub(super) fn entries(&self) -> &[Entry] {
        if let Value::Map(entries) = &self.value { entries } else { &[] }
    }

    pub(super) fn items(&self) -> &[Self] {
        if let Value::List(items) = &self.value { items } else { &[] }
    }

    /// The items of a list for which a single value may stand.
    pub(super) fn one_or_more(&self) -> &[Self] {
        match &self.value {
            Value::List(items) => items,
            Value::Null => &[],
            Value::Scalar { .. } | Value::Map(_) => std::slice::from_ref(self),
        }
    }

    /// The value of a key of a mapping.
    pub(super) fn get(&self, key: &str) -> Option<&Self> {
        let entry = self.entries().iter().find(|entry| entry.key == key)?;
        Some(&entry.value)
    }

    /// The number of keys and values, which the parser limits.
    fn size(&self) -> usize {
        match &self.value {
            Value::Null | Value::Scalar { .. } => 1,
            Value::List(items) => 1 + items.iter().map(Self::size).sum::<usize>(),
            Value::Map(entries) => 1 + entries.iter().map(|entry| 1 + entry.value.size()).sum::<usize>(),
        }
    }

    /// The total length of all keys and values.
    pub(super) fn bytes(&self) -> usize {
        match &self.value {
            Value::Null => 0,
            Value::Scalar { text, .. } => text.len(),
            Value::List(items) => items.iter().map(Self::bytes).sum(),
            Value::Map(entries) => entries.iter().map(|entry| entry.key.len() + entry.value.bytes()).sum(),
        }
    }

    /// The nesting depth.
    fn depth(&self) -> usize {
        match &self.value {
            Value::Null | Value::Scalar { .. } => 0,
            Value::List(items) => 1 + items.iter().map(Self::depth).max().unwrap_or_default(),
            Value::Map(entries) => 1 + entries.iter().map(|entry| entry.value.depth()).max().unwrap_or_default(),
        }
    }
}

/// The error for values that exceed [`MAX_EXPANSION`].
pub(super) fn expansion_error(subject: &str) -> String {
    format!("{subject} expand beyond the limit of {} MiB; shorten the repeated values", MAX_EXPANSION >> 20)
}

/// The key, if it is safe to show. A missing space after a colon can make a password part of a key.
pub(super) fn shown_key(key: &str) -> &str {
    let has_key_length = (1..=MAX_SHOWN_KEY).contains(&key.len());
    let has_key_characters = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-./".contains(&byte));
    if has_key_length && has_key_characters { key } else { "(not shown)" }
}

#[cfg(test)]
mod tests;
