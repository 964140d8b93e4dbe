//! Source locations in a configuration file.

use std::fmt;
use std::sync::Arc;

use super::tree::{Entry, Node, Position};

/// A location in a configuration file, for messages. Never contains the value at that location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The file name as given.
    pub(crate) file: Arc<str>,
    /// The line, from 1.
    pub(crate) line: usize,
    /// The column, in characters from 1.
    pub(crate) column: usize,
    /// The key path, such as `bgp.peers[0].as`. Empty for the root.
    pub(crate) key: String,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, column, key } = self;
        write!(f, "{file}:{line}:{column}")?;
        if key.is_empty() { Ok(()) } else { write!(f, " {key}") }
    }
}

/// A value or a message, and the location that it belongs to. Not `Debug`, because a value may be a password.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct PlacedText<T = String> {
    pub(crate) place: Place,
    pub(crate) text: T,
}

/// The file that a tree is from.
#[derive(Clone)]
pub(super) struct Source(pub(crate) Arc<str>);

impl Source {
    pub(super) fn place(&self, node: &Node) -> Place {
        self.at(node.at, &node.path)
    }

    /// The location of a key rather than its value.
    pub(super) fn key(&self, entry: &Entry) -> Place {
        self.at(entry.at, &entry.value.path)
    }

    pub(super) fn at(&self, Position { line, column }: Position, key: &str) -> Place {
        Place { file: Arc::clone(&self.0), line, column, key: key.to_owned() }
    }
}
