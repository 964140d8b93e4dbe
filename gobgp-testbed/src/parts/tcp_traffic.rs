//! TCP traffic through the VIP: a server on every node, with short-lived and long-lived clients.
//!
//! The helpers run inside the namespaces. The server sends its node's name to each client. The client's first byte then
//! selects whether it closes (`o`), idles (`s`), streams (`t`) or echoes (`e`).

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use socket2::{Domain, Socket, Type};

use super::probe::longest_gap;
use super::records::Records;
use crate::host::Host;
use crate::process::Process;
use crate::{clock, paths, wait};

/// The servers' port.
pub const PORT: u16 = 7000;
/// The connect and read timeout. Lost SYNs are retransmitted after 1 and 3 s.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between a streaming server's writes.
const STREAM_INTERVAL: Duration = Duration::from_millis(20);
/// Keeps a client whose connections are refused from spinning.
const RECONNECT_DELAY: Duration = Duration::from_millis(10);
const LISTEN_BACKLOG: i32 = 1024;

/// Starts a server that identifies itself as `name`. Like an API server, it listens on all of the host's addresses.
///
/// # Errors
/// If the helper cannot be started.
pub fn serve(host: &Host, name: &str) -> Result<Process> {
    host.spawn("tcp-server", &paths::current_exe()?, |command| {
        command.args(["serve", name]);
    })
}

/// One short-lived connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TcpAttempt {
    /// When it started, since boot.
    pub started: Duration,
    /// The time to connect, or `None` if connecting failed.
    pub connected: Option<Duration>,
    /// The server's name, or the error.
    pub server: Result<String, String>,
}

/// Opens connections at a fixed rate, regardless of how long each takes.
#[derive(Debug)]
pub struct TcpProbe {
    process: Process,
    /// When each connection started, including those that have not finished.
    starts: Records<Duration>,
    attempts: Records<TcpAttempt>,
}

impl TcpProbe {
    /// Starts opening a connection to `target` at this interval.
    ///
    /// # Errors
    /// If the helper cannot be started.
    pub fn start(host: &Host, target: IpAddr, interval: Duration) -> Result<Self> {
        // Separate logs allow probes of several targets at once.
        let process = host.spawn(&format!("tcp-probe-{target}"), &paths::current_exe()?, |command| {
            command.args(["tcp-probe", &target.to_string(), &interval.as_micros().to_string()]);
        })?;
        let starts = Records::of(&process, |line| parse_time(line.strip_prefix("started ")?));
        let attempts = Records::of(&process, parse_attempt);
        Ok(Self { process, starts, attempts })
    }

    /// Enables real-time scheduling; see [`Process::set_realtime`].
    ///
    /// # Errors
    /// If real-time scheduling is not permitted.
    pub fn set_realtime(&self) -> Result<()> {
        self.process.set_realtime()
    }

    /// All finished connections, in order of completion.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn attempts(&self) -> Result<Vec<TcpAttempt>> {
        self.process.alive()?;
        Ok(self.attempts.all())
    }

    /// Waits for all connections that started in this interval to finish, and returns their results.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn between(&self, from: Duration, to: Duration) -> Result<Vec<TcpAttempt>> {
        // By then every connection has passed both its connect timeout and its read timeout.
        let deadline = to + 2 * TIMEOUT;
        wait::until("the connections to finish", 3 * TIMEOUT, || {
            ensure!(self.attempts()?.iter().any(|attempt| attempt.started > to), "no later connection has finished");

            let mut attempts = self.attempts()?;
            attempts.retain(|attempt| (from..=to).contains(&attempt.started));
            // The helper logs each start, which gives the number of results to wait for.
            let is_complete = attempts.len() == self.count_started(from, to);
            ensure!(is_complete || clock::now() > deadline, "some connections are still open");
            Ok(attempts)
        })
    }

    /// The number of failed connections that started in this interval, and the longest outage.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn failures_and_outage(&self, from: Duration, to: Duration) -> Result<(usize, Duration)> {
        let (served, failed): (Vec<TcpAttempt>, Vec<TcpAttempt>) =
            self.between(from, to)?.into_iter().partition(|attempt| attempt.server.is_ok());
        // A connection that started during the outage may succeed after later ones.
        let mut times: Vec<Duration> =
            served.iter().filter_map(|attempt| Some(attempt.started + attempt.connected?)).collect();
        times.sort_unstable();
        Ok((failed.len(), longest_gap(times.into_iter(), from, to)))
    }

    fn count_started(&self, from: Duration, to: Duration) -> usize {
        self.starts.all().into_iter().filter(|started| (from..=to).contains(started)).count()
    }

    /// Waits until a connection reaches the server `name`.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_server(&self, name: &str, from: Duration, within: Duration) -> Result<Duration> {
        wait::until(&format!("a connection to reach {name}"), within, || {
            let attempts = self.attempts()?;
            let first =
                attempts.iter().find(|attempt| attempt.started >= from && attempt.server.as_deref() == Ok(name));
            first.map(|attempt| attempt.started).with_context(|| format!("the last attempt was {:?}", attempts.last()))
        })
    }
}

