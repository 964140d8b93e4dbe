//! The input of the failure detector, an [`Interest`], and its output, the [`Evidence`].
//!
//! A leader sends heartbeats to the successors that its Lease names. Each acknowledgement is a *promise* not to take
//! over for five intervals. The evidence tells a leader which promises it has, and a successor which leaders have
//! fallen silent. A node also probes its peers and a *witness*, the gateway or a router, to tell their failure from
//! that of its own *path* to the network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::contact::{Contact, Group, Key};
use vipcast_base::message::Message;
use vipcast_base::time::Instant;

/// What an election or Service placement needs from the detector.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interest {
    /// Further processes whose packets are accepted.
    pub(crate) peers: Vec<Contact>,
    /// The processes to send heartbeats to.
    pub(crate) targets: Vec<Contact>,
    /// Further processes to send heartbeats to. No Lease depends on their promises, so their silence raises no
    /// suspicion.
    pub(crate) prospects: Vec<Contact>,
    /// How long a promise to ask for. One of five intervals is the minimum.
    pub(crate) patience: Option<Duration>,
    /// The groups of other leaders. The detector monitors those that name this process.
    pub(crate) groups: Vec<Group>,
    /// Whether this node's requests to the lease store fail. Every message passes that on.
    pub(crate) is_store_failing: bool,
    /// The nodes whose addresses this node serves during an API outage.
    pub(crate) replaced: BTreeSet<String>,
}

impl Interest {
    pub fn merge(mut self, other: &Self) -> Self {
        self.peers.extend_from_slice(&other.peers);
        self.targets.extend_from_slice(&other.targets);
        self.prospects.extend_from_slice(&other.prospects);
        self.patience = self.patience.max(other.patience);
        self.groups.extend_from_slice(&other.groups);
        self.is_store_failing |= other.is_store_failing;
        self.replaced.extend(other.replaced.iter().cloned());
        self
    }

    /// Whether this node serves the addresses of the process's node. The key of a restarted process may be known only
    /// from its candidate Lease.
    pub(super) fn is_replaced(&self, key: Key) -> bool {
        self.replaced.iter().any(|node| self.contacts().any(|contact| contact.key == key && contact.node == *node))
    }

    pub(super) fn is_target(&self, key: Key) -> bool {
        self.targets.iter().any(|target| target.key == key)
    }

    /// All processes that are mentioned. Of several addresses for one key, the last is the most recent.
    pub(super) fn contacts(&self) -> impl Iterator<Item = &Contact> {
        let groups = self.groups.iter().flat_map(|group| group.successors.iter().chain([&group.leader]));
        groups.chain(&self.targets).chain(&self.prospects).chain(&self.peers)
    }
}

/// What the detector knows. It does not change with each heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Evidence {
    /// This process, if it can receive heartbeats.
    pub own: Option<Contact>,
    /// Why this process cannot receive heartbeats, if that is so.
    pub problem: Option<Message>,
    /// Whether heartbeats use `lo` or a dummy interface in ARP mode. Neither an address nor an open port helps then.
    pub is_off_lan: bool,
    /// The heartbeat interval.
    pub interval: Duration,
    /// The promises to this process that are in force.
    pub promises: BTreeMap<Key, Promise>,
    pub path: Path,
    /// Whether the path has been dead for two intervals, and no promise to this process is left.
    pub is_path_lost: bool,
    /// Whether a gateway or router has answered a probe, so that this node can test its path without its peers.
    pub has_witness: bool,
    /// Whether a node that holds no lease has only just regained its path. After a fault that all nodes shared, it must
    /// not become healthy before the leader does.
    pub is_recovering: bool,
    /// Whether this node's rack is cut off from the others, which still reach each other.
    pub is_isolated: bool,
    /// Whether a live leader would have to fence itself if this process exited.
    pub is_sole_successor: bool,
    /// The monitored leaders to which this process has no promise in force.
    pub silent: BTreeMap<Key, Silence>,
    /// Whether a leader reports that it cannot reach the lease store.
    pub is_store_doubted: bool,
    /// The last interruption of this process's heartbeats that promises of five intervals would not have covered.
    pub pause: Option<Pause>,
}

/// An interruption of a leader's heartbeats that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Pause {
    pub(crate) from: Instant,
    pub(crate) until: Instant,
    pub(crate) cause: PauseCause,
}

/// What is known about the cause of a [`Pause`], from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum PauseCause {
    /// It may have been a dead link.
    Unknown,
    /// The process did not run.
    Stall,
}

impl Pause {
    pub(crate) fn length(self) -> Duration {
        self.until.saturating_since(self.from)
    }

