//! A YAML or JSON document as a tree with source locations, built from the events of a YAML parser.
//!
//! The parser accepts YAML 1.2, which includes JSON. Limits on size, depth and alias expansion reject malicious input
//! before it consumes resources.
//!
//! A serde deserializer is not used: it stops at the first error, and vipcast reports all, each with its position.

use std::borrow::Cow;
use std::collections::BTreeMap;

use granit_parser::{ErrorKind, Event, Options, Parser, ScalarStyle, ScanError, Span};

/// The largest file, in bytes; a ConfigMap can hold no more.
pub(super) const MAX_SIZE: usize = 1 << 20;
/// The most text, in bytes, that anchors, aliases or shared defaults may copy.
pub(super) const MAX_EXPANSION: usize = 4 << 20;
/// The length of the longest key that messages quote.
const MAX_SHOWN_KEY: usize = 63;
/// The maximum number of keys and values, including the copies made for anchors and aliases.
const MAX_NODES: usize = 20_000;
/// The maximum nesting depth. vipcast's format needs seven levels.
const MAX_DEPTH: usize = 32;
/// The YAML merge key (<https://yaml.org/type/merge.html>).
const MERGE_KEY: &str = "<<";
/// The parser's anchor ID for a value without an anchor.
const NO_ANCHOR: usize = 0;
/// The position of errors that concern the whole file.
const START_OF_FILE: Position = Position { line: 1, column: 1 };

/// A value and its location in the file. Not `Debug`, because the value may be a password.
#[derive(Clone)]
pub(super) struct Node {
    pub(crate) at: Position,
    /// The key path, such as `bgp.peers[0].as`. Empty for the root.
    pub(crate) path: String,
    pub(crate) value: Value,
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

/// A line and a column, both from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(crate) line: usize,
    pub(crate) column: usize,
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
    pub(crate) key: String,
    pub(crate) at: Position,
    pub(crate) value: Node,
}

/// A parse error and its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SyntaxError {
    pub(crate) at: Position,
    pub(crate) text: String,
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

/// Parses a file with a single YAML document.
///
/// # Errors
/// The first fatal error, or all duplicate keys.
pub(super) fn parse(text: &str) -> Result<Node, Vec<SyntaxError>> {
    if text.len() > MAX_SIZE {
        return Err(vec![syntax_error(START_OF_FILE, "exceeds the size limit of 1 MiB")]);
    }

    let errors = match build(text) {
        Ok(root) => return Ok(root),
        Err(errors) => errors,
    };

    // The braces of a placeholder cause many different errors. It is the cause if the error goes away with them.
    let remaining_errors = build(&without_placeholders(text)).err().unwrap_or_default();
    match errors.first() {
        Some(error) if remaining_errors.iter().all(|remaining| remaining.at != error.at) => {
            let text = "has a {{placeholder}} outside quotes, which YAML reads as a mapping; put the value in quotes";
            Err(vec![syntax_error(error.at, text)])
        }
        Some(_) | None => Err(errors),
    }
}

/// The text with underscores for the braces of each `{{name}}`, so that all positions stay the same.
fn without_placeholders(text: &str) -> String {
    let mut parts = text.split("{{");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once("}}") {
            Some((name, rest)) if !name.contains([':', '\n']) => result.extend(["__", name, "__", rest]),
            Some(_) | None => result.extend(["{{", part]),
        }
    }
    result
}

fn build(text: &str) -> Result<Node, Vec<SyntaxError>> {
    let mut options = Options::default();
    options.set_emit_comments(false);
    options.flow_nesting_limit = MAX_DEPTH;
    options.block_nesting_limit = MAX_DEPTH;
    let mut builder = Builder::default();

    for event in Parser::new_from_str_with_options(text, options) {
        let (event, span) = event.map_err(|error| vec![scan_error(&error)])?;
        builder.handle_event(event, &span).map_err(|error| vec![error])?;
    }

    match builder.root {
        Some(root) if builder.errors.is_empty() => Ok(with_paths(root, String::new())),
        Some(_) => Err(builder.errors),
        None => Err(vec![syntax_error(START_OF_FILE, "is empty; expected a mapping")]),
    }
}

/// Builds the tree from parser events, and enforces the limits.
#[derive(Default)]
struct Builder {
    /// The enclosing collections, outermost first.
    open: Vec<OpenCollection>,
    /// The anchored values, by the parser's anchor ID.
    anchors: BTreeMap<usize, Node>,
    /// The count against [`MAX_NODES`].
    node_count: usize,
    /// The count against [`MAX_EXPANSION`].
    copied_bytes: usize,
    /// The start of a further document, which must be empty.
    extra_document: Option<Position>,
    root: Option<Node>,
    /// The duplicate keys. Unlike other errors, they do not stop the parser.
    errors: Vec<SyntaxError>,
}

