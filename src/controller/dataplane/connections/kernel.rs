//! Applies the rules, probes the carriers, and prompts the clients of a carrier that is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::task::{block_in_place, spawn_blocking};

use super::ledger::Routing;
use vipcast_base::time::Instant;
use vipcast_host::net::relay::{Connection, Plan, Probe, Relay, prompt};
use vipcast_host::net::vxlan::Hop;
use vipcast_host::net::{StepError, conntrack};
use vipcast_ownership_core::placement::plan::Node;
use vipcast_runtime::clock::{now, timeout_at};

pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// A carrier is gone after this many probes without a reply. They are counted, so a stall of this process ends nothing.
const MAX_MISSES: u8 = 4;
/// The same at first, when the carrier may still be creating its tunnel.
const MAX_FIRST_MISSES: u8 = 7;
/// How often the state is restored, in case another program has removed it.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
/// A prompt is repeated, because another carrier may notice later. Linux ignores a second one within 0.5 s.
const PROMPT_DELAYS: [Duration; 3] = [Duration::ZERO, Duration::from_millis(550), Duration::from_secs(2)];
/// How long a move waits for [`forget_closed_connections`], which takes longer with a large conntrack table.
const FORGETTING_TIME: Duration = Duration::from_millis(250);

type Carriers = BTreeMap<IpAddr, Vec<Node>>;

#[derive(Debug)]
struct Peer {
    /// `None` while no socket can be opened, as when there is no route to the node.
    probe: Option<Probe>,
    /// How many more probes it may miss.
    credit: u8,
}

#[derive(Debug)]
pub(super) struct Kernel {
    port: u16,
    relay: Option<Relay>,
    /// `None` until the first call has dealt with the state of the previous process.
    plan: Option<Plan>,
    refresh_at: Instant,
    created_at: Instant,
    /// Why the last plan with rules has failed.
    error: Option<StepError>,
    peers: BTreeMap<Hop, Peer>,
    carriers: Carriers,
    prompts: BTreeMap<Instant, Vec<Connection>>,
}

impl Kernel {
    /// `has_tunnel` is set if an earlier process has left one.
    pub(super) fn new(port: u16, has_tunnel: bool) -> Self {
        Self {
            port,
            relay: None,
            plan: if has_tunnel { None } else { Some(Plan::default()) },
            refresh_at: now(),
            created_at: now(),
            error: None,
            peers: BTreeMap::new(),
            carriers: BTreeMap::new(),
            prompts: BTreeMap::new(),
        }
    }

    pub(super) const fn error(&self) -> Option<&StepError> {
        self.error.as_ref()
    }

    /// Whether the current plan has rules that the kernel lacks.
    pub(super) fn has_failed(&self) -> bool {
        self.relay.is_none() && self.plan.as_ref().is_some_and(|plan| !plan.received.is_empty())
    }

    pub(super) fn has_prompts(&self) -> bool {
        !self.prompts.is_empty()
    }

    pub(super) fn silent(&self) -> BTreeSet<Hop> {
        self.peers.iter().filter(|(_, peer)| peer.credit == 0).map(|(hop, _)| *hop).collect()
    }

    /// Evaluates the last probes and sends the next.
    pub(super) fn probe(&mut self) {
        let received = self.plan.iter().flat_map(|plan| &plan.received);
        // The destinations are sorted by family.
        let mut services: Vec<SocketAddr> = received.copied().collect();
        services.dedup_by_key(|service| service.is_ipv4());

        for (hop, peer) in &mut self.peers {
            let has_reply = peer.probe.as_mut().is_some_and(Probe::take_reply);
            peer.credit = if has_reply { MAX_MISSES } else { peer.credit.saturating_sub(1) };
            // The fault may be on this side, where a network manager removes unknown routes.
            if peer.credit == MAX_MISSES / 2 {
                self.refresh_at = now();
            }
            peer.probe = peer.probe.take().or_else(|| Probe::open(*hop).ok());
            // A probe that cannot be sent is missed.
            let _ = peer.probe.as_ref().map(|probe| probe.send(&services));
        }
    }

