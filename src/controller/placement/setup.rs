//! Derives the settings of placement from the configuration.
//!
//! Placement needs the elections, which in turn need the leases that it publishes. It is therefore prepared with the
//! rest of the controller, and started later with [`PlacementSetup::start`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::base::observed::AnnouncerState;
use crate::base::publish::{self, Receiver, Sender};
use crate::base::vip::{Facts, Interface, ObjectName, Peering};
use crate::controller::reconciled::Reconciled;
use crate::controller::{DesiredServices, connections};
use crate::host::net::Links;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::election::groups::Leases;
use crate::ownership::election::store::SharedStore;
use crate::ownership::liveness::{AnnounceMode, Liveness};
use crate::ownership::peering::{watch_peering, watch_silent_sessions};
use crate::ownership::placement::Placements;
use crate::ownership::placement::agent::AgentSettings;
use crate::ownership::placement::choice::Strategy;
use crate::ownership::placement::records::Records;
use crate::ownership::placement::report::{OriginSource, Profile};
use crate::ownership::placement::storage::StorageLimits;
use crate::ownership::session::configured_standby_prepend;
use crate::ownership::stale_routes::{stale_bound, watch_sync};
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::{BgpConfig, Config, Election, LeaseConfig, ServicesConfig};
use crate::wire::bgp::Origin;

/// The channels between placement and the rest of the Service controller.
pub(crate) struct Channels {
    pub(crate) reconciled: Receiver<Reconciled>,
    pub(crate) inventory: Receiver<Option<Arc<Inventory>>>,
    pub(crate) desired: Sender<DesiredServices>,
    pub(crate) placements: Sender<Placements>,
    pub(crate) leases: Sender<Leases>,
    pub(crate) facts: Sender<Facts>,
    pub(crate) announcer: Receiver<AnnouncerState>,
    pub(crate) links: Receiver<Links>,
    pub(crate) peers: Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// Like `peers`, but a route wakes nobody.
    pub(crate) sessions: Receiver<BTreeMap<PeerKey, PeerStatus>>,
    pub(crate) liveness: Liveness,
    pub(crate) connections: connections::Handle,
}

/// Placement before the elections and the health monitor have started.
pub(crate) struct PlacementSetup {
    pub(super) settings: AgentSettings,
    pub(super) services: ServicesConfig,
    /// The parts of the profile that never change.
    pub(super) static_profile: Profile,
    pub(super) peering: Receiver<Option<Peering>>,
    /// Whether this node's routers have just the routes that it currently advertises.
    pub(super) is_synced: Receiver<bool>,
    /// The number of BGP sessions whose hold timer is about to expire.
    pub(super) silent_sessions: Receiver<usize>,
    pub(super) honors_exclude_label: bool,
    /// The address of kube-proxy's health endpoint.
    pub(super) proxy: Option<SocketAddr>,
    /// The prepend count of standby routes, if they are enabled.
    pub(super) standby: Option<u8>,
    /// Reads and writes the member Leases and the plan.
    pub(super) records: Records,
    pub(super) store: SharedStore,
    pub(super) channels: Channels,
}

impl PlacementSetup {
    /// `lease` names the records and gives their timers. `interface` is the default interface.
    pub(crate) fn new(
        config: &Config,
        services: &ServicesConfig,
        lease: &LeaseConfig,
        interface: &str,
        store: SharedStore,
        channels: Channels,
    ) -> Self {
        // Advertisements elect a node only for ARP and NDP, whatever the control plane uses.
        let announce_mode =
            if config.metallb_namespace.is_some() { AnnounceMode::Arp } else { AnnounceMode::of(config) };
        let uses_bgp = config.bgp.is_on && announce_mode != AnnounceMode::Arp;
        let bgp = if uses_bgp { Some(&config.bgp) } else { None };

        let settings = AgentSettings {
            lease: lease.clone(),
            node: config.node_name.clone(),
            // Known once the elections have started.
            instance: String::new(),
            strategy: strategy(config, services),
            fence: bgp.and_then(|bgp| bgp.as_path_fence),
            announce_mode,
            has_holdover: config.services_holdover,
            limits: StorageLimits::DEFAULT,
        };

        Self {
            settings,
            services: services.clone(),
            static_profile: static_profile(services, announce_mode, bgp, config.bgp_origin, interface),
            peering: match bgp {
                Some(_) => watch_peering(config, channels.sessions.clone()),
                None => publish::constant(None),
            },
            is_synced: match bgp {
                Some(_) if config.places_services() => watch_sync(config, channels.peers.clone(), &channels.liveness),
                Some(_) | None => publish::constant(false),
            },
            silent_sessions: watch_silent_sessions(channels.sessions.clone()),
            honors_exclude_label: config.honors_exclude_label,
            proxy: config.kube_proxy_health,
            standby: match bgp {
                Some(bgp) if bgp.standby => Some(configured_standby_prepend(bgp.as_path_fence)),
                Some(_) | None => None,
            },
            records: Records::new(lease, services),
            store,
            channels,
        }
    }

    /// The name of this node's member Lease.
    pub(crate) fn member_lease(&self) -> ObjectName {
        self.records.member(&self.settings.node)
    }
}

/// The parts of the profile that never change. `bgp` is `None` unless placed addresses are advertised by BGP.
fn static_profile(
    services: &ServicesConfig,
    announce_mode: AnnounceMode,
    bgp: Option<&BgpConfig>,
    pinned_origin: Option<Origin>,
    default_interface: &str,
) -> Profile {
    let mut profile = Profile::default();
    // Without ARP, the profile has no default interface.
    if announce_mode.uses_arp() {
        profile.interface = match &services.interface {
            Interface::Named(name) => name.to_string(),
            Interface::Usual | Interface::None => default_interface.to_owned(),
        };
    }
    if let Some(bgp) = bgp {
        profile.asn = Some(bgp.local_as);
        profile.origin = Some(if pinned_origin.is_some() { OriginSource::Setting } else { OriginSource::Plan });
        // How long routers may keep the routes of this node after it has failed.
        profile.stale_seconds = stale_bound(Some(bgp.hold_time)).as_secs();
    }
    profile
}

/// How addresses are distributed over the nodes. `None` if they are not placed.
fn strategy(config: &Config, services: &ServicesConfig) -> Option<Strategy> {
    if !config.places_services() {
        return None;
    }
    match services.election {
        Election::None => None,
        Election::One => Some(Strategy::Pack),
        Election::Each => Some(Strategy::Spread),
    }
}
