//! Accepts the connections of other members, and responds to their requests.

use std::io::{ErrorKind, Result};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{SinkExt as _, StreamExt as _};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::connection::{encode, framed};
use super::secret::MemberTls;
use vipcast_base::time::LogThrottle;
use vipcast_host::listen::{self, wildcard};
use vipcast_ownership_core::paxos::message::{MemberRequest, MemberResponse, REQUEST_TIMEOUT};
use vipcast_protocols::dns::Directory;
use vipcast_runtime::clock::now;
use vipcast_settings::MemberConfig;

/// Further connections from the same member are rejected.
const MAX_CONNECTIONS_PER_MEMBER: usize = 16;
/// Idle time before the first TCP keepalive probe.
const TCP_KEEPALIVE_TIME: Duration = Duration::from_secs(60);
/// The time between further probes.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The delay after a failed `accept`.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// Listens for other members, waiting while the port is in use.
pub(super) async fn listen(own: &MemberConfig) -> TcpListener {
    let address = match own.host.parse::<IpAddr>() {
        Ok(ip) => (ip, own.port).into(),
        // A name may resolve to several addresses.
        Err(_) => wildcard(own.port),
    };
    listen::bind_with_retry(address, "the member election (--localPeer)", TcpListener::bind).await
}

/// Admits connections by their source address.
struct Admission {
    /// The other members, each with its free connection slots.
    members: Vec<(MemberConfig, Arc<Semaphore>)>,
    directory: Directory,
    /// Rate-limits the warnings about rejected connections.
    log: LogThrottle,
}

impl Admission {
    fn new(others: Vec<MemberConfig>, directory: Directory) -> Self {
        let members = others.into_iter().map(|member| (member, Arc::new(Semaphore::new(MAX_CONNECTIONS_PER_MEMBER))));
        Self { members: members.collect(), directory, log: LogThrottle::default() }
    }

    /// Returns the connection's slot, or `None` if it is rejected.
    fn admit(&mut self, address: IpAddr) -> Option<OwnedSemaphorePermit> {
        let member = self.members.iter().find(|(member, _)| self.directory.of(&member.host).contains(&address));
        if let Some((_, slots)) = member
            && let Ok(slot) = slots.clone().try_acquire_owned()
        {
            return Some(slot);
        }

        // A member whose name is not resolved yet will reconnect.
        let are_all_resolved = self.members.iter().all(|(member, _)| !self.directory.of(&member.host).is_empty());
        if are_all_resolved && self.log.should_log(now(), &address.to_string()) {
            tracing::warn!(
                %address,
                event = "member_unknown",
                "rejected an election connection: the address is not in --remotePeers (vip_peers) or has too many open \
                 connections; add it if it is a member"
            );
        }
        None
    }
}

/// Responds to the other members forever.
pub(super) async fn serve<H>(
    listener: TcpListener,
    others: Vec<MemberConfig>,
    directory: Directory,
    tls: Option<MemberTls>,
    handler: H,
) where
    H: Fn(MemberRequest) -> MemberResponse + Clone + Send + 'static,
{
    let mut admission = Admission::new(others, directory);
    let invalid_message_log = Arc::new(Mutex::new(LogThrottle::default()));
    // Dropping the set closes the connections.
    let mut connections = JoinSet::new();
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            // The usual cause is a lack of file descriptors, which an immediate retry does not fix.
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        // The set keeps finished tasks until they are joined.
        while connections.try_join_next().is_some() {}

        let address = from.ip().to_canonical();
        let Some(slot) = admission.admit(address) else { continue };
        let connection = serve_connection(stream, tls.clone(), handler.clone());
        let invalid_message_log = invalid_message_log.clone();
        connections.spawn(async move {
            let result = connection.await;
            drop(slot);
            // A broken connection is the client's to log. Invalid data suggests that the members' keys differ.
            if let Err(error) = result
                && error.kind() == ErrorKind::InvalidData
            {
                log_invalid_message(&invalid_message_log, address, &error.to_string());
            }
        });
    }
}

fn log_invalid_message(log: &Mutex<LogThrottle>, address: IpAddr, reason: &str) {
    if log.lock().is_ok_and(|mut log| log.should_log(now(), reason)) {
        tracing::warn!(
            %address,
            reason,
            event = "member_message_rejected",
            "rejected an invalid message from an election member; use the same --memberKeyFile (member_key_file) on \
             all members, or on none"
        );
    }
}

async fn serve_connection(
    stream: TcpStream,
    tls: Option<MemberTls>,
    handler: impl Fn(MemberRequest) -> MemberResponse,
) -> Result<()> {
    stream.set_nodelay(true)?;
    // Detect peers that vanish without closing the connection.
    let keepalive = TcpKeepalive::new().with_time(TCP_KEEPALIVE_TIME).with_interval(TCP_KEEPALIVE_INTERVAL);
    SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    let mut connection = match tls {
        Some(tls) => {
            let handshake = timeout(REQUEST_TIMEOUT, tls.acceptor.accept(stream)).await;
            let Ok(tls_stream) = handshake else { return Err(ErrorKind::TimedOut.into()) };
            framed(tls_stream?)
        }
        None => framed(stream),
    };

    // A new connection must send its first request promptly, or it would hold a slot for nothing.
    let mut next_frame = timeout(REQUEST_TIMEOUT, connection.next()).await.map_err(|_| ErrorKind::TimedOut)?;
    while let Some(frame) = next_frame {
        let request = serde_json::from_slice(&frame?)?;
        let response = encode(&handler(request))?;
        connection.send(response).await?;
        next_frame = connection.next().await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;
    use vipcast_host::namespace::expect;

    /// Serves a client that has sent these bytes and keeps its connection open. The server must end it.
    async fn error_after(bytes: &[u8], secret: Option<&[u8]>) -> ErrorKind {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(bytes).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        if !bytes.is_empty() {
            stream.readable().await.unwrap();
        }
        let tls = secret.map(|secret| MemberTls::new(secret).unwrap());
        let serving = serve_connection(stream, tls, |request| panic!("{request:?} was handled"));
        expect("the end of the connection", serving).await.unwrap_err().kind()
    }

    #[tokio::test]
    async fn a_silent_client_an_oversized_message_and_a_request_without_the_key_end_their_connection() {
        let greeting: MemberRequest = MemberRequest::Greet;
        let request = encode(&greeting).unwrap();
        let frame = [&u32::try_from(request.len()).unwrap().to_be_bytes(), &*request].concat();
        let oversized = ((1_u32 << 20) + 1).to_be_bytes();
        let errors = tokio::join!(
            error_after(b"", None),
            error_after(b"", Some(b"secret")),
            error_after(&oversized, None),
            error_after(&frame, Some(b"secret")),
        );
        assert_eq!(errors, (ErrorKind::TimedOut, ErrorKind::TimedOut, ErrorKind::InvalidData, ErrorKind::InvalidData));
    }

    #[test]
    fn each_member_has_its_own_limit_of_connections() {
        let [first, second, unknown] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
        let members =
            [first, second].map(|host| MemberConfig { id: host.to_string(), host: host.to_string(), port: 1 });
        let mut admission = Admission::new(members.into(), Directory::default());
        let mut slots: Vec<_> = (0..100).filter_map(|_| admission.admit(first)).collect();
        assert_eq!(slots.len(), 16);
        assert_eq!([second, unknown].map(|address| admission.admit(address).is_some()), [true, false]);
        slots.pop();
        assert!(admission.admit(first).is_some());
    }
}
