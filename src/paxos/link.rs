//! Members talk to each other: a question and its answer, on connections that stay.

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
use super::secret::Secured;
use super::{Ballot, Numbered, Reply, Request};
use crate::clock::{now, wall};
use crate::config::MemberConfig;
use crate::listen::{self, everywhere};
use crate::names::Directory;
use crate::time::Said;

/// How long a member may take to answer, connecting included.
const PATIENCE: Duration = Duration::from_secs(1);
/// The longest question or answer: a Lease is a few kilobytes.
const LONGEST: usize = 1024 * 1024;
/// So many connections of each member are answered at once.
const CONVERSATIONS: usize = 16;
/// So many that nothing is asked on are kept.
const SPARE: usize = 4;
/// After so much silence a connection is asked whether it lives.
const IDLE: Duration = Duration::from_secs(60);
/// Clocks that are farther apart are worth a word; they do harm from [`super::member::AHEAD`] on.
const APART: Duration = Duration::from_secs(5);
/// How long none is accepted where that fails.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// What a member is asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Question {
    /// How it is.
    Greet,
    /// Which values it has.
    Names,
    /// Something about the value of this name.
    On(String, Request<Value>),
    /// Nothing: a majority has accepted this.
    Learn(String, Ballot, Numbered<Value>),
}

/// What it answers.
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
    LengthDelimitedCodec::builder().max_frame_length(LONGEST).new_framed(Box::new(stream))
}

fn written(message: &impl Serialize) -> Result<Bytes> {
    Ok(serde_json::to_vec(message)?.into())
}

/// The way to another member.
pub(super) struct Link {
    pub(super) member: MemberConfig,
    /// This member: where our end of the connection is.
    own: MemberConfig,
    directory: Directory,
    secured: Option<Secured>,
    /// Those on which nothing is asked now. A question waits for no other: some come in one round trip.
    idle: Mutex<Vec<Connection>>,
    /// Why it does not answer, where it does not; whether that was said, and what was said last.
    trouble: Mutex<(Option<(String, bool)>, Said)>,
    /// What was said of its clock.
    clock: Mutex<Said>,
}

impl Link {
    pub(super) fn new(member: MemberConfig, own: MemberConfig, directory: Directory, secured: Option<Secured>) -> Self {
        let (idle, trouble, clock) = Default::default();
        Self { member, own, directory, secured, idle, trouble, clock }
    }

