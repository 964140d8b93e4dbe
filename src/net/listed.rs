//! What the kernel lists of an address, and what may be done with it.

use std::collections::BTreeSet;

use rtnetlink::packet_route::address::AddressScope;

/// What matters of an address that the kernel lists; there may be thousands.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Listed {
    pub(super) index: u32,
    pub(super) length: u8,
    pub(super) scope: AddressScope,
    /// The position in the kernel's address list.
    pub(super) position: usize,
    pub(super) is_node_address: bool,
    pub(super) is_vip: bool,
    /// This process bound it.
    pub(super) is_mine: bool,
    /// Another vipcast that runs did.
    pub(super) is_anothers: bool,
    /// So did it, or a vipcast that does not run any more.
    pub(super) is_ours: bool,
    pub(super) is_no_source: bool,
}

impl Listed {
    /// Whether it is a VIP on one of these interfaces.
    pub(super) fn is_at(&self, places: &BTreeSet<u32>) -> bool {
        self.is_vip && places.contains(&self.index)
    }

    /// Whether one that is bound as it should be is left as it is. Another vipcast that runs keeps its mark. Before 5.18 there
    /// are no marks, and what has a lifetime must be renewed all the same.
    pub(super) const fn stays(&self, expires: bool) -> bool {
        self.is_anothers || (!expires && (self.is_mine || !self.is_ours))
    }

    /// Whether it may be removed from these interfaces: never what another vipcast that runs has bound.
    pub(super) fn is_removable(&self, places: &BTreeSet<u32>) -> bool {
        self.is_ours || (!self.is_anothers && self.is_at(places))
    }
}

/// The one on the interface with this index.
pub(super) fn entry(listed: Option<&Vec<Listed>>, index: u32) -> Option<&Listed> {
    listed.into_iter().flatten().find(|entry| entry.index == index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_a_lifetime_is_renewed_with_or_without_a_mark() {
        let (index, length, is_vip, is_no_source) = (1, 32, true, true);
        let stay = |is_mine, is_anothers, is_ours| {
            let listed =
                Listed { index, length, is_vip, is_mine, is_anothers, is_ours, is_no_source, ..Listed::default() };
            [false, true].map(|expires| listed.stays(expires))
        };
        // Ours, another's that runs, a dead one's, without a mark.
        assert_eq!([stay(true, false, true), stay(false, true, false)], [[true, false], [true, true]]);
        assert_eq!([stay(false, false, true), stay(false, false, false)], [[false, false], [true, false]]);
    }

    #[test]
    fn what_another_vipcast_has_is_not_removed() {
        let (index, length, is_vip, is_no_source, is_mine) = (1, 32, true, true, false);
        let goes = |is_anothers, is_ours| {
            let listed =
                Listed { index, length, is_vip, is_mine, is_anothers, is_ours, is_no_source, ..Listed::default() };
            [1, 2].map(|place| listed.is_removable(&[place].into()))
        };
        // Another's that runs, a dead one's, without a mark.
        assert_eq!([goes(true, false), goes(false, true), goes(false, false)], [[false; 2], [true; 2], [true, false]]);
    }
}
