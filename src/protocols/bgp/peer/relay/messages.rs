//! What a guest and its host send each other, as one line of JSON per message.
//!
//! The host sends an [`Offer`], and the guest a [`Join`]. After the [`Admission`], the guest sends [`Update`]s and the
//! host [`Report`]s. Each lists only the routes that have changed on this connection. Both use the node's boot clock.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::num::NonZeroU32;
use std::time::Duration;

use futures::StreamExt as _;
use ipnetwork::IpNetwork;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, LinesCodec};

use super::SILENCE_LIMIT;
use crate::bgp::adj_out::{Advertised, Path, Unsendable};
use crate::bgp::fsm::{Negotiated, StateName};
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::Preference;
use vipcast_wire::bgp::{Community, Family, Origin};

/// Enough for over 100,000 routes in one message.
const MAX_MESSAGE_BYTES: usize = 32 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Offer {
    /// The local address of the host's session, if it is known.
    pub(super) source: Option<IpAddr>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Join {
    pub(super) password_digest: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Admission {
    Admitted,
    WrongPassword,
    /// The session has a guest already.
    Occupied,
    /// The router has ended the session for its prefix limit while it had a guest.
    OverPrefixLimit,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Update {
    /// Counts from 1.
    pub(super) serial: u64,
    /// `None` withdraws a route.
    pub(super) routes: Vec<(Prefix, Option<Route>)>,
    /// All deadlines to which the guest's routes refer, so that a renewal repeats no route.
    pub(super) deadlines: BTreeMap<String, Until>,
}

/// A route with the attributes that the guest has configured for it and for the peer.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Route {
    /// A key of [`Update::deadlines`]. `None` if the route depends on no lease.
    pub(super) deadline: Option<String>,
    pub(super) term: Option<u64>,
    pub(super) preference: Preference,
    pub(super) communities: Vec<String>,
    pub(super) med: Option<u32>,
    pub(super) local_pref: Option<u32>,
    pub(super) prepend: Option<u8>,
    pub(super) weight: Option<NonZeroU32>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Report {
    /// The host advertises no route that this update or an earlier one has withdrawn, unless it is outstanding.
    pub(super) serial: u64,
    pub(super) session: Session,
    pub(super) routes: Vec<(Prefix, RouteState)>,
    /// The distinct attributes of these routes.
    pub(super) paths: Vec<SentPath>,
}

/// The fields of the host's `PeerStatus` that concern the guest too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Session {
    pub(super) state: StateName,
    pub(super) since: Instant,
    pub(super) found: Option<Ipv6Addr>,
    pub(super) local: Option<SocketAddr>,
    pub(super) negotiated: Option<Negotiated>,
    pub(super) is_deferring: bool,
    pub(super) families: BTreeSet<Family>,
    /// The router's AS and BGP Identifier.
    pub(super) router: Option<(u32, Ipv4Addr)>,
    /// Since when BFD is up, and its detection time.
    pub(super) bfd: Option<(Instant, Option<Duration>)>,
    pub(super) last_error: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RouteState {
    pub(super) is_outstanding: bool,
    pub(super) announced: Option<Advertised>,
    pub(super) unsendable: Option<Unsendable>,
    /// An index of [`Report::paths`].
    pub(super) path: Option<usize>,
}

/// The attributes that the host has sent to the router, for the guest's status.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SentPath {
    origin: Origin,
    next_hop: IpAddr,
    as_path: Vec<u32>,
    med: Option<u32>,
    local_pref: Option<u32>,
    communities: Vec<SentCommunity>,
}

impl From<&Path> for SentPath {
    fn from(path: &Path) -> Self {
        let Path { origin, next_hop, med, local_pref, .. } = *path;
        let communities = path.communities.iter().map(SentCommunity).collect();
        Self { origin, next_hop: next_hop.address(), as_path: path.as_path.clone(), med, local_pref, communities }
    }
}

impl From<SentPath> for Path {
    fn from(SentPath { origin, next_hop, as_path, med, local_pref, communities }: SentPath) -> Self {
        let communities = communities.into_iter().map(|community| community.0).collect();
        Self { origin, next_hop: next_hop.into(), as_path, med, local_pref, communities }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
struct SentCommunity(Community);

impl From<SentCommunity> for String {
    fn from(community: SentCommunity) -> Self {
        community.0.to_string()
    }
}

impl TryFrom<String> for SentCommunity {
    type Error = <Community as std::str::FromStr>::Err;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct Prefix(pub(super) IpNetwork);

impl From<Prefix> for String {
    fn from(prefix: Prefix) -> Self {
        prefix.0.to_string()
    }
}

impl TryFrom<String> for Prefix {
    type Error = ipnetwork::IpNetworkError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

pub(super) fn split(stream: UnixStream) -> (Reader, Writer) {
    let (read, write) = stream.into_split();
    (Reader(FramedRead::new(read, LinesCodec::new_with_max_length(MAX_MESSAGE_BYTES))), Writer(write))
}

pub(super) struct Reader(FramedRead<OwnedReadHalf, LinesCodec>);

impl Reader {
    /// Cancel-safe.
    pub(super) async fn next<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let line = self.0.next().await.ok_or(ErrorKind::UnexpectedEof)?.map_err(io::Error::other)?;
        Ok(serde_json::from_str(&line)?)
    }
}

pub(super) struct Writer(OwnedWriteHalf);

impl Writer {
    pub(super) async fn send<T: Serialize + Sync>(&mut self, message: &T) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        timeout(SILENCE_LIMIT, self.0.write_all(&line)).await?
    }
}
