//! The member transport: length-prefixed JSON requests and responses on persistent TCP connections.

use std::collections::BTreeSet;
use std::io::{Error, ErrorKind, Result};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::bytes::Bytes;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::opening::Greeting;
use super::secret::MemberTls;
use super::{Ballot, Numbered, Reply, Request};
use crate::base::clock::{now, wall};
use crate::base::time::Said;
use crate::host::listen::{self, everywhere};
use crate::protocols::dns::Directory;
use crate::settings::MemberConfig;

/// How long a member may take to answer, connecting included.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest question or answer: a Lease is a few kilobytes.
const MAX_MESSAGE_BYTES: usize = 1024 * 1024;
/// Further connections from the same member are rejected.
const MAX_CONNECTIONS_PER_MEMBER: usize = 16;
/// The size of the connection pool for each member.
const MAX_IDLE_CONNECTIONS: usize = 4;
/// Idle time before the first TCP keepalive probe.
const TCP_KEEPALIVE_TIME: Duration = Duration::from_secs(60);
/// Larger skew is logged. It affects the election only beyond [`super::member::MAX_CLOCK_LEAD_MICROS`].
const CLOCK_SKEW_WARNING: Duration = Duration::from_secs(5);
/// The delay after a failed `accept`.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// A request between members. Variant names are part of the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Question {
    /// Requests the member's state.
    Greet,
    /// Lists the register names.
    Names,
    /// A Paxos request for the named register.
    On(String, Request<Value>),
    /// Announces a chosen value.
    Learn(String, Ballot, Numbered<Value>),
}

/// A response between members. Variant names are part of the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    /// Also its time, in microseconds since 1970.
    Greeting(Greeting, u64),
    Names(BTreeSet<String>),
    Reply(Reply<Value>),
    Learned,
    /// It does not vote yet.
    Silent,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

type Connection = Framed<Box<dyn Stream>, LengthDelimitedCodec>;

fn framed(stream: impl Stream + 'static) -> Connection {
    LengthDelimitedCodec::builder().max_frame_length(MAX_MESSAGE_BYTES).new_framed(Box::new(stream))
}

fn encode(message: &impl Serialize) -> Result<Bytes> {
    Ok(serde_json::to_vec(message)?.into())
}

/// The client for one other member.
pub(super) struct Link {
    pub(super) member: MemberConfig,
    /// The local member, which determines the source address.
    own: MemberConfig,
    directory: Directory,
    tls: Option<MemberTls>,
    /// Idle connections. Concurrent requests use separate connections.
    idle: Mutex<Vec<Connection>>,
    /// The current error, whether it was logged, and the log rate limiter.
    trouble: Mutex<(Option<(String, bool)>, Said)>,
    /// Rate-limits clock skew warnings.
    clock: Mutex<Said>,
}

impl Link {
    pub(super) fn new(member: MemberConfig, own: MemberConfig, directory: Directory, tls: Option<MemberTls>) -> Self {
        let (idle, trouble, clock) = Default::default();
        Self { member, own, directory, tls, idle, trouble, clock }
    }

