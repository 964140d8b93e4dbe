//! The ARP backend: announces VIPs on the default interface and on interfaces that Services select.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use tokio::sync::watch;

use super::arp::{ArpSettings, LinkAnnouncer};
use super::backend::{Backend, Order, Orders, Told};
use crate::base::vip::{Announcement, Facts, Interface, Vip};
use crate::host::net::Links;

/// The ARP backend, with one announcer per interface.
#[derive(Debug)]
pub struct ArpBackend {
    default_interface: Arc<str>,
    settings: ArpSettings,
    /// The announcers by interface. The default interface's is never removed.
    all: BTreeMap<Arc<str>, LinkAnnouncer>,
    /// Identifies the control-plane VIPs, which are announced first.
    facts: watch::Receiver<Facts>,
}

impl ArpBackend {
    /// Creates the backend with an announcer for the default interface.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub fn new(
        default_interface: &str,
        every: Duration,
        lease: Duration,
        links: watch::Receiver<Links>,
    ) -> io::Result<Self> {
        Self::wired(default_interface, ArpSettings::new(every, lease, links), watch::channel(Facts::default()).1)
    }

    pub(super) fn wired(
        default_interface: &str,
        settings: ArpSettings,
        facts: watch::Receiver<Facts>,
    ) -> io::Result<Self> {
        let first = LinkAnnouncer::new(default_interface, true, settings.clone())?;
        let default_interface: Arc<str> = default_interface.into();
        Ok(Self { all: [(default_interface.clone(), first)].into(), default_interface, settings, facts })
    }

    fn control_plane(&self) -> BTreeSet<Vip> {
        let facts = self.facts.borrow();
        facts.claims.iter().filter(|claim| claim.owner.is_control_plane()).map(|claim| claim.vip).collect()
    }
}

impl Backend for ArpBackend {
    fn apply(&mut self, directives: &Orders) {
        let (mut default_interface, mut named) = (Vec::new(), BTreeMap::<&Arc<str>, Vec<(Vip, &Announcement)>>::new());
        for (vip, directive) in directives {
            let Order::Announce(announcement) = directive else { continue };
            match &announcement.interface {
                Interface::Named(name) if *name != self.default_interface => named.entry(name).or_default(),
                Interface::Named(_) | Interface::Usual | Interface::None => &mut default_interface,
            }
            .push((*vip, announcement));
        }
        for name in named.keys().filter(|name| !self.all.contains_key(**name)).collect::<Vec<_>>() {
            match LinkAnnouncer::new(name, false, self.settings.clone()) {
                Ok(arp) => drop(self.all.insert(Arc::clone(name), arp)),
                Err(error) => {
                    tracing::warn!(interface = %name, reason = %error, event = "lan_socket_failed", "ARP/NDP socket failed; retrying")
                }
            }
        }
        let control_plane = self.control_plane();
        for (name, arp) in &mut self.all {
            let wanted = if *name == self.default_interface { Some(&default_interface) } else { named.get(name) };
            arp.apply(wanted.map_or(&[], Vec::as_slice), &control_plane);
        }
        self.all.retain(|name, arp| *name == self.default_interface || !arp.is_idle());
    }

    fn status(&mut self) -> Option<Told> {
        self.all.values().map(LinkAnnouncer::status).reduce(|mut all, mut told| {
            all.outstanding.append(&mut told.outstanding);
            all.out.append(&mut told.out);
            all.heard.append(&mut told.heard);
            all.audience.append(&mut told.audience);
            all.untold.append(&mut told.untold);
            all.remarks.append(&mut told.remarks);
            all
        })
    }

    async fn changed(&mut self) -> bool {
        select_all(self.all.values_mut().map(|arp| Box::pin(arp.changed()))).await.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::Until;
    use crate::host::net::Link;

    #[tokio::test]
    async fn only_the_usual_interface_has_somebody_else_to_watch_its_carrier() {
        let links = [(1, "eth0"), (2, "eth1")].map(|(index, name)| (index, Link::new(name, false, &[])));
        let (_links, links) = watch::channel(Links::from(links));
        let mut lans = ArpBackend::new("eth0", Duration::from_secs(3), Duration::from_secs(5), links).unwrap();
        let vip = |last| Vip::new([192, 0, 2, last].into());
        let default_interface = Announcement::new(Until::Forever);
        let named = Announcement { interface: Interface::Named("eth1".into()), ..default_interface.clone() };
        lans.apply(&[(vip(1), Order::Announce(default_interface)), (vip(2), Order::Announce(named))].into());
        let untold = BTreeMap::from([(vip(2), "no carrier on eth1".to_owned())]);
        assert_eq!(lans.status().map(|told| told.untold), Some(untold));
        lans.apply(&Orders::new());
        assert_eq!(lans.all.keys().map(|name| &**name).collect::<Vec<_>>(), ["eth0"]);
    }
}
