//! Identifies a peer's outgoing and incoming connection. Pure.

use std::fmt;
use std::ops::{Index, IndexMut};

/// The direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Side {
    /// Initiated locally.
    Outgoing,
    /// Initiated by the peer.
    Incoming,
}

impl Side {
    /// Both directions.
    pub(crate) const ALL: [Self; 2] = [Self::Outgoing, Self::Incoming];

    /// The opposite direction.
    #[must_use]
    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Outgoing => Self::Incoming,
            Self::Incoming => Self::Outgoing,
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Outgoing => "outgoing",
            Self::Incoming => "incoming",
        })
    }
}

/// One value per connection direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BySide<T> {
    /// The value for the outgoing connection.
    pub(crate) outgoing: T,
    /// The value for the incoming connection.
    pub(crate) incoming: T,
}

impl<T> BySide<T> {
    /// Iterates over both values, outgoing first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        [&self.outgoing, &self.incoming].into_iter()
    }
}

impl<T> Index<Side> for BySide<T> {
    type Output = T;

    fn index(&self, side: Side) -> &T {
        match side {
            Side::Outgoing => &self.outgoing,
            Side::Incoming => &self.incoming,
        }
    }
}

impl<T> IndexMut<Side> for BySide<T> {
    fn index_mut(&mut self, side: Side) -> &mut T {
        match side {
            Side::Outgoing => &mut self.outgoing,
            Side::Incoming => &mut self.incoming,
        }
    }
}
