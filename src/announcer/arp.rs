//! The ARP backend: announces VIPs on the default interface and on interfaces that Services select.
//!
//! ARP has no withdrawal, and the kernel answers for a bound address even if vipcast is dead, so addresses expire with
//! the lease ([`super::reconciler`]). During a handover, an announcement from another host completes the move. At any
//! other time it is a conflict, and the VIP is announced again.
//!
//! Each interface has its own announcer, which is in [`interface`].

mod announcements;
mod cadence;
mod conflict;
mod interface;
mod responders;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;

pub use self::announcements::{Announcements, LinkFault};
use self::interface::{InterfaceKind, LinkAnnouncer, log_socket_failure};
use super::backend::{Backend, Directives};
use vipcast_base::keyed::Set;
use vipcast_base::observed::{Agreement, BackendStatus, CombinedStatus};
use vipcast_base::vip::{Announcement, Facts, Interface, Vip};
use vipcast_host::net::{Links, Pacer};
use vipcast_runtime::publish;

/// The ARP backend, with one announcer per interface.
#[derive(Debug)]
pub(crate) struct ArpBackend {
    default_interface: Arc<str>,
    settings: ArpSettings,
    /// Whether the default interface's announcer exists even without VIPs.
    keeps_default: bool,
    /// The announcers by interface.
    announcers: BTreeMap<Arc<str>, LinkAnnouncer>,
    /// Identifies the control-plane VIPs, which are announced first.
    facts: publish::Receiver<Facts>,
    /// The directives as last applied.
    applied: Directives,
    /// The VIPs whose interface has no announcer, because it could not be created.
    unannounced: BTreeSet<Vip>,
    /// Merges the statuses of the announcers.
    status: CombinedStatus,
}

impl ArpBackend {
    /// Creates the backend with an announcer for the default interface.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(crate) fn open(interface: &str, settings: ArpSettings, facts: publish::Receiver<Facts>) -> io::Result<Self> {
        let announcer = LinkAnnouncer::new(interface, InterfaceKind::Default, settings.clone())?;
        let announcers = BTreeMap::from([(interface.into(), announcer)]);
        Ok(Self { keeps_default: true, announcers, ..Self::on_demand(interface, settings, facts) })
    }

    /// Creates the backend without announcers. It opens no socket before a VIP needs one.
    fn on_demand(interface: &str, settings: ArpSettings, facts: publish::Receiver<Facts>) -> Self {
        Self {
            default_interface: interface.into(),
            settings,
            keeps_default: false,
            announcers: BTreeMap::new(),
            facts,
            applied: Directives::default(),
            unannounced: BTreeSet::new(),
            status: CombinedStatus::new(Agreement::Any),
        }
    }

    /// Creates the announcer for an interface that a Service selects, unless it exists.
    fn add_interface(&mut self, name: &Arc<str>) {
        if self.announcers.contains_key(name) {
            return;
        }
        match LinkAnnouncer::new(name, InterfaceKind::OnDemand, self.settings.clone()) {
            Ok(announcer) => {
                self.announcers.insert(name.clone(), announcer);
            }
            Err(error) => log_socket_failure(name, &error.to_string()),
        }
    }

    fn interfaces_of(&self, announcement: Option<&Announcement>) -> Vec<Arc<str>> {
        let Some(announcement) = announcement else { return Vec::new() };
        let mut interfaces = announcement.via.secondary_interfaces().to_vec();
        match &announcement.interface {
            Interface::Named(name) => interfaces.push(name.clone()),
            // The advertisements allow none of this node's interfaces.
            Interface::None if announcement.via.is_lan() => {}
            Interface::Usual | Interface::None => interfaces.push(self.default_interface.clone()),
        }
        interfaces
    }

    /// Passes the change of one VIP to the announcers of its old and its new interfaces.
    fn update(&mut self, vip: Vip, announcement: Option<&Announcement>, is_service: bool) {
        let interfaces = self.interfaces_of(announcement);
        for previous in self.interfaces_of(self.applied.announcement(&vip)) {
            if !interfaces.contains(&previous)
                && let Some(announcer) = self.announcers.get_mut(&previous)
            {
                announcer.remove(vip);
            }
        }

        let Some(announcement) = announcement else { return };
        for interface in interfaces {
            self.add_interface(&interface);
            if let Some(announcer) = self.announcers.get_mut(&interface) {
                announcer.insert(vip, announcement, is_service);
            } else {
                self.unannounced.insert(vip);
            }
        }
    }

    /// Drops the announcers that have no VIP left, which closes their sockets.
    fn remove_idle_interfaces(&mut self) {
        self.announcers.retain(|name, announcer| {
            let is_permanent = self.keeps_default && *name == self.default_interface;
            is_permanent || !announcer.is_idle()
        });
    }
}

impl Backend for ArpBackend {
    fn apply(&mut self, directives: &Directives) {
        let facts = self.facts.get();
        // The VIPs that have no announcer are retried along with the changes.
        let mut changed = std::mem::take(&mut self.unannounced);
        changed.extend(directives.vips.changed_keys(&self.applied.vips));
        for vip in changed {
            let is_service = !facts.control_plane.has(&vip);
            self.update(vip, directives.announcement(&vip), is_service);
        }
        self.applied = directives.clone();

        for announcer in self.announcers.values_mut() {
            announcer.flush(&directives.deadlines);
        }
        self.remove_idle_interfaces();
    }

    fn status(&mut self) -> Option<BackendStatus> {
        // The last grace period of an interface may have ended since.
        self.remove_idle_interfaces();
        self.status.update(self.announcers.values().map(LinkAnnouncer::status))
    }

