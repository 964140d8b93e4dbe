//! Elastic IPs as a way to tell the world: a task assigns them to this node's device while it holds the lease, and gives them
//! up.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::eip::{Assigned, Keeper, Stand, Step};
use super::medium::{Medium, Orders, Told};
use crate::clock::{Timer, now, sleep_until};
use crate::publish;
use crate::time::{Instant, Said};
use crate::vip::Vip;

/// How soon after an address was assigned the cloud is asked whether it still is; each time twice as long.
const VERIFY_FIRST: Duration = Duration::from_secs(2);
/// The longest time between two looks.
const VERIFY_LONGEST: Duration = Duration::from_secs(32);
/// How long after the loss of an address the cloud is asked again; it is taken back after a renewal, not before.
const WAIT: Duration = Duration::from_millis(500);
/// How long the cloud is left alone after a call that was broken off: its effect may be under way.
const SETTLE: Duration = Duration::from_millis(200);
/// No address needs more: remove, assign.
const STEPS: usize = 2;

/// Why a call came to nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// What was to be done and why it was not; stands after "failed to ".
    pub text: String,
    /// When to try again.
    pub wait: Duration,
    /// Whether the cloud asks for that rest; else news of the lease end it.
    pub is_ordered: bool,
}

/// Who has each address, or why that is not known.
pub type Assignments = BTreeMap<IpAddr, Result<Assigned, String>>;

/// A cloud's API, or a test. A call that is dropped may have had its effect.
pub trait Cloud: Send + 'static {
    /// Who has these addresses.
    fn look(&mut self, addresses: &[IpAddr]) -> impl Future<Output = Result<Assignments, Trouble>> + Send;
    /// Assigns one that nobody has.
    fn attach(&mut self, address: IpAddr) -> impl Future<Output = Result<(), Trouble>> + Send;
    /// Removes an assignment; none by this ID is as good.
    fn detach(&mut self, id: &str) -> impl Future<Output = Result<(), Trouble>> + Send;
}

/// What is known of one address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// Whether it is assigned to this node's device; `None`: not known.
    pub here: Option<bool>,
    /// The holder's term in which it was seen there; what was seen in another one says nothing of this.
    pub seen_in: Option<u64>,
    /// What stands in the way of what should be.
    pub failure: Option<String>,
}

impl Moved {
    /// Whether a holder in this term has it.
    #[must_use]
    pub fn is_here_in(&self, term: u64) -> bool {
        self.here == Some(true) && self.seen_in == Some(term)
    }

    fn new(here: bool, seen_in: Option<u64>) -> Self {
        Self { here: Some(here), seen_in: seen_in.filter(|_| here), failure: None }
    }
}

/// What is known of all addresses.
pub type Moves = BTreeMap<Vip, Moved>;

/// Who has one address, or why that is not known; the text stands after "failed to ".
type Found = Result<Assigned, String>;

/// Why a round was not finished.
enum Stop {
    /// This node stands otherwise now.
    Changed,
    Trouble(Trouble),
}

/// What is to be done about each address.
type Stands = BTreeMap<Vip, Stand>;

/// The way, as the announcer sees it.
#[derive(Debug)]
pub struct ElasticIps {
    orders: watch::Sender<Orders>,
    moves: watch::Receiver<Moves>,
}

impl Medium for ElasticIps {
    fn tell(&mut self, orders: &Orders) {
        publish::set(&self.orders, orders.clone());
    }

    /// The next holder takes the address from whoever has it: nobody waits for this node to give it up.
    fn told(&mut self) -> Option<Told> {
        let moves = self.moves.borrow_and_update();
        let here = moves.iter().filter(|(_, moved)| moved.here == Some(true));
        let out = here.filter_map(|(vip, moved)| Some((*vip, moved.seen_in?))).collect();
        Some(Told { out, ..Told::default() })
    }

    async fn changed(&mut self) -> bool {
        self.moves.changed().await.is_ok()
    }
}

/// The task.
#[derive(Debug)]
pub struct Mover<C> {
    cloud: C,
    orders: watch::Receiver<Orders>,
    state: watch::Sender<Moves>,
    keepers: BTreeMap<Vip, Keeper>,
    /// What this process may have assigned and did not give up.
    touched: BTreeSet<Vip>,
    /// What was to be done when that was last looked at.
    last: Stands,
    /// Whether the cloud has answered once: what is wrong with the way there is to be known before an address must move.
    is_tried: bool,
    look_at: Instant,
    /// Before that the cloud does not want to be asked.
    rest_until: Instant,
    verify: Duration,
    said: Said,
}

impl<C: Cloud> Mover<C> {
    /// Nothing is asked yet. The receiver says what is known.
    pub fn new(cloud: C, vips: &[Vip]) -> (Self, ElasticIps, watch::Receiver<Moves>) {
        let (state, known) = watch::channel(vips.iter().map(|vip| (*vip, Moved::default())).collect());
        let (orders, orders_rx) = watch::channel(Orders::new());
        let at = now();
        let mover = Self {
            cloud,
            orders: orders_rx,
            state,
            keepers: BTreeMap::new(),
            touched: BTreeSet::new(),
            last: Stands::new(),
            is_tried: false,
            look_at: at,
            rest_until: at,
            verify: VERIFY_FIRST,
            said: Said::default(),
        };
        (mover, ElasticIps { orders, moves: known.clone() }, known)
    }

