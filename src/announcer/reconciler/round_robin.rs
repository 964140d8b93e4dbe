//! Lets VIPs take turns, in ascending order of their addresses. Pure.

use std::ops::Bound;

use super::shared_lifetime::VipRange;
use vipcast_base::vip::Vip;

/// A position in a set of VIPs that may change between turns.
#[derive(Clone, Debug, Default)]
pub(super) struct RoundRobin {
    /// The VIP with which the previous turn ended.
    cursor: Option<Vip>,
}

impl RoundRobin {
    /// Selects up to `count` VIPs, starting after the cursor and wrapping around. `candidates` lists those in a
    /// range, in ascending order.
    pub(super) fn take<I>(&mut self, count: usize, candidates: impl Fn(VipRange) -> I) -> Vec<Vip>
    where
        I: Iterator<Item = Vip>,
    {
        let start = self.cursor.map_or(Bound::Unbounded, Bound::Excluded);
        let mut turn: Vec<Vip> = candidates((start, Bound::Unbounded)).take(count).collect();
        if let Some(cursor) = self.cursor {
            let remaining = count - turn.len();
            turn.extend(candidates((Bound::Unbounded, Bound::Included(cursor))).take(remaining));
        }

        if let Some(&last) = turn.last() {
            self.cursor = Some(last);
        }
        turn
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    #[test]
    fn turns_wrap_around_and_select_no_vip_twice() {
        let mut turns = RoundRobin::default();
        let mut take = |count, numbers: &[u8]| {
            let candidates: BTreeSet<Vip> = numbers.iter().copied().map(vip).collect();
            turns.take(count, |range| candidates.range(range).copied())
        };
        assert_eq!(take(2, &[1, 2, 3]), [1, 2].map(vip));
        assert_eq!(take(2, &[1, 2, 3]), [3, 1].map(vip));
        assert_eq!(take(5, &[1, 2, 3]), [2, 3, 1].map(vip));

        // The position outlasts an empty turn, and the removal of its VIP.
        assert_eq!(take(1, &[]), []);
        assert_eq!(take(1, &[0, 3]), [vip(3)]);
    }
}
