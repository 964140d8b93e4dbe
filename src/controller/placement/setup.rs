//! Collects the settings and the channels of placement.
//!
//! Placement needs the elections, which in turn need the leases that it publishes. It is therefore prepared with the
//! rest of the controller, and started later with [`PlacementSetup::start`].

use std::collections::BTreeMap;
use std::sync::Arc;

use super::proxy::DataPlane;
use super::settings::{PlacementSettings, placed_bgp};
use crate::dataplane::connections;
use crate::reconcile::{DesiredServices, Reconciled};
use vipcast_base::findings::Findings;
use vipcast_base::inventory::Inventory;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::{Facts, ObjectName, Peering};
use vipcast_host::net::Links;
use vipcast_ownership::election::groups::Leases;
use vipcast_ownership::election::store::SharedStore;
use vipcast_ownership::liveness::Liveness;
use vipcast_ownership::peering::{watch_peering, watch_silent_sessions};
use vipcast_ownership::placement::Placements;
use vipcast_ownership::placement::records::Records;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::publish::{self, Receiver, Sender};
use vipcast_settings::{Config, LeaseConfig, ServicesConfig};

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
    pub(crate) data_plane: Receiver<DataPlane>,
    pub(crate) findings: Sender<Findings>,
}

/// Placement before the elections and the health monitor have started.
pub struct PlacementSetup {
    pub(super) settings: PlacementSettings,
    pub(super) services: ServicesConfig,
    pub(super) peering: Receiver<Option<Peering>>,
    /// Whether addresses are placed, and advertised by BGP.
    pub(super) places_routes: bool,
    /// The number of BGP sessions whose hold timer is about to expire.
    pub(super) silent_sessions: Receiver<usize>,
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
        let bgp = placed_bgp(config);
        Self {
            settings: PlacementSettings::of(config, services, lease, interface),
            services: services.clone(),
            peering: match bgp {
                Some(_) => watch_peering(config, channels.sessions.clone()),
                None => publish::constant(None),
            },
            places_routes: bgp.is_some() && config.places_services(),
            silent_sessions: watch_silent_sessions(channels.sessions.clone()),
            records: Records::new(lease, services),
            store,
            channels,
        }
    }

    /// The name of this node's member Lease.
    pub(crate) fn member_lease(&self) -> ObjectName {
        self.records.member(&self.settings.agent.node)
    }
}
