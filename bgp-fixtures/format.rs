//! The format of a fixture: `field: value` lines, then `bytes:` and lines of hexadecimal digits. See README.md.
//!
//! The replay tests and the fuzzer's seed generator both include this file. An invalid fixture causes a panic.

use std::fs;
use std::path::{Path, PathBuf};

/// A message that was captured from a router, with its description.
#[derive(Debug, Clone)]
pub struct Fixture {
    /// The path below the fixture directory, such as `bird/open.txt`.
    pub name: String,
    /// The names and values of the fields, in file order. A name may repeat.
    pub fields: Vec<(String, String)>,
    /// The captured bytes.
    pub bytes: Vec<u8>,
}

impl Fixture {
    /// The values of a field.
    pub fn values(&self, field: &str) -> impl Iterator<Item = &str> {
        self.fields.iter().filter(move |(name, _)| name == field).map(|(_, value)| value.as_str())
    }

    /// The value of a field that must occur exactly once.
    pub fn value(&self, field: &str) -> &str {
        let mut values = self.values(field);
        match (values.next(), values.next()) {
            (Some(value), None) => value,
            _ => panic!("{} must have exactly one field {field:?}", self.name),
        }
    }
}

/// Reads the `.txt` files in each router's directory below `root`, sorted by name.
pub fn read_all(root: &Path) -> Vec<Fixture> {
    let mut fixtures = Vec::new();
    for router in sorted_entries(root).iter().filter(|path| path.is_dir()) {
        for file in
            sorted_entries(router).iter().filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        {
            let name = file.strip_prefix(root).unwrap().display().to_string();
            fixtures.push(parse(name, &fs::read_to_string(file).unwrap()));
        }
    }
    fixtures
}

fn sorted_entries(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

fn parse(name: String, text: &str) -> Fixture {
    let (header, hex) = text.split_once("\nbytes:\n").unwrap_or_else(|| panic!("{name} has no line `bytes:`"));
    let lines = header.lines().filter(|line| !line.starts_with('#'));
    let fields = lines.map(|line| parse_field(&name, line)).collect();
    let bytes = parse_hex(&name, hex);
    Fixture { name, fields, bytes }
}

fn parse_field(fixture: &str, line: &str) -> (String, String) {
    let (field, value) = line.split_once(": ").unwrap_or_else(|| panic!("{fixture}: {line:?} is not `field: value`"));
    (field.to_owned(), value.to_owned())
}

fn parse_hex(fixture: &str, hex: &str) -> Vec<u8> {
    let digits: Vec<char> = hex.chars().filter(|c| !c.is_whitespace()).collect();
    assert!(digits.len().is_multiple_of(2), "{fixture} has an odd number of hexadecimal digits");

    let mut bytes = Vec::new();
    for pair in digits.chunks(2) {
        let text: String = pair.iter().collect();
        let byte = u8::from_str_radix(&text, 16).unwrap_or_else(|_| panic!("{fixture}: {text:?} is not hexadecimal"));
        bytes.push(byte);
    }
    bytes
}