fn parse_time(text: &str) -> Option<Duration> {
    text.parse().ok().map(Duration::from_nanos)
}

/// Parses `finished <start> <connect time or -> <server name or !error>`.
fn parse_attempt(line: &str) -> Option<TcpAttempt> {
    let mut fields = line.strip_prefix("finished ")?.splitn(3, ' ');
    let started = parse_time(fields.next()?)?;
    let connected = parse_time(fields.next()?).map(|at| at.saturating_sub(started));
    let server = fields.next()?;
    let server = match server.strip_prefix('!') {
        Some(error) => Err(error.to_owned()),
        None => Ok(server.to_owned()),
    };
    Some(TcpAttempt { started, connected, server })
}

/// The traffic on a long-lived connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrafficPattern {
    /// The connection is idle.
    Idle,
    /// The server sends continuously.
    Streaming,
}

/// A timestamped change of a long-lived connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionChange {
    /// Connected to this server.
    Connected(Duration, String),
    /// Disconnected or failed to connect, with the error.
    Lost(Duration, String),
}

/// A client that keeps its connection open and reconnects immediately if it fails.
#[derive(Debug)]
pub struct PersistentClient {
    process: Process,
}

impl PersistentClient {
    /// Starts a long-lived client for `target`.
    ///
    /// # Errors
    /// If the helper cannot be started.
    pub fn start(host: &Host, target: IpAddr, pattern: TrafficPattern) -> Result<Self> {
        let selector = if pattern == TrafficPattern::Idle { "s" } else { "t" };
        let name = format!("tcp-client-{selector}{}", if target.is_ipv4() { 4 } else { 6 });
        let process = host.spawn(&name, &paths::current_exe()?, |command| {
            command.args(["tcp-client", &target.to_string(), selector]);
        })?;
        Ok(Self { process })
    }

    /// Enables real-time scheduling; see [`Process::set_realtime`].
    ///
    /// # Errors
    /// If real-time scheduling is not permitted.
    pub fn set_realtime(&self) -> Result<()> {
        self.process.set_realtime()
    }

    /// All connection changes so far.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn changes(&self) -> Result<Vec<ConnectionChange>> {
        self.process.alive()?;
        Ok(self.process.output().lines().filter_map(parse_change).collect())
    }

    /// Waits for a connection to `name` that was established at or after `from`, and returns that time.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_connected(&self, name: &str, from: Duration, within: Duration) -> Result<Duration> {
        wait::until(&format!("the persistent client to connect to {name}"), within, || {
            let changes = self.changes()?;
            match changes.last() {
                Some(ConnectionChange::Connected(at, server)) if server == name && *at >= from => Ok(*at),
                last => bail!("{last:?}"),
            }
        })
    }
}

fn parse_change(line: &str) -> Option<ConnectionChange> {
    let mut fields = line.splitn(3, ' ');
    let kind = fields.next()?;
    let at = parse_time(fields.next()?)?;
    let detail = fields.next()?.to_owned();
    match kind {
        "connected" => Some(ConnectionChange::Connected(at, detail)),
        "lost" => Some(ConnectionChange::Lost(at, detail)),
        _ => None,
    }
}

