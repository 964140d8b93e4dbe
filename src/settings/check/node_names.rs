//! Warns about node names that were probably meant for this node but do not match it.
//!
//! Such a name is reported and not applied. It may be the name of another node, whose settings could keep this one
//! from starting.

use super::reader::Reader;
use crate::settings::scalar::{is_host_name, shortened};

/// A name that does not select this node, although it was probably meant to.
#[derive(Debug, thiserror::Error)]
pub(super) enum NearMiss<'a> {
    #[error("{} matches no node, because it is not a single node name; {remedy}", shortened(.name))]
    NotOneName { name: &'a str, remedy: &'static str },
    #[error(
        "{} does not match this node, whose name is {node:?}; write that name if this node is meant",
        shortened(.name)
    )]
    OtherSpelling { name: &'a str, node: &'a str },
}

/// Warns about the `nodes` of the file's overrides. `node` is the node's name in the election.
pub(super) fn check_overrides(reader: &mut Reader<'_>, node: &str) {
    let Some(file) = reader.raw.file() else { return };
    for unmatched in &file.unmatched_names {
        let remedy = "list each name, as in [cp1, cp2]";
        if let Some(miss) = near_miss(reader, &unmatched.name, &unmatched.node, node, remedy) {
            reader.warn_of_ignored_input(unmatched.place.to_string(), miss);
        }
    }
}

/// Classifies a `name` that differs from `node`. Operators also know this node by `alias`, its host name and
/// its addresses.
pub(super) fn near_miss<'a>(
    reader: &Reader<'_>,
    name: &'a str,
    node: &'a str,
    alias: &str,
    remedy: &'static str,
) -> Option<NearMiss<'a>> {
    let is_own_address = name.parse().is_ok_and(|address| reader.facts.addresses.contains(&address));
    let mut own_names = [node, alias].into_iter().chain(reader.facts.host_name.as_deref());
    if is_own_address || own_names.any(|own| are_similar(name, own)) {
        return Some(NearMiss::OtherSpelling { name, node });
    }
    if !is_host_name(name) {
        return Some(NearMiss::NotOneName { name, remedy });
    }
    None
}

/// Whether the names differ only in a missing domain, separators or leading zeros. One different letter or digit does
/// not count, because that is how the nodes of a cluster differ.
fn are_similar(name: &str, other: &str) -> bool {
    let name = normalized_labels(name);
    let other = normalized_labels(other);
    let is_prefix = name.starts_with(&other) || other.starts_with(&name);
    is_prefix && !name.is_empty() && !other.is_empty()
}

fn normalized_labels(name: &str) -> Vec<String> {
    name.split('.').filter(|label| !label.is_empty()).map(normalize).collect()
}

/// Lower case, without the leading zeros of numbers and without separators, except between two numbers.
fn normalize(label: &str) -> String {
    let mut parts: Vec<String> = Vec::new();
    for part in label.trim().split(['-', '_']) {
        for run in part.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
            let run = String::from_utf8_lossy(run).to_lowercase();
            match run.parse::<u64>() {
                // The brackets keep `n1-2` distinct from `n12`.
                Ok(number) => parts.push(format!("<{number}>")),
                Err(_) => parts.push(run),
            }
        }
    }
    parts.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_spellings_of_one_name_are_similar() {
        for name in ["cp1", "CP1.example", "cp1.example.com.", "cp-1", "cp_01.example.com", " cp1"] {
            assert!(are_similar(name, "cp1.example.com") && are_similar("cp1", name), "{name}");
        }
        for name in ["cp2", "cp10", "cp", "cp1.example.org", "cp1a", "."] {
            assert!(!are_similar(name, "cp1.example.com"), "{name}");
        }
        assert!(!are_similar("ip-10-0-1-11", "ip-10-0-11-1"));
    }
}
