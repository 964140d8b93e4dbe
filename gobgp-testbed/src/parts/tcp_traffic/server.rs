//! The helper process that serves TCP on a node.

use std::io::{Read, Write};
use std::net::{Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::Result;
use socket2::{Domain, Socket, Type};

use super::{ECHO, IDLE, PORT, STREAM};

/// The interval between a streaming server's writes.
const STREAM_INTERVAL: Duration = Duration::from_millis(20);
const LISTEN_BACKLOG: i32 = 1024;

/// The main function of the server process.
///
/// # Errors
/// If the port is in use.
pub fn run_server(name: &str) -> Result<()> {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
    socket.set_only_v6(false)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, PORT)).into())?;
    socket.listen(LISTEN_BACKLOG)?;

    for stream in TcpListener::from(socket).incoming() {
        let stream = stream?;
        let name = name.to_owned();
        // Ignore clients that disconnect.
        thread::spawn(move || drop(handle_connection(stream, &name)));
    }
    Ok(())
}

fn handle_connection(mut stream: TcpStream, name: &str) -> Result<()> {
    let mut selector = [0];
    stream.set_nodelay(true)?;
    stream.read_exact(&mut selector)?;
    let line = format!("{name}\n");
    stream.write_all(line.as_bytes())?;

    match selector {
        [STREAM] => loop {
            sleep(STREAM_INTERVAL);
            stream.write_all(line.as_bytes())?;
        },
        // The read blocks until the client disconnects.
        [IDLE] => drop(stream.read(&mut selector)?),
        [ECHO] => drop(std::io::copy(&mut &stream, &mut &stream)?),
        // `CLOSE`, or a selector that the server does not know.
        _ => stream.shutdown(Shutdown::Write)?,
    }
    Ok(())
}
