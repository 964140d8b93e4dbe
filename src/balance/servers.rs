//! The servers that connections are passed on to, and whether they live.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use http::StatusCode;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::is_our_own;
use crate::clock::now;
use crate::health::{Ask, Health, Outcome, Rules, State, probe};
use crate::kube::{Pulse, Trouble, Vips};

/// Each is asked once a second.
const RULES: Rules = Rules { period: Duration::from_secs(1), fall: 2, rise: 1 };
/// One that answers nothing for so long is dead.
const SILENCE: u64 = 1600;
/// In place of the moment since when one does not answer.
const ANSWERED: u64 = u64::MAX;
/// How long an API server may take to say that it is ready.
const READY: Duration = Duration::from_millis(500);
/// And to answer anything: it waits for etcd before it says more.
const ANSWER: Duration = Duration::from_millis(300);
/// How long a server may take that nobody calls an API server, and a web server to send its first page.
const UNKNOWN: Duration = Duration::from_millis(900);
const PAGE: Duration = Duration::from_millis(1500);
/// Longer than all of that.
const LIMIT: Duration = Duration::from_secs(2);

/// Since boot.
fn millis() -> u64 {
    u64::try_from(now().since_boot().as_millis()).unwrap_or(u64::MAX)
}

/// What servers speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// What API servers do.
    ApiServer,
    /// HTTP without TLS.
    Http,
    /// Nobody said: what API servers do, or anything else.
    Unknown,
}

/// A server.
#[derive(Debug)]
pub struct Server {
    /// `HOST:PORT`.
    pub address: String,
    health: watch::Receiver<Health>,
    /// In milliseconds since boot: when it was first asked of what it has not answered yet.
    silent: AtomicU64,
    /// Whether it did not take a connection since it last answered.
    is_suspect: AtomicBool,
    open: AtomicU64,
    total: AtomicU64,
    failures: AtomicU64,
}

/// A connection that is passed on, for as long as it is.
pub(super) struct Open(Arc<Server>);

impl Open {
    pub(super) fn new(server: Arc<Server>) -> Self {
        server.open.fetch_add(1, Ordering::Relaxed);
        server.total.fetch_add(1, Ordering::Relaxed);
        Self(server)
    }

