//! Merges one tree over another, as per-node overrides and `peerDefaults` require.

use super::selection::{OverrideFilter, overrides};
use super::tree::{Entry, Node, Value};

/// Merges the overrides that `filter` includes over the document, in order.
pub(super) fn apply_overrides(root: &Node, filter: OverrideFilter<'_>) -> Node {
    let mut merged = root.clone();
    for item in overrides(root) {
        if filter.includes(item) {
            merged = merge(Some(merged), item);
        }
    }
    merged
}

/// Applies a merge patch (RFC 7396): mappings are merged, `null` deletes a key, and other values are replaced.
pub(super) fn merge(base: Option<Node>, patch: &Node) -> Node {
    let Value::Map(changes) = &patch.value else { return patch.clone() };

    // Messages point to the original mapping, if there is one. Any other base is replaced by an empty mapping.
    let mut merged = match base {
        Some(base) if matches!(base.value, Value::Map(_)) => base,
        Some(_) | None => Node { at: patch.at, path: patch.path.clone(), value: Value::Map(Vec::new()) },
    };
    if let Value::Map(entries) = &mut merged.value {
        for change in changes {
            merge_entry(entries, change);
        }
    }
    merged
}

/// Applies one key of a patch to the entries of a mapping.
fn merge_entry(entries: &mut Vec<Entry>, change: &Entry) {
    let mut base_value = None;
    if let Some(index) = entries.iter().position(|entry| entry.key == change.key) {
        base_value = Some(entries.remove(index).value);
    }

    let is_deletion = matches!(change.value.value, Value::Null);
    if !is_deletion {
        let value = merge(base_value, &change.value);
        entries.push(Entry { key: change.key.clone(), at: change.at, value });
    }
}
