//! Warns about node names that were probably meant for this node but do not match it.
//!
//! Such a name is reported and not applied. It may be the name of another node, whose settings could keep this one
//! from starting.

use super::reader::Reader;
use crate::scalar::{is_host_name, shortened};
use vipcast_base::message::Message;

/// The names of this node.
#[derive(Clone, Copy)]
pub(super) struct NodeNames<'a> {
    /// The name that selects it.
    pub(crate) name: &'a str,
    /// A name that it has elsewhere in the configuration.
    pub(crate) alias: Option<&'a str>,
}

/// Warns about the `nodes` of the file's overrides.
///
/// The overrides are selected before validation, so the name that they were compared with can differ from
/// `election_name`, which may be a member ID.
pub(super) fn check_overrides(reader: &mut Reader<'_>, election_name: &str) {
    let Some(file) = reader.raw.file() else { return };
    for unmatched in &file.unmatched_names {
        let remedy = "list each name, as in [cp1, cp2]";
        let node = NodeNames { name: &unmatched.node, alias: Some(election_name) };
        if let Some(near_miss) = find_near_miss(reader, &unmatched.name, node, remedy) {
            reader.warn_of_ignored_input(unmatched.place.to_string(), near_miss);
        }
    }
}

/// Reports why `name`, which is not this node's, was probably meant to be. `None` if it looks like another node's.
/// `remedy` is the advice for a text that is no name at all, such as several names with the wrong separator.
pub(super) fn find_near_miss(reader: &Reader<'_>, name: &str, node: NodeNames<'_>, remedy: &str) -> Option<Message> {
    // Operators also know this node by its host name and its addresses.
    let own_names = [Some(node.name), node.alias, reader.facts.host_name.as_deref()];
    let resembles_own_name = own_names.into_iter().flatten().any(|own_name| are_similar(name, own_name));
    let is_own_address = name.parse().is_ok_and(|address| reader.facts.addresses.contains(&address));
    if resembles_own_name || is_own_address {
        let cause = format!("{} does not match this node, whose name is {:?}", shortened(name), node.name);
        return Some(Message::new(cause, "write that name if this node is meant"));
    }
    if !is_host_name(name) {
        let cause = format!("{} matches no node, because it is not a single node name", shortened(name));
        return Some(Message::new(cause, remedy));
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
        // Alternating runs of digits and of other characters.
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
