//! The local member of the election: its state, and its connections to the other members.
//!
//! Each Lease is one *register*, with an acceptor of its own on every member. A value is *chosen* once a majority has
//! accepted it. `proposals` reads and writes registers, `requests` responds to the members, and `startup` decides when
//! this member may vote.

mod proposals;
mod requests;
mod startup;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;
use tokio::sync::mpsc;

use super::link::Link;
use super::message::{MemberRequest, MemberResponse, wall_micros};
use super::secret::MemberTls;
use super::voting::{Greeting, VotingState};
use super::{Acceptor, Ballot, Versioned, server};
use crate::base::publish;
use crate::base::time::Instant;
use crate::protocols::dns::Directory;
use crate::settings::{MemberConfig, MembersConfig};
pub(crate) use proposals::ProposalError;

/// Ballots more than a day ahead of the local clock are ignored, because they would preempt all other proposers.
pub(super) const MAX_CLOCK_LEAD_MICROS: u64 = 24 * 3600 * 1_000_000;
/// The minimum length of the shared secret, which is the length of the key derived from it.
const MIN_KEY_BYTES: usize = 32;

/// Why the members' shared key cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    #[error("has {0} bytes; at least {MIN_KEY_BYTES} are required. Generate a key with `openssl rand -hex 32`")]
    TooShort(usize),
    #[error(transparent)]
    Tls(#[from] tokio_rustls::rustls::Error),
}

/// The chosen values by register name, each with the ballot in which it was chosen.
pub type Learned = BTreeMap<String, (Ballot, Versioned<Value>)>;

/// A handle on the local member.
#[derive(Clone)]
pub(crate) struct Member(Arc<Inner>);

/// The state that all handles on the member share.
struct Inner {
    /// A random ID that distinguishes this member from its earlier runs.
    process: AtomicU64,
    /// Whether this member should be the first leader of a new cluster.
    is_preferred_leader: bool,
    /// The clients for the other members.
    links: Vec<Arc<Link>>,
    /// This member's acceptor of each register, by register name.
    acceptors: Mutex<BTreeMap<String, Acceptor<Value>>>,
    /// Whether this member votes.
    state: publish::Sender<VotingState>,
    /// The values that are known to be chosen. Watches on the lease store follow them.
    learned: publish::Sender<Learned>,
    /// The highest round that this member has used or been preempted by.
    round: AtomicU64,
    /// This member creates no register before this time, which lets the preferred leader win.
    head_start_ends: OnceLock<Instant>,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").field("process", &self.0.process).finish_non_exhaustive()
    }
}

impl Member {
    /// Returns the member and the task that runs it. `secret` is the shared key, `lease_duration` is that of the
    /// longest lease, and `is_clean` is false if a previous process left a VIP on this node.
    pub(crate) fn create(
        config: MembersConfig,
        secret: Option<&[u8]>,
        lease_duration: Duration,
        is_clean: bool,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), KeyError> {
        let tls = match secret {
            Some(secret) if secret.len() < MIN_KEY_BYTES => return Err(KeyError::TooShort(secret.len())),
            Some(secret) => Some(MemberTls::new(secret)?),
            None => None,
        };
        let directory = Directory::default();
        let mut links = Vec::new();
        for other in &config.others {
            links.push(Arc::new(Link::new(other.clone(), config.own.clone(), directory.clone(), tls.clone())));
        }
        // A leftover VIP shows that a lease has existed, so the cluster is not new.
        let state = if is_clean { VotingState::New } else { VotingState::Waiting };
        let member = Self(Arc::new(Inner {
            process: AtomicU64::new(rand::random()),
            is_preferred_leader: config.leads,
            links,
            acceptors: Mutex::default(),
            state: publish::Sender::new(state),
            learned: publish::Sender::default(),
            round: AtomicU64::new(0),
            head_start_ends: OnceLock::new(),
        }));
        Ok((member.clone(), member.run(config, directory, tls, lease_duration)))
    }

