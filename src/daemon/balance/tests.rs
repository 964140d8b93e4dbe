mod accepting;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::StreamExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::*;
use vipcast_host::namespace::closed_port;
use vipcast_ownership_core::health::HealthState;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

const LOOPBACK: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a load balancer with one backend, and returns its address and backend list.
async fn balancer(server: &TcpListener, protocol: ProbeProtocol) -> (SocketAddr, Arc<Backends>) {
    balancer_for(vec![server.local_addr().unwrap().to_string()], protocol).await
}

async fn balancer_for(backends: Vec<String>, protocol: ProbeProtocol) -> (SocketAddr, Arc<Backends>) {
    let servers = Arc::new(Backends::default());
    let wanted = publish::constant(backends);
    tokio::spawn(follow(servers.clone(), wanted, protocol, publish::constant(Vec::new())));
    wait_until("the server is known", || servers.round_robin().pop().is_some()).await;
    let (port, listeners) = listen(LOOPBACK).unwrap();
    serve(listeners, &servers, false).unwrap();
    ((LOOPBACK.ip(), port).into(), servers)
}

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(timeout(TIMEOUT, wait).await.is_ok(), "{what}");
}

/// Sends a request. Returns the client's socket, the backend's socket, and the health check connections accepted
/// meanwhile.
async fn client(address: SocketAddr, server: &TcpListener) -> (TcpStream, TcpStream, Vec<TcpStream>) {
    let mut client = TcpStream::connect(address).await.unwrap();
    let mut others = Vec::new();
    client.write_all(b"question").await.unwrap();
    loop {
        let (mut stream, _) = server.accept().await.unwrap();
        let mut first = [0; 8];
        if stream.read_exact(&mut first).await.is_ok() && first == *b"question" {
            return (client, stream, others);
        }
        others.push(stream);
    }
}

/// Whether a response reaches the client.
async fn is_served(client: &mut TcpStream, server: &mut TcpStream) -> bool {
    server.write_all(b"answer").await.is_ok() && client.read_exact(&mut [0; 6]).await.is_ok()
}

#[tokio::test]
async fn a_backend_may_have_a_host_name() {
    let server = TcpListener::bind(LOOPBACK).await.unwrap();
    let backend = format!("localhost:{}", server.local_addr().unwrap().port());
    let (address, _servers) = balancer_for(vec![backend], ProbeProtocol::Unknown).await;
    let (mut client, mut accepted, _others) = client(address, &server).await;
    assert!(is_served(&mut client, &mut accepted).await);
}

/// The relay thread never gets a turn, as if the one that has it were waiting for a CPU.
#[tokio::test]
async fn a_thread_that_has_opened_a_connection_accepts_out_of_turn() {
    let server = TcpListener::bind(LOOPBACK).await.unwrap();
    let (_, servers) = balancer(&server, ProbeProtocol::Unknown).await;
    let (port, listeners) = listen(LOOPBACK).unwrap();
    let address = SocketAddr::new(LOOPBACK.ip(), port);
    let _first = TcpStream::connect(address).await.unwrap();
    let mut second = TcpStream::connect(address).await.unwrap();
    second.write_all(b"question").await.unwrap();

    let epoll = Arc::new(epoll::create(CreateFlags::CLOEXEC).unwrap());
    let mut relay = RelayThread::new([&epoll, &epoll], &listeners.into(), &servers, false);
    relay.accept_out_of_turn(1);
    thread::spawn(move || relay.run());

    let accepted = futures::stream::repeat(&server).then(|server| async { server.accept().await.unwrap().0 });
    let requests = accepted.map(|mut stream| async move {
        let mut request = [0; 8];
        stream.read_exact(&mut request).await.is_ok() && request == *b"question"
    });
    let is_relayed = requests.buffer_unordered(usize::MAX).any(std::future::ready);
    assert_eq!(timeout(TIMEOUT, is_relayed).await, Ok(true));
}

#[tokio::test]
async fn a_client_is_reset_after_every_backend_has_refused() {
    let ports = [(); 2].map(|()| closed_port());
    let backends = Vec::from_iter(ports.iter().map(|(_, address)| address.to_string()));
    let (address, servers) = balancer_for(backends, ProbeProtocol::Unknown).await;
    let exchange = async { TcpStream::connect(address).await?.read(&mut [0]).await };
    let result = timeout(TIMEOUT, exchange).await.unwrap();
    assert_eq!(result.map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionReset));
    let counts: Vec<_> = servers.all().iter().map(|backend| backend.counts()).collect();
    assert_eq!(counts, [[0, 0, 1]; 2]);
}

