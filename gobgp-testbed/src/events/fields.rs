//! Extracts the fields of vipcast's log lines, in text or JSON format.

use serde_json::Value;

/// Returns a field of a log line, without quotes. `timestamp`, `level` and `message` count as fields in both formats.
#[must_use]
pub fn field(line: &str, key: &str) -> Option<String> {
    if line.starts_with('{') {
        let object: Value = serde_json::from_str(line).ok()?;
        return match object.get(key)? {
            Value::String(text) => Some(text.clone()),
            other => Some(other.to_string()),
        };
    }

    // Search from the end: the message comes first and may contain something that looks like a field.
    let (_, value) = parse_text_fields(line)?.into_iter().rfind(|(name, _)| *name == key)?;
    Some(value)
}

/// Parses `TIMESTAMP LEVEL TARGET: MESSAGE key=value key="value"`.
fn parse_text_fields(line: &str) -> Option<Vec<(&str, String)>> {
    let (timestamp, rest) = line.split_once(' ')?;
    let (level, rest) = rest.trim_start().split_once(' ')?;
    let (_target, rest) = rest.split_once(": ")?;
    let (message, mut rest) = split_unquoted(rest);

    let mut fields = vec![("timestamp", timestamp.to_owned()), ("level", level.to_owned()), ("message", message)];
    while let Some((key, text)) = split_key(rest) {
        let (value, tail) = split_quoted(text).unwrap_or_else(|| split_unquoted(text));
        fields.push((key, value));
        rest = tail;
    }
    Some(fields)
}

/// Splits a leading ` key=` off `text`.
fn split_key(text: &str) -> Option<(&str, &str)> {
    let (key, rest) = text.strip_prefix(' ')?.split_once('=')?;
    let is_key = !key.is_empty() && key.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    if is_key { Some((key, rest)) } else { None }
}

/// Splits off a value that extends to the next key. It may contain spaces.
fn split_unquoted(text: &str) -> (String, &str) {
    let mut splits = text.match_indices(' ').map(|(index, _)| text.split_at(index));
    let (value, rest) = splits.find(|(_, rest)| split_key(rest).is_some()).unwrap_or((text, ""));
    (value.to_owned(), rest)
}

/// Splits off a value that is enclosed in quotes as a whole. Rust's common escapes are the same as JSON's.
fn split_quoted(text: &str) -> Option<(String, &str)> {
    let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
    let value = strings.next()?.ok()?;
    let rest = text.get(strings.byte_offset()..)?;
    // Otherwise the quotes enclose only the start of an unquoted value.
    let is_whole_value = rest.is_empty() || split_key(rest).is_some();
    if is_whole_value { Some((value, rest)) } else { None }
}