    /// Keeps the members' host names resolved, answers their requests, and decides when to vote. It never returns.
    async fn run(self, config: MembersConfig, directory: Directory, tls: Option<MemberTls>, lease_duration: Duration) {
        let MembersConfig { own, others, .. } = config;
        let hosts = others.iter().chain([&own]).map(|member| member.host.clone()).collect();
        let participate = async {
            // Vote only while holding the port, so that two processes on one node never have two votes.
            let listener = server::listen(&own).await;
            let member = self.clone();
            let serve = server::serve(listener, others, directory.clone(), tls, move |request| member.handle(request));
            tokio::join!(serve, self.maintain_vote(lease_duration));
        };
        // Connections read the directory when they need it, so a lookup needs no reaction.
        let resolve_hosts = directory.follow(hosts, || {});
        tokio::join!(resolve_hosts, participate);
    }

    /// How many members there are.
    pub(crate) fn members(&self) -> usize {
        self.0.links.len() + 1
    }

    /// How many members make a majority.
    fn quorum(&self) -> usize {
        self.members() / 2 + 1
    }

    /// Probes the other members and returns those that fail, with the error.
    pub(crate) async fn probe_members(&self) -> Vec<(MemberConfig, io::Error)> {
        let results = join_all(self.0.links.iter().map(|link| link.probe())).await;
        let mut failures = Vec::new();
        for (link, result) in self.0.links.iter().zip(results) {
            if let Err(error) = result {
                failures.push((link.member.clone(), error));
            }
        }
        failures
    }

    /// Whether this member votes. After a restart it abstains for one lease duration.
    pub(crate) fn votes(&self) -> bool {
        matches!(&*self.0.state.get(), VotingState::Open(_))
    }

    /// Describes each member to which the last request failed.
    pub(crate) fn link_errors(&self) -> Vec<String> {
        self.0.links.iter().filter_map(|link| Some(format!("{}: {}", link.member.id, link.last_error()?))).collect()
    }

    /// Describes the missing quorum, if too few members are reachable.
    pub(crate) fn quorum_error(&self) -> Option<String> {
        let link_errors = self.link_errors();
        let members = self.members();
        let needed = self.quorum();
        if members - link_errors.len() >= needed {
            return None;
        }
        Some(format!("no quorum: {needed} of {members} election members must be reachable; {}", link_errors.join("; ")))
    }

    /// The chosen values that this member has learned. They may lag.
    pub(crate) fn learned(&self) -> publish::Receiver<Learned> {
        self.0.learned.subscribe()
    }

    fn acceptors(&self) -> MutexGuard<'_, BTreeMap<String, Acceptor<Value>>> {
        self.0.acceptors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn greeting(&self) -> Greeting {
        let process = self.0.process.load(Ordering::Relaxed);
        let state = VotingState::clone(&self.0.state.get());
        Greeting { process, state, leads: self.0.is_preferred_leader }
    }

    /// Sends a request to all members, including this one, and returns the responses as they arrive.
    fn broadcast(&self, request: &MemberRequest) -> mpsc::Receiver<MemberResponse> {
        // The channel has room for one response from each member, so no send waits.
        let (sender, responses) = mpsc::channel(self.members());
        let _ = sender.try_send(self.handle(request.clone()));
        for link in &self.0.links {
            let link = link.clone();
            let request = request.clone();
            let sender = sender.clone();
            // Let a slow request finish after the quorum is reached, to keep its connection.
            tokio::spawn(async move {
                if let Ok(response) = link.call(&request).await {
                    let _ = sender.send(response).await;
                }
            });
        }
        responses
    }

    /// Sends a chosen value to all members. A member that misses it learns the next one.
    fn announce_chosen(&self, name: &str, ballot: Ballot, value: Versioned<Value>) {
        drop(self.broadcast(&MemberRequest::Learn(name.to_owned(), ballot, value)));
    }
}

/// Whether a round is more than [`MAX_CLOCK_LEAD_MICROS`] ahead of the local clock. Rounds are Unix microseconds.
fn is_far_ahead(round: u64) -> bool {
    round > wall_micros() + MAX_CLOCK_LEAD_MICROS
}

#[cfg(test)]
mod tests;
