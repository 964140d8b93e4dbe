//! Decides whether a watch can be trusted after an etcd restore. Performs no I/O.
//!
//! An API server that is not restarted keeps its watch cache, which is then ahead of etcd. A watch from the version of
//! a new list replays the changes that the restore undid, and misses all later ones until etcd has caught up.

/// What is known about the API server's watch cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Cache {
    /// No restore is known, or the cache has been found consistent with etcd since.
    #[default]
    Trusted,
    /// etcd was restored, and the cache has not been compared with it yet.
    Suspect,
    /// This cache is ahead of etcd, or that of another watcher is.
    Ahead,
}

impl Cache {
    /// Applies the report of a restore.
    pub(super) fn mark_suspect(&mut self) {
        if *self == Self::Trusted {
            *self = Self::Suspect;
        }
    }
}

/// What a trial watch has received.
#[derive(Clone, Copy, Debug)]
pub(super) enum Replay {
    /// The highest revision of its events, if it had any.
    UpTo(Option<u64>),
    /// Even the oldest event in the cache was too new for a watch from a fresh list.
    Expired,
}

impl Replay {
    /// Whether the cache has events that are newer than a list that was requested after the trial.
    pub(super) fn is_ahead_of(self, list: Option<u64>) -> bool {
        match self {
            Self::UpTo(newest) => went_back(newest, list),
            Self::Expired => true,
        }
    }
}

/// A `resourceVersion` as a number. Versions in any other format are never compared.
pub(super) fn revision(version: &str) -> Option<u64> {
    version.parse().ok()
}

/// Whether a consistent list is older than a version that was seen before it was requested.
pub(super) fn went_back(earlier: Option<u64>, list: Option<u64>) -> bool {
    let (Some(earlier), Some(list)) = (earlier, list) else { return false };
    list < earlier
}
