//! Server and client processes that generate load for the load balancer benchmark.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::net::{RecvFlags, recv};

use crate::clock;

/// The sizes of a request and a response.
const REQUEST_SIZE: usize = 64;
const RESPONSE_SIZE: usize = 256;
/// The size of each write in a bulk transfer.
const BULK: usize = 256 * 1024;
/// There are many threads, and each needs little stack.
const STACK: usize = 64 * 1024;
/// The first byte of a request for a bulk transfer.
const BULK_REQUEST: u8 = b'!';

/// Serves requests forever. A bulk client receives zeros until it disconnects.
///
/// # Errors
/// If the port is in use.
pub fn server(port: u16) -> Result<()> {
    for stream in TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?.incoming() {
        let Ok(mut stream) = stream else { continue };
        thread::Builder::new().stack_size(STACK).spawn(move || {
            let _ = stream.set_nodelay(true);
            let mut request = [0; REQUEST_SIZE];
            while stream.read_exact(&mut request).is_ok() {
                if request.first() == Some(&BULK_REQUEST) {
                    let zeros = vec![0; BULK];
                    while stream.write_all(&zeros).is_ok() {}
                }
                if stream.write_all(&[0; RESPONSE_SIZE]).is_err() {
                    return;
                }
            }
        })?;
    }
    Ok(())
}

/// Generates load on a local port for this duration and prints the connections, requests or bytes per second, or holds
/// idle connections.
///
/// # Errors
/// If the server does not respond.
pub fn client(kind: &str, port: u16, count: usize, time: Duration) -> Result<()> {
    let done = AtomicU64::new(0);
    let end = clock::now() + time;
    let one = |number: usize| -> Result<()> {
        // Use a different address for each, to avoid running out of ports.
        let address = Ipv4Addr::from(Ipv4Addr::new(127, 0, 1, 0).to_bits() + u32::try_from(number % 200)? + 1);
        let target = SocketAddr::new(IpAddr::V4(address), port);
        match kind {
            "connections" => {
                while clock::now() < end {
                    request(&mut connect(target)?, 0)?;
                    done.fetch_add(1, Ordering::Relaxed);
                }
            }
            "questions" => {
                let mut stream = connect(target)?;
                while clock::now() < end {
                    request(&mut stream, 0)?;
                    done.fetch_add(1, Ordering::Relaxed);
                }
            }
            "bytes" => {
                let mut stream = connect(target)?;
                stream.write_all(&[BULK_REQUEST; REQUEST_SIZE])?;
                let mut buffer = vec![0; BULK];
                while clock::now() < end {
                    // The kernel discards the data.
                    let read = recv(&stream, &mut buffer, RecvFlags::TRUNC)?.1;
                    done.fetch_add(u64::try_from(read)?, Ordering::Relaxed);
                }
            }
            _ => bail!("there is no load {kind:?}"),
        }
        Ok(())
    };
    thread::scope(|scope| -> Result<()> {
        let one = &one;
        let all: Vec<_> = (0..count)
            .map(|number| thread::Builder::new().stack_size(STACK * 8).spawn_scoped(scope, move || one(number)))
            .collect::<std::io::Result<_>>()?;
        for thread in all {
            thread.join().ok().context("a client panicked")??;
        }
        Ok(())
    })?;
    println!("{}", u128::from(done.into_inner()) * 1000 / time.as_millis());
    Ok(())
}

/// Opens connections, sends one request on each and keeps them open forever.
///
/// # Errors
/// If a request gets no response.
pub fn idle_clients(port: u16, count: usize) -> Result<()> {
    let mut held = Vec::new();
    for number in 0..count {
        let address = Ipv4Addr::from(Ipv4Addr::new(127, 0, 1, 0).to_bits() + u32::try_from(number % 200)? + 1);
        let mut stream = connect(SocketAddr::new(IpAddr::V4(address), port))?;
        request(&mut stream, 0)?;
        held.push(stream);
    }
    println!("{count} are open");
    loop {
        thread::park();
    }
}

fn connect(target: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(target).with_context(|| format!("failed to connect to {target}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn request(stream: &mut TcpStream, first: u8) -> Result<()> {
    stream.write_all(&[first; REQUEST_SIZE])?;
    stream.read_exact(&mut [0; RESPONSE_SIZE])?;
    Ok(())
}