    /// Asks it.
    pub(super) async fn ask(&self, question: &Question) -> Result<Answer> {
        let asked = async {
            let idle = self.idle().pop();
            let mut connection = match idle {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            connection.send(written(question)?).await?;
            let answer = connection.next().await.ok_or(ErrorKind::UnexpectedEof)??;
            let mut idle = self.idle();
            if idle.len() < SPARE {
                idle.push(connection);
            }
            Ok(serde_json::from_slice(&answer)?)
        };
        let answer = timeout(PATIENCE, asked).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        if answer.is_err() {
            // What befell one befell all.
            self.idle().clear();
        }
        // The library's own words lead to its manual.
        let answer = answer.map_err(|error: Error| match error.kind() {
            ErrorKind::UnexpectedEof => Error::new(ErrorKind::UnexpectedEof, "it closed the connection"),
            ErrorKind::InvalidData => {
                let whose =
                    if self.secured.is_some() { "another secret, or none" } else { "a secret, and this node has none" };
                Error::new(ErrorKind::InvalidData, format!("it has {whose}"))
            }
            _ => error,
        });
        self.note(answer.as_ref().err());
        if let Ok(Answer::Greeting(_, time)) = &answer
            && let Err(wrong) = compare_clocks(*time)
            && self.clock.lock().is_ok_and(|mut said| said.is_news(now(), &wrong.to_string()))
        {
            tracing::warn!(member = %self.member, reason = %wrong, event = "clock_skew", "another member of the election has another time");
        }
        answer
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks how it is, where names may not have been looked up yet.
    pub(super) async fn greet(&self) -> Result<Answer> {
        self.directory.look_up(&[self.own.host.clone(), self.member.host.clone()]).await;
        let answer = self.ask(&Question::Greet).await?;
        if let Answer::Greeting(_, time) = &answer { compare_clocks(*time).map(|()| answer) } else { Ok(answer) }
    }

    /// Says whether it answers, where that is new; on a bad link that may be another with each question.
    fn note(&self, error: Option<&Error>) {
        let Ok(mut trouble) = self.trouble.lock() else { return };
        let (member, (wrong, said)) = (&self.member, &mut *trouble);
        let was_said = wrong.take().is_some_and(|(_, was_said)| was_said);
        let Some(reason) = error.map(ToString::to_string) else {
            if was_said {
                tracing::info!(%member, event = "member_reachable", "a member of the election answers again");
                said.settle();
            }
            return;
        };
        let is_news = said.is_news(now(), &reason);
        if is_news {
            tracing::warn!(%member, reason, event = "member_unreachable", "a member of the election does not answer");
        }
        *wrong = Some((reason, is_news || was_said));
    }

    /// Why it did not answer when it was last asked, if so.
    pub(super) fn trouble(&self) -> Option<String> {
        self.trouble.lock().ok()?.0.as_ref().map(|(reason, _)| reason.clone())
    }

    async fn connect(&self) -> Result<Connection> {
        let own = self.directory.of(&self.own.host);
        let mut failure = Error::new(
            ErrorKind::NotFound,
            "its host name has no address; correct it in --remotePeers (vip_peers) or in DNS",
        );
        for address in self.directory.of(&self.member.host) {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            // The others know this member by it, and a virtual IP is never our end.
            if let Some(own) = own.iter().find(|own| own.is_ipv4() == address.is_ipv4()) {
                let wrong = |error: Error| match error.kind() {
                    ErrorKind::AddrNotAvailable => Error::new(
                        error.kind(),
                        format!("{own}, of --localPeer (vip_localpeer), is no address of this node"),
                    ),
                    _ => error,
                };
                socket.bind((*own, 0).into()).map_err(wrong)?;
            }
            match timeout(PATIENCE / 3, socket.connect((address, self.member.port).into())).await {
                Ok(Ok(stream)) => return self.secure(stream).await,
                Ok(Err(error)) => failure = error,
                Err(_) => failure = ErrorKind::TimedOut.into(),
            }
        }
        Err(failure)
    }

    async fn secure(&self, stream: TcpStream) -> Result<Connection> {
        stream.set_nodelay(true)?;
        let Some(secured) = &self.secured else { return Ok(framed(stream)) };
        let name = ServerName::try_from("vipcast").map_err(Error::other)?;
        Ok(framed(secured.connector.connect(name, stream).await?))
    }
}

/// Microseconds since 1970.
pub(super) fn micros() -> u64 {
    u64::try_from(wall().as_micros()).unwrap_or_default()
}

/// Fails where the clock of another member is another one.
fn compare_clocks(theirs: u64) -> Result<()> {
    let ours = micros();
    let (apart, how) =
        (Duration::from_micros(ours.abs_diff(theirs)), if theirs > ours { "ahead of" } else { "behind" });
    if apart < APART {
        return Ok(());
    }
    Err(Error::other(format!("its clock is {} s {how} this node's; set both, by NTP say", apart.as_secs())))
}

/// Listens for other members, once nothing else does there.
pub(super) async fn listen(own: &MemberConfig) -> TcpListener {
    // A name may lead to several.
    let address = own.host.parse().map_or_else(|_| everywhere(own.port), |ip: IpAddr| (ip, own.port).into());
    listen::at(address, "other members (--localPeer)", TcpListener::bind).await
}

/// Answers all other members, for ever.
pub(super) async fn serve<A>(
    listener: TcpListener,
    others: Vec<MemberConfig>,
    directory: Directory,
    secured: Option<Secured>,
    answer: A,
) where
    A: Fn(Question) -> Answer + Clone + Send + 'static,
{
    let mut strangers = Said::default();
    let refused = Arc::new(Mutex::new(Said::default()));
    // They end with it.
    let mut conversations = JoinSet::new();
    let others: Vec<_> = others.into_iter().map(|member| (member, Arc::new(Semaphore::new(CONVERSATIONS)))).collect();
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            // Out of descriptors, mostly.
            Err(_) => {
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        while conversations.try_join_next().is_some() {}
        let address = from.ip().to_canonical();
        let member = others.iter().find(|(member, _)| directory.of(&member.host).contains(&address));
        let Some(place) = member.and_then(|(_, places)| places.clone().try_acquire_owned().ok()) else {
            // One whose name has not been looked up yet comes again.
            let are_known = others.iter().all(|(member, _)| !directory.of(&member.host).is_empty());
            if are_known && strangers.is_news(now(), &address.to_string()) {
                tracing::warn!(%address, event = "member_unknown", "refused a connection to this member of the election: no member in --remotePeers (vip_peers) has this address, or too many are open; if it is a member, correct the list");
            }
            continue;
        };
        let (secured, answer, refused) = (secured.clone(), answer.clone(), refused.clone());
        conversations.spawn(async move {
            let ended = converse(stream, secured, answer).await;
            drop(place);
            let wrong =
                ended.err().filter(|error| error.kind() == ErrorKind::InvalidData).map(|error| error.to_string());
            let is_news = |reason: &String| refused.lock().is_ok_and(|mut said| said.is_news(now(), reason));
            if let Some(reason) = wrong.filter(is_news) {
                tracing::warn!(%address, reason, event = "member_message_rejected", "refused what a member of the election says; give all members the same --memberKeyFile (member_key_file), or none of them one");
            }
        });
    }
}

async fn converse(stream: TcpStream, secured: Option<Secured>, answer: impl Fn(Question) -> Answer) -> Result<()> {
    stream.set_nodelay(true)?;
    // One that is gone without a word is found out.
    SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(IDLE).with_interval(IDLE / 6))?;
    let mut connection = match secured {
        Some(secured) => {
            let shaken = timeout(PATIENCE, secured.acceptor.accept(stream)).await;
            framed(shaken.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))?)
        }
        None => framed(stream),
    };
    // Who connects has something to ask.
    let mut next = timeout(PATIENCE, connection.next()).await.map_err(|_| ErrorKind::TimedOut)?;
    while let Some(question) = next {
        let question = serde_json::from_slice(&question?)?;
        connection.send(written(&answer(question))?).await?;
        next = connection.next().await;
    }
    Ok(())
}
