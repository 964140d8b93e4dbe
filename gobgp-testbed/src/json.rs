//! Lenient access to the JSON output of other programs, by JSON pointer.

use serde_json::Value;

/// Accessors that treat a value of another type like a missing one.
pub(crate) trait Lookup {
    /// The string at `pointer`, or an empty string.
    fn text_at(&self, pointer: &str) -> &str;

    /// The number at `pointer`.
    fn u32_at(&self, pointer: &str) -> Option<u32>;

    /// The elements of the array at `pointer`, or none.
    fn items_at(&self, pointer: &str) -> &[Value];

    /// Whether the value at `pointer` is `true`.
    fn is_true_at(&self, pointer: &str) -> bool;
}

impl Lookup for Value {
    fn text_at(&self, pointer: &str) -> &str {
        self.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    fn u32_at(&self, pointer: &str) -> Option<u32> {
        self.pointer(pointer)?.as_u64()?.try_into().ok()
    }

    fn items_at(&self, pointer: &str) -> &[Value] {
        match self.pointer(pointer) {
            Some(Value::Array(items)) => items,
            _ => &[],
        }
    }

    fn is_true_at(&self, pointer: &str) -> bool {
        self.pointer(pointer) == Some(&Value::Bool(true))
    }
}
