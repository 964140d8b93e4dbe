//! The client for one other member. It pools connections, and logs when the member is unreachable or its clock is
//! skewed.

use std::io::{Error, ErrorKind, Result};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::ServerName;

use super::connection::{Connection, encode, framed, wall_micros};
use super::secret::MemberTls;
use vipcast_base::time::LogThrottle;
use vipcast_ownership_core::paxos::message::{MemberRequest, MemberResponse, REQUEST_TIMEOUT};
use vipcast_ownership_core::paxos::survey::Outcome;
use vipcast_protocols::dns::Directory;
use vipcast_runtime::clock::now;
use vipcast_settings::MemberConfig;

/// The size of the connection pool for each member, which accepts twice as many. Further requests wait, because a TLS
/// handshake for each would slow a busy member down even more.
const MAX_CONNECTIONS: usize = 8;
/// How many addresses of a member can be tried before a request times out.
const ADDRESSES_PER_REQUEST: u32 = 3;

/// Larger skew is logged. It affects the election only beyond
/// [`vipcast_ownership_core::paxos::replica::MAX_CLOCK_LEAD_MICROS`], when the member's ballots are ignored.
const CLOCK_SKEW_WARNING: Duration = Duration::from_secs(5);

/// The connections to one other member.
pub(super) struct Link {
    pub(super) member: MemberConfig,
    /// The local member, which determines the source address.
    own: MemberConfig,
    /// Resolves the members' host names.
    directory: Directory,
    tls: Option<MemberTls>,
    /// Idle connections. Concurrent requests use separate connections.
    idle: Mutex<Vec<Connection>>,
    /// One permit for each request in progress.
    slots: Semaphore,
    diagnostics: Diagnostics,
}

impl Link {
    pub(super) fn new(member: MemberConfig, own: MemberConfig, directory: Directory, tls: Option<MemberTls>) -> Self {
        Self {
            member,
            own,
            directory,
            tls,
            idle: Mutex::default(),
            slots: Semaphore::new(MAX_CONNECTIONS),
            diagnostics: Diagnostics::default(),
        }
    }

    /// Sends one request and waits for the response.
    pub(super) async fn call(&self, request: &MemberRequest) -> Result<MemberResponse> {
        let result = match timeout(REQUEST_TIMEOUT, self.exchange(request)).await {
            Ok(result) => result.map_err(|error| self.with_likely_cause(error)),
            Err(_) => Err(ErrorKind::TimedOut.into()),
        };
        if result.is_err() {
            // The other pooled connections are probably broken too.
            self.lock_idle().clear();
        }
        self.diagnostics.record_result(&self.member, result.as_ref().err());

        if let Ok(MemberResponse::Greeting(_, wall_micros)) = &result {
            self.diagnostics.log_clock_skew(&self.member, *wall_micros);
        }
        result
    }

    /// Sends `request` on a pooled connection. If there is none, or it is broken, uses a new one.
    async fn exchange(&self, request: &MemberRequest) -> Result<MemberResponse> {
        let _slot = self.slots.acquire().await.map_err(Error::other)?;
        let idle_connection = self.lock_idle().pop();
        if let Some(connection) = idle_connection {
            match self.exchange_on(connection, request).await {
                Ok(response) => return Ok(response),
                // The member may have restarted, and a takeover may need its vote. Repeating the request is safe:
                // the ballot is the same, and the caller still gets one response.
                Err(_) => self.lock_idle().clear(),
            }
        }
        let connection = self.connect().await?;
        self.exchange_on(connection, request).await
    }

    /// Only a connection that has delivered a response returns to the pool.
    async fn exchange_on(&self, mut connection: Connection, request: &MemberRequest) -> Result<MemberResponse> {
        connection.send(encode(request)?).await?;
        let Some(frame) = connection.next().await else { return Err(ErrorKind::UnexpectedEof.into()) };
        let frame = frame?;

        self.lock_idle().push(connection);
        Ok(serde_json::from_slice(&frame)?)
    }

    /// Replaces the messages of rustls with the likely cause.
    fn with_likely_cause(&self, error: Error) -> Error {
        let cause = match error.kind() {
            ErrorKind::UnexpectedEof => "connection closed by the member",
            ErrorKind::InvalidData if self.tls.is_some() => "the member uses a different key or none",
            ErrorKind::InvalidData => "the member uses a key, but this node has none",
            // Any other error comes from the socket, and is clear as it is.
            _ => return error,
        };
        Error::new(error.kind(), cause)
    }

    fn lock_idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resolves the host names, then checks that the member responds and that its clock is right.
    pub(super) async fn probe(&self) -> Result<()> {
        self.directory.look_up(&[self.own.host.clone(), self.member.host.clone()]).await;
        let response = self.call(&MemberRequest::Greet).await?;
        if let MemberResponse::Greeting(_, wall_micros) = response {
            check_clock_skew(wall_micros)?;
        }
        Ok(())
    }

