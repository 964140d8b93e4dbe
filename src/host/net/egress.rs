//! The kernel state that gives the connections of pods a Service's address as their source.
//!
//! ```text
//! pod on the owner ─────────────────────────────────────────► SNAT ─► server
//! pod elsewhere ─► mark ─► policy rule ─► tunnel ─► owner ──► SNAT ─► server
//! ```
//!
//! The table with these rules disappears with the process. A second table, the guard, outlives it for a short time, so
//! that a restart does not let forwarded pods leave with their node's address.
//!
//! The *owner* is the node that has the Service's address. A pod on another node is *forwarded*: its packets reach the
//! owner through the tunnel. A [`Plan`] describes all of this for one node, and [`Egress`] applies it.

mod plan;
mod policy_rules;
mod tunnel;

use std::collections::BTreeMap;
use std::io;
use std::net::UdpSocket;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use self::tunnel::Tunnel;
use super::step::StepError;
use super::{Firewall, MarkMask, conntrack};

pub use super::vxlan::Hop;
pub use plan::{Peer, Plan, Policy, Route};
pub(super) use tunnel::ADDRESS as TUNNEL_ADDRESS;

/// The name of the tunnel interface, of the guard table, and of the socket that reserves them.
pub(super) const NAME: &str = "vipcast-egress";
/// How long the guard stays in force after its last update.
pub(super) const GUARD_LIFETIME: Duration = Duration::from_secs(60);
/// How long the kernel remembers a node whose tunnel packet has arrived.
pub(super) const SENDER_LIFETIME: Duration = Duration::from_secs(3);
/// The payload of a probe. It is not a VXLAN header, so the receiver discards it after its firewall has accepted it.
const PROBE: &[u8] = b"\0vipcast tunnel probe";
/// How often [`Egress::apply`] must run while the plan has a tunnel, so that the guard does not expire.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(15);

/// What the kernel needs for the nftables rules, as shown in errors.
const NFTABLES: &str = "to be Linux 5.12 or later, with the modules nf_tables, nft_ct, nft_nat, nft_chain_nat and, for \
                        IPVS, nft_fib_inet";

/// This process's part of the kernel state. All methods block.
#[derive(Debug)]
pub struct Egress {
    mask: MarkMask,
    /// `None` while the plan is empty.
    table: Option<InstalledTable>,
    /// `None` unless the plan has a tunnel and this process has reserved it.
    forwarding: Option<Forwarding>,
    /// The plan for which stale conntrack entries were last deleted.
    conntrack_plan: Plan,
}

/// The nftables table and what it was built from.
#[derive(Debug)]
struct InstalledTable {
    firewall: Firewall,
    plan: Plan,
    tunnel_mtu: u16,
}

/// The guard and the tunnel, which only one process on a host can have.
#[derive(Debug)]
struct Forwarding {
    tunnel: Tunnel,
    /// An abstract Unix socket, which disappears with the process.
    _claim: UnixDatagram,
}

/// The result of applying a plan.
#[derive(Debug, Default)]
pub struct Applied {
    pub errors: Vec<StepError>,
    /// The number of deleted conntrack entries.
    pub flushed: usize,
}

impl Egress {
    pub fn new(mask: MarkMask) -> Self {
        Self { mask, table: None, forwarding: None, conntrack_plan: Plan::default() }
    }

    /// Makes the kernel state match `plan`. Pods on the owner are translated even if the tunnel fails.
    pub fn apply(&mut self, plan: &Plan) -> Applied {
        let mut applied = Applied::default();
        if let Err(error) = self.apply_forwarding(plan) {
            applied.errors.push(error);
        }

        // If another process has the tunnel, only the local pods can be served.
        let lacks_tunnel = plan.tunnel_port.is_some() && self.forwarding.is_none();
        let plan = if lacks_tunnel { &plan.without_tunnel() } else { plan };
        if let Err(error) = self.apply_nat(plan) {
            // The previous rules are still in force, so their conntrack entries stay.
            applied.errors.push(nftables_error(error));
            return applied;
        }

        match self.flush_conntrack(plan) {
            Ok(count) => applied.flushed = count,
            Err(error) => applied.errors.push(error),
        }
        applied
    }

    /// Probes the tunnel, and returns for each node whether its packets have recently passed this node's firewall.
    ///
    /// An owner probes only the nodes whose packets it receives, so its probes confirm both directions.
    pub fn probe(&self, peers: &BTreeMap<String, Peer>) -> BTreeMap<String, bool> {
        let mut results = BTreeMap::new();
        for (node, peer) in peers {
            let result = self.probe_peer(peer);
            if let Err(error) = &result {
                tracing::debug!(node, event = "egress_probe_failed", "failed to probe the egress tunnel: {error}");
            }
            results.insert(node.clone(), result.unwrap_or(false));
        }
        results
    }

    /// Whether the rules that record tunnel packets are installed. Without them, every peer is silent.
    pub fn can_probe(&self) -> bool {
        self.table.as_ref().is_some_and(|table| table.plan.tunnel_port.is_some())
    }

