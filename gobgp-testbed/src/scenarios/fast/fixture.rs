//! Three nodes with one elected address, and the failover that each row of scenarios 72 checks.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::client::Client;
use crate::events::event;
use crate::heartbeats::{self, Role};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::nodes::{Fault, Nodes};
use crate::outcome::timing;
use crate::parts::tcp_traffic::serve;
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::control::Control;
use crate::site::Site;
use crate::{clock, wait};

/// The bound for an early takeover. The lease timer needs at least 4 s.
pub(super) const EARLY: Duration = Duration::from_millis(2500);
/// A failed leader returns after this time, while its lease would still be valid.
const RETURN: Duration = Duration::from_millis(1500);
/// How long a returned leader is watched. It learns of its successor within a retry period.
const OBSERVATION: Duration = Duration::from_millis(1500);
/// A handover overlaps by 30 ms. The rest is for a busy machine.
pub(super) const HANDOVER: Duration = Duration::from_millis(300);

/// vipcast and a TCP server on each node.
pub(super) struct FailoverFixture {
    pub(super) nodes: Nodes,
    role: Role,
    _servers: Vec<Process>,
}

impl FailoverFixture {
    /// Starts one vipcast per spec, from n1 on.
    pub(super) fn start(site: &mut Site, role: Role, specs: impl IntoIterator<Item = Spec>) -> Result<Self> {
        let mut nodes = Nodes::default();
        for (number, spec) in (1..).zip(specs) {
            nodes.start(site, number, spec)?;
        }
        let _servers = site.lab.nodes.iter().map(|node| serve(node, node.name())).collect::<Result<_>>()?;
        Ok(Self { nodes, role, _servers })
    }

    /// Waits until all nodes are ready and the owner of the client's address has two successors. Returns the owner.
    pub(super) fn wait_ready(&self, site: &Site, client: &Client) -> Result<u8> {
        wait::until("the owner to have two healthy successors", TIMEOUT * 2, || {
            for vipcast in self.nodes.all() {
                vipcast.alive()?;
            }

            let owner = client.owner()?;
            heartbeats::wait_ready(self.nodes.vipcast(owner)?, self.role, 2, Duration::ZERO)?;
            for node in &site.lab.nodes {
                Control::of(node).expect_ready()?;
                if client.is_routed() {
                    let peers = status(node, "/peers")?;
                    let sessions = peers.as_array().with_context(|| format!("{}: {peers}", node.name()))?;
                    let are_up = sessions.iter().all(|peer| peer.text_at("/state") == "Established");
                    ensure!(are_up, "{}: {peers}", node.name());
                }
            }
            Ok(owner)
        })
    }

    /// Waits until exactly one successor has revoked the epoch of `owner` early. Both try, and the coordinator chooses
    /// the next owner independently of the winner. `marks` holds a position in each node's log.
    fn wait_early_revocation(&self, owner: u8, marks: &[u64]) -> Result<()> {
        let revocation = event("early_takeover").field("lease", format!("kube-system/plndr-svcs-lock-member.n{owner}"));
        wait::until(&format!("one successor to revoke the epoch of n{owner}"), TIMEOUT, || {
            let logs = self.nodes.all().zip(marks);
            let lines: Vec<String> =
                logs.flat_map(|(vipcast, mark)| vipcast.logged_since(*mark, &revocation)).collect();
            ensure!(lines.len() == 1, "the nodes logged {lines:#?}");
            Ok(())
        })
    }

    /// Injects a fault on the owner, waits for a successor, heals the fault and checks that traffic does not return.
    pub(super) fn fail_over(&mut self, site: &mut Site, client: &Client, fault: Fault) -> Result<()> {
        let old = self.wait_ready(site, client)?;
        let what = format!("{}, n{old} {fault}", if client.is_routed() { "BGP" } else { "ARP" });
        let marks: Vec<u64> = self.nodes.all().map(|vipcast| vipcast.log().mark()).collect();
        let mark = |number: u8| marks.get(usize::from(number) - 1).copied().context("no such node");

        let from = clock::now();
        self.nodes.inject(site, old, fault)?;
        let (next, moved) = client.wait_other(old, from)?;
        let outage = client.outage(&what, from)?;
        timing!(outage < EARLY, "{what}: the outage lasted {outage:?}");

        // An owner that can still write its lease may hand over instead.
        if matches!(fault, Fault::Killed | Fault::PowerLoss | Fault::CutOff) {
            match self.role {
                Role::Leader => {
                    self.nodes.vipcast(next)?.wait_log_since(mark(next)?, &event("early_takeover"), TIMEOUT)?;
                }
                Role::ServiceOwner => self.wait_early_revocation(old, &marks)?,
            }
        }

        sleep(RETURN.saturating_sub(clock::since(from)));
        self.nodes.heal(site, old, fault)?;
        if fault == Fault::CutOff {
            self.nodes.vipcast(old)?.wait_log_since(mark(old)?, &event("self_fenced"), TIMEOUT)?;
        }
        sleep(OBSERVATION);

        client.owner()?;
        client.expect_none_from(&what, old, moved)?;

        // A leader without its own address may hand over, and so may the next owner of a Service.
        let may_overlap = fault == Fault::AddressLost || self.role == Role::ServiceOwner;
        client.expect_one_responder(&what, from, if may_overlap { HANDOVER } else { Duration::ZERO })?;
        if self.role == Role::Leader {
            client.expect_only(&what, next, moved)?;
        }
        Ok(())
    }
}

/// A part of a node's `vipcast status --json`.
pub(super) fn status(node: &Host, pointer: &str) -> Result<Value> {
    let document: Value = serde_json::from_str(&Control::of(node).run(&["status", "--json"])?.out)?;
    document.pointer(pointer).cloned().with_context(|| format!("no {pointer} in {document:#}"))
}

/// Waits until a field of the `failover` object in a node's status has this value.
pub(super) fn wait_failover(node: &Host, key: &str, expected: impl Into<Value>) -> Result<Value> {
    let expected = expected.into();
    wait::until(&format!("failover.{key} on {} to be {expected}", node.name()), TIMEOUT, || {
        let failover = status(node, "/failover")?;
        ensure!(failover.get(key) == Some(&expected), "{failover}");
        Ok(failover)
    })
}
