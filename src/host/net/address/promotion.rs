//! Keeps the node's addresses when a VIP goes that is the *primary* IPv4 address of their subnet.
//!
//! The first address of a subnet on an interface is its primary one. vipcast never adds a VIP that way, but kube-vip does
//! if the node's address comes later. Unless `promote_secondaries` is on, the kernel removes all other addresses of the
//! subnet when the primary one is removed or expires. The setting is therefore on while such a VIP exists.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rtnetlink::packet_route::link::{AfSpecInet, AfSpecUnspec, LinkAttribute, LinkMessage};

use super::{Addresses, locked};
use crate::net::address_cache;
use crate::net::error::Error;
use crate::net::interface::{link_name, set_ipv4_option};
use crate::net::listed::AddressEntry;

/// From linux/ip.h.
const IPV4_DEVCONF_PROMOTE_SECONDARIES: u16 = 20;

impl Addresses {
    /// Prepares for the expiry of VIPs that an earlier process has left with a lifetime.
    ///
    /// # Errors
    /// If the kernel refuses the dump or the setting.
    pub async fn prepare_expiry(&self, leftovers: &BTreeSet<IpAddr>) -> Result<(), Error> {
        if leftovers.is_empty() {
            return Ok(());
        }
        let listed = self.list_entries(leftovers).await?;
        let entries = leftovers.iter().filter_map(|address| listed.get(address)).flatten();
        for entry in entries.filter(|entry| entry.has_lifetime) {
            self.promote_secondaries_of(entry).await?;
        }
        Ok(())
    }

    /// Makes it safe to remove an entry, or to let it expire.
    pub(super) async fn promote_secondaries_of(&self, entry: &AddressEntry) -> Result<(), Error> {
        if !entry.is_primary {
            return Ok(());
        }
        let Some(link) = self.link(entry.index).await? else { return Ok(()) };
        if !promotes_secondaries(&link) {
            self.set_promotion(&link, true).await?;
            locked(&self.promoting).insert(entry.index);
        }
        Ok(())
    }

    /// Turns the setting off again where this process has turned it on, and no VIP needs it.
    pub(super) async fn restore_promotion(&self) {
        let changed = locked(&self.promoting).clone();
        if changed.is_empty() {
            return;
        }
        // After a failure, the setting stays on until the next call.
        let Ok(records) = address_cache::list().await else { return };
        for index in changed {
            // The promoted address may be another VIP, whose process has listed it as a secondary one.
            let mut on_link = records.iter().filter(|record| record.entry.index == index);
            if on_link.any(|record| record.entry.is_primary && record.is_deprecated) {
                continue;
            }
            if let Ok(Some(link)) = self.link(index).await
                && self.set_promotion(&link, false).await.is_err()
            {
                continue;
            }
            locked(&self.promoting).remove(&index);
        }
    }

    async fn set_promotion(&self, link: &LinkMessage, is_on: bool) -> Result<(), Error> {
        let name = link_name(link).map_or("", String::as_str);
        let request = self.handle.link().set(set_ipv4_option(name, IPV4_DEVCONF_PROMOTE_SECONDARIES, is_on.into()));
        request.execute().await.map_err(self.on_rejection("set promote_secondaries on", name))
    }
}

fn promotes_secondaries(link: &LinkMessage) -> bool {
    let is_on = |option: &AfSpecInet| matches!(option, AfSpecInet::DevConf(values) if values.promote_secondaries != 0);
    let has_it = |family: &AfSpecUnspec| matches!(family, AfSpecUnspec::Inet(options) if options.iter().any(is_on));
    let mut attributes = link.attributes.iter();
    attributes
        .any(|attribute| matches!(attribute, LinkAttribute::AfSpecUnspec(families) if families.iter().any(has_it)))
}
