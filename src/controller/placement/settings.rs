//! Derives the settings of placement from the configuration. Performs no I/O.

use std::sync::Arc;

use vipcast_base::peer::longest_hold_time;
use vipcast_base::vip::Interface;
use vipcast_ownership::stale_routes::stale_bound;
use vipcast_ownership_core::liveness::AnnounceMode;
use vipcast_ownership_core::placement::agent::AgentSettings;
use vipcast_ownership_core::placement::choice::Strategy;
use vipcast_ownership_core::placement::report::{OriginSource, Profile};
use vipcast_ownership_core::placement::storage::StorageLimits;
use vipcast_ownership_core::session::{Fences, configured_standby_prepend};
use vipcast_settings::{BgpConfig, Config, Election, LeaseConfig, OriginFence, ServicesConfig};

pub struct PlacementSettings {
    /// Its instance ID is empty, because that is known only once the elections have started.
    pub agent: AgentSettings,
    /// The parts of the profile that never change.
    pub(crate) static_profile: Profile,
    pub(crate) honors_exclude_label: bool,
    /// The prepend count of standby routes, if they are enabled.
    pub(crate) standby: Option<u8>,
    /// The interface of the heartbeats, if the other links for Services are probed.
    pub(crate) heartbeat_interface: Option<Arc<str>>,
}

impl PlacementSettings {
    /// `lease` names the records and gives their timers. `interface` is the default interface.
    pub fn of(config: &Config, services: &ServicesConfig, lease: &LeaseConfig, interface: &str) -> Self {
        let announce_mode = announce_mode(config);
        let bgp = placed_bgp(config);
        let probes_links = announce_mode.uses_arp() && config.heartbeat_interval.is_some();
        Self {
            agent: AgentSettings {
                lease: lease.clone(),
                node: config.node_name.clone(),
                instance: String::new(),
                strategy: strategy(config, services),
                fences: if bgp.is_some() { Fences::of(config) } else { Fences::default() },
                announce_mode,
                has_holdover: config.services_holdover,
                limits: StorageLimits::DEFAULT,
            },
            static_profile: static_profile(services, announce_mode, bgp, config.origin_fence(), interface),
            honors_exclude_label: config.honors_exclude_label,
            heartbeat_interface: if probes_links { Some(interface.into()) } else { None },
            standby: match bgp {
                Some(bgp) if bgp.standby => Some(configured_standby_prepend(bgp.as_path_fence)),
                Some(_) | None => None,
            },
        }
    }
}

fn announce_mode(config: &Config) -> AnnounceMode {
    // Advertisements elect a node only for ARP and NDP, whatever the control plane uses.
    if config.metallb_namespace.is_some() { AnnounceMode::Arp } else { AnnounceMode::of(config) }
}

/// The BGP settings, if placed addresses are advertised by BGP.
pub(super) fn placed_bgp(config: &Config) -> Option<&BgpConfig> {
    let uses_bgp = config.bgp.is_on && announce_mode(config) != AnnounceMode::Arp;
    if uses_bgp { Some(&config.bgp) } else { None }
}

/// The parts of the profile that never change. `bgp` is `None` unless placed addresses are advertised by BGP.
fn static_profile(
    services: &ServicesConfig,
    announce_mode: AnnounceMode,
    bgp: Option<&BgpConfig>,
    origin_fence: OriginFence,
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
        profile.origin = Some(match origin_fence {
            OriginFence::Auto | OriginFence::On { .. } => OriginSource::Plan,
            OriginFence::Off | OriginFence::Pinned(_) => OriginSource::Setting,
        });
        // How long routers may keep the routes of this node after it has failed.
        profile.stale_seconds = stale_bound(Some(longest_hold_time(bgp.hold_time))).as_secs();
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

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::{self as settings, Command, HostFacts, RawConfig, options};

    #[test]
    fn addresses_of_metallb_objects_are_placed_for_arp_whatever_the_flags_select() {
        let switches = ["services", "servicesElection", "bgp", "bgpStandby"].map(|name| (name, "true"));
        let flags = switches.into_iter().chain([("bgppeers", "10.0.0.254:65001")]);
        let raw = RawConfig::new(flags.map(|(name, value)| (options::named(name).unwrap(), value.to_owned())), []);
        let mut config = settings::check(&raw, Command::Manager, &HostFacts::elsewhere(&raw)).unwrap().config;
        let summary = |config: &Config| {
            let services = config.services.as_ref().unwrap();
            let settings = PlacementSettings::of(config, services, services.lease.as_ref().unwrap(), "eth0");
            (settings.static_profile.asn, settings.static_profile.interface, settings.standby.is_some())
        };

        assert_eq!(summary(&config), (Some(config.bgp.local_as), String::new(), true));
        config.metallb_namespace = Some("metallb-system".to_owned());
        assert_eq!(summary(&config), (None, "eth0".to_owned(), false));
    }
}
