//! The helper processes that connect to the VIP. They print one line per event, with times in nanoseconds since boot.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::{Result, anyhow};

use super::{CLOSE, PORT, TIMEOUT};
use crate::clock;

/// Keeps a client whose connections are refused from spinning.
const RECONNECT_DELAY: Duration = Duration::from_millis(10);

/// The main function of the process that opens a connection at this interval.
///
/// # Errors
/// Never; it runs until the process is killed.
pub fn run_probe(target: IpAddr, interval: Duration) -> Result<()> {
    let mut next_start_at = clock::now();
    loop {
        thread::spawn(move || probe_once(target));
        next_start_at += interval;
        sleep(next_start_at.saturating_sub(clock::now()));
    }
}

/// Opens one connection, and prints its start and its result.
fn probe_once(target: IpAddr) {
    let started = clock::now();
    print_line(&format!("started {}", started.as_nanos()));
    let attempt = connect(target, &[CLOSE]);

    // The line has the form `finished <start> <connect time or -> <server name or !error>`.
    let connected = match attempt.connected_at {
        Some(at) => at.as_nanos().to_string(),
        None => "-".to_owned(),
    };
    let server = match attempt.result {
        Ok((_, name)) => name,
        Err(error) => format!("!{error}"),
    };
    print_line(&format!("finished {} {connected} {server}", started.as_nanos()));
}

/// The main function of the long-lived client process. `selector` is the byte that selects the traffic pattern.
///
/// # Errors
/// Never; it runs until the process is killed.
pub fn run_persistent_client(target: IpAddr, selector: &str) -> Result<()> {
    loop {
        match connect(target, selector.as_bytes()).result {
            Ok((mut stream, name)) => {
                print_line(&format!("connected {} {name}", clock::now().as_nanos()));
                let reason = read_until_closed(&mut stream);
                print_line(&format!("lost {} {reason}", clock::now().as_nanos()));
            }
            Err(error) => {
                print_line(&format!("lost {} {error}", clock::now().as_nanos()));
                sleep(RECONNECT_DELAY);
            }
        }
    }
}

/// Discards all data, and returns why the connection ended.
fn read_until_closed(stream: &mut TcpStream) -> String {
    let mut buffer = [0; 64];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return "closed".to_owned(),
            Ok(_) => {}
            Err(error) => return describe_error(&error),
        }
    }
}

/// The result of [`connect`].
struct ConnectAttempt {
    /// When the TCP handshake completed, or `None` if it failed.
    connected_at: Option<Duration>,
    /// The stream and the server's name.
    result: Result<(TcpStream, String)>,
}

/// Connects, selects a traffic pattern and reads the server's name.
fn connect(target: IpAddr, selector: &[u8]) -> ConnectAttempt {
    match TcpStream::connect_timeout(&SocketAddr::new(target, PORT), TIMEOUT) {
        Ok(stream) => {
            let connected_at = Some(clock::now());
            let result = request_name(stream, selector).map_err(|error| anyhow!(describe_error(&error)));
            ConnectAttempt { connected_at, result }
        }
        Err(error) => {
            ConnectAttempt { connected_at: None, result: Err(anyhow!("connect: {}", describe_error(&error))) }
        }
    }
}

/// Sends the byte that selects the traffic pattern, and reads the line with the server's name.
fn request_name(mut stream: TcpStream, selector: &[u8]) -> std::io::Result<(TcpStream, String)> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(selector)?;

    // Read byte by byte, so that the data after the name stays in the stream.
    let mut name = String::new();
    while !name.ends_with('\n') {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        name.push(char::from(byte[0]));
    }

    stream.set_read_timeout(None)?;
    Ok((stream, name.trim().to_owned()))
}

/// One word for the errors that scenarios distinguish, and the full text for any other.
fn describe_error(error: &std::io::Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => "refused".to_owned(),
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof => "reset".to_owned(),
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "timeout".to_owned(),
        _ => error.to_string().replace('\n', " "),
    }
}

/// Prints and flushes a whole line, from any thread.
fn print_line(line: &str) {
    // The write fails only if stdout is closed, which means that the run has ended.
    let _ = std::io::stdout().lock().write_all(format!("{line}\n").as_bytes());
}
