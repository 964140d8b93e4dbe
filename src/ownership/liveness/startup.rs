//! Starts the failure detector's thread, and the task that finds the addresses for it.

use std::time::Duration;

use super::client::Liveness;
use super::path::{PathFinder, PeerStatuses};
use super::thread::{self, Channels, HeartbeatSettings};
use vipcast_base::time::Until;
use vipcast_host::net::Links;
use vipcast_ownership_core::liveness::announce_mode::AnnounceMode;
use vipcast_runtime::publish::{Receiver, Sender};
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;

/// Starts the failure detector, unless it is off or nothing is elected. `interface` carries the VIPs. `fenced` receives
/// the time until which this node has had to stop using a lease, because no successor acknowledged its heartbeats.
pub fn start(
    tasks: &mut Tasks,
    config: &Config,
    interface: &str,
    links: Receiver<Links>,
    peers: Receiver<PeerStatuses>,
    fenced: Sender<Option<Until>>,
) -> Liveness {
    let interval = heartbeat_interval(config);
    let problem = interval.err().unwrap_or("starting");
    let (liveness, ends) = Liveness::new(problem, fenced);
    let Ok(interval) = interval else { return liveness };

    let finder = PathFinder::new(config, interface, links, peers);
    let path = Sender::new(finder.find(None));
    let node = config.node_name.to_lowercase();
    let settings = HeartbeatSettings { node, port: config.heartbeat_port, api_port: config.api_port, interval };
    let channels = Channels { path: path.subscribe(), interests: ends.interests, evidence: ends.evidence };
    tasks.spawn("heartbeats", thread::run(settings, channels));
    tokio::spawn(finder.run(path, liveness.clone()));
    liveness
}

/// The heartbeat interval, or why there are no heartbeats.
fn heartbeat_interval(config: &Config) -> Result<Duration, &'static str> {
    let interval = config.heartbeat_interval.ok_or("heartbeats are off (--heartbeatInterval 0)")?;
    let has_services_lease = config.services.as_ref().is_some_and(|services| services.lease.is_some());
    if config.election.is_none() && !has_services_lease {
        return Err("there is no election");
    }
    if !AnnounceMode::of(config).uses_arp() && !config.bgp.is_on {
        return Err("heartbeats require --arp or --bgp");
    }
    Ok(interval)
}
