//! Conversions between released types and the daemon's own.

use std::collections::BTreeMap;

use crate::base::keyed::Map;

/// A released type that the daemon has replaced by another.
pub(super) trait Released: Sized {
    /// The daemon's type.
    type Internal;

    fn from_internal(internal: &Self::Internal) -> Self;
    fn to_internal(&self) -> Self::Internal;
}

impl<T: Released> Released for Option<T> {
    type Internal = Option<T::Internal>;

    fn from_internal(internal: &Self::Internal) -> Self {
        internal.as_ref().map(T::from_internal)
    }

    fn to_internal(&self) -> Self::Internal {
        self.as_ref().map(T::to_internal)
    }
}

impl<T: Released> Released for Vec<T> {
    type Internal = Vec<T::Internal>;

    fn from_internal(internal: &Self::Internal) -> Self {
        internal.iter().map(T::from_internal).collect()
    }

    fn to_internal(&self) -> Self::Internal {
        self.iter().map(T::to_internal).collect()
    }
}

impl<K: Ord + Clone, T: Released<Internal: Clone>> Released for BTreeMap<K, T> {
    type Internal = Map<K, T::Internal>;

    fn from_internal(internal: &Self::Internal) -> Self {
        internal.iter().map(|(key, value)| (key.clone(), T::from_internal(value))).collect()
    }

    fn to_internal(&self) -> Self::Internal {
        self.iter().map(|(key, value)| (key.clone(), value.to_internal())).collect()
    }
}
