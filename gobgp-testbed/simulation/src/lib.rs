//! Deterministic simulation of vipcast's election: electors, API, BGP speakers, routers and injected faults.
//!
//! The electors with their AS-path fence, `vip::desired` and `bgp::adj_out` are the shipped code. Heartbeats, holdover
//! and placement are covered by the simulation in `src/simulation`. These parts are models:
//!
//! - An API with one Lease. Requests and responses are late or lost, writes land after their caller has given up, and
//!   watches lag and stall. The Lease is annotated, deleted and restored from a snapshot.
//! - Candidate Leases, failing API servers and drains.
//! - Processes that are killed, frozen, hung or shut down, machines that lose power, and clocks that drift, step back
//!   or stop.
//! - Speakers with their deadline check and watchdog, and sessions over slow or dead links, with hold timers or BFD.
//! - Routers with the decision process of RFC 4271 §9.1.2.2: one in its own AS or in the nodes', two, or two leaves and
//!   a spine. All routes have the same origin and next-hop cost.
//! - A LAN instead of routers. Kernels answer for the address until its lifetime ends, and clients follow the last
//!   gratuitous ARP.
//! - The member election instead of the API, with the shipped proposers and acceptors.
//! - A kube-vip that campaigns as client-go does, preserves annotations, and sends no MED.
//!
//! Some scenarios add standby routes, the AS-path fence, nodes in different ASes, or an API that denies candidate
//! Leases.
//!
//! The crate can use only vipcast's released API, whose names are older than the daemon's: `Fitness` is the node's
//! health, a `Mandate` is a grant, and a `Wish` is a desired VIP or a Paxos operation.
//!
//! A seed selects a scenario and a list of faults. Every [`Invariant`] must hold after each event. A [`Defect`] shows
//! that the checker notices a violation. [`explain`] removes faults from a failing seed for as long as it fails.

#![expect(clippy::indexing_slicing, reason = "node and router indices are generated here; an invalid one should panic")]

mod api;
mod candidacy;
mod checker;
mod client_go;
mod clock;
mod event;
mod fabric;
mod fault;
mod forwarding;
mod health;
mod injection;
mod kube_vip;
mod lan;
mod lease_writes;
mod members;
mod node;
mod plan;
mod process;
mod proposals;
mod queue;
mod random;
mod reconciler;
mod requests;
mod router;
mod routing;
mod safety;
mod scenario;
mod shrink;
mod shutdown;
mod speaker;
mod watch;
mod world;

use std::fmt::Write as _;
use std::str::FromStr;

pub use checker::{Invariant, Violation};
pub use scenario::FaultProfile;
use scenario::Scenario;
pub use watch::as_if_offered;
use world::{Tracing, World};

/// A deliberate defect, which the checker must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// Announcements carry neither MED nor LOCAL_PREF.
    NoMedFence,
    /// A leader prepends nothing, although the AS-path fence is configured.
    NoPathFence,
    /// A standby prepends nothing.
    ShortStandbyPath,
    /// Neither the sessions nor the watchdog check `until`.
    NoUntilCheck,
    /// An entitlement counts from the response to a renewal rather than from its sending.
    UntilFromAnswer,
    /// A terminating leader releases the lease at once, and advertises until its entitlement ends.
    EmptyHandover,
    /// An offer stays valid in later records.
    StaleOffer,
    /// A terminating leader withdraws, and then releases the lease.
    NoHandover,
    /// An unhealthy leader hands over without waiting for the dwell time.
    NoDwell,
    /// In ARP mode, addresses are bound without a lifetime.
    NoLifetime,
    /// A restarted member votes at once.
    MemberVotesAtOnce,
}

impl Defect {
    /// All defects, with their names on the command line.
    pub const ALL: [(&str, Self); 11] = [
        ("no-med-fence", Self::NoMedFence),
        ("no-path-fence", Self::NoPathFence),
        ("near-standby", Self::ShortStandbyPath),
        ("no-until-check", Self::NoUntilCheck),
        ("until-from-answer", Self::UntilFromAnswer),
        ("empty-handover", Self::EmptyHandover),
        ("stale-offer", Self::StaleOffer),
        ("no-handover", Self::NoHandover),
        ("no-dwell", Self::NoDwell),
        ("no-lifetime", Self::NoLifetime),
        ("hasty-member", Self::MemberVotesAtOnce),
    ];
}

impl FromStr for Defect {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some((_, defect)) = Self::ALL.into_iter().find(|(name, _)| *name == text) {
            return Ok(defect);
        }
        let known = Self::ALL.map(|(name, _)| name);
        Err(format!("invalid value '{text}'; expected one of {}", known.join(", ")))
    }
}

/// The kinds of faults that this seed injects.
#[must_use]
pub const fn fault_profile(seed: u64) -> FaultProfile {
    /// A flapping run simulates ten minutes, so only the last of this many seeds gets one.
    const FLAPPING_CYCLE: u64 = 128;
    /// The other profiles take turns in a cycle of this many seeds.
    const PROFILE_CYCLE: u64 = 16;

    if seed % FLAPPING_CYCLE == FLAPPING_CYCLE - 1 {
        return FaultProfile::Flapping;
    }
    match seed % PROFILE_CYCLE {
        0..10 => FaultProfile::Network,
        10..15 => FaultProfile::Object,
        _ => FaultProfile::Planned,
    }
}

/// Runs a seed, and returns the number of events.
///
/// # Errors
/// The first violation.
pub fn run_seed(seed: u64, defect: Option<Defect>) -> Result<u64, Violation> {
    let scenario = Scenario::from_seed(seed, fault_profile(seed));
    let plan = plan::faults(seed, &scenario);
    World::new(seed, &scenario, &plan, defect, Tracing::Off).run()
}

/// The event trace of a seed.
#[must_use]
pub fn trace(seed: u64) -> String {
    let scenario = Scenario::from_seed(seed, fault_profile(seed));
    let plan = plan::faults(seed, &scenario);
    let mut world = World::new(seed, &scenario, &plan, None, Tracing::On);
    let outcome = match world.run() {
        Ok(events) => format!("{events} events: all invariants held"),
        Err(violation) => violation.to_string(),
    };
    format!("{scenario:?}\n{}\n{outcome}", world.history().join("\n"))
}

/// The trace of a failing seed, with as few faults as possible. `None` if the seed passes.
#[must_use]
pub fn explain(seed: u64, defect: Option<Defect>) -> Option<String> {
    let scenario = Scenario::from_seed(seed, fault_profile(seed));
    let full_plan = plan::faults(seed, &scenario);
    let violation = World::new(seed, &scenario, &full_plan, defect, Tracing::Off).run().err()?;
    let (minimal_plan, violation) = shrink::shrink(seed, &scenario, &full_plan, defect, violation);

    // The last run only records the trace. Its violation is known.
    let mut world = World::new(seed, &scenario, &minimal_plan, defect, Tracing::On);
    let _ = world.run();

    let mut text = format!(
        "seed {seed}: {violation}\n{scenario:?}\n{} of {} faults reproduce it:\n",
        minimal_plan.len(),
        full_plan.len()
    );
    for fault in &minimal_plan {
        let _ = writeln!(text, "  {fault}");
    }
    for line in world.history() {
        let _ = writeln!(text, "{line}");
    }
    Some(text)
}