    fn probe_peer(&self, peer: &Peer) -> io::Result<bool> {
        let Some(InstalledTable { firewall, plan, .. }) = &self.table else { return Ok(false) };
        let Some(port) = plan.tunnel_port else { return Ok(false) };
        let is_receiving = firewall.has_tunnel_sender(&peer.addresses)?;
        if peer.is_owner || is_receiving {
            // A stateful firewall judges a new source port afresh, as it does for each tunnelled connection.
            UdpSocket::bind((peer.hop.from, 0))?.send_to(PROBE, (peer.hop.to, port))?;
        }
        Ok(is_receiving)
    }

    /// Tests whether the kernel would accept the rules, without installing any.
    pub fn check() -> Result<(), StepError> {
        Firewall::check_egress().map_err(nftables_error)
    }

    /// Removes the tunnel and the guard of an earlier process, unless a running process uses them.
    pub fn remove_leftovers() -> Result<(), StepError> {
        let Ok(mut forwarding) = Forwarding::claim() else { return Ok(()) };
        forwarding.remove()
    }

    /// Removes kube-vip's egress tables, which outlive it. Their names include its `instance` name, if it had one.
    pub fn remove_kube_vip_tables(instance: Option<&str>) -> Result<(), StepError> {
        let prefix = instance.map_or_else(|| "kube_vip".to_owned(), |instance| format!("kube_vip_{instance}"));
        Firewall::remove_kube_vip_tables(&prefix).map_err(StepError::of("remove kube-vip's nftables tables", NFTABLES))
    }

    /// Installs or removes the guard and the tunnel. The guard comes first, because it keeps the tunnel closed until
    /// the translating table admits packets.
    fn apply_forwarding(&mut self, plan: &Plan) -> Result<(), StepError> {
        let Some(port) = plan.tunnel_port else {
            if let Some(forwarding) = &mut self.forwarding {
                forwarding.remove()?;
            }
            // Only now, so that the next attempt repeats a removal that failed.
            self.forwarding = None;
            return Ok(());
        };

        let forwarding = match self.forwarding.take() {
            Some(forwarding) => forwarding,
            None => {
                let step = format!("reserve the interface {NAME}, which only one vipcast on a node can use");
                Forwarding::claim().map_err(StepError::of(step, "Unix sockets"))?
            }
        };
        let forwarding = self.forwarding.insert(forwarding);
        Firewall::guard_egress(plan, self.mask).map_err(nftables_error)?;
        forwarding.tunnel.synchronize(plan, port, self.mask)
    }

    /// Installs, updates or removes the translating table.
    fn apply_nat(&mut self, plan: &Plan) -> io::Result<()> {
        let mtu = self.forwarding.as_ref().map_or(tunnel::MIN_MTU, |forwarding| forwarding.tunnel.mtu());
        if plan.is_empty() {
            // Dropping the firewall removes its table.
            self.table = None;
            return Ok(());
        }

        match &mut self.table {
            Some(table) if table.plan == *plan && table.tunnel_mtu == mtu => {}
            Some(table) => {
                table.firewall.translate_egress(plan, self.mask, mtu)?;
                table.plan = plan.clone();
                table.tunnel_mtu = mtu;
            }
            None => {
                let mut firewall = Firewall::new()?;
                firewall.translate_egress(plan, self.mask, mtu)?;
                self.table = Some(InstalledTable { firewall, plan: plan.clone(), tunnel_mtu: mtu });
            }
        }
        Ok(())
    }

    /// Deletes the conntrack entries that contradict `plan`, and returns their number. NAT applies only to the first
    /// packet of a connection, so existing entries would keep their source address.
    fn flush_conntrack(&mut self, plan: &Plan) -> Result<usize, StepError> {
        let mut count = 0;
        if self.conntrack_plan.policies != plan.policies {
            count = conntrack::delete(|flow| plan.is_stale(&self.conntrack_plan, flow))?;
        }
        self.conntrack_plan.clone_from(plan);
        Ok(count)
    }
}

impl Forwarding {
    /// Reserves the guard and the tunnel. Fails if another process on this host has them.
    fn claim() -> io::Result<Self> {
        let name = SocketAddr::from_abstract_name(NAME)?;
        Ok(Self { _claim: UnixDatagram::bind_addr(&name)?, tunnel: Tunnel::default() })
    }

    fn remove(&mut self) -> Result<(), StepError> {
        self.tunnel.remove()?;
        match Firewall::remove_egress_guard() {
            // A kernel without nftables has no guard.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EPROTONOSUPPORT)) => Ok(()),
            result => result.map_err(StepError::of(format!("remove the nftables table {NAME}"), NFTABLES)),
        }
    }
}

impl Drop for Egress {
    /// Leaves the guard for the next process.
    fn drop(&mut self) {
        let Some(forwarding) = &mut self.forwarding else { return };
        if let Err(error) = forwarding.tunnel.remove() {
            tracing::warn!(event = "egress_cleanup_failed", "failed to {error}");
        }
    }
}

fn nftables_error(source: io::Error) -> StepError {
    StepError::of("install the nftables rules for egress", NFTABLES)(source)
}

#[cfg(test)]
mod tests;