    /// Greets the member for the survey.
    pub(super) async fn greet(&self) -> Outcome {
        match self.call(&MemberRequest::Greet).await {
            Ok(MemberResponse::Greeting(greeting, _wall_micros)) => Outcome::Greeted(greeting),
            Ok(_) => Outcome::Failed("unexpected response to a greeting".to_owned()),
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Outcome::Refused,
            Err(error) => Outcome::Failed(error.to_string()),
        }
    }

    /// The error of the last request, if it failed.
    pub(super) fn last_error(&self) -> Option<String> {
        self.diagnostics.last_error()
    }

    /// Tries the member's addresses in turn, and returns the first connection.
    async fn connect(&self) -> Result<Connection> {
        let own_addresses = self.directory.of(&self.own.host);
        let mut errors = Vec::new();
        // An unreachable address must leave time for the member's other ones.
        let connect_timeout = REQUEST_TIMEOUT / ADDRESSES_PER_REQUEST;
        for address in self.directory.of(&self.member.host) {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            // Members identify each other by source address, which must never be a VIP.
            if let Some(source) = own_addresses.iter().find(|own| own.is_ipv4() == address.is_ipv4()) {
                bind_source(&socket, *source)?;
            }
            match timeout(connect_timeout, socket.connect((address, self.member.port).into())).await {
                Ok(Ok(stream)) => return self.handshake(stream).await,
                Ok(Err(error)) => errors.push(error),
                Err(_) => errors.push(ErrorKind::TimedOut.into()),
            }
        }
        Err(connect_error(errors))
    }

    /// Starts TLS if the members share a key.
    async fn handshake(&self, stream: TcpStream) -> Result<Connection> {
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(framed(stream)) };
        // rustls requires a name, but members are verified by their key alone.
        let name = ServerName::try_from("vipcast").map_err(Error::other)?;
        Ok(framed(tls.connector.connect(name, stream).await?))
    }
}

/// Reduces the errors of a member's addresses to one. It is a refusal only if all have refused, because the member
/// may listen on an address that did not answer.
fn connect_error(errors: Vec<Error>) -> Error {
    let error = errors.into_iter().max_by_key(|error| error.kind() != ErrorKind::ConnectionRefused);
    error.unwrap_or_else(|| {
        Error::new(ErrorKind::NotFound, "failed to resolve the host name; check --remotePeers (vip_peers) and DNS")
    })
}

/// Binds `socket` to `source` and any port. A missing address is reported as the configuration error that it is.
fn bind_source(socket: &TcpSocket, source: IpAddr) -> Result<()> {
    match socket.bind((source, 0).into()) {
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
            let reason = format!("--localPeer (vip_localpeer) address {source} is not assigned to this node");
            Err(Error::new(error.kind(), reason))
        }
        result => result,
    }
}

/// What is known and has been logged about one member. Concurrent requests share it.
#[derive(Default)]
struct Diagnostics {
    reachability: Mutex<Reachability>,
    /// Rate-limits clock skew warnings.
    skew_throttle: Mutex<LogThrottle>,
}

/// Whether the member responds, and what has been logged about that.
#[derive(Default)]
struct Reachability {
    /// The error of the last request, if it failed.
    last_error: Option<String>,
    /// Whether the current outage has been logged, so that its end must be too.
    is_logged: bool,
    throttle: LogThrottle,
}

impl Diagnostics {
    /// Logs reachability changes, rate-limited because a lossy link can flap with every request.
    fn record_result(&self, member: &MemberConfig, error: Option<&Error>) {
        let Ok(mut reachability) = self.reachability.lock() else { return };
        let Reachability { last_error, is_logged, throttle } = &mut *reachability;
        *last_error = error.map(ToString::to_string);

        if let Some(reason) = last_error.as_deref() {
            let should_log = throttle.should_log(now(), reason);
            if should_log {
                tracing::warn!(%member, reason, event = "member_unreachable", "election member is unreachable");
                *is_logged = true;
            }
        } else if *is_logged {
            tracing::info!(%member, event = "member_reachable", "election member is reachable again");
            throttle.settle();
            *is_logged = false;
        }
    }

    /// The error of the last request, if it failed.
    fn last_error(&self) -> Option<String> {
        self.reachability.lock().ok()?.last_error.clone()
    }

    /// Warns if the member's wall clock, in Unix microseconds, is too far from the local one.
    fn log_clock_skew(&self, member: &MemberConfig, member_micros: u64) {
        let Err(skew) = check_clock_skew(member_micros) else { return };
        let should_log =
            self.skew_throttle.lock().is_ok_and(|mut throttle| throttle.should_log(now(), &skew.to_string()));
        if should_log {
            tracing::warn!(%member, reason = %skew, event = "clock_skew", "clock skew detected");
        }
    }
}

