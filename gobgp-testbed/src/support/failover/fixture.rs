//! The nodes that share an elected address, and the checks that every early takeover must pass.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::client::Client;
use super::status::expect_sessions_established;
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::nodes::{Fault, Nodes};
use crate::parts::tcp_traffic::serve;
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// The bound for an early takeover. The lease timer needs at least 4 s.
pub(crate) const EARLY_TAKEOVER_BOUND: Duration = Duration::from_millis(2500);
/// A failed leader returns after this time, while its lease would still be valid.
const FAULT_DURATION: Duration = Duration::from_millis(1500);
/// How long a returned leader is watched. It learns of its successor within a retry period.
const OBSERVATION: Duration = Duration::from_millis(1500);
/// A handover overlaps by 30 ms. The rest is for a busy machine.
pub(crate) const MAX_HANDOVER_OVERLAP: Duration = Duration::from_millis(300);

/// vipcast and a TCP server on each node.
pub(crate) struct FailoverFixture {
    pub(crate) nodes: Nodes,
    /// The kind of address under test.
    role: Role,
    /// The TCP servers for [`Client::connect`]. They run until the fixture is dropped.
    _servers: Vec<Process>,
}

impl FailoverFixture {
    /// Starts one vipcast per spec, from n1 on.
    pub(crate) fn start(site: &mut Site, role: Role, specs: impl IntoIterator<Item = VipcastSpec>) -> Result<Self> {
        let mut nodes = Nodes::default();
        for (number, spec) in (1..).zip(specs) {
            nodes.start(site, number, spec)?;
        }
        let _servers = site.lab.nodes.iter().map(|node| serve(node, node.name())).collect::<Result<_>>()?;
        Ok(Self { nodes, role, _servers })
    }

    /// Waits until all nodes are ready and the owner of the client's address has two successors. Returns the owner.
    pub(crate) fn wait_ready(&self, site: &Site, client: &Client) -> Result<u8> {
        wait::until("the owner to have two healthy successors", TIMEOUT * 2, || {
            for vipcast in self.nodes.all() {
                vipcast.alive()?;
            }

            let owner = client.wait_owner()?;
            heartbeats::wait_ready(self.nodes.vipcast(owner)?, self.role, MAX_SUCCESSORS, Duration::ZERO)?;
            for node in &site.lab.nodes {
                Control::of(node).expect_ready()?;
                if client.is_routed() {
                    expect_sessions_established(node)?;
                }
            }
            Ok(owner)
        })
    }

    /// Injects a fault on the owner, waits for a successor, heals the fault and checks that traffic does not return.
    pub(crate) fn fail_over(&mut self, site: &mut Site, client: &Client, fault: Fault) -> Result<()> {
        let old_owner = self.wait_ready(site, client)?;
        let mode = if client.is_routed() { "BGP" } else { "ARP" };
        let label = format!("{mode}, n{old_owner} {fault}");
        let marks = LogMarks::capture(&self.nodes);

        // The fault causes an early takeover.
        let from = clock::now();
        self.nodes.inject(site, old_owner, fault)?;
        let takeover = client.wait_takeover(old_owner, from)?;
        client.expect_outage_below(&label, from, EARLY_TAKEOVER_BOUND)?;

        // After the other faults, the owner can still write its lease and may hand over instead.
        if matches!(fault, Fault::Killed | Fault::PowerLoss | Fault::CutOff) {
            match self.role {
                Role::Leader => self.wait_event(takeover.node, &marks, "early_takeover")?,
                Role::ServiceOwner => self.wait_early_revocation(old_owner, &marks)?,
            }
        }

        // The former owner returns, and must not attract traffic.
        sleep(FAULT_DURATION.saturating_sub(clock::since(from)));
        self.nodes.heal(site, old_owner, fault)?;
        if fault == Fault::CutOff {
            self.wait_event(old_owner, &marks, "self_fenced")?;
        }
        sleep(OBSERVATION);

        // Wait for a new reply, so that the checks cover the whole observation.
        client.wait_owner()?;
        client.expect_none_from(&label, old_owner, takeover.at)?;

        // A leader without its own address may hand over, and so may the next owner of a Service.
        let may_hand_over = fault == Fault::AddressLost || self.role == Role::ServiceOwner;
        let max_overlap = if may_hand_over { MAX_HANDOVER_OVERLAP } else { Duration::ZERO };
        client.expect_one_responder(&label, from, max_overlap)?;
        // The next owner of a Service may already have handed it on, but a new leader must keep the VIP.
        if self.role == Role::Leader {
            client.expect_only(&label, takeover.node, takeover.at)?;
        }
        Ok(())
    }

    /// Waits until `node` logs the event `name` after its mark.
    fn wait_event(&self, node: u8, marks: &LogMarks, name: &'static str) -> Result<()> {
        self.nodes.vipcast(node)?.wait_log_since(marks.of(node)?, &event(name), TIMEOUT)?;
        Ok(())
    }

    /// Waits until exactly one successor has revoked the epoch of `owner` early, which ends that node's right to serve
    /// its Services. Both successors try, and the coordinator chooses the next owner independently of the winner.
    fn wait_early_revocation(&self, owner: u8, marks: &LogMarks) -> Result<()> {
        let revocation = event("early_takeover").field("lease", format!("kube-system/plndr-svcs-lock-member.n{owner}"));
        wait::until(&format!("one successor to revoke the epoch of n{owner}"), TIMEOUT, || {
            let mut lines = Vec::new();
            for (&node, &mark) in &marks.by_node {
                lines.extend(self.nodes.vipcast(node)?.logged_since(mark, &revocation));
            }
            ensure!(lines.len() == 1, "the nodes logged {lines:#?}");
            Ok(())
        })
    }
}

/// The end of each node's log before a fault, so that events of an earlier failover do not count.
struct LogMarks {
    by_node: BTreeMap<u8, u64>,
}

impl LogMarks {
    fn capture(nodes: &Nodes) -> Self {
        let marks = nodes.all().map(|vipcast| vipcast.log().mark());
        Self { by_node: (1..).zip(marks).collect() }
    }

    fn of(&self, node: u8) -> Result<u64> {
        self.by_node.get(&node).copied().with_context(|| format!("there is no node {node}"))
    }
}

/// How often the control-plane Lease has changed hands.
pub(crate) fn count_transitions(cluster: &Cluster) -> Result<u64> {
    let lease = cluster.lease()?.context("there is no Lease")?;
    Ok(lease.transitions())
}

/// Asserts that the control-plane Lease has not changed hands since [`count_transitions`] returned `before`.
pub(crate) fn expect_no_transition(cluster: &Cluster, label: &str, before: u64) -> Result<()> {
    let lease = cluster.lease()?.context("there is no Lease")?;
    ensure!(lease.transitions() == before, "{label}: the Lease changed hands: {:#}", lease.0);
    Ok(())
}

/// Runs one failover for each fault, then stops the nodes and the client.
pub(crate) fn run_failovers(
    site: &mut Site,
    mut fixture: FailoverFixture,
    client: Client,
    faults: &[Fault],
) -> Result<()> {
    faults.iter().try_for_each(|fault| fixture.fail_over(site, &client, *fault))
}
