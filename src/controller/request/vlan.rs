//! `kube-vip.io/serviceVLAN`: the 802.1Q interface on which a Service's addresses are bound. Pure.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::annotations::Annotations;
use vipcast_base::annotations::VLAN;
use vipcast_settings::is_interface_name;

/// The maximum number of VLANs. A node's placement profile lists at most 64 interfaces.
pub(crate) const MAX_VLANS: usize = 32;
/// IEEE 802.1Q reserves 0 and 4095.
const TAGS: RangeInclusive<u16> = 1..=4094;
/// The kernel's limit for the name of an interface.
const MAX_NAME_LENGTH: usize = 15;

/// A VLAN interface, which is named `PARENT.TAG`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Vlan {
    pub(crate) parent: String,
    pub(crate) tag: u16,
}

impl Vlan {
    /// `None` without the annotation. An invalid one keeps the `previous` VLAN.
    pub(crate) fn read(annotations: &mut Annotations<'_>, previous: Option<Self>) -> Option<Self> {
        let text = annotations.text(VLAN);
        if text.is_empty() {
            return None;
        }

        if let Some(vlan) = Self::parse(text) {
            return Some(vlan);
        }

        let expected = "PARENT.TAG such as eth0.100, with a tag from 1 to 4094 and at most 15 characters";
        annotations.invalid::<Self>(VLAN, text, expected);
        previous
    }

    fn parse(text: &str) -> Option<Self> {
        let (parent, tag) = text.split_once('.')?;
        let tag = tag.parse().ok().filter(|tag| TAGS.contains(tag))?;
        let vlan = Self { parent: parent.to_owned(), tag };

        // The kernel treats a percent sign in a name as a template.
        let is_valid = is_interface_name(parent) && !parent.contains('%') && text.len() <= MAX_NAME_LENGTH;
        // The text must be the name of the interface, which rules out tags such as `0100` and `+100`.
        let is_canonical = *vlan.name() == *text;
        if is_valid && is_canonical { Some(vlan) } else { None }
    }

    pub(crate) fn name(&self) -> Arc<str> {
        format!("{}.{}", self.parent, self.tag).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_parent_and_a_valid_tag_name_a_vlan() {
        assert_eq!(Vlan::parse("enp129s0f1.4094"), Some(Vlan { parent: "enp129s0f1".to_owned(), tag: 4094 }));
        for text in ["eth0", "eth0.0", "eth0.4095", "eth0.1.2", ".7", "eth0.+7", "a b.7", "e%d.7", "enp129s0f10.4094"] {
            assert_eq!(Vlan::parse(text), None, "{text}");
        }
    }
}