impl Builder {
    fn handle_event(&mut self, event: Event<'_>, span: &Span) -> Result<(), SyntaxError> {
        let at = position(span);
        match event {
            Event::Scalar(text, style, anchor, tag) => {
                reject_tag(tag.is_some(), at)?;
                let value = parse_scalar(text, style, span)?;
                self.add(new_node(at, value), anchor)
            }
            Event::SequenceStart(_, anchor, tag) => {
                reject_tag(tag.is_some(), at)?;
                self.open_collection(new_node(at, Value::List(Vec::new())), anchor)
            }
            Event::MappingStart(_, anchor, tag) => {
                reject_tag(tag.is_some(), at)?;
                self.open_collection(new_node(at, Value::Map(Vec::new())), anchor)
            }
            Event::SequenceEnd | Event::MappingEnd => match self.open.pop() {
                Some(OpenCollection { node, anchor, .. }) => self.add(apply_merge_key(node)?, anchor),
                None => Ok(()),
            },
            Event::Alias(id) => {
                // An anchor is recorded when its value is complete, so a missing one encloses this alias.
                let Some(node) = self.anchors.get(&id).cloned() else {
                    return Err(syntax_error(at, "has a recursive alias"));
                };
                self.count_copy(&node, at)?;
                self.check_depth(node.depth(), at)?;
                self.add(node, NO_ANCHOR)
            }
            Event::DocumentStart(..) if self.root.is_some() => {
                self.extra_document = Some(at);
                Ok(())
            }
            // The bounds of the stream and of the first document add nothing to the tree.
            _ => Ok(()),
        }
    }

    fn count_nodes(&mut self, more: usize, at: Position) -> Result<(), SyntaxError> {
        self.node_count += more;
        if self.node_count > MAX_NODES {
            Err(syntax_error(at, format!("has more than {MAX_NODES} values")))
        } else {
            Ok(())
        }
    }

    /// Charges the copy that an anchor or alias makes against the limits.
    fn count_copy(&mut self, node: &Node, at: Position) -> Result<(), SyntaxError> {
        self.copied_bytes += node.bytes();
        if self.copied_bytes > MAX_EXPANSION {
            return Err(syntax_error(at, expansion_error("YAML aliases")));
        }
        self.count_nodes(node.size(), at)
    }

    /// Fails if `more` further levels would exceed the depth limit.
    fn check_depth(&self, more: usize, at: Position) -> Result<(), SyntaxError> {
        if self.open.len() + more <= MAX_DEPTH {
            return Ok(());
        }
        Err(syntax_error(at, format!("is nested deeper than {MAX_DEPTH} levels")))
    }

    fn open_collection(&mut self, node: Node, anchor: usize) -> Result<(), SyntaxError> {
        // Reject a collection used as a key before building it.
        if let Some(parent) = self.open.last()
            && matches!(parent.node.value, Value::Map(_))
            && parent.pending_key.is_none()
        {
            return Err(syntax_error(node.at, "has a key that is a list or a mapping; expected text"));
        }
        self.check_depth(1, node.at)?;
        self.open.push(OpenCollection { node, anchor, pending_key: None });
        Ok(())
    }

    /// Keeps the first document as the root. Further ones must be empty, as after a trailing `---`.
    fn finish_document(&mut self, node: Node) -> Result<(), SyntaxError> {
        match self.extra_document {
            None => self.root = Some(node),
            Some(_) if matches!(node.value, Value::Null) => {}
            Some(at) => return Err(syntax_error(at, "begins a second document; expected one in a file")),
        }
        Ok(())
    }

    /// Adds a complete value to its parent.
    fn add(&mut self, node: Node, anchor: usize) -> Result<(), SyntaxError> {
        self.count_nodes(1, node.at)?;
        if anchor != NO_ANCHOR {
            self.count_copy(&node, node.at)?;
            self.anchors.insert(anchor, node.clone());
        }

        let Some(parent) = self.open.last_mut() else {
            return self.finish_document(node);
        };
        match &mut parent.node.value {
            Value::Map(entries) => {
                // Keys and values alternate.
                let Some((name, at)) = parent.pending_key.take() else {
                    parent.pending_key = Some(into_key(node)?);
                    return Ok(());
                };
                if let Some(first) = entries.iter().find(|entry| entry.key == name) {
                    let text = format!("the key {} appears twice, first in line {}", shown_key(&name), first.at.line);
                    self.errors.push(syntax_error(at, text));
                } else {
                    entries.push(Entry { key: name, at, value: node });
                }
            }
            Value::List(items) => items.push(node),
            // Only collections are ever open.
            Value::Null | Value::Scalar { .. } => {}
        }
        Ok(())
    }
}

