use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::*;
use crate::clock::now;
use crate::health::State;

const HERE: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const LIMIT: Duration = Duration::from_secs(10);

/// A load balancer of one server: where it is, and what it knows of the server.
async fn balancer(server: &TcpListener, dialect: Dialect) -> (SocketAddr, Arc<Servers>) {
    let servers = Arc::new(Servers::default());
    let wanted = watch::channel(vec![server.local_addr().unwrap().to_string()]).1;
    tokio::spawn(follow(servers.clone(), wanted, dialect, watch::channel(Vec::new()).1));
    wait_until("the server is known", || !servers.all().is_empty()).await;
    let (port, listeners) = listen(HERE).unwrap();
    serve(listeners, &servers, false).unwrap();
    ((HERE.ip(), port).into(), servers)
}

async fn wait_until(what: &str, is_so: impl Fn() -> bool) {
    let wait = async {
        while !is_so() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(timeout(LIMIT, wait).await.is_ok(), "{what}");
}

/// A client that has asked something, its connection at the server, and those of who asks whether the server is ready.
async fn client(address: SocketAddr, server: &TcpListener) -> (TcpStream, TcpStream, Vec<TcpStream>) {
    let (mut client, mut others) = (TcpStream::connect(address).await.unwrap(), Vec::new());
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

/// Whether the client hears the server.
async fn is_served(client: &mut TcpStream, server: &mut TcpStream) -> bool {
    server.write_all(b"answer").await.is_ok() && client.read_exact(&mut [0; 6]).await.is_ok()
}

#[tokio::test]
async fn a_server_that_takes_no_more_connections_keeps_those_it_has() {
    let server = TcpListener::bind(HERE).await.unwrap();
    let (address, servers) = balancer(&server, Dialect::Unknown).await;
    let (mut client, mut asked, _) = client(address, &server).await;
    drop(server);
    wait_until("the server is not ready", || servers.all()[0].health().state == State::Bad).await;
    assert!(is_served(&mut client, &mut asked).await);
}

#[tokio::test]
async fn a_server_that_is_dead_to_others_keeps_whom_it_answers() {
    let server = TcpListener::bind(HERE).await.unwrap();
    let (address, servers) = balancer(&server, Dialect::Http).await;
    let (mut client, mut asked, _others) = client(address, &server).await;
    let (began, mut died) = (now(), None);
    while died.is_none_or(|died| now() < died + Duration::from_millis(1500)) {
        assert!(now() < began + LIMIT && is_served(&mut client, &mut asked).await);
        died = died.or((!servers.all()[0].is_ready()).then(now));
        sleep(Duration::from_millis(20)).await;
    }
    // It falls silent here, too.
    let told = timeout(LIMIT, client.read(&mut [0])).await.unwrap();
    assert_eq!(told.map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionReset));
}

#[tokio::test]
async fn a_web_server_may_be_slow() {
    let server = TcpListener::bind(HERE).await.unwrap();
    let (_, servers) = balancer(&server, Dialect::Http).await;
    let questions = watch::Sender::new(0);
    let mut asked = questions.subscribe();
    tokio::spawn(async move {
        let (mut stream, _) = server.accept().await.unwrap();
        while stream.read(&mut [0; 1000]).await.unwrap() > 0 {
            sleep(Duration::from_secs(1)).await;
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
            questions.send_modify(|questions| *questions += 1);
        }
    });
    assert!(timeout(LIMIT, asked.wait_for(|questions| *questions == 3)).await.is_ok());
    assert!(servers.all()[0].is_ready());
}

/// Reads to the end, slowly at first.
async fn all_of(stream: &mut TcpStream) -> Vec<u8> {
    let mut all = vec![0; 100_000];
    stream.read_exact(&mut all).await.unwrap();
    sleep(Duration::from_millis(100)).await;
    stream.read_to_end(&mut all).await.unwrap();
    all
}

#[tokio::test]
async fn all_that_is_said_arrives_in_order() {
    let server = TcpListener::bind(HERE).await.unwrap();
    let (address, servers) = balancer(&server, Dialect::Unknown).await;
    let (mut client, mut asked, _others) = client(address, &server).await;
    let said: Vec<u8> = (0..10_000_000_u32).flat_map(u32::to_le_bytes).collect();
    let (told, heard) = tokio::join!(
        async {
            client.write_all(&said).await.unwrap();
            client.shutdown().await.unwrap();
            all_of(&mut client).await
        },
        async {
            let heard = all_of(&mut asked).await;
            asked.write_all(&said).await.unwrap();
            asked.shutdown().await.unwrap();
            heard
        }
    );
    // Whole, the failure would fill the screen.
    assert!(told == said && heard == said, "{} and {} bytes of {}", told.len(), heard.len(), said.len());
    wait_until("the connection is closed", || servers.all()[0].counts()[0] == 0).await;
}

/// A server that closes with something unread breaks the connection, and has answered all the same.
#[tokio::test]
async fn an_answer_that_comes_before_the_end_of_the_question_arrives() {
    let server = TcpListener::bind(HERE).await.unwrap();
    let (address, _servers) = balancer(&server, Dialect::Unknown).await;
    let mut answers = Vec::new();
    for _ in 0..30 {
        let (mut client, mut asked, _others) = client(address, &server).await;
        let asking = async {
            let _ = client.write_all(&vec![0; 3_000_000]).await;
            let mut answer = [0; 6];
            client.read_exact(&mut answer).await.map(|_| answer).map_err(|error| error.kind())
        };
        let answering = async move { asked.write_all(b"answer").await.unwrap() };
        answers.push(tokio::join!(asking, answering).0);
    }
    assert_eq!(answers, vec![Ok(*b"answer"); 30]);
}

#[tokio::test]
async fn a_client_that_breaks_after_its_last_word_is_gone_for_the_server_too() {
    let server = TcpListener::bind(HERE).await.unwrap();
    let (address, _servers) = balancer(&server, Dialect::Unknown).await;
    let (mut client, mut asked, _others) = client(address, &server).await;
    client.shutdown().await.unwrap();
    assert_eq!(asked.read(&mut [0]).await.unwrap(), 0);
    breaks(client, &asked).await;
}

#[tokio::test]
async fn a_client_that_breaks_is_gone_for_a_server_that_does_not_read() {
    let server = TcpListener::bind(HERE).await.unwrap();
    let (address, _servers) = balancer(&server, Dialect::Unknown).await;
    let (mut client, asked, _others) = client(address, &server).await;
    // Until nobody takes any more.
    assert!(timeout(Duration::from_millis(500), client.write_all(&vec![0; 100_000_000])).await.is_err());
    breaks(client, &asked).await;
}

/// Breaks the client's connection; so does its server's.
async fn breaks(client: TcpStream, server: &TcpStream) {
    reset(&client);
    drop(client);
    wait_until("the server's connection breaks", || SockRef::from(server).take_error().unwrap().is_some()).await;
}

#[tokio::test]
async fn a_port_for_those_who_are_brought_there_is_closed_to_others() {
    let (port, listeners) = listen(HERE).unwrap();
    serve(listeners, &Arc::default(), true).unwrap();
    let mut client = TcpStream::connect((HERE.ip(), port)).await.unwrap();
    let told = timeout(LIMIT, client.read(&mut [0])).await.unwrap();
    assert_eq!(told.map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionReset));
}

/// Nobody uses it, but whoever sends one must not stop us.
#[tokio::test]
async fn what_comes_after_an_urgent_byte_arrives() {
    let server = TcpListener::bind(HERE).await.unwrap();
    let (address, _servers) = balancer(&server, Dialect::Unknown).await;
    let (mut client, mut asked, _others) = client(address, &server).await;
    client.write_all(&[1; 200_000]).await.unwrap();
    SockRef::from(&client).send_out_of_band(&[2]).unwrap();
    client.write_all(&[3; 200_000]).await.unwrap();
    client.shutdown().await.unwrap();
    let mut all = Vec::new();
    assert!(timeout(LIMIT, asked.read_to_end(&mut all)).await.is_ok(), "it waits after {} bytes", all.len());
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
    let first = other(HERE).unwrap();
    assert_eq!(listen(first.local_addr().unwrap()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    let (port, _listeners) = listen(HERE).unwrap();
    assert_eq!(other((HERE.ip(), port).into()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
}
