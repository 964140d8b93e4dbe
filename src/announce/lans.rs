//! The ARP backend: announces VIPs on the default interface and on interfaces that Services select.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use tokio::sync::watch;

use super::arp::Arp;
use super::medium::{Medium, Order, Orders, Told};
use crate::net::Links;
use crate::vip::{Announcement, Interface};

/// The ARP backend, with one announcer per interface.
#[derive(Debug)]
pub struct Lans {
    usual: Arc<str>,
    /// The interval of periodic announcements.
    every: Duration,
    /// The lease duration.
    lease: Duration,
    links: watch::Receiver<Links>,
    /// The announcers by interface. The default interface's is never removed.
    all: BTreeMap<Arc<str>, Arp>,
    relocated: watch::Receiver<BTreeSet<IpAddr>>,
}

impl Lans {
    /// Creates the backend with an announcer for the default interface.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub fn new(usual: &str, every: Duration, lease: Duration, links: watch::Receiver<Links>) -> io::Result<Self> {
        let first = Arp::new(usual, true, every, lease, links.clone())?;
        let usual: Arc<str> = usual.into();
        let relocated = watch::channel(BTreeSet::new()).1;
        Ok(Self { all: [(usual.clone(), first)].into(), usual, every, lease, links, relocated })
    }

    /// Answers Neighbor Solicitations for these VIPs, which are bound on `lo`.
    pub(crate) fn with_relocated(self, relocated: watch::Receiver<BTreeSet<IpAddr>>) -> Self {
        Self { relocated, ..self }
    }

    /// The interface on which a VIP is announced.
    fn name(&self, order: &Order) -> Arc<str> {
        match order {
            Order::Announce(Announcement { interface: Interface::Named(name), .. }) => name.clone(),
            Order::Announce(_) | Order::KeepLeftover | Order::HandsOff => self.usual.clone(),
        }
    }
}

impl Medium for Lans {
    fn tell(&mut self, orders: &Orders) {
        let mut by_name: BTreeMap<Arc<str>, Orders> = BTreeMap::new();
        for (vip, order) in orders {
            by_name.entry(self.name(order)).or_default().insert(*vip, order.clone());
        }
        for name in by_name.keys().filter(|name| !self.all.contains_key(*name)).cloned().collect::<Vec<_>>() {
            match Arp::new(&name, false, self.every, self.lease, self.links.clone()) {
                Ok(arp) => drop(self.all.insert(name, arp)),
                Err(error) => {
                    tracing::warn!(interface = %name, reason = %error, event = "lan_socket_failed", "ARP/NDP socket failed; retrying")
                }
            }
        }
        for (name, arp) in &mut self.all {
            arp.tell(&by_name.remove(name).unwrap_or_default());
            arp.set_relocated(&self.relocated.borrow());
        }
        self.all.retain(|name, arp| *name == self.usual || !arp.is_idle());
    }

    fn told(&mut self) -> Option<Told> {
        let mut all = Told::default();
        for told in self.all.values_mut().filter_map(Medium::told) {
            all.outstanding.extend(told.outstanding);
            all.out.extend(told.out);
            all.heard.extend(told.heard);
            all.audience.extend(told.audience);
            all.untold.extend(told.untold);
            all.remarks.extend(told.remarks);
        }
        Some(all)
    }

    async fn changed(&mut self) -> bool {
        select_all(self.all.values_mut().map(|arp| Box::pin(arp.changed()))).await.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::Link;
    use crate::time::Until;
    use crate::vip::Vip;

    #[tokio::test]
    async fn only_the_usual_interface_has_somebody_else_to_watch_its_carrier() {
        let links = [(1, "eth0"), (2, "eth1")].map(|(index, name)| (index, Link::new(name, false, &[])));
        let (_links, links) = watch::channel(Links::from(links));
        let mut lans = Lans::new("eth0", Duration::from_secs(3), Duration::from_secs(5), links).unwrap();
        let vip = |last| Vip::new([192, 0, 2, last].into());
        let usual = Announcement::new(Until::Forever);
        let named = Announcement { interface: Interface::Named("eth1".into()), ..usual.clone() };
        lans.tell(&[(vip(1), Order::Announce(usual)), (vip(2), Order::Announce(named))].into());
        let untold = BTreeMap::from([(vip(2), "no carrier on eth1".to_owned())]);
        assert_eq!(lans.told().map(|told| told.untold), Some(untold));
        lans.tell(&Orders::new());
        assert_eq!(lans.all.keys().map(|name| &**name).collect::<Vec<_>>(), ["eth0"]);
    }
}
