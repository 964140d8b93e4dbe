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

pub(crate) use self::task::Inputs;
use crate::reconcile::Reconciled;
use vipcast_base::findings::{Code, Finding, Kind};
use vipcast_base::keyed::Map;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::Vip;
use vipcast_host::net::relay::Relay;
use vipcast_ownership_core::placement::plan::{Entry, Plan};
use vipcast_ownership_core::placement::report::{Impairment, Profile};
use vipcast_runtime::clock::{now, timeout_at};
use vipcast_runtime::publish;
use vipcast_runtime::publisher::Publisher;
use vipcast_runtime::tasks::Tasks;

/// How long placement waits for the rules. After that, the address moves and its connections are reset.
const PREPARATION_TIMEOUT: Duration = Duration::from_secs(1);
/// The kernel is checked after the first addresses are up, because that may load modules.
const CHECK_DELAY: Duration = Duration::from_secs(3);
const UNSUPPORTED: Code = Code::new("connections_unsupported");

/// Tests whether the kernel can keep connections. Blocks.
pub fn check_kernel() -> Option<Finding> {
    let error = Relay::check().err()?;
    let cause = format!("a move resets open connections, because vipcast cannot {error}");
    let remedy = "install what is missing and restart vipcast, or set --servicesKeepConnections 0";
    Some(Finding::warning(UNSUPPORTED, Kind::Other.named("kernel"), cause, remedy))
}

/// Publishes the result of [`check_kernel`].
pub(crate) async fn report_kernel(mut findings: Publisher) {
    tokio::time::sleep(CHECK_DELAY).await;
    findings.set(tokio::task::spawn_blocking(check_kernel).await.into_iter().flatten().collect());
}

/// What placement tells the task.
#[derive(Clone, Debug, Default)]
struct Moves {
    /// Increases whenever placement waits. The task reports the last value that it has acted on.
    serial: u64,
    entries: Map<IpAddr, Entry>,
    /// This node's health and links.
    profile: Profile,
    lifecycle: Lifecycle,
}

/// How far the process has come with its shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Lifecycle {
    #[default]
    Running,
    /// It hands its addresses over and closes its sessions.
    Stopping,
    /// It has stopped serving.
    Exiting,
}

impl Moves {
    fn is_exiting(&self) -> bool {
        self.lifecycle == Lifecycle::Exiting
    }

    /// Whether `node` has lost the address's link, or gives the address up because of a fault. Nothing then shows that
    /// its connections are alive.
    fn has_fault(&self, node: &str, address: IpAddr, announcer: &AnnouncerState) -> bool {
        let lacks_carrier = self.profile.links.iter().any(|link| link.contains(address) && !link.has_carrier);
        let is_yielding = self.entries.get(&address).and_then(Entry::yielding).is_some_and(|from| **from == *node);
        let has_lan_error = announcer.backend.lan_errors.contains_key(&Vip::new(address));
        lacks_carrier || (is_yielding && (self.is_impaired() || has_lan_error))
    }

    /// Whether this node's health has a fault.
    fn is_impaired(&self) -> bool {
        self.profile.impairments.iter().copied().any(is_fault)
    }
}

