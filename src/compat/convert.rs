//! Conversions between released types and the daemon's own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::keyed::Map;
use crate::base::message::Message;

/// A released type that the daemon has replaced by another.
pub(super) trait Released: Sized {
    /// The daemon's type.
    type Internal;

    fn from_internal(internal: &Self::Internal) -> Self;
    fn to_internal(&self) -> Self::Internal;
}

/// The released types have a cause and its remedy in one line.
impl Released for String {
    type Internal = Message;

    fn from_internal(internal: &Message) -> Self {
        internal.to_string()
    }

    fn to_internal(&self) -> Message {
        match self.split_once("; ") {
            Some((cause, remedy)) => Message::new(cause, remedy),
            None => Message::plain(self),
        }
    }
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

impl<T: Released> Released for Arc<T> {
    type Internal = Arc<T::Internal>;

    fn from_internal(internal: &Self::Internal) -> Self {
        Self::new(T::from_internal(internal))
    }

    fn to_internal(&self) -> Self::Internal {
        Arc::new(T::to_internal(self))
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

impl<T: Ord + Clone> Released for BTreeSet<T> {
    type Internal = Box<[T]>;

    fn from_internal(internal: &Self::Internal) -> Self {
        internal.iter().cloned().collect()
    }

    fn to_internal(&self) -> Self::Internal {
        self.iter().cloned().collect()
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

/// Implements [`Released`] field by field. A pair is a released name and the daemon's name. `newer` completes
/// the daemon's struct expression with the fields that it has gained.
macro_rules! convert_fields {
    (
        $released:ty => $internal:ty,
        cloned: [$($cloned:ident),*]
        $(, renamed: [$($old:ident = $new:ident),*])?
        $(, converted: [$($converted:ident = $source:ident),*])?
        $(, newer: |$this:pat_param| { $($newer:tt)* })?
    ) => {
        impl Released for $released {
            type Internal = $internal;

            fn from_internal(internal: &Self::Internal) -> Self {
                Self {
                    $($cloned: Clone::clone(&internal.$cloned),)*
                    $($($old: Clone::clone(&internal.$new),)*)?
                    $($($converted: Released::from_internal(&internal.$source),)*)?
                }
            }

            fn to_internal(&self) -> Self::Internal {
                $(let $this = self;)?
                Self::Internal {
                    $($cloned: Clone::clone(&self.$cloned),)*
                    $($($new: Clone::clone(&self.$old),)*)?
                    $($($source: self.$converted.to_internal(),)*)?
                    $($($newer)*)?
                }
            }
        }
    };
}
pub(super) use convert_fields;
