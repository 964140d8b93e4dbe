//! Makes true what is desired: binds, then says so by every medium; withdraws, then unbinds.
//!
//! It never waits for the kernel: what that is asked for is a job beside it, one at a time, so a slow answer delays no
//! renewal on its way to the speaker.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::sync::watch;

use super::job::{Done, Failure, Job, Trouble, Work};
use super::medium::{Medium, Told};
use super::schedule::{Steps, View, orders, steps};
use crate::clock::{Timer, now};
use crate::net::{Binding, Form};
use crate::publish;
use crate::time::{Instant, lifetime};
use crate::vip::{
    Announcement, Claim, Facts, Interface, Leftovers, Lifetimes, Nodes, Tenure, Vip, VipSet, Wish, desired,
};

/// How often the kernel is asked whether what should be bound still is, in case it did not say that an address went.
const VERIFY_EVERY: Duration = Duration::from_secs(15);
/// How soon after a look the next one may be.
const VERIFY_PAUSE: Duration = Duration::from_millis(100);
/// When a failed binding is tried again.
const RETRY: Duration = Duration::from_millis(500);
/// So much sooner an address goes that the kernel lets go of by itself: connections are reset while it is there.
const EARLY: Duration = Duration::from_millis(250);
/// So many addresses are bound or unbound at once: then what is wanted is looked at again.
const AT_ONCE: usize = 1000;

/// What became of each address.
pub type Outcomes<E> = Result<Vec<Result<bool, E>>, E>;

/// Who binds addresses: [`crate::net::Addresses`], or a test.
pub trait Binder: Send + Sync + 'static {
    /// Its error.
    type Error: std::fmt::Display + Send;
    /// How it binds them.
    fn form(&self) -> Form;
    /// Whether no other node could do better.
    fn is_everywhere(error: &Self::Error) -> bool;
    /// Binds and verifies each; in their order, `true`: it was not there before. The outer error is about all.
    fn bind(&self, bindings: &[Binding]) -> impl Future<Output = Outcomes<Self::Error>> + Send;
    /// Has those that are bound for longer; as above.
    fn renew(&self, bindings: &[Binding]) -> impl Future<Output = Outcomes<Self::Error>> + Send {
        self.bind(bindings)
    }
    /// Which of these virtual IPs an earlier program left; in their order.
    fn left(&self, addresses: &[IpAddr]) -> impl Future<Output = Outcomes<Self::Error>> + Send {
        std::future::ready(Ok(addresses.iter().map(|_| Ok(false)).collect()))
    }
    /// Unbinds each; in their order, `false`: it was not there. The outer error is about all.
    fn unbind(&self, addresses: &[IpAddr]) -> impl Future<Output = Outcomes<Self::Error>> + Send;
}

impl Binder for crate::net::Addresses {
    type Error = crate::net::Error;

    fn form(&self) -> Form {
        Self::form(self)
    }

    fn is_everywhere(error: &Self::Error) -> bool {
        matches!(error, crate::net::Error::Taken(..) | crate::net::Error::Anothers(_))
    }

    async fn bind(&self, bindings: &[Binding]) -> Outcomes<Self::Error> {
        self.reopened()?.bind(bindings).await
    }

    async fn renew(&self, bindings: &[Binding]) -> Outcomes<Self::Error> {
        Self::renew(self, bindings).await
    }

    async fn left(&self, addresses: &[IpAddr]) -> Outcomes<Self::Error> {
        let left = self.reopened()?.leftovers(&addresses.iter().copied().collect()).await?;
        Ok(addresses.iter().map(|address| Ok(left.contains(address))).collect())
    }

    async fn unbind(&self, addresses: &[IpAddr]) -> Outcomes<Self::Error> {
        self.reopened()?.unbind(addresses).await
    }
}