    /// Whether its server does.
    pub(super) fn lives(&self) -> bool {
        self.0.lives()
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Server {
    /// It did not take a connection. Until it answers again other clients are sent elsewhere.
    pub(super) fn failed(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.is_suspect.store(true, Ordering::Relaxed);
    }

    /// A question is open, if not an earlier one is.
    fn unanswered(&self) {
        let _ = self.silent.compare_exchange(ANSWERED, millis(), Ordering::Relaxed, Ordering::Relaxed);
    }

    fn answered(&self) {
        self.silent.store(ANSWERED, Ordering::Relaxed);
    }

    /// Whether it was not silent for too long.
    fn lives(&self) -> bool {
        millis() < self.silent.load(Ordering::Relaxed).saturating_add(SILENCE)
    }

    /// The verdict on it.
    #[must_use]
    pub fn health(&self) -> Health {
        self.health.borrow().clone()
    }

    /// Whether it is sent connections.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let is_suspect = self.is_suspect.load(Ordering::Relaxed);
        !is_suspect && self.lives() && self.health.borrow().state != State::Bad
    }

    /// How many connections it has, had in all, and did not take.
    #[must_use]
    pub fn counts(&self) -> [u64; 3] {
        [&self.open, &self.total, &self.failures].map(|count| count.load(Ordering::Relaxed))
    }
}

/// All of one load balancer.
#[derive(Debug, Default)]
pub struct Servers {
    all: RwLock<Arc<[Arc<Server>]>>,
    turn: AtomicUsize,
}

impl Servers {
    /// They.
    #[must_use]
    pub fn all(&self) -> Arc<[Arc<Server>]> {
        self.all.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Those that are ready, another one first each time; then the others that live, which may only wait for etcd, and
    /// answer soon.
    pub(super) fn in_turn(&self) -> Vec<Arc<Server>> {
        let living = self.all().iter().filter(|one| one.lives()).cloned().collect::<Vec<_>>();
        let (mut ready, others): (Vec<_>, Vec<_>) = living.into_iter().partition(|one| one.is_ready());
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % ready.len().max(1);
        ready.rotate_left(turn);
        ready.extend(others);
        ready
    }
}

/// Keeps them, and asks each how it is, for ever. `wanted`: their addresses.
pub async fn follow(servers: Arc<Servers>, mut wanted: watch::Receiver<Vec<String>>, dialect: Dialect, vips: Vips) {
    let mut known: BTreeMap<String, (Arc<Server>, AbortHandle)> = BTreeMap::new();
    let answers = Arc::new(AtomicBool::new(dialect != Dialect::Unknown));
    loop {
        let addresses = wanted.borrow_and_update().clone();
        known.retain(|address, (_, asking)| {
            let stays = addresses.contains(address);
            if !stays {
                asking.abort();
            }
            stays
        });
        for address in &addresses {
            let begin = || begin(address.clone(), dialect, vips.clone(), answers.clone());
            known.entry(address.clone()).or_insert_with(begin);
        }
        let all = addresses.iter().filter_map(|address| known.get(address)).map(|(server, _)| server.clone()).collect();
        *servers.all.write().unwrap_or_else(PoisonError::into_inner) = all;
        if wanted.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn begin(address: String, dialect: Dialect, vips: Vips, answers: Arc<AtomicBool>) -> (Arc<Server>, AbortHandle) {
    let (health, health_rx) = watch::channel(Health::UNKNOWN);
    let (open, total, failures) = Default::default();
    let server = Arc::new(Server {
        address,
        health: health_rx,
        silent: AtomicU64::new(ANSWERED),
        is_suspect: AtomicBool::new(false),
        open,
        total,
        failures,
    });
    let asker = Asker { server: server.clone(), dialect, vips, pulse: None, answers };
    let asking = tokio::spawn(async move {
        let subject = format!("{}, a server of the load balancer", asker.server.address);
        if let Err(error) = probe(RULES, LIMIT, asker, health, Some(subject)).await {
            tracing::error!(reason = %error, event = "backend_check_stopped", "a server of the load balancer is not asked any more how it is");
        }
    });
    (server, asking.abort_handle())
}

/// Asks one of them.
struct Asker {
    server: Arc<Server>,
    dialect: Dialect,
    vips: Vips,
    pulse: Option<Pulse>,
    /// Whether any of these servers ever answered such a question: others may wait for their client to speak.
    answers: Arc<AtomicBool>,
}

/// Who is not asked any more must not count as silent.
impl Drop for Asker {
    fn drop(&mut self) {
        self.server.answered();
    }
}

impl Ask for Asker {
    async fn ask(&mut self) -> Outcome {
        // Others may never answer such a question.
        if self.answers.load(Ordering::Relaxed) {
            self.server.unanswered();
        }
        let outcome = self.look().await;
        if matches!(outcome, Outcome::Refused(_)) {
            // Who takes no new connections may still serve the ones it has, before it ends.
            self.server.answered();
        } else if self.server.silent.load(Ordering::Relaxed) == ANSWERED {
            self.server.is_suspect.store(false, Ordering::Relaxed);
        }
        outcome
    }
}

impl Asker {
    async fn look(&mut self) -> Outcome {
        let (ready, limit) = match self.dialect {
            Dialect::ApiServer => ("/readyz", READY),
            Dialect::Unknown => ("/readyz", UNKNOWN),
            Dialect::Http => ("/", PAGE),
        };
        match self.question(ready, limit).await {
            Ok(status) if status.is_server_error() => Outcome::Failed(status.to_string()),
            Ok(_) => Outcome::Good,
            Err(Trouble::Refused(why)) => Outcome::Refused(why),
            Err(trouble) if self.dialect != Dialect::Http && self.question("/version", ANSWER).await.is_ok() => {
                Outcome::Failed(trouble.to_string())
            }
            Err(_) if !self.answers.load(Ordering::Relaxed) && self.takes_connections().await => {
                self.server.answered();
                Outcome::Good
            }
            Err(trouble) => {
                self.server.unanswered();
                Outcome::Failed(trouble.to_string())
            }
        }
    }

    async fn takes_connections(&self) -> bool {
        match timeout(ANSWER, TcpStream::connect(&*self.server.address)).await {
            Ok(Ok(_)) => true,
            Ok(Err(error)) => is_our_own(&error),
            Err(_) => false,
        }
    }

    async fn question(&mut self, path: &str, limit: Duration) -> Result<StatusCode, Trouble> {
        let pulse = match &self.pulse {
            Some(pulse) => pulse,
            None => {
                let scheme = if self.dialect == Dialect::Http { "http" } else { "https" };
                let made = Pulse::new(&format!("{scheme}://{}", self.server.address), self.vips.clone()).await?;
                self.pulse.insert(made)
            }
        };
        let late = || Trouble::Failed(format!("no answer within {limit:?}"));
        let status = timeout(limit, pulse.take(path)).await.map_err(|_| late())??;
        self.server.answered();
        self.answers.store(true, Ordering::Relaxed);
        Ok(status)
    }
}
