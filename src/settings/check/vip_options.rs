//! Resolves per-VIP settings: route attributes and separate leases.
//!
//! They come from the VIP's entry in the configuration file and from the items of `--vipOptions` that select it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::addresses::parse_address_in_subnet;
use super::effects::SettingGroup;
use super::reader::{Invalid, Reader, Validated};
use super::selectors::{ItemsBySelector, Selector, parse_items, require_matches};
use crate::items::{Scope, WILDCARD};
use crate::option_keys::Setting;
use crate::options::VIP_OPTIONS;
use crate::{Attributes, PeerSettings};
use vipcast_base::vip::Vip;
use vipcast_wire::bgp::Communities;

/// The per-VIP options.
pub(super) struct VipOptions {
    /// The route attributes of the VIPs that set any.
    pub(crate) attributes: BTreeMap<Vip, Attributes>,
    /// The names of per-VIP leases.
    pub(crate) leases: BTreeMap<Vip, String>,
    /// The settings as they were specified, for warnings.
    pub(crate) groups: Vec<SettingGroup<'static>>,
}

impl VipOptions {
    /// Applies the settings of one VIP in order.
    fn apply(&mut self, vip: Vip, settings: &[&Setting]) {
        let mut attributes = Attributes::default();
        for setting in settings {
            if let Setting::Lease(name) = setting {
                self.leases.insert(vip, name.clone());
            } else {
                setting.apply_attribute(&mut attributes);
            }
        }
        if attributes != Attributes::default() {
            self.attributes.insert(vip, attributes);
        }
    }
}

/// Resolves the per-VIP options.
pub(super) fn parse_vip_options(reader: &mut Reader<'_>, vips: &Validated<Vec<Vip>>) -> Validated<VipOptions> {
    let items = parse_items(reader, &VIP_OPTIONS, Scope::Vips, parse_vip_selector);
    let Ok(vips) = vips else { return Err(Invalid) };
    let items = items?;
    let items = require_configured_vips(reader, items, vips)?;

    // A flag may have replaced the file's VIPs. Use a set, because there may be thousands.
    let configured: BTreeSet<Vip> = vips.iter().copied().collect();
    let from_file = reader.raw.file().map(|file| file.vips.as_slice()).unwrap_or_default();
    let file_vips = from_file.iter().filter(|file_vip| configured.contains(&file_vip.vip));

    let mut file_settings: BTreeMap<Vip, Vec<&Setting>> = BTreeMap::new();
    for file_vip in file_vips.clone() {
        let settings = file_vip.settings.iter().map(|placed| &placed.setting);
        file_settings.entry(file_vip.vip).or_default().extend(settings);
    }

    let mut options = VipOptions { attributes: BTreeMap::new(), leases: BTreeMap::new(), groups: Vec::new() };
    for &vip in vips {
        // Later settings take precedence: the file's, then those for all VIPs, then those for this VIP.
        let mut settings = file_settings.remove(&vip).unwrap_or_default();
        for selector in [Selector::All, Selector::Host(vip)] {
            if let Some(item) = items.get(&selector) {
                settings.extend(item.settings.values());
            }
        }
        options.apply(vip, &settings);
    }

    let subject = reader.name(&VIP_OPTIONS);
    options.groups.extend(file_vips.map(|file_vip| SettingGroup::from_file(&file_vip.place, &file_vip.settings)));
    options.groups.extend(items.values().map(|item| SettingGroup::from_item(&subject, item)));
    Ok(options)
}

/// Returns the items if each one selects a configured VIP.
fn require_configured_vips<'a>(
    reader: &mut Reader<'a>,
    items: ItemsBySelector<'a, Vip>,
    vips: &[Vip],
) -> Validated<ItemsBySelector<'a, Vip>> {
    let names: Vec<String> = vips.iter().map(|vip| vip.address().to_string()).collect();
    let error = format!("is not a configured VIP; the VIPs are {}", names.join(", "));
    require_matches(reader, &VIP_OPTIONS, items, &error, |selector| match selector {
        Selector::All => true,
        Selector::Host(vip) => vips.contains(vip),
        Selector::Port(..) => false,
    })
}

/// Rejects peer and VIP communities that fit in an UPDATE separately but not together.
pub(super) fn check_community_size(
    reader: &mut Reader<'_>,
    peers: &[PeerSettings],
    vips: &BTreeMap<Vip, Attributes>,
) -> Validated<()> {
    for peer in peers {
        for (vip, attributes) in vips {
            let len = peer.attributes.communities.union(&attributes.communities).encoded_len();
            if len > Communities::MAX_LEN {
                let peer = peer.name();
                let limit = Communities::MAX_LEN;
                let vip = vip.address();
                let text = format!("{vip}: its communities and those of {peer} take {len} bytes; {limit} is the limit");
                return reader.reject(&VIP_OPTIONS, text);
            }
        }
    }
    Ok(())
}

/// Parses `*` or an address, which may have a prefix length, as in `--address`.
fn parse_vip_selector(text: &str) -> Option<Selector<Vip>> {
    if text == WILDCARD {
        return Some(Selector::All);
    }
    if let Ok(subnet) = parse_address_in_subnet(text) {
        return Some(Selector::Host(Vip::new(subnet.ip())));
    }
    let bare = text.strip_suffix("/32").or(text.strip_suffix("/128")).unwrap_or(text);
    let address: IpAddr = bare.parse().ok()?;
    Some(Selector::Host(Vip::new(address)))
}