    /// Runs until nobody gives orders any more.
    ///
    /// # Errors
    /// When the kernel gives no timer.
    pub async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        loop {
            let deadline = self.settle().await;
            tokio::select! {
                changed = self.orders.changed() => if changed.is_err() { return Ok(()) },
                () = timer.until(deadline) => {}
            }
        }
    }

    /// Does what is to be done now; returns when to look again unless something changes before.
    async fn settle(&mut self) -> Option<Instant> {
        let stands = self.stands();
        if stands.len() != self.last.len() || stands.iter().any(|(vip, stand)| stand.is_other(self.last.get(vip))) {
            (self.look_at, self.verify) = (now(), VERIFY_FIRST);
        }
        self.last.clone_from(&stands);
        let due: Stands =
            stands.iter().filter(|(vip, stand)| self.is_due(vip, **stand)).map(|(v, s)| (*v, *s)).collect();
        if self.is_tried && due.is_empty() {
            return None;
        }
        let at = self.look_at.max(self.rest_until);
        if now() >= at {
            let is_trial = due.is_empty();
            let pause = self.round(if is_trial { stands } else { due }, is_trial).await;
            self.look_at = now() + pause;
            return Some(self.look_at.max(self.rest_until));
        }
        let end = due.values().filter_map(|stand| stand.end()).min();
        Some(end.map_or(at, |end| end.min(at)))
    }

    /// What is to be done about every address that is known.
    fn stands(&mut self) -> Stands {
        let (orders, state) = (self.orders.borrow_and_update(), self.state.borrow());
        let all = orders.keys().chain(state.keys());
        all.map(|vip| (*vip, Stand::new(orders.get(vip), now(), self.touched.contains(vip)))).collect()
    }

    /// Whether it has to be seen to: what is had may be lost, and what was given up is gone.
    fn is_due(&self, vip: &Vip, stand: Stand) -> bool {
        match stand {
            Stand::Have { .. } => true,
            Stand::GiveUp => self.state.borrow().get(vip).is_none_or(|moved| moved.here != Some(false)),
            Stand::HandsOff => false,
        }
    }

    /// Looks, and takes all steps that follow unless it is a trial; how long to leave the cloud alone.
    async fn round(&mut self, stands: Stands, is_trial: bool) -> Duration {
        let vips: BTreeSet<Vip> = stands.keys().copied().collect();
        let guard = Guard { orders: self.orders.clone(), stands, touched: self.touched.clone() };
        let done = if is_trial { self.trial(&vips, guard).await } else { self.steps(&vips, guard).await };
        let pause = match done {
            Ok(pause) => {
                self.is_tried = true;
                pause
            }
            // What was asked for may still happen: it is seen by the next look.
            Err(Stop::Changed) => SETTLE,
            Err(Stop::Trouble(Trouble { text, wait, is_ordered })) => {
                if is_ordered {
                    self.rest_until = now() + wait;
                }
                for vip in vips {
                    self.fail(vip, &text);
                }
                wait
            }
        };
        self.say();
        pause
    }

    fn fail(&self, vip: Vip, text: &str) {
        self.publish(|state| state.entry(vip).or_default().failure = Some(text.to_owned()));
    }

    /// Says what stands in the way, if it was not said lately.
    fn say(&mut self) {
        let state = self.state.borrow();
        let texts: BTreeSet<&str> = state.values().filter_map(|moved| moved.failure.as_deref()).collect();
        let text = texts.into_iter().collect::<Vec<_>>().join("; ");
        drop(state);
        if text.is_empty() {
            self.said = Said::default();
        } else if self.said.is_news(now(), &text) {
            tracing::error!(event = "elastic_ip_failed", "failed to {text}");
        }
    }

    /// Looks and changes nothing there: no address is due yet.
    async fn trial(&mut self, vips: &BTreeSet<Vip>, mut guard: Guard) -> Result<Duration, Stop> {
        for (vip, found) in self.look(vips, &mut guard).await? {
            match found {
                Ok(seen) => {
                    let here = matches!(seen, Assigned::Here { .. });
                    self.publish(|state| *state.entry(vip).or_default() = Moved::new(here, None));
                }
                Err(text) => self.fail(vip, &text),
            }
        }
        Ok(VERIFY_LONGEST)
    }

    /// Who has each, or what this node failed to do to know it.
    async fn look(&mut self, vips: &BTreeSet<Vip>, guard: &mut Guard) -> Result<Vec<(Vip, Found)>, Stop> {
        let addresses: Vec<IpAddr> = vips.iter().map(|vip| vip.address()).collect();
        let mut seen = guard.call(vips, self.cloud.look(&addresses)).await?;
        let of = |vip: &Vip| {
            let found = seen.remove(&vip.address())?;
            Some((*vip, found.map_err(|why| format!("find the Elastic IP {}: {why}", vip.address()))))
        };
        Ok(vips.iter().filter_map(of).collect())
    }

    async fn steps(&mut self, vips: &BTreeSet<Vip>, mut guard: Guard) -> Result<Duration, Stop> {
        let mut pause = self.verify;
        for (vip, found) in self.look(vips, &mut guard).await? {
            let done = match found {
                Ok(assigned) => self.one(vip, assigned, &mut guard).await,
                Err(text) => Err(Stop::Trouble(Trouble { text, wait: VERIFY_LONGEST, is_ordered: false })),
            };
            let soon = match done {
                Ok(soon) => soon,
                // With this one: the others are not to wait for it.
                Err(Stop::Trouble(Trouble { text, wait, is_ordered: false })) => {
                    self.fail(vip, &text);
                    Some(wait)
                }
                Err(stop) => return Err(stop),
            };
            pause = soon.map_or(pause, |soon| soon.min(pause));
        }
        self.verify = (self.verify * 2).min(VERIFY_LONGEST);
        Ok(pause)
    }

    /// All steps of one address; `Some`: look again after that.
    async fn one(&mut self, vip: Vip, mut seen: Assigned, guard: &mut Guard) -> Result<Option<Duration>, Stop> {
        let (mut from, this) = (None, BTreeSet::from([vip]));
        for _ in 0..STEPS {
            let stand = guard.stand(vip)?;
            match self.keepers.entry(vip).or_default().next(stand, &seen) {
                Step::Nothing => {
                    let here = matches!(seen, Assigned::Here { .. });
                    if !here {
                        self.touched.remove(&vip);
                    }
                    self.publish(|state| *state.entry(vip).or_default() = Moved::new(here, stand.term()));
                    return Ok(None);
                }
                Step::Wait => {
                    if self.state.borrow().get(&vip).is_some_and(|moved| moved.here == Some(true)) {
                        let to = device(&seen);
                        tracing::warn!(%vip, to, event = "elastic_ip_lost", "the Elastic IP is not assigned to this device any more, and not by this node");
                    }
                    self.publish(|state| state.entry(vip).or_default().here = Some(false));
                    return Ok(Some(WAIT));
                }
                Step::Detach { id } => {
                    guard.call(&this, self.cloud.detach(&id)).await?;
                    from = device(&seen).map(str::to_owned);
                    if from.is_none() {
                        tracing::info!(%vip, event = "elastic_ip_released", "the Elastic IP is given up");
                    }
                    seen = Assigned::Nobody;
                }
                Step::Attach => {
                    self.touched.insert(vip);
                    self.publish(|state| state.entry(vip).or_default().here = None);
                    guard.call(&this, self.cloud.attach(vip.address())).await?;
                    let from = from.take();
                    tracing::info!(%vip, from, event = "elastic_ip_assigned", "the Elastic IP is assigned to this device");
                    self.keepers.entry(vip).or_default().attached(stand);
                    self.publish(|state| *state.entry(vip).or_default() = Moved::new(true, stand.term()));
                    return Ok(None);
                }
            }
        }
        Ok(Some(VERIFY_FIRST))
    }

    fn publish(&self, change: impl FnOnce(&mut Moves)) {
        publish::change(&self.state, change);
    }
}