/// Whether an impairment is a fault, and not an operator's request.
const fn is_fault(impairment: Impairment) -> bool {
    match impairment {
        Impairment::NoProxy | Impairment::NotReady | Impairment::Failed | Impairment::Disconnected => true,
        Impairment::Excluded | Impairment::Drained | Impairment::Leaving => false,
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
    pub(crate) fn start(tasks: &mut Tasks, inputs: Inputs) -> Self {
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
    pub(crate) fn follow(&mut self, plan: Option<&Plan>, profile: Option<&Profile>) {
        let previous = self.moves.get();
        // With ECMP there is no plan, but the profile counts.
        let entries = plan.map_or(&previous.entries, |plan| &plan.entries);
        let mut changes = entries.changes_since(&previous.entries).peekable();
        let is_same_profile = profile.is_none_or(|profile| *profile == previous.profile);
        if changes.peek().is_none() && is_same_profile {
            return;
        }
        let moves_here = |entry: &Entry| entry.yielding().is_some() && entry.nodes().any(|node| **node == *self.node);
        let is_involved =
            changes.any(|change| change.new.is_some_and(moves_here) && !change.old.is_some_and(moves_here));
        let profile = profile.cloned().unwrap_or_default();
        self.send(Moves { entries: entries.clone(), profile, ..Moves::clone(&previous) }, is_involved);
    }

    /// Starts a wait at the first list of Services, if this node joins others that keep connections under ECMP.
    pub(crate) fn join(&mut self, reconciled: &Reconciled) {
        if self.has_seen_services || reconciled.desired.is_incomplete {
            return;
        }
        self.has_seen_services = true;
        let is_joining = reconciled.desired.verdicts.values().any(|verdict| task::is_kept_under_ecmp(verdict));
        self.send(Moves::clone(&self.moves.get()), is_joining);
    }

    /// Notes that the end of the BGP sessions is no fault from now on.
    pub(crate) fn stop(&mut self) {
        self.enter(Lifecycle::Stopping);
    }

    /// Starts a wait until the other nodes know which connections this one still has.
    pub(crate) fn exit(&mut self) {
        self.enter(Lifecycle::Exiting);
    }

    fn enter(&mut self, lifecycle: Lifecycle) {
        let moves = self.moves.get();
        if moves.lifecycle < lifecycle {
            self.send(Moves { lifecycle, ..Moves::clone(&moves) }, lifecycle == Lifecycle::Exiting);
        }
    }

    fn send(&mut self, mut moves: Moves, starts_wait: bool) {
        if starts_wait {
            moves.serial += 1;
            self.deadline.get_or_insert(now() + PREPARATION_TIMEOUT);
        }
        self.moves.send(moves);
    }

    pub(crate) const fn is_waiting(&self) -> bool {
        self.deadline.is_some()
    }

    /// Completes when the current wait ends. Cancel-safe.
    pub(crate) async fn wait(&mut self) {
        let Some(deadline) = self.deadline else { return std::future::pending().await };
        let serial = self.moves.get().serial;
        timeout_at(deadline, self.applied.wait_for(|applied| *applied == serial)).await;
        self.deadline = None;
    }
}

#[cfg(test)]
mod tests {
    use futures::future::poll_immediate;

    use super::*;
    use vipcast_base::vip::FenceAttributes;
    use vipcast_host::namespace::expect;
    use vipcast_ownership_core::placement::plan::Phase;

    #[test]
    fn only_a_move_without_a_fault_keeps_connections() {
        use Impairment::{Disconnected, Drained, Excluded, Leaving, NoProxy, NotReady};
        let address = IpAddr::from([192, 0, 2, 200]);
        let has_fault = |impairments: &[Impairment]| {
            let phase = Phase::Offered { since: 1, to: "n2".into() };
            let entry =
                Entry { owner: "n1".into(), term: 1, fence: FenceAttributes::default(), needs_probe: false, phase };
            let mut moves = Moves::default();
            moves.entries.insert(address, entry);
            moves.profile.impairments.extend(impairments);
            moves.has_fault("n1", address, &AnnouncerState::default())
        };
        assert_eq!([&[][..], &[Drained], &[Leaving], &[Excluded]].map(has_fault), [false; 4]);
        assert_eq!([&[NoProxy][..], &[NotReady], &[Disconnected], &[Drained, NotReady]].map(has_fault), [true; 4]);
    }

    /// A handle on n1, and the channel on which the task confirms its rules.
    fn handle() -> (Handle, publish::Sender<u64>) {
        let (applied_tx, applied) = publish::channel(0);
        let moves = publish::Sender::default();
        (Handle { node: "n1".to_owned(), moves, applied, deadline: None, has_seen_services: false }, applied_tx)
    }

    fn plan(owner: &str, phase: Phase) -> Plan {
        let entry =
            Entry { owner: owner.into(), term: 1, fence: FenceAttributes::default(), needs_probe: false, phase };
        Plan { entries: [([192, 0, 2, 200].into(), entry)].into(), ..Plan::default() }
    }

    #[tokio::test]
    async fn placement_waits_for_the_rules_only_when_a_move_from_or_to_this_node_begins() {
        let offer = |from, to: &str| plan(from, Phase::Offered { since: 1, to: to.into() });
        let steps = [
            (plan("n1", Phase::Settled), false),
            (offer("n1", "n2"), true),
            (plan("n2", Phase::Moving { since: 2, from: "n1".into() }), false),
            (offer("n2", "n3"), false),
            (offer("n3", "n1"), true),
        ];
        let (mut handle, applied) = handle();
        for (step, (plan, waits)) in steps.into_iter().enumerate() {
            handle.follow(Some(&plan), None);
            assert_eq!((handle.is_waiting(), &handle.moves.get().entries), (waits, &plan.entries), "step {step}");
            if waits {
                handle.deadline = Some(now() + Duration::from_secs(3600));
                assert_eq!(poll_immediate(handle.wait()).await, None);
                applied.send(handle.moves.get().serial);
                assert_eq!(poll_immediate(handle.wait()).await, Some(()));
            }
        }
    }

    #[tokio::test]
    async fn the_exit_waits_once_and_ends_even_if_the_task_does_not_answer() {
        let (mut handle, _applied) = handle();
        handle.stop();
        assert!(!handle.is_waiting());
        handle.exit();
        assert!(handle.is_waiting());
        expect("the timeout", handle.wait()).await;
        handle.stop();
        handle.exit();
        assert!(handle.moves.get().is_exiting() && !handle.is_waiting());
    }
}
