//! Keeps the open TCP connections of a Service through a planned move. See docs/design/connections.md.
//!
//! A *carrier* of an address is a node that may have connections to it: a previous owner or, with ECMP, a node that
//! advertises it. [`ledger`] derives the carriers and the kernel's rules, [`records`] shares them between the nodes, and
//! [`task`] does the I/O. None of them takes part in deciding who owns an address.

mod kernel;
mod ledger;
mod records;
mod task;

use std::net::IpAddr;
use std::time::Duration;

pub(super) use self::task::Inputs;
use super::reconciled::Reconciled;
use crate::base::clock::{now, timeout_at};
use crate::base::findings::{Code, Finding, Kind, Publisher};
use crate::base::keyed::Map;
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::time::Instant;
use crate::base::vip::Vip;
use crate::host::net::relay::Relay;
use crate::ownership::placement::plan::{Entry, Plan};
use crate::ownership::placement::report::{Impairment, Profile};

/// How long placement waits for the rules. After that, the address moves and its connections are reset.
const PREPARATION_TIMEOUT: Duration = Duration::from_secs(1);
/// The kernel is checked after the first addresses are up, because that may load modules.
const CHECK_DELAY: Duration = Duration::from_secs(3);
const UNSUPPORTED: Code = Code::new("connections_unsupported");

/// Tests whether the kernel can keep connections. Blocks.
pub(crate) fn check_kernel() -> Option<Finding> {
    let error = Relay::check().err()?;
    let cause = format!("a move resets open connections, because vipcast cannot {error}");
    let remedy = "install what is missing and restart vipcast, or set --servicesKeepConnections 0";
    Some(Finding::warning(UNSUPPORTED, Kind::Other.named("kernel"), cause, remedy))
}

/// Publishes the result of [`check_kernel`].
pub(super) async fn report_kernel(mut findings: Publisher) {
    tokio::time::sleep(CHECK_DELAY).await;
    findings.set(tokio::task::spawn_blocking(check_kernel).await.into_iter().flatten().collect());
}

/// What placement tells the task.
#[derive(Clone, Debug, Default)]
struct Moves {
    /// Increases whenever placement waits. The task reports the last value that it has acted on.
    serial: u64,
    entries: Map<IpAddr, Entry>,
    /// This node's health and links when the plan last changed.
    profile: Profile,
    /// Whether the process has stopped serving and is about to exit.
    is_exiting: bool,
}

impl Moves {
    /// Whether `node` gives an address up because it cannot reach the clients. Their connections would hang there.
    fn is_cut_off(&self, node: &str, address: IpAddr, announcer: &AnnouncerState) -> bool {
        let is_yielding = self.entries.get(&address).and_then(Entry::yielding).is_some_and(|from| **from == *node);
        let Profile { impairments, links, .. } = &self.profile;
        let lacks_carrier = links.iter().any(|link| link.contains(address) && !link.has_carrier);
        let has_lan_error = announcer.backend.lan_errors.contains_key(&Vip::new(address));
        is_yielding && (impairments.contains(&Impairment::Disconnected) || lacks_carrier || has_lan_error)
    }
}

/// Lets placement wait until this node has its rules. Conntrack would adopt a segment that arrives before them, and a
/// pod would reset the connection.
#[derive(Debug)]
pub(crate) struct Handle {
    node: String,
    moves: publish::Sender<Moves>,
    applied: publish::Receiver<u64>,
    /// The end of the current wait.
    deadline: Option<Instant>,
    has_seen_services: bool,
}

impl Handle {
    pub(super) fn start(tasks: &mut Tasks, inputs: Inputs) -> Self {
        let (moves, moves_rx) = publish::channel(Moves::default());
        let (applied_tx, applied) = publish::channel(0);
        let node = inputs.node.clone();
        // Without the task, each wait ends at once.
        if inputs.config.port != 0 {
            task::spawn(tasks, inputs, moves_rx, applied_tx);
        } else {
            tokio::task::spawn_blocking(Relay::remove_leftovers);
        }
        Self { node, moves, applied, deadline: None, has_seen_services: false }
    }

    /// Passes the plan on. Starts a wait if an address begins to move from or to this node.
    pub(super) fn follow(&mut self, plan: Option<&Plan>, profile: Option<&Profile>) {
        let Some(plan) = plan else { return };
        let previous = self.moves.get();
        let mut changes = plan.entries.changes_since(&previous.entries).peekable();
        if changes.peek().is_none() {
            return;
        }
        let moves_here = |entry: &Entry| entry.yielding().is_some() && entry.nodes().any(|node| **node == *self.node);
        let is_involved =
            changes.any(|change| change.new.is_some_and(moves_here) && !change.old.is_some_and(moves_here));
        let profile = profile.cloned().unwrap_or_default();
        self.send(Moves { entries: plan.entries.clone(), profile, ..Moves::clone(&previous) }, is_involved);
    }

    /// Starts a wait at the first list of Services, if this node joins others that keep connections under ECMP.
    pub(super) fn join(&mut self, reconciled: &Reconciled) {
        if self.has_seen_services || reconciled.desired.is_incomplete {
            return;
        }
        self.has_seen_services = true;
        let is_joining = reconciled.desired.verdicts.values().any(|verdict| task::is_kept_under_ecmp(verdict));
        self.send(Moves::clone(&self.moves.get()), is_joining);
    }

    /// Starts a wait until the other nodes know which connections this one still has.
    pub(super) fn exit(&mut self) {
        let moves = Moves::clone(&self.moves.get());
        if !moves.is_exiting {
            self.send(Moves { is_exiting: true, ..moves }, true);
        }
    }

    fn send(&mut self, mut moves: Moves, starts_wait: bool) {
        if starts_wait {
            moves.serial += 1;
            self.deadline.get_or_insert(now() + PREPARATION_TIMEOUT);
        }
        self.moves.send(moves);
    }

    pub(super) const fn is_waiting(&self) -> bool {
        self.deadline.is_some()
    }

    /// Completes when the current wait ends. Cancel-safe.
    pub(super) async fn wait(&mut self) {
        let Some(deadline) = self.deadline else { return std::future::pending().await };
        let serial = self.moves.get().serial;
        timeout_at(deadline, self.applied.wait_for(|applied| *applied == serial)).await;
        self.deadline = None;
    }
}