#[tokio::test]
async fn a_draining_backend_keeps_its_connections() {
    let server = TcpListener::bind(LOOPBACK).await.unwrap();
    let (address, servers) = balancer(&server, ProbeProtocol::Unknown).await;
    let (mut client, mut accepted, _) = client(address, &server).await;
    drop(server);
    wait_until("the server is not ready", || servers.all()[0].health().state == HealthState::Bad).await;
    assert!(is_served(&mut client, &mut accepted).await);
}

#[tokio::test]
async fn an_unresponsive_backend_keeps_only_active_connections() {
    let server = TcpListener::bind(LOOPBACK).await.unwrap();
    let (address, servers) = balancer(&server, ProbeProtocol::Http).await;
    let (mut client, mut accepted, _others) = client(address, &server).await;
    let began = now();
    let mut died = None;
    while died.is_none_or(|died| now() < died + Duration::from_millis(1500)) {
        assert!(now() < began + TIMEOUT && is_served(&mut client, &mut accepted).await);
        died = died.or((!servers.all()[0].is_ready()).then(now));
        sleep(Duration::from_millis(20)).await;
    }
    // The backend now stops responding on this connection too.
    let result = timeout(TIMEOUT, client.read(&mut [0])).await.unwrap();
    assert_eq!(result.map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionReset));
}

#[tokio::test]
async fn a_silent_api_server_keeps_its_connections_while_no_other_answers() {
    let server = TcpListener::bind(LOOPBACK).await.unwrap();
    let (address, servers) = balancer(&server, ProbeProtocol::ApiServer).await;
    let (mut client, mut accepted, _others) = client(address, &server).await;
    wait_until("the server is not ready", || !servers.all()[0].is_ready()).await;
    assert!(timeout(SWEEP_INTERVAL * 2, client.read(&mut [0])).await.is_err(), "the connection has ended");
    assert!(is_served(&mut client, &mut accepted).await);
    assert!(servers.round_robin().pop().is_some());
}

#[tokio::test]
async fn a_web_server_may_be_slow() {
    let server = TcpListener::bind(LOOPBACK).await.unwrap();
    let (_, servers) = balancer(&server, ProbeProtocol::Http).await;
    let requests = publish::Sender::new(0);
    let mut accepted = requests.subscribe();
    tokio::spawn(async move {
        let (mut stream, _) = server.accept().await.unwrap();
        while stream.read(&mut [0; 1000]).await.unwrap() > 0 {
            sleep(Duration::from_secs(1)).await;
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
            requests.update(|requests| *requests += 1);
        }
    });
    assert!(timeout(TIMEOUT, accepted.wait_for(|requests| *requests == 3)).await.is_ok());
    assert!(servers.all()[0].is_ready());
}

/// Reads to the end, slowly at first.
async fn read_all(stream: &mut TcpStream) -> Vec<u8> {
    let mut all = vec![0; 100_000];
    stream.read_exact(&mut all).await.unwrap();
    sleep(Duration::from_millis(100)).await;
    stream.read_to_end(&mut all).await.unwrap();
    all
}

#[tokio::test]
async fn bulk_data_arrives_complete_and_in_order() {
    let server = TcpListener::bind(LOOPBACK).await.unwrap();
    let (address, servers) = balancer(&server, ProbeProtocol::Unknown).await;
    let (mut client, mut accepted, _others) = client(address, &server).await;
    let payload: Vec<u8> = (0..10_000_000_u32).flat_map(u32::to_le_bytes).collect();
    let (result, received) = tokio::join!(
        async {
            client.write_all(&payload).await.unwrap();
            client.shutdown().await.unwrap();
            read_all(&mut client).await
        },
        async {
            let received = read_all(&mut accepted).await;
            accepted.write_all(&payload).await.unwrap();
            accepted.shutdown().await.unwrap();
            received
        }
    );
    // assert_eq would print 40 MB on failure.
    assert!(
        result == payload && received == payload,
        "{} and {} bytes of {}",
        result.len(),
        received.len(),
        payload.len()
    );
    wait_until("the connection is closed", || servers.all()[0].counts()[0] == 0).await;
}

