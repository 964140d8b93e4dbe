//! Builds the advertisement backends that the configuration enables.

use std::time::Duration;

use crate::arp::{ArpSettings, LanBackend};
use crate::backend::Pair;
use crate::bgp::Overrides;
use crate::elastic_ip::equinix_metal;
use crate::reconciler::BindPolicy;
use crate::{ArpBackend, Backend, BgpBackend, ElasticIpStatuses, TableBackend};
use vipcast_base::provider::ProviderStatuses;
use vipcast_base::vip::{Facts, Vip};
use vipcast_host::net::{self, Addresses, Form, Links};
use vipcast_protocols::bgp::{RouteSet, SpeakerHandle};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::{Config, RouteKind};

/// The interval of periodic announcements if only API objects enable ARP: the default of `vip_arpRate`.
const DEFAULT_ARP_INTERVAL: Duration = Duration::from_secs(3);

/// How the announcer binds addresses.
pub fn bind_policy(config: &Config) -> BindPolicy {
    // A route in the routing table and an Elastic IP outlast the process, so their address must too.
    let has_only_sessions = config.bgp.is_on && config.arp.is_none() && config.table.is_none() && config.eip.is_none();
    let do_routes_expire = has_only_sessions && !config.bgp.hold_time.is_zero();
    BindPolicy {
        expires: config.arp.is_some(),
        route_hold_time: if do_routes_expire { Some(config.bgp.hold_time) } else { None },
        detects_conflicts: config.arp.as_ref().is_some_and(|arp| !arp.take_address),
        binds_services: config.metallb_namespace.is_none(),
    }
}

/// Selects the interface and address form.
pub async fn addresses(config: &Config) -> Result<Addresses, net::Error> {
    let lengths = config.prefix_lengths;
    let form = Form { lengths: (lengths.v4, lengths.v6), uses_arp: config.arp.is_some() };

    // Only ARP needs the interface to be in the VIPs' subnet.
    let lan_vips: &[Vip] = if config.arp.is_some() { &config.vips } else { &[] };
    let lan_addresses: Vec<_> = lan_vips.iter().map(|vip| vip.address()).collect();
    let addresses = Addresses::open(config.interface.as_deref(), &lan_addresses).await?;
    Ok(addresses.in_form(form).succeeding_kube_vip(config.kube_vip_masks.clone()))
}

/// The enabled backends and their outputs.
pub struct Backends<M> {
    /// All enabled backends, combined into one.
    pub backend: M,
    /// The routes for the BGP speaker.
    pub routes: publish::Receiver<RouteSet>,
    /// The Elastic IP state, if that backend is enabled.
    pub moves: Option<publish::Receiver<ElasticIpStatuses>>,
    /// Whether the provider of Elastic IPs lets this node serve.
    pub provider: publish::Receiver<ProviderStatuses>,
}

