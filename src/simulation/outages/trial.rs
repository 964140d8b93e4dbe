//! Runs one case at several fault times, and measures what a client notices.

use std::fmt;
use std::time::Duration;

use super::case::{Case, Faults, State};
use crate::fault::Fault;
use crate::scenario::{CONTROL_PLANE, Protocol};
use crate::trace::Level;
use crate::world::World;
use vipcast_base::time::Instant;

const START_TIME: Duration = Duration::from_secs(6);
/// How long the state lasts before the event. A failed candidate has expired by then, and Services no longer spread.
const STATE_TIME: Duration = Duration::from_secs(30);
const WATCH_TIME: Duration = Duration::from_secs(30);
const FAULT_TIMES: u32 = 5;
/// It spreads the fault times over both retry periods, and over the heartbeat interval.
const FAULT_SPACING: Duration = Duration::from_millis(420);

/// What a client notices after the event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Impact {
    pub(super) stays_down: bool,
    /// The sum of all gaps.
    pub(super) outage: Duration,
    pub(super) moves: usize,
}

impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.stays_down {
            return write!(f, "down/{}", self.moves);
        }
        write!(f, "{:.1}/{}", self.outage.as_secs_f64(), self.moves)
    }
}

pub(super) struct Trial {
    pub(super) impact: Impact,
    pub(super) trace: String,
}

/// The longest outage and the most moves at any fault time, with the trace of that outage.
pub(super) fn worst(case: &Case, level: Level) -> Trial {
    WarmUps::new(case, level).worst(case)
}

/// The cluster just before the event, for each fault time. Cases that differ only in their event share these.
pub(super) struct WarmUps(Vec<WarmUp>);

struct WarmUp {
    world: World,
    /// The owner before the state began.
    first_owner: usize,
}

impl WarmUps {
    pub(super) fn new(case: &Case, level: Level) -> Self {
        Self((0..FAULT_TIMES).map(|index| warm_up(case, FAULT_SPACING * index, level)).collect())
    }

    pub(super) fn worst(&self, case: &Case) -> Trial {
        let trials: Vec<Trial> = self.0.iter().map(|warm_up| run_event(case, warm_up)).collect();
        let moves = trials.iter().map(|trial| trial.impact.moves).max().unwrap();
        let mut worst = trials.into_iter().max_by_key(|trial| trial.impact).unwrap();
        worst.impact.moves = moves;
        worst
    }
}

fn warm_up(case: &Case, delay: Duration, level: Level) -> WarmUp {
    let mut world = World::without_jitter(case.topology(), level);
    world.run_for(START_TIME);
    let first_owner = world.checker.owner(case.column.address).unwrap();
    let warm_up_time = STATE_TIME + delay;
    let lead_time = case.state.lead_time().unwrap_or(warm_up_time);
    world.run_for(warm_up_time.saturating_sub(lead_time));
    inject(&mut world, case.state.faults(first_owner, lead_time));
    world.run_for(lead_time);
    WarmUp { world, first_owner }
}

fn run_event(case: &Case, warm_up: &WarmUp) -> Trial {
    let mut world = warm_up.world.clone();
    let owner = owner(case, &world).unwrap_or(warm_up.first_owner);
    let mut client = Client { owner, observed_at: world.now, impact: Impact::default() };
    inject(&mut world, case.event_faults(owner));
    world.run_watching(WATCH_TIME, |world| client.observe(case, world));

    assert!(world.checker.violation.is_none(), "{}{case:?}: {:?}", world.trace.text, world.checker.violation);
    Trial { impact: client.impact, trace: world.trace.text }
}

fn inject(world: &mut World, faults: Faults) {
    for (kind, duration) in faults {
        world.add_fault(Fault { kind, start: world.now.since_boot(), duration });
    }
}

struct Client {
    owner: usize,
    observed_at: Instant,
    impact: Impact,
}

impl Client {
    fn observe(&mut self, case: &Case, world: &World) {
        if self.impact.stays_down {
            self.impact.outage += world.now - self.observed_at;
        }
        self.observed_at = world.now;
        self.impact.stays_down = !is_served(case, world);

        if let Some(owner) = owner(case, world)
            && owner != self.owner
        {
            self.owner = owner;
            self.impact.moves += 1;
        }
    }
}

/// Whether no client can reach any node. The table then follows the node that would advertise the address.
fn is_unrouted(case: &Case) -> bool {
    case.state == State::NoSession && case.column.protocol == Protocol::Bgp
}

fn owner(case: &Case, world: &World) -> Option<usize> {
    let address = case.column.address;
    if is_unrouted(case) { world.intended_next_hop(address) } else { world.checker.owner(address) }
}

fn is_served(case: &Case, world: &World) -> bool {
    let address = case.column.address;
    let node = if is_unrouted(case) { owner(case, world) } else { world.checker.observation(address).serving };
    node.is_some_and(|node| address != CONTROL_PLANE || world.runs_api_server(node))
}