    /// The last pause, given a `later` observation. Observations that overlap describe one pause.
    pub(super) fn followed_by(self, later: Self) -> Self {
        if later.from >= self.until {
            return later;
        }
        let longer = if later.length() > self.length() { later } else { self };
        Self { cause: self.cause.max(later.cause), ..longer }
    }
}

/// An uninterrupted series of promises from one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Promise {
    /// When the first acknowledgement of the series arrived.
    pub(crate) since: Instant,
    pub quality: Quality,
    /// Whether the process reports that its requests to the lease store fail.
    pub(crate) is_store_failing: bool,
    /// Whether the process serves this node's addresses.
    pub(crate) is_replaced: bool,
}

/// How reliably a process acknowledges heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Quality {
    /// Acknowledgements have only just started or resumed.
    New,
    /// Acknowledgements have arrived on time for the length of a promise.
    Steady,
    /// The promise is about to expire.
    Overdue,
}

/// The state of this node's data path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Path {
    #[default]
    Works,
    /// Heartbeats or acknowledgements are missing, and probes are testing whose fault that is.
    Checking,
    /// Neither a peer nor a witness answers.
    Dead,
    /// The node has lost its address on the path.
    Unaddressed,
}

impl Path {
    /// Whether the path is known to pass no traffic.
    pub const fn is_down(self) -> bool {
        matches!(self, Self::Dead | Self::Unaddressed)
    }
}

/// What is known about a leader that has stopped sending heartbeats.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Silence {
    /// When the last heartbeat arrived.
    pub(crate) since: Instant,
    /// When the other successors were last queried.
    pub(crate) checked_at: Instant,
    /// The views of the other successors. One that has not answered yet is missing.
    pub(crate) opinions: BTreeMap<Key, Opinion>,
    /// Whether the leader's kernel has stopped answering ARP or NDP.
    pub(crate) is_host_silent: bool,
}

/// Another successor's view of a silent leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Opinion {
    /// Its promise had expired too when it received the query that was sent `at`.
    Agrees { at: Instant, is_store_failing: bool },
    /// Its promise is still in force, so it receives the leader's heartbeats.
    Disagrees,
    /// It does not answer.
    Absent,
}

impl Evidence {
    /// Whether this process may replace the record of `group`, which it first saw at `seen_at`, before it expires.
    ///
    /// That is so if no promise was in force at some time after `seen_at`. The leader has then fenced itself, and
    /// resumes only after a later write, which makes the successor's compare-and-swap fail.
    pub(crate) fn has_failed(&self, group: &Group, seen_at: Instant) -> bool {
        let Some(own) = &self.own else { return false };
        let Some(silence) = self.silent.get(&group.leader.key) else { return false };
        if group.rank(own.key).is_none() {
            return false;
        }

        // The other successor's promise must have expired too.
        let is_confirmed = match group.other(own.key) {
            Some(other) => match silence.opinions.get(&other.key) {
                Some(Opinion::Agrees { at, .. }) => *at > seen_at,
                Some(Opinion::Disagrees | Opinion::Absent) | None => false,
            },
            None => silence.checked_at > seen_at,
        };

        // While the leader's kernel answers ARP, it may still have the VIP.
        let may_still_answer = group.arp && !silence.is_host_silent;
        // Silence proves nothing if this node's own path is in doubt.
        is_confirmed && !may_still_answer && self.path == Path::Works
    }

    /// Why this node cannot carry traffic, if that is known for sure.
    pub const fn outage(&self) -> Option<&'static str> {
        if matches!(self.path, Path::Unaddressed) {
            return Some("the node has lost its own address on the data path");
        }
        // Without a witness, a dead path cannot be told from failed peers.
        if self.has_witness && (self.is_recovering || self.is_path_lost) {
            return Some("neither the gateway nor another node answers on the data path");
        }
        if self.is_isolated {
            return Some(
                "no node in another rack answers, although those racks reach each other; check this rack's uplink",
            );
        }
        None
    }
}

/// Why this process cannot receive heartbeats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unreachable {
    Starting,
    NoLanAddress { interface: String },
    NoLan { interface: String },
    NoRoutableAddress,
    Bind { ip: IpAddr, cause: String },
}

impl Unreachable {
    pub fn message(&self) -> Message {
        match self {
            Self::Starting => Message::plain("starting"),
            Self::NoLanAddress { interface } => Message::new(
                format!("{interface} has no address for heartbeats"),
                "give the node one in the VIPs' subnet",
            ),
            Self::NoLan { interface } => {
                Message::plain(format!("{interface} leads to no other node, so it carries no heartbeats"))
            }
            Self::NoRoutableAddress => Message::plain(
                "no BGP session has a routable local address for heartbeats, and the node has none on lo",
            ),
            Self::Bind { ip, cause } => {
                Message::new(format!("cannot receive heartbeats on {ip}: {cause}"), "set another --heartbeatPort")
            }
        }
    }
}