/// How it stands with the VIPs here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Those that are bound.
    pub bound: BTreeSet<Vip>,
    /// Why addresses are not as they should be.
    pub failures: BTreeMap<Vip, Failure>,
    /// What became of what is said of them.
    pub told: Told,
}

/// Makes facts true. One task; publishes how it stands.
#[derive(Debug)]
pub struct Announcer<B, M, R> {
    binder: Arc<B>,
    facts: watch::Receiver<Facts>,
    medium: M,
    /// Addresses that went from this host, whoever removed them; `None`: some did, and nobody knows which.
    removals: R,
    state: watch::Sender<State>,
    leftover: BTreeSet<Vip>,
    /// Those that were looked for among what an earlier program left.
    looked_for: BTreeSet<Vip>,
    /// Bound VIPs that the kernel reported as removed, and that have not been checked since.
    missing: BTreeSet<Vip>,
    /// What was bound here once: another machine that has it since is no stranger who was first.
    had: BTreeSet<Vip>,
    /// Whether another machine that answers for an address of a new cluster keeps it.
    gives_way: bool,
    /// VIPs that went to another machine while this node still held the lease.
    gone: BTreeSet<Vip>,
    /// Where the kernel lets go of addresses by itself.
    lifetimes: Lifetimes,
    job: Option<Job>,
    /// Before that nothing is tried again that failed.
    retry_at: Instant,
    verified_at: Instant,
    verify_at: Instant,
}

impl<B: Binder, M: Medium, R: Stream<Item = Option<IpAddr>> + Unpin> Announcer<B, M, R> {
    /// `leftover`: VIPs that an earlier process left bound. `gives_way`: whether those that another machine answers for are
    /// left to it, where no node of this cluster ever had them.
    pub fn new(
        binder: B,
        (leftover, gives_way): (BTreeSet<Vip>, bool),
        facts: watch::Receiver<Facts>,
        medium: M,
        removals: R,
    ) -> (Self, watch::Receiver<State>) {
        let (state, state_rx) = watch::channel(State { bound: leftover.clone(), ..State::default() });
        let (binder, job, start) = (Arc::new(binder), None, now());
        let (retry_at, verified_at, verify_at) = (start, start, start + VERIFY_EVERY);
        let lifetimes = Lifetimes::default();
        let announcer = Self {
            binder,
            facts,
            medium,
            removals,
            state,
            looked_for: leftover.clone(),
            leftover,
            missing: BTreeSet::new(),
            had: BTreeSet::new(),
            gives_way,
            gone: BTreeSet::new(),
            lifetimes,
            job,
            retry_at,
            verified_at,
            verify_at,
        };
        (announcer, state_rx)
    }