    async fn changed(&mut self) -> bool {
        if self.announcers.is_empty() {
            return std::future::pending().await;
        }
        let changes = self.announcers.values_mut().map(|announcer| Box::pin(announcer.changed()));
        let (is_running, ..) = select_all(changes).await;
        is_running
    }
}

/// The settings and inputs that the announcers of all interfaces share.
#[derive(Clone, Debug)]
pub(crate) struct ArpSettings {
    /// The interval of periodic announcements.
    pub(super) interval: Duration,
    /// The lease duration, for which the previous leader's kernel may still answer.
    pub(super) lease: Duration,
    pub(super) links: publish::Receiver<Links>,
    /// The VIPs that are not bound on their interface, so that the kernel may not answer for them.
    pub(super) relocated: publish::Receiver<Set<IpAddr>>,
    /// Whether no VIP is bound at all, so that the process answers for each.
    pub(super) is_unbound: bool,
    /// The packet budget of each interface (`--arpBurstRate`).
    pub(super) pacer: Pacer,
}

impl ArpSettings {
    /// Without relocated VIPs or a limit on bursts.
    #[cfg(test)]
    pub(crate) fn new(interval: Duration, lease: Duration, links: publish::Receiver<Links>) -> Self {
        Self {
            interval,
            lease,
            links,
            relocated: publish::constant(Set::new()),
            is_unbound: false,
            pacer: Pacer::default(),
        }
    }
}

/// The ARP backend for the VIPs that an L2Advertisement covers. They use ARP and NDP alone, whatever the flags enable,
/// so it applies [`Directives::lan`] in place of [`Directives::vips`].
#[derive(Debug)]
pub(super) struct LanBackend(ArpBackend);

impl LanBackend {
    pub(super) fn new(interface: &str, settings: ArpSettings, facts: publish::Receiver<Facts>) -> Self {
        Self(ArpBackend::on_demand(interface, ArpSettings { is_unbound: true, ..settings }, facts))
    }
}

impl Backend for LanBackend {
    fn apply(&mut self, directives: &Directives) {
        let deadlines = directives.deadlines.clone();
        self.0.apply(&Directives { vips: directives.lan.clone(), deadlines, ..Directives::default() });
    }

    fn status(&mut self) -> Option<BackendStatus> {
        self.0.status()
    }

    async fn changed(&mut self) -> bool {
        self.0.changed().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Directive;
    use vipcast_base::time::Until;
    use vipcast_base::vip::Via;
    use vipcast_host::namespace::{exhaust_timers, in_other_thread};
    use vipcast_host::net::Link;
    use vipcast_runtime::captured_log::CapturedLog;

    #[tokio::test]
    async fn carrier_loss_is_reported_only_for_interfaces_without_a_health_check() {
        let links = [(1, "eth0"), (2, "eth1")].map(|(index, name)| (index, Link::new(name, false, &[])));
        let (_links, links) = publish::channel(Links::from(links));
        let settings = ArpSettings::new(Duration::from_secs(3), Duration::from_secs(5), links);
        let (_facts, facts) = publish::channel(Facts::default());
        let mut backend = ArpBackend::open("eth0", settings, facts).unwrap();
        let vip = |last| Vip::new([192, 0, 2, last].into());
        let plain = Announcement::new(Until::Forever);
        let named = Announcement { interface: Interface::Named("eth1".into()), ..plain.clone() };
        let vips = [(vip(1), Directive::Announce(plain.into())), (vip(2), Directive::Announce(named.into()))].into();
        backend.apply(&Directives { vips, ..Directives::default() });
        let errors = [(vip(2), "no carrier on eth1".to_owned())].into();
        assert_eq!(backend.status().map(|status| status.lan_errors), Some(errors));
        backend.apply(&Directives::default());
        assert_eq!(backend.announcers.keys().map(|name| &**name).collect::<Vec<_>>(), ["eth0"]);
    }

    #[tokio::test]
    async fn an_advertisement_that_allows_no_interface_opens_none() {
        let links = publish::constant(Links::from([(1, Link::new("eth0", false, &[]))]));
        let settings = ArpSettings::new(Duration::from_secs(3), Duration::from_secs(5), links);
        let mut backend = LanBackend::new("eth0", settings, publish::constant(Facts::default()));
        let vip = Vip::new([192, 0, 2, 1].into());
        let mut directives = Directives::default();
        directives.put(vip, Some(Directive::Announce(Announcement::new(Until::Forever).into())));
        for (interface, announcers) in [(Interface::Usual, 1), (Interface::None, 0)] {
            let announcement =
                Announcement { interface, via: Via::Lan([].into()), ..Announcement::new(Until::Forever) };
            directives.put(vip, Some(Directive::Announce(announcement.into())));
            backend.apply(&directives);
            // The backends of the flags no longer have it.
            assert_eq!((backend.0.announcers.len(), directives.vips.len()), (announcers, 0));
        }
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn an_announcer_that_cannot_be_created_is_logged_and_tried_again() {
        let log = CapturedLog::start();
        let settings = ArpSettings::new(Duration::ZERO, Duration::ZERO, publish::constant(Links::default()));
        let mut backend = ArpBackend::on_demand("eth0", settings, publish::constant(Facts::default()));
        let announce = Directive::Announce(Announcement::new(Until::Forever).into());
        let directives =
            Directives { vips: [(Vip::new([192, 0, 2, 1].into()), announce)].into(), ..Directives::default() };
        let failures = in_other_thread(|| {
            let log = CapturedLog::start();
            exhaust_timers();
            backend.apply(&directives);
            log.count("lan_socket_failed")
        });
        assert_eq!((failures, backend.announcers.len()), (1, 0));
        backend.apply(&directives);
        assert_eq!((log.count("lan_socket_failed"), backend.announcers.len()), (0, 1));
    }
}