    /// Makes the kernel follow `routing`. After an exit, the tunnel stays open for `retention`.
    pub(super) async fn apply(&mut self, routing: &Routing, retention: Option<Duration>) -> io::Result<()> {
        self.peers.retain(|hop, _| routing.plan.peers.contains(hop));
        for hop in &routing.plan.peers {
            self.peers.entry(*hop).or_insert(Peer { probe: None, credit: MAX_FIRST_MISSES });
        }

        let previous = self.replace_carriers(routing);
        let bereft = with_other_carriers(&previous, &self.carriers);
        let is_due = !routing.plan.received.is_empty() && now() >= self.refresh_at;
        if is_due || !bereft.is_empty() || self.plan.as_ref() != Some(&routing.plan) {
            // The relay must stay in this task, whose end the exit awaits. It leaves its rules when it is dropped.
            block_in_place(|| self.change(&routing.plan, &bereft));
        }
        if let Some(relay) = &mut self.relay {
            relay.retention = retention;
            forget_closed_connections(&routing.plan, &with_other_carriers(&self.carriers, &previous)).await;
        }

        while let Some(due) = self.prompts.first_entry().filter(|entry| *entry.key() <= now()) {
            let connections = due.remove();
            if let Err(error) = spawn_blocking(move || prompt(&connections)).await? {
                let impact = "clients that only receive are not reset";
                tracing::warn!(event = "connection_reset_failed", "failed to send TCP segments: {error}; {impact}");
            }
        }
        Ok(())
    }

    /// Returns the previous carriers.
    fn replace_carriers(&mut self, routing: &Routing) -> Carriers {
        let previous = std::mem::replace(&mut self.carriers, routing.carriers.clone());
        let nodes_of = |carriers: &Carriers| BTreeSet::from_iter(carriers.values().flatten().cloned());
        let nodes = nodes_of(&self.carriers);
        if nodes != nodes_of(&previous) {
            let nodes = Vec::from_iter(nodes).join(",");
            tracing::info!(
                nodes,
                event = "connections_forwarded",
                "the nodes that open connections go to have changed"
            );
        }
        previous
    }

    /// Blocks.
    fn change(&mut self, plan: &Plan, bereft: &BTreeSet<IpAddr>) {
        let relay = self.relay.take();
        if relay.is_none() && self.error.is_none() {
            self.created_at = now();
        }
        let listed = relay.as_ref().filter(|_| !bereft.is_empty()).map(Relay::connections);
        let mut connections = listed.and_then(Result::ok).unwrap_or_default();
        connections.retain(|connection| bereft.contains(&connection.service.ip()));
        match replace(relay, self.port, plan) {
            Ok(None) => {}
            Ok(relay) => {
                self.relay = relay;
                self.error = None;
            }
            Err(error) => self.error = Some(error),
        }
        self.plan = Some(plan.clone());
        // udev may apply a strict `rp_filter` just after the interface is created, so the first refreshes come sooner.
        self.refresh_at = now() + ((now() - self.created_at) * 2).clamp(PROBE_INTERVAL, REFRESH_INTERVAL);
        if !connections.is_empty() {
            self.prompts.extend(PROMPT_DELAYS.map(|delay| (now() + delay, connections.clone())));
        }
    }
}

/// The addresses that have a carrier in `carriers` which `reference` lacks.
fn with_other_carriers(carriers: &Carriers, reference: &Carriers) -> BTreeSet<IpAddr> {
    let differing = carriers.iter().filter(|(address, nodes)| {
        let known = reference.get(*address).map(Vec::as_slice).unwrap_or_default();
        nodes.iter().any(|node| !known.contains(node))
    });
    differing.map(|(address, _)| *address).collect()
}

