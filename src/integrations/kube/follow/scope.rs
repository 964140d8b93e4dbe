//! What a watch selects, and what it yields.

use crate::kube::policy::Operation;

/// The objects to watch.
#[derive(Clone, Debug)]
pub struct WatchScope {
    /// The namespace; empty for all namespaces and for cluster-scoped resources.
    pub namespace: String,
    /// The selector.
    pub select: Selector,
}

/// A field or label selector.
#[derive(Clone, Debug)]
pub enum Selector {
    /// The object with this name.
    Named(String),
    /// A label selector, such as `name=value`.
    Labels(String),
    /// All objects.
    All,
}

impl Selector {
    pub(super) const fn operation(&self) -> Operation {
        match self {
            Self::Named(_) => Operation::NamedCollection,
            Self::Labels(_) | Self::All => Operation::Collection,
        }
    }

    /// The `fieldSelector` of a request.
    pub(super) fn field_selector(&self) -> Option<String> {
        match self {
            Self::Named(name) => Some(format!("metadata.name={name}")),
            Self::Labels(_) | Self::All => None,
        }
    }

    /// The `labelSelector` of a request.
    pub(super) fn label_selector(&self) -> Option<String> {
        match self {
            Self::Labels(labels) => Some(labels.clone()),
            Self::Named(_) | Self::All => None,
        }
    }
}

/// A list result or a watch event.
#[derive(Clone, Debug)]
pub enum WatchUpdate<K> {
    /// A complete list, which replaces all earlier state.
    Listed {
        /// The `resourceVersion` of the list.
        version: String,
        /// The objects.
        items: Vec<K>,
    },
    /// The object was added.
    Added(K),
    /// The object was modified.
    Modified(K),
    /// The object was deleted. Its `resourceVersion` is that of the deletion.
    Deleted(K),
}

impl<K> WatchUpdate<K> {
    /// Converts each object.
    pub(super) fn map<T>(self, convert: impl Fn(K) -> T) -> WatchUpdate<T> {
        match self {
            Self::Listed { version, items } => {
                WatchUpdate::Listed { version, items: items.into_iter().map(convert).collect() }
            }
            Self::Added(object) => WatchUpdate::Added(convert(object)),
            Self::Modified(object) => WatchUpdate::Modified(convert(object)),
            Self::Deleted(object) => WatchUpdate::Deleted(convert(object)),
        }
    }

    /// The current object of a single-object watch, if it exists.
    pub fn only(self) -> Option<K> {
        match self {
            Self::Listed { items, .. } => items.into_iter().next(),
            Self::Added(object) | Self::Modified(object) => Some(object),
            Self::Deleted(_) => None,
        }
    }
}