    /// Sends one request and waits for the response.
    pub(super) async fn ask(&self, question: &Question) -> Result<Answer> {
        let asked = async {
            let idle = self.idle().pop();
            let mut connection = match idle {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            connection.send(encode(question)?).await?;
            let answer = connection.next().await.ok_or(ErrorKind::UnexpectedEof)??;
            let mut idle = self.idle();
            if idle.len() < MAX_IDLE_CONNECTIONS {
                idle.push(connection);
            }
            Ok(serde_json::from_slice(&answer)?)
        };
        let answer = timeout(REQUEST_TIMEOUT, asked).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        if answer.is_err() {
            // The other pooled connections are probably broken too.
            self.idle().clear();
        }
        // Replace rustls's messages with the likely cause.
        let answer = answer.map_err(|error: Error| match error.kind() {
            ErrorKind::UnexpectedEof => Error::new(ErrorKind::UnexpectedEof, "connection closed by the member"),
            ErrorKind::InvalidData => {
                let whose =
                    if self.tls.is_some() { "a different key or none" } else { "a key, but this node has none" };
                Error::new(ErrorKind::InvalidData, format!("the member uses {whose}"))
            }
            _ => error,
        });
        self.record_result(answer.as_ref().err());
        if let Ok(Answer::Greeting(_, time)) = &answer
            && let Err(wrong) = compare_clocks(*time)
            && self.clock.lock().is_ok_and(|mut said| said.is_news(now(), &wrong.to_string()))
        {
            tracing::warn!(member = %self.member, reason = %wrong, event = "clock_skew", "clock skew detected");
        }
        answer
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resolves the host names, then requests the member's state and checks its clock.
    pub(super) async fn greet(&self) -> Result<Answer> {
        self.directory.look_up(&[self.own.host.clone(), self.member.host.clone()]).await;
        let answer = self.ask(&Question::Greet).await?;
        if let Answer::Greeting(_, time) = &answer { compare_clocks(*time).map(|()| answer) } else { Ok(answer) }
    }

    /// Logs reachability changes, rate-limited because a lossy link can flap with every request.
    fn record_result(&self, error: Option<&Error>) {
        let Ok(mut trouble) = self.trouble.lock() else { return };
        let (member, (wrong, said)) = (&self.member, &mut *trouble);
        let was_said = wrong.take().is_some_and(|(_, was_said)| was_said);
        let Some(reason) = error.map(ToString::to_string) else {
            if was_said {
                tracing::info!(%member, event = "member_reachable", "election member is reachable again");
                said.settle();
            }
            return;
        };
        let is_news = said.is_news(now(), &reason);
        if is_news {
            tracing::warn!(%member, reason, event = "member_unreachable", "election member is unreachable");
        }
        *wrong = Some((reason, is_news || was_said));
    }

    /// The error of the last request, if it failed.
    pub(super) fn trouble(&self) -> Option<String> {
        self.trouble.lock().ok()?.0.as_ref().map(|(reason, _)| reason.clone())
    }

    async fn connect(&self) -> Result<Connection> {
        let own = self.directory.of(&self.own.host);
        let mut failure =
            Error::new(ErrorKind::NotFound, "failed to resolve the host name; check --remotePeers (vip_peers) and DNS");
        for address in self.directory.of(&self.member.host) {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            // Members identify each other by source address, which must never be a VIP.
            if let Some(own) = own.iter().find(|own| own.is_ipv4() == address.is_ipv4()) {
                let wrong = |error: Error| match error.kind() {
                    ErrorKind::AddrNotAvailable => Error::new(
                        error.kind(),
                        format!("--localPeer (vip_localpeer) address {own} is not assigned to this node"),
                    ),
                    _ => error,
                };
                socket.bind((*own, 0).into()).map_err(wrong)?;
            }
            match timeout(REQUEST_TIMEOUT / 3, socket.connect((address, self.member.port).into())).await {
                Ok(Ok(stream)) => return self.secure(stream).await,
                Ok(Err(error)) => failure = error,
                Err(_) => failure = ErrorKind::TimedOut.into(),
            }
        }
        Err(failure)
    }

    async fn secure(&self, stream: TcpStream) -> Result<Connection> {
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(framed(stream)) };
        let name = ServerName::try_from("vipcast").map_err(Error::other)?;
        Ok(framed(tls.connector.connect(name, stream).await?))
    }
}

/// Microseconds since 1970.
pub(super) fn micros() -> u64 {
    u64::try_from(wall().as_micros()).unwrap_or_default()
}

/// Fails if the other member's clock is skewed.
fn compare_clocks(theirs: u64) -> Result<()> {
    let ours = micros();
    let (apart, how) =
        (Duration::from_micros(ours.abs_diff(theirs)), if theirs > ours { "ahead of" } else { "behind" });
    if apart < CLOCK_SKEW_WARNING {
        return Ok(());
    }
    Err(Error::other(format!(
        "the member's clock is {} s {how} this node's; synchronise both with NTP",
        apart.as_secs()
    )))
}

/// Listens for other members, waiting while the port is in use.
pub(super) async fn listen(own: &MemberConfig) -> TcpListener {
    // A name may lead to several.
    let address = own.host.parse().map_or_else(|_| everywhere(own.port), |ip: IpAddr| (ip, own.port).into());
    listen::at(address, "the member election (--localPeer)", TcpListener::bind).await
}

/// Answers all other members, for ever.
pub(super) async fn serve<A>(
    listener: TcpListener,
    others: Vec<MemberConfig>,
    directory: Directory,
    tls: Option<MemberTls>,
    answer: A,
) where
    A: Fn(Question) -> Answer + Clone + Send + 'static,
{
    let mut unknown_hosts = Said::default();
    let refused = Arc::new(Mutex::new(Said::default()));
    // Dropping the set closes the connections.
    let mut connections = JoinSet::new();
    let others: Vec<_> =
        others.into_iter().map(|member| (member, Arc::new(Semaphore::new(MAX_CONNECTIONS_PER_MEMBER)))).collect();
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            // Out of descriptors, mostly.
            Err(_) => {
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        let address = from.ip().to_canonical();
        let member = others.iter().find(|(member, _)| directory.of(&member.host).contains(&address));
        let Some(place) = member.and_then(|(_, places)| places.clone().try_acquire_owned().ok()) else {
            // A member whose name is not resolved yet will reconnect.
            let are_known = others.iter().all(|(member, _)| !directory.of(&member.host).is_empty());
            if are_known && unknown_hosts.is_news(now(), &address.to_string()) {
                tracing::warn!(%address, event = "member_unknown", "rejected an election connection: the address is not in --remotePeers (vip_peers) or has too \
                     many open connections; add it if it is a member");
            }
            continue;
        };
        let (tls, answer, refused) = (tls.clone(), answer.clone(), refused.clone());
        connections.spawn(async move {
            let ended = serve_connection(stream, tls, answer).await;
            drop(place);
            let wrong =
                ended.err().filter(|error| error.kind() == ErrorKind::InvalidData).map(|error| error.to_string());
            let is_news = |reason: &String| refused.lock().is_ok_and(|mut said| said.is_news(now(), reason));
            if let Some(reason) = wrong.filter(is_news) {
                tracing::warn!(%address, reason, event = "member_message_rejected", "rejected an invalid message from an election member; use the same --memberKeyFile \
                     (member_key_file) on all members, or on none");
            }
        });
    }
}

async fn serve_connection(
    stream: TcpStream,
    tls: Option<MemberTls>,
    answer: impl Fn(Question) -> Answer,
) -> Result<()> {
    stream.set_nodelay(true)?;
    // Detect peers that vanish without closing the connection.
    SockRef::from(&stream)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(TCP_KEEPALIVE_TIME).with_interval(TCP_KEEPALIVE_TIME / 6))?;
    let mut connection = match tls {
        Some(tls) => {
            let handshake = timeout(REQUEST_TIMEOUT, tls.acceptor.accept(stream)).await;
            framed(handshake.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))?)
        }
        None => framed(stream),
    };
    // A new connection must send its first request promptly.
    let mut next = timeout(REQUEST_TIMEOUT, connection.next()).await.map_err(|_| ErrorKind::TimedOut)?;
    while let Some(question) = next {
        let question = serde_json::from_slice(&question?)?;
        connection.send(encode(&answer(question))?).await?;
        next = connection.next().await;
    }
    Ok(())
}
