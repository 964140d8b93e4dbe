//! Builds the advertisement backends that the configuration enables.

use std::time::Duration;

use tokio::sync::watch;

use crate::announcer::arp::ArpSettings;
use crate::announcer::metal;
use crate::announcer::{ArpBackend, Backend, BgpBackend, ElasticIpStatuses, TableBackend};
use crate::base::tasks::Tasks;
use crate::base::vip::{Facts, Vip};
use crate::host::net::{self, Addresses, Form, Links};
use crate::protocols::bgp::{RouteSet, SpeakerHandle};
use crate::settings::{Config, Features, RouteKind};

/// Selects the interface and address form. In ARP mode, addresses expire with the lease.
pub(crate) async fn addresses(config: &Config) -> Result<Addresses, net::Error> {
    let lengths = config.prefix_lengths;
    let form = Form { lengths: (lengths.v4, lengths.v6), expires: config.arp.is_some() };

    // Only ARP needs the interface to be in the VIPs' subnet.
    let lan_vips: &[Vip] = if config.arp.is_some() { &config.vips } else { &[] };
    let lan_addresses: Vec<_> = lan_vips.iter().map(|vip| vip.address()).collect();
    let addresses = Addresses::new(config.interface.as_deref(), &lan_addresses).await?;
    Ok(addresses.in_form(form))
}

/// The enabled backends and their outputs.
pub(crate) struct Backends<M> {
    pub(crate) backend: M,
    /// The routes for the BGP speaker.
    pub(crate) routes: watch::Receiver<RouteSet>,
    /// The Elastic IP state, if that backend is enabled.
    pub(crate) moves: Option<watch::Receiver<ElasticIpStatuses>>,
}

/// Starts all enabled backends.
pub(crate) fn all(
    tasks: &mut Tasks,
    config: &Config,
    features: &Features,
    addresses: &Addresses,
    speaker: &SpeakerHandle,
    links: watch::Receiver<Links>,
    facts: watch::Receiver<Facts>,
) -> Result<Backends<impl Backend>, net::Error> {
    tokio::spawn(net::remove_abandoned());
    let (elastic, moves) = config.eip.clone().map(|metal| metal::start(tasks, metal, &config.vips)).unzip();
    let (bgp, routes) = BgpBackend::new(speaker.status());

    let pacer = addresses.pacer().clone();
    pacer.set_rate(features.arp_burst_rate);
    let mut arp = None;
    if let Some(arp_config) = &config.arp {
        let lease = lease_duration(config);
        let settings =
            ArpSettings { interval: arp_config.every, lease, links, relocated: addresses.relocated(), pacer };
        arp = Some(ArpBackend::open(addresses.interface(), settings, facts.clone())?);
    }

    let table = table(tasks, config, addresses, facts)?;
    let backend = ((config.bgp.is_on.then_some(bgp), elastic), (arp, table));
    Ok(Backends { backend, routes, moves })
}

/// How long a previous leader may still answer for an address. Without an election there is none.
fn lease_duration(config: &Config) -> Duration {
    let services_lease = config.services.as_ref().and_then(|services| services.lease.as_ref());
    config.election.as_ref().or(services_lease).map_or(Duration::ZERO, |lease| lease.duration)
}

fn table(
    tasks: &mut Tasks,
    config: &Config,
    addresses: &Addresses,
    facts: watch::Receiver<Facts>,
) -> Result<Option<TableBackend>, net::Error> {
    let Some(wanted) = &config.table else { return Ok(None) };
    let is_local = wanted.kind == RouteKind::Local;
    let table = net::Table { id: wanted.id, protocol: wanted.protocol, is_local };
    let vips: &[Vip] = &config.vips;
    let (table, installer) = TableBackend::new(table, wanted.clean, addresses.reopened()?, vips, facts);
    tasks.spawn("routing table sync", installer.run());
    Ok(Some(table))
}