/// Starts all enabled backends.
pub fn all(
    tasks: &mut Tasks,
    config: &Config,
    addresses: &Addresses,
    speaker: &SpeakerHandle,
    links: publish::Receiver<Links>,
    facts: publish::Receiver<Facts>,
) -> Result<Backends<impl Backend>, net::Error> {
    // Clean up after vipcast processes that have died on this host.
    tokio::spawn(net::remove_abandoned());

    let elastic_ip = config.eip.clone().map(|metal| equinix_metal::start(tasks, metal, &config.vips));
    let (elastic_ip, elastic_ip_statuses, provider) = match elastic_ip {
        Some(handles) => (Some(handles.backend), Some(handles.statuses), handles.provider),
        None => (None, None, publish::constant(ProviderStatuses::default())),
    };

    // MetalLB's objects can advertise an address by BGP or ARP even if the flags enable neither.
    let reads_metallb = config.metallb_namespace.is_some();
    let (bgp, routes) = BgpBackend::new(speaker.status());
    let bgp = bgp.with_overrides(Overrides::of(config));
    let bgp = if config.bgp.is_on {
        Some(bgp)
    } else if reads_metallb {
        Some(bgp.for_routed_claims_only())
    } else {
        None
    };

    let pacer = addresses.pacer().clone();
    pacer.set_rate(config.arp_burst_rate);
    let interval = config.arp.as_ref().map_or(DEFAULT_ARP_INTERVAL, |arp| arp.every);
    let relocated = addresses.relocated();
    let settings = ArpSettings { interval, lease: lease_duration(config), links, relocated, pacer, is_unbound: false };
    let mut arp = None;
    if config.arp.is_some() {
        arp = Some(ArpBackend::open(addresses.interface(), settings.clone(), facts.clone())?);
    }
    let lan = if reads_metallb { Some(LanBackend::new(addresses.interface(), settings, facts.clone())) } else { None };

    let table = start_table(tasks, config, addresses, facts)?;

    // A VIP uses either all backends that the flags enable, or the one for L2Advertisements.
    let enabled_by_flags = Pair::new(Pair::new(bgp, elastic_ip), Pair::new(arp, table));
    Ok(Backends { backend: Pair::disjoint(enabled_by_flags, lan), routes, moves: elastic_ip_statuses, provider })
}

/// How long a previous leader may still answer for an address. Without an election there is none.
fn lease_duration(config: &Config) -> Duration {
    let services_lease = config.services.as_ref().and_then(|services| services.lease.as_ref());
    config.election.as_ref().or(services_lease).map_or(Duration::ZERO, |lease| lease.duration)
}

/// Starts the routing table backend, if it is enabled.
fn start_table(
    tasks: &mut Tasks,
    config: &Config,
    addresses: &Addresses,
    facts: publish::Receiver<Facts>,
) -> Result<Option<TableBackend>, net::Error> {
    let Some(settings) = &config.table else { return Ok(None) };
    let is_local = settings.kind == RouteKind::Local;
    let table = net::Table { id: settings.id, protocol: settings.protocol, is_local };

    let vips: &[Vip] = &config.vips;
    let (table, installer) = TableBackend::new(table, settings.clean, addresses.reopened()?, vips, facts);
    tasks.spawn("routing table sync", installer.run());
    Ok(Some(table))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::testing::config;

    #[test]
    fn the_mode_decides_how_addresses_are_bound() {
        let policy = |config: &Config| {
            let BindPolicy { expires, detects_conflicts, binds_services, .. } = bind_policy(config);
            [expires, detects_conflicts, binds_services]
        };
        assert_eq!(policy(&config(&[], &[])), [false, false, true]);
        assert_eq!(policy(&config(&[("metallbNamespace", "lb")], &[])), [false, false, false]);
        let mut by_arp = config(&[("arp", "true"), ("bgp", "false")], &[]);
        assert_eq!(policy(&by_arp), [true, true, true]);
        by_arp.arp.as_mut().unwrap().take_address = true;
        assert_eq!(policy(&by_arp), [true, false, true]);
    }

    #[test]
    fn a_vip_outlasts_the_hold_time_only_if_sessions_alone_attract_its_traffic() {
        let hold_time = |flags: &[(&str, &str)]| bind_policy(&config(flags, &[])).route_hold_time;
        assert_eq!(hold_time(&[("bgpHoldTimer", "20")]), Some(Duration::from_secs(20)));
        assert_eq!(hold_time(&[("bgpHoldTimer", "0")]), None);
        assert_eq!(hold_time(&[("arp", "true")]), None);
        assert_eq!(hold_time(&[("table", "true"), ("bgp", "false")]), None);
    }

    #[test]
    fn a_previous_leader_is_expected_for_the_lease_of_the_services_if_the_control_plane_has_none() {
        let services =
            config(&[("arp", "true"), ("bgp", "false"), ("controlplane", "false"), ("services", "true")], &[]);
        let lease = services.services.as_ref().unwrap().lease.as_ref().unwrap().duration;
        assert_eq!(lease_duration(&Config { election: None, ..services }), lease);
    }
}