    /// Runs until the facts' sender is gone.
    ///
    /// # Errors
    /// When the kernel gives no timer.
    pub async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        let mut deadline = self.settle();
        loop {
            tokio::select! {
                changed = self.facts.changed() => if changed.is_err() { return Ok(()) },
                more = self.medium.changed() => if !more { return Ok(()) },
                done = Job::done(&mut self.job) => self.take(done),
                Some(gone) = self.removals.next() => match gone.is_none_or(|gone| self.is_missed(Vip::new(gone))) {
                    true => self.schedule_verification(gone),
                    // Thousands may go at once.
                    false => continue,
                },
                () = timer.until(deadline) => {}
            }
            deadline = self.settle();
        }
    }

    /// Says what to announce and begins what can be done now; returns when to look again unless something changes
    /// before.
    fn settle(&mut self) -> Option<Instant> {
        let facts = self.facts.borrow_and_update().clone();
        let early = if self.binder.form().expires { EARLY } else { Duration::ZERO };
        let (mut wanted, next) = desired(&facts, now() + early);
        let next = next.map(|next| next.saturating_sub(early));
        // What went to the next holder is gone, whatever else is known of it, until it turns out that this node keeps it.
        self.gone.retain(|vip| wanted.get(vip).is_some_and(is_ending));
        wanted.retain(|vip, _| !self.gone.contains(vip));
        let view = self.view();
        let orders = orders(&facts, &wanted, &view);
        self.medium.tell(&orders);
        // Only now it includes all that somebody may still be told.
        let told = self.medium.told().unwrap_or_default();
        let mut went = told.heard.iter().filter(|vip| wanted.get(vip).is_some_and(is_ending)).peekable();
        if went.peek().is_some() {
            self.gone.extend(went);
            return self.settle();
        }
        let outstanding = told.outstanding.clone();
        publish::change(&self.state, |state| state.told = told);
        // For the rest something else answers.
        wanted.retain(|_, wish| wish.is_bound());
        if self.job.is_some() {
            return next;
        }
        let at = now();
        self.begin(&wanted, steps(&wanted, &orders, &view, &outstanding));
        // What was due at `at` is under way, or nothing is to be done about it.
        let retry = Some(self.retry_at).filter(|retry| at < *retry);
        let last = self.lifetimes.next(&wanted, at);
        let own = [Some(self.verify_at), retry, last].into_iter().flatten().filter(|_| self.job.is_none());
        own.chain(next).min()
    }

    /// Verifies one address, or all, soon. The pause limits the rate if another program keeps removing it.
    fn schedule_verification(&mut self, address: Option<IpAddr>) {
        match address {
            Some(address) => self.missing.extend([Vip::new(address)]),
            None => self.missing.clone_from(&self.state.borrow().bound),
        }
        self.verify_at = self.verify_at.min(self.verified_at + VERIFY_PAUSE);
    }

    fn view(&self) -> View {
        let mut bound = self.state.borrow().bound.clone();
        if let Some(Job { work: Work::Unbind, vips, .. }) = &self.job {
            // As good as gone.
            for vip in vips {
                bound.remove(vip);
            }
        }
        View { bound, leftover: self.leftover.clone() }
    }

    /// Asks the kernel for the most urgent: that something goes, that something comes, whether all is still there.
    fn begin(&mut self, wanted: &VipSet, todo: Steps) {
        let Steps { mut bind, mut unbind } = todo;
        publish::change(&self.state, |State { failures, bound, .. }| {
            failures.retain(|vip, _| wanted.contains_key(vip) || bound.contains(vip));
            if now() < self.retry_at {
                bind.retain(|vip| !failures.contains_key(vip));
                unbind.retain(|vip| !failures.contains_key(vip));
            }
        });
        let renewed = self.lifetimes.due(wanted, now());
        bind.retain(|vip| wanted.get(vip).is_some_and(|wish| self.is_worth_it(wish)));
        let (work, vips) = match (unbind.is_empty(), bind.is_empty()) {
            (false, _) => (Work::Unbind, first(unbind)),
            _ if !renewed.is_empty() => (Work::Renew, renewed),
            (true, false) => (Work::Bind, first(bind)),
            (true, true) if now() >= self.verify_at => {
                self.verified_at = now();
                self.verify_at = self.verified_at + VERIFY_EVERY;
                (Work::Bind, wanted.iter().filter(|(_, wish)| self.is_worth_it(wish)).map(|(vip, _)| *vip).collect())
            }
            (true, true) if now() < self.retry_at => return,
            (true, true) => (Work::Look, self.unseen(wanted)),
        };
        let (work, vips) =
            if vips.is_empty() && work == Work::Bind { (Work::Look, self.unseen(wanted)) } else { (work, vips) };
        if vips.is_empty() {
            return;
        }
        for vip in &vips {
            self.missing.remove(vip);
        }
        self.job = Some(match work {
            Work::Bind | Work::Renew => {
                let is_first = self.gives_way && vips.iter().any(|vip| !self.had.contains(vip));
                let running = if is_first { self.running() } else { BTreeSet::new() };
                let binding = |vip: &Vip| Some(self.binding(*vip, wanted.get(vip)?, &running));
                let bindings = vips.iter().filter_map(binding).collect();
                Job::bind(&self.binder, work, vips, bindings)
            }
            Work::Unbind => Job::unbind(&self.binder, vips),
            Work::Look => {
                self.looked_for.extend(&vips);
                Job::look(&self.binder, vips)
            }
        });
    }

    /// Unwanted VIPs whose presence is unknown: a previous run may have left them, or they were left in place for another
    /// process and may have expired since.
    fn unseen(&self, wanted: &VipSet) -> Vec<Vip> {
        let facts = self.facts.borrow();
        let is_unknown = |claim: &&Claim| {
            let vip = &claim.vip;
            let is_unmanaged = || self.leftover.contains(vip) || facts.leftovers(claim) == Leftovers::Foreign;
            let is_new = !self.had.contains(vip) && !self.looked_for.contains(vip);
            !wanted.contains_key(vip) && (is_new || (self.missing.contains(vip) && is_unmanaged()))
        };
        facts.claims.iter().filter(is_unknown).map(|claim| claim.vip).collect()
    }

    /// Whether the kernel would have it for a second at least.
    fn is_worth_it(&self, wish: &Wish) -> bool {
        !self.binder.form().expires || lifetime(wish.until(), now()).is_some()
    }

    /// What belongs to leases by which this node serves others already, in the same term.
    fn running(&self) -> BTreeSet<Vip> {
        let (facts, state) = (self.facts.borrow(), self.state.borrow());
        // Two leases may have equal terms: they are seconds.
        let is_out = |claim: &&Claim| {
            let term = facts.mandate(&claim.nodes).term();
            term.is_some() && state.told.out.get(&claim.vip).copied() == term
        };
        let leases: BTreeSet<&Nodes> = facts.claims.iter().filter(is_out).map(|claim| &claim.nodes).collect();
        facts.claims.iter().filter(|claim| leases.contains(&claim.nodes)).map(|claim| claim.vip).collect()
    }

    /// How it is to be bound; from now on the kernel counts. `running`: what comes while this node serves.
    fn binding(&mut self, vip: Vip, wish: &Wish, running: &BTreeSet<Vip>) -> Binding {
        let until = wish.until();
        let is_left = |vip| self.state.borrow().failures.get(vip).is_some_and(|failure| failure.is_everywhere);
        let is_new = match wish {
            // What comes while this node serves is no former holder's. What was left to another machine once stays its own.
            Wish::Announce(Announcement { tenure, .. }) => {
                *tenure == Tenure::First || running.contains(&vip) || is_left(&vip)
            }
            // Nobody knows who else does so.
            Wish::Bind { .. } => true,
        };
        if self.binder.form().expires {
            self.lifetimes.tell(vip, until, now());
        }
        let interface = match wish.interface() {
            Interface::Named(name) => Some(name.clone()),
            Interface::Usual | Interface::None => None,
        };
        let gives_way = self.gives_way && is_new && !self.had.contains(&vip);
        Binding { address: vip.address(), interface, until, gives_way }
    }

    /// Whether an address that went was to stay.
    fn is_missed(&self, gone: Vip) -> bool {
        match &self.job {
            Some(job) if job.vips.contains(&gone) => job.work != Work::Unbind,
            _ => self.state.borrow().bound.contains(&gone),
        }
    }

    /// What the kernel answered.
    fn take(&mut self, Done { work, vips, outcomes }: Done) {
        let mut there = self.state.borrow().bound.clone();
        let mut failures = BTreeMap::new();
        let mut changed = Listed::new(work);
        for (vip, outcome) in vips.iter().zip(outcomes) {
            match outcome {
                Ok(is_news) => {
                    changed.tell_if(is_news, *vip);
                    self.done(work, *vip, is_news, &mut there);
                }
                // It is looked for again.
                Err(_) if work == Work::Look => {
                    self.looked_for.remove(vip);
                    self.missing.insert(*vip);
                    self.retry_at = now() + RETRY;
                }
                Err(trouble) => drop(failures.insert(*vip, self.failed(work, *vip, trouble, &mut there))),
            }
        }
        changed.finish();
        if !failures.is_empty() {
            self.retry_at = now() + RETRY;
        }
        publish::change(&self.state, |state| {
            state.bound = there;
            let before = state.failures.clone();
            for vip in &vips {
                state.failures.remove(vip);
            }
            state.failures.extend(failures);
            complain(work, &before, &state.failures);
        });
    }

    /// `there`: what is bound.
    fn done(&mut self, work: Work, vip: Vip, is_news: bool, there: &mut BTreeSet<Vip>) {
        match work {
            Work::Bind | Work::Renew => {
                self.leftover.remove(&vip);
                self.had.insert(vip);
                there.insert(vip);
            }
            Work::Look if is_news => {
                if there.insert(vip) {
                    self.leftover.insert(vip);
                }
            }
            Work::Unbind | Work::Look => {
                self.leftover.remove(&vip);
                self.lifetimes.forget(&vip);
                there.remove(&vip);
            }
        }
    }

    fn failed(&mut self, work: Work, vip: Vip, trouble: Trouble, there: &mut BTreeSet<Vip>) -> Failure {
        match trouble {
            Trouble::Refused(failure) => {
                self.lifetimes.forget(&vip);
                if work != Work::Unbind {
                    there.remove(&vip);
                }
                failure
            }
            // What was there may well be there still, but for what was to go.
            Trouble::Unknown(failure) => {
                if work == Work::Unbind {
                    self.leftover.insert(vip);
                }
                self.verify_at = now() + RETRY;
                failure
            }
        }
    }
}

