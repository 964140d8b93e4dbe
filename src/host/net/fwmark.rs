//! Lays out vipcast's packet and connection marks in the bits of `--fwmarkMask`. Performs no I/O.
//!
//! ```text
//!                highest bit   next bit   remaining bits
//! return path    1             hairpin    the network's slot + 1
//! egress         0             1          one of the four highest numbers
//! ```
//!
//! A return-path mark selects a default route, so it must not match by accident. Its highest bit excludes small numbers
//! and wg-quick's 0xca6c, and it is never that bit alone, which Cilium sets for an IPsec key.
//!
//! A *slot* numbers an interface that needs a return path. A *hairpin* is a packet that leaves through the interface on
//! which it arrived.

use rtnetlink::packet_route::rule::{RuleAttribute, RuleMessage};

/// The bits that vipcast may change. The configuration guarantees at least four.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MarkMask(u32);

/// A value, and the bits in which it is set or compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fwmark {
    pub(super) value: u32,
    pub(super) mask: u32,
}

/// What an egress mark says about a packet.
#[derive(Clone, Copy, Debug)]
pub(super) enum EgressMark {
    /// It is a reply that goes to the pod's node.
    ToPod,
    /// It goes to the owner.
    ToOwner,
    /// It came out of the tunnel and belongs to a known pod.
    Admitted,
    /// It was sent to an address of this node, and IPVS may pass it on to an endpoint.
    ToService,
}

impl Fwmark {
    /// The mark that a policy rule selects, if any.
    pub(super) fn of_rule(rule: &RuleMessage) -> Option<Self> {
        let mut value = None;
        let mut mask = None;
        for attribute in &rule.attributes {
            match attribute {
                RuleAttribute::FwMark(bits) => value = Some(*bits),
                RuleAttribute::FwMask(bits) => mask = Some(*bits),
                _ => {}
            }
        }
        Some(Self { value: value?, mask: mask? })
    }

    pub(super) const fn rule_attributes(self) -> [RuleAttribute; 2] {
        [RuleAttribute::FwMark(self.value), RuleAttribute::FwMask(self.mask)]
    }
}

impl MarkMask {
    pub const fn new(bits: u32) -> Self {
        Self(bits)
    }

    /// The number of networks that the return path can tell apart.
    pub(super) const fn networks(self) -> u32 {
        (1 << self.number_width()) - 1
    }

    /// The mark of packets that vipcast has not marked.
    pub(super) const fn unmarked(self) -> Fwmark {
        Fwmark { value: 0, mask: self.0 }
    }

    pub(super) fn egress(self, mark: EgressMark) -> Fwmark {
        // The marks count down from the highest number without the return-path flag.
        let offset = match mark {
            EgressMark::ToPod => 0,
            EgressMark::ToOwner => 1,
            EgressMark::Admitted => 2,
            EgressMark::ToService => 3,
        };
        let highest = self.return_path_flag() - 1;
        self.spread(highest - offset)
    }

    /// The mark of the connections that arrived on a slot's network.
    pub(super) fn network(self, slot: u32) -> Fwmark {
        self.spread(self.return_path_flag() | (slot + 1))
    }

    /// The mark of a packet whose other endpoint is also reached through that network.
    pub(super) fn hairpin(self, slot: u32) -> Fwmark {
        self.spread(self.return_path_flag() | self.hairpin_flag() | (slot + 1))
    }

    /// Matches both [`Self::network`] and [`Self::hairpin`].
    pub(super) fn network_or_hairpin(self, slot: u32) -> Fwmark {
        let hairpin_bit = self.spread(self.hairpin_flag()).value;
        Fwmark { mask: self.0 & !hairpin_bit, ..self.network(slot) }
    }

    /// The connection mark of a slot in releases without `--fwmarkMask`. `None` if a current mark could look the same.
    pub(super) const fn legacy_network(self, slot: u32) -> Option<Fwmark> {
        const LEGACY_FLAG: u32 = 0x40;
        const LEGACY_MASK: u32 = 0x7e;
        if self.0 & LEGACY_FLAG != 0 {
            return None;
        }
        Some(Fwmark { value: LEGACY_FLAG | slot << 1, mask: LEGACY_MASK })
    }

    /// The bits that remain for a slot's number beside the return-path flag and the hairpin flag.
    const fn number_width(self) -> u32 {
        self.0.count_ones().saturating_sub(2)
    }

    const fn hairpin_flag(self) -> u32 {
        1 << self.number_width()
    }

    const fn return_path_flag(self) -> u32 {
        self.hairpin_flag() << 1
    }

    /// Moves the bits of `number` to the positions of the mask's bits, lowest first.
    fn spread(self, number: u32) -> Fwmark {
        let positions = (0..u32::BITS).filter(|position| self.0 & (1 << position) != 0);
        let mut value = 0;
        for (index, position) in positions.enumerate() {
            value |= ((number >> index) & 1) << position;
        }
        Fwmark { value, mask: self.0 }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::EgressMark::{Admitted, ToOwner, ToPod, ToService};
    use super::*;

    const DEFAULT: MarkMask = MarkMask::new(0x101e);

    fn all(mask: MarkMask) -> Vec<Fwmark> {
        let slots = 0..mask.networks().min(16);
        let return_path = slots.flat_map(|slot| [mask.network(slot), mask.hairpin(slot)]);
        return_path.chain([ToPod, ToOwner, Admitted, ToService].map(|mark| mask.egress(mark))).collect()
    }

    #[test]
    fn the_default_marks_are_the_documented_ones() {
        let values: Vec<u32> = all(DEFAULT).iter().map(|mark| mark.value).collect();
        let networks = (1..=7).flat_map(|number| [0x1000 | number << 1, 0x1010 | number << 1]);
        assert_eq!(values, networks.chain([0x1e, 0x1c, 0x1a, 0x18]).collect::<Vec<_>>());
        assert_eq!(DEFAULT.network_or_hairpin(0), Fwmark { value: 0x1002, mask: 0x100e });
    }

    #[test]
    fn every_valid_mask_yields_distinct_marks_within_its_bits() {
        for bits in [0xf, 0x7e, 0x101e, 0x101f, 0x8421_0000, 0xf000_0000, u32::MAX] {
            let marks = all(MarkMask::new(bits));
            let values: BTreeSet<u32> = marks.iter().map(|mark| mark.value).collect();
            assert_eq!(values.len(), marks.len(), "{bits:#x}");
            assert!(values.iter().all(|value| *value != 0 && value & !bits == 0), "{bits:#x}");
        }
    }

    #[test]
    fn the_marks_of_other_programs_match_no_default_mark() {
        let kubespan = [0x20, 0x40];
        let cilium = [0x0200, 0x0c00, 0x1e00, 0x3e00];
        let kube_ovn = [0x9_0001, 0x9_0002];
        let kube_proxy = 0x4000;
        let wg_quick = 0xca6c;
        let tailscale = 0x8_0000;
        for foreign in [&kubespan[..], &cilium, &kube_ovn, &[kube_proxy, wg_quick, tailscale]].concat() {
            assert!(all(DEFAULT).iter().all(|mark| foreign & mark.mask != mark.value), "{foreign:#x}");
        }
    }

    #[test]
    fn legacy_marks_are_recognized_unless_they_are_ambiguous() {
        assert_eq!(DEFAULT.legacy_network(1), Some(Fwmark { value: 0x42, mask: 0x7e }));
        assert_eq!(MarkMask::new(0x7e).legacy_network(1), None);
    }
}