/// Breaks calls off when this node stands otherwise: an entitlement that is over ends what it began.
struct Guard {
    orders: watch::Receiver<Orders>,
    /// How it stood when the round began.
    stands: Stands,
    touched: BTreeSet<Vip>,
}

impl Guard {
    /// How this node stands to an address now, with its latest renewal.
    fn stand(&mut self, vip: Vip) -> Result<Stand, Stop> {
        let stand = Stand::new(self.orders.borrow_and_update().get(&vip), now(), self.touched.contains(&vip));
        if stand.is_other(self.stands.get(&vip)) { Err(Stop::Changed) } else { Ok(stand) }
    }

    /// A call for the sake of these addresses.
    async fn call<T>(
        &mut self,
        vips: &BTreeSet<Vip>,
        call: impl Future<Output = Result<T, Trouble>>,
    ) -> Result<T, Stop> {
        tokio::pin!(call);
        loop {
            let mut end = None;
            for vip in vips {
                end = self.stand(*vip)?.end().into_iter().chain(end).min();
            }
            tokio::select! {
                result = &mut call => return result.map_err(Stop::Trouble),
                Ok(()) = self.orders.changed() => {}
                () = over(end) => {}
            }
        }
    }
}

/// The other device that has it.
fn device(seen: &Assigned) -> Option<&str> {
    match seen {
        Assigned::Elsewhere { device, .. } => Some(device),
        Assigned::Nobody | Assigned::Here { .. } => None,
    }
}

async fn over(until: Option<Instant>) {
    match until {
        Some(until) => sleep_until(until).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