/// Whether another machine that has the address is the next holder.
const fn is_ending(wish: &Wish) -> bool {
    matches!(wish, Wish::Announce(Announcement { tenure: Tenure::Ending, .. }))
}

/// Says what failed, when that is news.
fn complain(work: Work, before: &BTreeMap<Vip, Failure>, failures: &BTreeMap<Vip, Failure>) {
    let news: Vec<_> = failures.iter().filter(|(vip, error)| before.get(vip) != Some(error)).collect();
    for (vip, failure) in news.iter().take(Listed::LINES) {
        tracing::error!(%vip, reason = failure.text, event = "address_change_failed", "failed to {work} the address; trying again");
    }
    if news.len() > Listed::LINES {
        tracing::error!(
            count = news.len() - Listed::LINES,
            event = "address_change_failed",
            "failed to {work} addresses; trying again"
        );
    }
}

/// As many as are done at once.
fn first(mut vips: Vec<Vip>) -> Vec<Vip> {
    vips.truncate(AT_ONCE);
    vips
}

/// A line a VIP in the log, but not thousands.
struct Listed {
    work: Work,
    count: usize,
}

impl Listed {
    const LINES: usize = 50;

    const fn new(work: Work) -> Self {
        Self { work, count: 0 }
    }

    fn tell_if(&mut self, is_news: bool, vip: Vip) {
        self.count += usize::from(is_news);
        if is_news && self.count <= Self::LINES {
            self.log(Some(vip), None);
        }
    }

    fn finish(self) {
        if self.count > Self::LINES {
            self.log(None, Some(self.count - Self::LINES));
        }
    }

    fn log(&self, vip: Option<Vip>, count: Option<usize>) {
        let vip = vip.map(tracing::field::display);
        match self.work {
            Work::Bind | Work::Renew => tracing::info!(vip, count, event = "address_bound", "address bound"),
            Work::Unbind => tracing::info!(vip, count, event = "address_unbound", "address unbound"),
            Work::Look => {
                tracing::info!(vip, count, event = "address_leftover", "found an address from a previous run")
            }
        }
    }
}