/// A list or mapping that is not complete yet.
struct OpenCollection {
    node: Node,
    /// The parser's ID of its anchor, or [`NO_ANCHOR`].
    anchor: usize,
    /// In a mapping, the key whose value comes next.
    pending_key: Option<(String, Position)>,
}

fn syntax_error(at: Position, text: impl Into<String>) -> SyntaxError {
    SyntaxError { at, text: text.into() }
}

/// A node without its key path, which `with_paths` adds once the tree is complete.
fn new_node(at: Position, value: Value) -> Node {
    Node { at, path: String::new(), value }
}

/// Assigns the key path of every node.
fn with_paths(node: Node, path: String) -> Node {
    let value = match node.value {
        Value::List(items) => {
            let items = items.into_iter().enumerate().map(|(index, item)| with_paths(item, format!("{path}[{index}]")));
            Value::List(items.collect())
        }
        Value::Map(entries) => {
            let dot = if path.is_empty() { "" } else { "." };
            let entries = entries.into_iter().map(|entry| {
                let value = with_paths(entry.value, format!("{path}{dot}{}", shown_key(&entry.key)));
                Entry { value, ..entry }
            });
            Value::Map(entries.collect())
        }
        value => value,
    };
    Node { at: node.at, path, value }
}

/// The parser counts lines from 1, but columns from 0.
fn position(span: &Span) -> Position {
    Position { line: span.start.line(), column: span.start.col() + 1 }
}

/// Converts a parser error, omitting the one input character that it may quote.
fn scan_error(error: &ScanError) -> SyntaxError {
    let at = Position { line: error.marker().line(), column: error.marker().col() + 1 };
    match error.kind() {
        ErrorKind::UnexpectedCharacter { .. } => syntax_error(at, "is not YAML: an unexpected character"),
        ErrorKind::RecursionLimitExceeded => syntax_error(at, format!("is nested deeper than {MAX_DEPTH} levels")),
        kind => syntax_error(at, format!("is not YAML: {kind}")),
    }
}

fn into_key(node: Node) -> Result<(String, Position), SyntaxError> {
    match node.value {
        Value::Scalar { text, .. } => Ok((text, node.at)),
        Value::Null | Value::List(_) | Value::Map(_) => Err(syntax_error(node.at, "has a key that is not a string")),
    }
}

/// Replaces `<<` with the entries it refers to. The mapping's own keys take precedence, then earlier sources.
fn apply_merge_key(mut node: Node) -> Result<Node, SyntaxError> {
    let Value::Map(entries) = &mut node.value else { return Ok(node) };
    let Some(index) = entries.iter().position(|entry| entry.key == MERGE_KEY) else { return Ok(node) };
    let Entry { at, value, .. } = entries.remove(index);
    let sources = if let Value::List(items) = value.value { items } else { vec![value] };

    for source in sources {
        let Value::Map(inherited) = source.value else {
            return Err(syntax_error(at, "the merge key << needs a mapping or a list of mappings, such as <<: *peer"));
        };
        for entry in inherited {
            if entries.iter().all(|own| own.key != entry.key) {
                entries.push(entry);
            }
        }
    }
    Ok(node)
}

/// Tags are not interpreted, so a value that starts with `!` would silently lose its first word.
fn reject_tag(has_tag: bool, at: Position) -> Result<(), SyntaxError> {
    if has_tag {
        Err(syntax_error(at, "has a YAML tag (\"!…\"); remove the tag, and quote the value if it is a string"))
    } else {
        Ok(())
    }
}

fn parse_scalar(text: Cow<'_, str>, style: ScalarStyle, span: &Span) -> Result<Value, SyntaxError> {
    let quoted = style != ScalarStyle::Plain;
    // A missing colon or space folds two lines together, which could put a password into any value.
    if !quoted && span.start.line() != span.end.line() && !text.is_empty() {
        return Err(syntax_error(
            position(span),
            "continues on the next line; start list items with \"- \", put text in quotes, or add a space after the \
             colon",
        ));
    }
    Ok(match text.as_ref() {
        "" | "~" | "null" | "Null" | "NULL" if !quoted => Value::Null,
        _ => Value::Scalar { text: text.into_owned(), quoted },
    })
}

#[cfg(test)]
mod tests;
