//! Starts the announcer and the BGP speaker, which together bind and advertise the VIPs.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use futures::TryFutureExt as _;

use super::Error;
use super::identifier::choose_router_id;
use super::shutdown::SPEAKER_TASK;
use super::summary::log_start;
use vipcast_announcer::backends::{self, Backends};
use vipcast_announcer::bgp::{restart, speaker};
use vipcast_announcer::{Announcer, ElasticIpStatuses};
use vipcast_base::observed::AnnouncerState;
use vipcast_base::provider::ProviderStatuses;
use vipcast_base::time::Until;
use vipcast_base::vip::{Facts, Vip};
use vipcast_host::net::{FailureCount, Links, removals};
use vipcast_protocols::bgp::{Relay, Speaker, SpeakerHandle};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;

/// Handles to the announcer and its backends.
pub(super) struct AnnouncerHandles {
    /// Our BGP Identifier.
    pub(super) router_id: Ipv4Addr,
    /// Where virtual IPs are bound.
    pub(super) interface: String,
    pub(super) speaker: SpeakerHandle,
    /// The host's network interfaces.
    pub(super) links: publish::Receiver<Links>,
    /// Which VIPs are bound and advertised.
    pub(super) state: publish::Receiver<AnnouncerState>,
    /// The state of the Elastic IPs, if they replace BGP.
    pub(super) elastic_ips: Option<publish::Receiver<ElasticIpStatuses>>,
    /// Whether their provider lets this node serve.
    pub(super) provider: publish::Receiver<ProviderStatuses>,
    /// Whether no earlier process left a virtual IP bound.
    pub(super) is_clean: bool,
    /// Until when this node has stopped serving because it lost its heartbeats. It may resume, so unbinding does not
    /// reset connections at once.
    pub(super) fenced: publish::Sender<Option<Until>>,
    /// Counts failed netlink requests, for the status.
    pub(super) netlink_failures: FailureCount,
}

/// Starts the tasks that bind and announce VIPs according to `facts`.
pub(super) async fn start_announcer(
    tasks: &mut Tasks,
    config: &Config,
    vips: &[IpAddr],
    relay: Relay,
    facts: publish::Receiver<Facts>,
) -> Result<AnnouncerHandles, Error> {
    let addresses = backends::addresses(config).await?;
    // Without a default route, interface detection falls back to loopback, where ARP reaches no other host.
    if config.arp.is_some() && config.interface.is_none() && addresses.interface() == "lo" {
        return Err(Error::NoLanInterface);
    }

    // These VIPs are still bound by an earlier process. The announcer adopts or removes them.
    let configured = vips.iter().copied().collect();
    let leftover_addresses = addresses.leftovers(&configured).await?;
    addresses.prepare_expiry(&leftover_addresses).await?;
    let leftover: BTreeSet<Vip> = leftover_addresses.into_iter().map(Vip::new).collect();
    let is_clean = leftover.is_empty();

    let fenced = addresses.fenced();
    let netlink_failures = addresses.failures();
    let router_id = choose_router_id(config, &addresses, vips).await?;
    let interface = addresses.interface().to_owned();
    log_start(config, &interface, router_id);

    let (speaker, handle) = Speaker::with_relay(speaker::settings(config, router_id), relay)?;
    let (links, host_addresses) = speaker::watch_links(tasks).await;
    let Backends { backend, routes, moves: elastic_ips, provider } =
        backends::all(tasks, config, &addresses, &handle, links.clone(), facts.clone())?;
    let policy = backends::bind_policy(config);
    let (announcer, state) = Announcer::new(addresses, leftover, policy, facts.clone(), backend, removals()?);
    let speaker = restart::enable(tasks, speaker, config, &facts, &state, &routes);

    tasks.spawn("announcer", announcer.run());
    tasks.spawn(SPEAKER_TASK, speaker.run(routes, host_addresses).map_err(std::io::Error::other));
    if let Some(lease) = config.election.clone() {
        tasks.spawn("hold time check", speaker::warn_of_long_holds(handle.status(), lease, config));
    }

    Ok(AnnouncerHandles {
        router_id,
        interface,
        speaker: handle,
        links,
        state,
        elastic_ips,
        provider,
        is_clean,
        fenced,
        netlink_failures,
    })
}