/// Fails if the other member's wall clock, in Unix microseconds, is skewed.
fn check_clock_skew(member_micros: u64) -> Result<()> {
    let local_micros = wall_micros();
    let skew = Duration::from_micros(local_micros.abs_diff(member_micros));
    if skew < CLOCK_SKEW_WARNING {
        return Ok(());
    }

    let seconds = skew.as_secs();
    let direction = if member_micros > local_micros { "ahead of" } else { "behind" };
    Err(Error::other(format!("the member's clock is {seconds} s {direction} this node's; synchronise both with NTP")))
}

#[cfg(test)]
mod tests {
    use socket2::SockRef;
    use tokio::net::TcpListener;

    use super::*;

    /// A link with one pooled connection, that connection's other end, and the member's listener.
    async fn pooled_link() -> (Link, TcpStream, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let member = MemberConfig { id: "n1".to_owned(), host: "127.0.0.1".to_owned(), port };
        let link = Link::new(member.clone(), member, Directory::default(), None);
        let connection = link.connect().await.unwrap();
        link.lock_idle().push(connection);
        let (stream, _) = listener.accept().await.unwrap();
        (link, stream, listener)
    }

    async fn abstain_once(listener: TcpListener) {
        let (stream, _) = listener.accept().await.unwrap();
        let mut connection = framed(stream);
        connection.next().await.unwrap().unwrap();
        let response: MemberResponse = MemberResponse::Abstain;
        connection.send(encode(&response).unwrap()).await.unwrap();
    }

    #[tokio::test]
    async fn the_first_request_reaches_a_restarted_process() {
        let (link, stream, listener) = pooled_link().await;
        drop(stream);
        tokio::spawn(abstain_once(listener));
        assert_eq!(link.call(&MemberRequest::Names).await.unwrap(), MemberResponse::Abstain);
    }

    #[tokio::test]
    async fn the_first_request_reaches_a_host_that_has_lost_power_and_booted() {
        let (link, stream, listener) = pooled_link().await;
        tokio::spawn(async move {
            // Such a host has sent no FIN, and answers the next segment with a reset.
            stream.peek(&mut [0]).await.unwrap();
            SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
            drop(stream);
            abstain_once(listener).await;
        });
        assert_eq!(link.call(&MemberRequest::Names).await.unwrap(), MemberResponse::Abstain);
    }

    #[tokio::test]
    async fn a_request_is_repeated_only_once() {
        let (link, stream, listener) = pooled_link().await;
        drop(stream);
        tokio::spawn(async move {
            drop(listener.accept().await.unwrap());
            abstain_once(listener).await;
        });
        assert_eq!(link.call(&MemberRequest::Names).await.ok(), None);
    }

    #[test]
    fn a_member_has_refused_only_if_all_its_addresses_have() {
        use ErrorKind::{ConnectionRefused, NotFound, TimedOut};
        let kind = |kinds: &[ErrorKind]| connect_error(kinds.iter().copied().map(Error::from).collect()).kind();
        assert_eq!(kind(&[ConnectionRefused, ConnectionRefused]), ConnectionRefused);
        assert_eq!(kind(&[ConnectionRefused, TimedOut]), TimedOut);
        assert_eq!(kind(&[TimedOut, ConnectionRefused]), TimedOut);
        assert_eq!(kind(&[]), NotFound);
    }

    #[test]
    fn a_clock_that_is_a_minute_off_in_either_direction_is_reported() {
        let verdict = |member_micros| check_clock_skew(member_micros).map_err(|error| error.to_string());
        assert_eq!(verdict(wall_micros()), Ok(()));
        assert!(verdict(wall_micros() + 60_000_000).unwrap_err().contains(" s ahead of this node's"));
        assert!(verdict(wall_micros() - 60_000_000).unwrap_err().contains(" s behind this node's"));
    }

    #[tokio::test]
    async fn a_connection_comes_from_the_members_own_address() {
        let (link, _stream, listener) = pooled_link().await;
        let own = MemberConfig { host: "127.0.0.2".to_owned(), ..link.member.clone() };
        let _connection = Link::new(link.member, own, Directory::default(), None).connect().await.unwrap();
        assert_eq!(listener.accept().await.unwrap().1.ip().to_string(), "127.0.0.2");
    }

    /// The survey takes a refusal as proof that no process runs there.
    #[tokio::test]
    async fn only_a_closed_port_is_a_refusal_and_an_answer_clears_the_error() {
        let (link, stream, listener) = pooled_link().await;
        let (_reservation, closed) = vipcast_host::namespace::closed_port();
        let absent = MemberConfig { port: closed.port(), ..link.member.clone() };
        let outcome = Link::new(absent.clone(), absent, Directory::default(), None).greet().await;
        assert!(matches!(outcome, Outcome::Refused));

        drop(stream);
        let (outcome, ()) = tokio::join!(link.greet(), async { drop(listener.accept().await) });
        assert!(matches!(outcome, Outcome::Failed(_)) && link.last_error().is_some());
        tokio::spawn(abstain_once(listener));
        link.call(&MemberRequest::Names).await.unwrap();
        assert_eq!(link.last_error(), None);
    }
}