/// A backend that closes with unread data resets the connection, but its response must still arrive.
#[tokio::test]
async fn an_early_response_is_delivered() {
    let server = TcpListener::bind(LOOPBACK).await.unwrap();
    let (address, _servers) = balancer(&server, ProbeProtocol::Unknown).await;
    let mut answers = Vec::new();
    for _ in 0..30 {
        let (mut client, mut accepted, _others) = client(address, &server).await;
        let asking = async {
            let _ = client.write_all(&vec![0; 3_000_000]).await;
            let mut answer = [0; 6];
            client.read_exact(&mut answer).await.map(|_| answer).map_err(|error| error.kind())
        };
        let answering = async move { accepted.write_all(b"answer").await.unwrap() };
        answers.push(tokio::join!(asking, answering).0);
    }
    assert_eq!(answers, vec![Ok(*b"answer"); 30]);
}

#[tokio::test]
async fn a_reset_after_a_half_close_reaches_the_backend() {
    let server = TcpListener::bind(LOOPBACK).await.unwrap();
    let (address, _servers) = balancer(&server, ProbeProtocol::Unknown).await;
    let (mut client, mut accepted, _others) = client(address, &server).await;
    client.shutdown().await.unwrap();
    assert_eq!(accepted.read(&mut [0]).await.unwrap(), 0);
    reset_and_expect_backend_reset(client, &accepted).await;
}

#[tokio::test]
async fn a_reset_reaches_a_backend_that_does_not_read() {
    let server = TcpListener::bind(LOOPBACK).await.unwrap();
    let (address, _servers) = balancer(&server, ProbeProtocol::Unknown).await;
    let (mut client, accepted, _others) = client(address, &server).await;
    // Fill all socket buffers.
    assert!(timeout(Duration::from_millis(500), client.write_all(&vec![0; 100_000_000])).await.is_err());
    reset_and_expect_backend_reset(client, &accepted).await;
}

/// Resets the client's connection and waits for the reset to reach the backend.
async fn reset_and_expect_backend_reset(client: TcpStream, server: &TcpStream) {
    reset(&client);
    drop(client);
    wait_until("the server's connection breaks", || SockRef::from(server).take_error().unwrap().is_some()).await;
}

#[tokio::test]
async fn the_redirect_port_rejects_direct_connections() {
    let (port, listeners) = listen(LOOPBACK).unwrap();
    serve(listeners, &Arc::default(), true).unwrap();
    // The reset may arrive before `connect` returns.
    let exchange = async { TcpStream::connect((LOOPBACK.ip(), port)).await?.read(&mut [0]).await };
    let result = timeout(TIMEOUT, exchange).await.unwrap();
    assert_eq!(result.map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionReset));
}

/// TCP urgent data is rare, but must not stall the relay.
#[tokio::test]
async fn data_after_an_urgent_byte_is_delivered() {
    let server = TcpListener::bind(LOOPBACK).await.unwrap();
    let (address, _servers) = balancer(&server, ProbeProtocol::Unknown).await;
    let (mut client, mut accepted, _others) = client(address, &server).await;
    client.write_all(&[1; 200_000]).await.unwrap();
    SockRef::from(&client).send_out_of_band(&[2]).unwrap();
    client.write_all(&[3; 200_000]).await.unwrap();
    client.shutdown().await.unwrap();
    let mut all = Vec::new();
    assert!(timeout(TIMEOUT, accepted.read_to_end(&mut all)).await.is_ok(), "it waits after {} bytes", all.len());
    assert!(all == [[1; 200_000], [3; 200_000]].concat(), "{} bytes arrived", all.len());
}

#[test]
fn the_port_is_never_shared_with_an_so_reuseport_listener() {
    let other = |address: SocketAddr| -> io::Result<std::net::TcpListener> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        socket.bind(&address.into())?;
        socket.listen(1)?;
        Ok(socket.into())
    };
    let first = other(LOOPBACK).unwrap();
    assert_eq!(listen(first.local_addr().unwrap()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    let (port, _listeners) = listen(LOOPBACK).unwrap();
    assert_eq!(other((LOOPBACK.ip(), port).into()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
}