/// The main function of the server process.
///
/// # Errors
/// If the port is in use.
pub fn server(name: &str) -> Result<()> {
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
    let mut pattern = [0];
    stream.set_nodelay(true)?;
    stream.read_exact(&mut pattern)?;
    let line = format!("{name}\n");
    stream.write_all(line.as_bytes())?;

    match &pattern {
        b"t" => loop {
            sleep(STREAM_INTERVAL);
            stream.write_all(line.as_bytes())?;
        },
        b"s" => drop(stream.read(&mut pattern)?),
        b"e" => drop(std::io::copy(&mut &stream, &mut &stream)?),
        _ => stream.shutdown(Shutdown::Write)?,
    }
    Ok(())
}

/// The main function of the process that opens a connection at this interval.
///
/// # Errors
/// Never; it runs until the process is killed.
pub fn run_probe(target: IpAddr, interval: Duration) -> Result<()> {
    let mut next = clock::now();
    loop {
        thread::spawn(move || probe_once(target));
        next += interval;
        sleep(next.saturating_sub(clock::now()));
    }
}

/// Opens one connection, and prints its start and its result.
fn probe_once(target: IpAddr) {
    let started = clock::now();
    print_line(&format!("started {}", started.as_nanos()));
    let attempt = connect(target, b"o");
    let connected = attempt.connected.map_or_else(|| "-".to_owned(), |at| at.as_nanos().to_string());
    let server = match attempt.result {
        Ok((_, name)) => name,
        Err(error) => format!("!{error}"),
    };
    print_line(&format!("finished {} {connected} {server}", started.as_nanos()));
}

/// The main function of the long-lived client process.
///
/// # Errors
/// Never; it runs until the process is killed.
pub fn run_persistent_client(target: IpAddr, pattern: &str) -> Result<()> {
    loop {
        match connect(target, pattern.as_bytes()).result {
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
struct Connection {
    /// When the TCP handshake completed.
    connected: Option<Duration>,
    /// The stream and the server's name.
    result: Result<(TcpStream, String)>,
}

/// Connects, selects a traffic pattern and reads the server's name.
fn connect(target: IpAddr, pattern: &[u8]) -> Connection {
    match TcpStream::connect_timeout(&SocketAddr::new(target, PORT), TIMEOUT) {
        Ok(stream) => {
            let connected = Some(clock::now());
            let result = request_name(stream, pattern).map_err(|error| anyhow!(describe_error(&error)));
            Connection { connected, result }
        }
        Err(error) => Connection { connected: None, result: Err(anyhow!("connect: {}", describe_error(&error))) },
    }
}

fn request_name(mut stream: TcpStream, pattern: &[u8]) -> std::io::Result<(TcpStream, String)> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(pattern)?;

    let mut name = String::new();
    while !name.ends_with('\n') {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        name.push(char::from(byte[0]));
    }

    stream.set_read_timeout(None)?;
    Ok((stream, name.trim().to_owned()))
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_helper_output() {
        let nanos = Duration::from_nanos;
        let attempt = |connected, server| Some(TcpAttempt { started: nanos(5), connected, server });
        assert_eq!(parse_attempt("finished 5 9 n1"), attempt(Some(nanos(4)), Ok("n1".to_owned())));
        assert_eq!(parse_attempt("finished 5 - !connect: refused"), attempt(None, Err("connect: refused".to_owned())));
        assert_eq!(parse_attempt("finished 5 9 !reset"), attempt(Some(nanos(4)), Err("reset".to_owned())));
        assert_eq!(parse_attempt("started 5"), None);
        assert_eq!(parse_change("connected 5 n1"), Some(ConnectionChange::Connected(nanos(5), "n1".to_owned())));
        assert_eq!(
            parse_change("lost 6 connect: refused"),
            Some(ConnectionChange::Lost(nanos(6), "connect: refused".to_owned()))
        );
    }
}