/// Conntrack remembers a closed connection for two minutes. Its client may have reused the port on the new carrier of
/// one of these `addresses`, and this node would not pass those segments on.
async fn forget_closed_connections(plan: &Plan, addresses: &BTreeSet<IpAddr>) {
    if addresses.is_empty() {
        return;
    }
    let mut services = plan.received.clone();
    services.retain(|service| addresses.contains(&service.ip()));
    let deletion = spawn_blocking(move || {
        if let Err(error) = conntrack::delete_closed(|destination| services.contains(&destination)) {
            let impact = "connections that reuse the port of a closed one are not kept";
            tracing::warn!(event = "closed_connections_remain", "failed to {error}; {impact}");
        }
    });
    timeout_at(now() + FORGETTING_TIME, deletion).await;
}

/// Applies a plan. After an error nothing remains, so that connections are reset instead of hanging.
fn replace(relay: Option<Relay>, port: u16, plan: &Plan) -> Result<Option<Relay>, StepError> {
    if plan.received.is_empty() {
        relay.map_or_else(Relay::remove_leftovers, Relay::discard);
        return Ok(None);
    }
    let mut relay = relay.map_or_else(|| Relay::claim(port), Ok)?;
    match relay.apply(plan) {
        Ok(()) => Ok(Some(relay)),
        Err(error) => {
            relay.discard();
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dataplane::tests::{ip, isolated};
    use vipcast_host::namespace::{pause_programs, run};
    use vipcast_host::net::relay::NAME;

    const PORT: u16 = 7481;

    fn routing(peers: &[Hop]) -> Routing {
        let received = [SocketAddr::new(ip(80), 80)].into();
        let plan =
            Plan { received, peers: peers.iter().copied().collect(), nodes: [ip(1), ip(2)].into(), ..Plan::default() };
        Routing { plan, ..Routing::default() }
    }

    fn has_tunnel() -> bool {
        run("ip", "link").contains(NAME)
    }

    #[test]
    #[ignore = "needs root"]
    fn the_tunnel_outlasts_the_process_only_with_a_retention_and_until_the_next_needs_none() {
        for retention in [None, Some(Duration::from_secs(3600))] {
            isolated(async {
                let mut kernel = Kernel::new(PORT, false);
                kernel.apply(&routing(&[]), retention).await.unwrap();
                assert!(has_tunnel() && !kernel.has_failed(), "{:?}", kernel.error());
                let no_programs = pause_programs();
                drop((kernel, no_programs));
                let has_tables = || run("nft", "list tables").contains(NAME);
                assert_eq!([has_tunnel(), has_tables()], [retention.is_some(); 2]);

                Kernel::new(PORT, has_tunnel()).apply(&Routing::default(), None).await.unwrap();
                assert_eq!([has_tunnel(), has_tables()], [false; 2]);
            });
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn rules_that_the_kernel_refuses_leave_nothing_behind() {
        isolated(async {
            let _occupant = std::net::UdpSocket::bind(("0.0.0.0", PORT)).unwrap();
            let mut kernel = Kernel::new(PORT, false);
            kernel.apply(&routing(&[]), Some(Duration::from_secs(3600))).await.unwrap();
            assert!(kernel.has_failed() && kernel.error().is_some() && !has_tunnel());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_new_carrier_is_gone_after_seven_probes_without_a_reply() {
        isolated(async {
            run("ip", "link add eth0 up type bridge");
            run("ip", "address add 10.0.0.1/24 dev eth0");
            let hop = Hop { from: ip(1), to: ip(2) };
            let mut kernel = Kernel::new(PORT, false);
            for _ in 0..7 {
                kernel.apply(&routing(&[hop]), None).await.unwrap();
                assert_eq!(kernel.silent(), BTreeSet::new());
                kernel.probe();
            }
            assert_eq!(kernel.silent(), [hop].into());

            kernel.apply(&routing(&[]), None).await.unwrap();
            assert_eq!(kernel.silent(), BTreeSet::new());
        });
    }
}
