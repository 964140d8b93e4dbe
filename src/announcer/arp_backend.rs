//! The ARP backend: announces VIPs on the default interface and on interfaces that Services select.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures::future::select_all;
use tokio::sync::watch;

use super::arp::{ArpSettings, LinkAnnouncer};
use super::backend::{Backend, Directive, Directives};
use crate::base::observed::BackendStatus;
use crate::base::vip::{Announcement, Facts, Interface, Vip};

/// The ARP backend, with one announcer per interface.
#[derive(Debug)]
pub struct ArpBackend {
    default_interface: Arc<str>,
    settings: ArpSettings,
    /// The announcers by interface. The default interface's is never removed.
    announcers: BTreeMap<Arc<str>, LinkAnnouncer>,
    /// Identifies the control-plane VIPs, which are announced first.
    facts: watch::Receiver<Facts>,
}

impl ArpBackend {
    /// Creates the backend with an announcer for the default interface.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(crate) fn open(interface: &str, settings: ArpSettings, facts: watch::Receiver<Facts>) -> io::Result<Self> {
        let announcer = LinkAnnouncer::new(interface, true, settings.clone())?;
        let default_interface: Arc<str> = interface.into();
        let announcers = BTreeMap::from([(default_interface.clone(), announcer)]);
        Ok(Self { default_interface, settings, announcers, facts })
    }

    /// Creates the announcer for an interface that a Service selects, unless it exists.
    fn add_interface(&mut self, name: &Arc<str>) {
        if self.announcers.contains_key(name) {
            return;
        }
        match LinkAnnouncer::new(name, false, self.settings.clone()) {
            Ok(announcer) => {
                self.announcers.insert(name.clone(), announcer);
            }
            Err(error) => {
                tracing::warn!(interface = %name, reason = %error, event = "lan_socket_failed", "ARP/NDP socket failed; retrying");
            }
        }
    }
}

fn control_plane(facts: &Facts) -> BTreeSet<Vip> {
    facts.claims.iter().filter(|claim| claim.owner.is_control_plane()).map(|claim| claim.vip).collect()
}

impl Backend for ArpBackend {
    fn apply(&mut self, directives: &Directives) {
        let default_interface = self.default_interface.clone();
        let mut by_interface: BTreeMap<&Arc<str>, Vec<(Vip, &Announcement)>> = BTreeMap::new();
        for (vip, directive) in directives {
            let Directive::Announce(announcement) = directive else { continue };
            let name = match &announcement.interface {
                Interface::Named(name) => name,
                Interface::Usual | Interface::None => &default_interface,
            };
            by_interface.entry(name).or_default().push((*vip, announcement));
        }
        for name in by_interface.keys() {
            self.add_interface(name);
        }

        let control_plane = control_plane(&self.facts.borrow());
        for (name, announcer) in &mut self.announcers {
            let wanted = by_interface.get(name).map_or(&[][..], Vec::as_slice);
            announcer.apply(wanted, &control_plane);
        }
        self.announcers.retain(|name, announcer| *name == default_interface || !announcer.is_idle());
    }

    fn status(&mut self) -> Option<BackendStatus> {
        // Each VIP is announced on one interface, so the result is a plain union.
        let mut status = BackendStatus::default();
        for announcer in self.announcers.values() {
            let mut link_status = announcer.status();
            status.outstanding.append(&mut link_status.outstanding);
            status.advertised.append(&mut link_status.advertised);
            status.contested.append(&mut link_status.contested);
            status.recipients.append(&mut link_status.recipients);
            status.lan_errors.append(&mut link_status.lan_errors);
            status.warnings.append(&mut link_status.warnings);
        }
        Some(status)
    }

    async fn changed(&mut self) -> bool {
        let changes = self.announcers.values_mut().map(|announcer| Box::pin(announcer.changed()));
        let (is_running, ..) = select_all(changes).await;
        is_running
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::time::Until;
    use crate::host::net::{Link, Links};

    #[tokio::test]
    async fn carrier_loss_is_reported_only_for_interfaces_without_a_health_check() {
        let links = [(1, "eth0"), (2, "eth1")].map(|(index, name)| (index, Link::new(name, false, &[])));
        let (_links, links) = watch::channel(Links::from(links));
        let settings = ArpSettings::new(Duration::from_secs(3), Duration::from_secs(5), links);
        let (_facts, facts) = watch::channel(Facts::default());
        let mut backend = ArpBackend::open("eth0", settings, facts).unwrap();
        let vip = |last| Vip::new([192, 0, 2, last].into());
        let plain = Announcement::new(Until::Forever);
        let named = Announcement { interface: Interface::Named("eth1".into()), ..plain.clone() };
        backend.apply(&[(vip(1), Directive::Announce(plain)), (vip(2), Directive::Announce(named))].into());
        let errors = BTreeMap::from([(vip(2), "no carrier on eth1".to_owned())]);
        assert_eq!(backend.status().map(|status| status.lan_errors), Some(errors));
        backend.apply(&Directives::new());
        assert_eq!(backend.announcers.keys().map(|name| &**name).collect::<Vec<_>>(), ["eth0"]);
    }
}
