//! Merges one tree over another, as per-node overrides and `peerDefaults` require.

use super::selection::overrides;
use super::tree::{Entry, Node, Value};

/// Merges the overrides that apply over the document, in order.
pub(super) fn apply_overrides(root: &Node, applies: impl Fn(usize, &Node) -> bool) -> Node {
    let mut merged = root.clone();
    for (index, item) in overrides(root).iter().enumerate() {
        if applies(index, item) {
            merged = merge(Some(merged), item);
        }
    }
    merged
}

/// Applies a merge patch (RFC 7396): mappings are merged, `null` deletes a key, and other values are replaced.
pub(super) fn merge(base: Option<Node>, patch: &Node) -> Node {
    let Value::Map(changes) = &patch.value else { return patch.clone() };
    // Messages point to the original mapping, if there is one.
    let mut merged = match base {
        Some(base) if matches!(base.value, Value::Map(_)) => base,
        Some(_) | None => Node { at: patch.at, path: patch.path.clone(), value: Value::Null },
    };
    let mut entries = if let Value::Map(entries) = merged.value { entries } else { Vec::new() };
    for change in changes {
        // The key is removed in any case, and added again unless the patch deletes it.
        let index = entries.iter().position(|entry| entry.key == change.key);
        let base_value = index.map(|index| entries.remove(index).value);
        if !matches!(change.value.value, Value::Null) {
            entries.push(Entry { value: merge(base_value, &change.value), ..change.clone() });
        }
    }
    merged.value = Value::Map(entries);
    merged
}
