//! TCP traffic through the VIP: a server on every node, with short-lived and long-lived clients.
//!
//! The helpers run inside the namespaces. The server sends its node's name to each client. The client's first byte then
//! selects whether it closes (`o`), idles (`s`), streams (`t`) or echoes (`e`).

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use socket2::{Domain, Socket, Type};

use super::probe::longest_gap;
use crate::host::Host;
use crate::process::Process;
use crate::{clock, paths, wait};

/// The servers' port.
pub const PORT: u16 = 7000;
/// The connect and read timeout. Lost SYNs are retransmitted after 1 and 3 s.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between a streaming server's writes.
const STREAM_INTERVAL: Duration = Duration::from_millis(20);

/// Starts a server that identifies itself as `name`. Like an API server, it listens on all of the host's addresses.
///
/// # Errors
/// If the helper cannot be started.
pub fn serve(host: &Host, name: &str) -> Result<Process> {
    host.spawn("visited", &paths::current_exe()?, |command| {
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
}

impl TcpProbe {
    /// Starts opening a connection to `target` every `every`.
    ///
    /// # Errors
    /// If the helper cannot be started.
    pub fn start(host: &Host, target: IpAddr, every: Duration) -> Result<Self> {
        let name = if target.is_ipv4() { "visitors4" } else { "visitors6" };
        let process = host.spawn(name, &paths::current_exe()?, |command| {
            command.args(["visit", &target.to_string(), &every.as_micros().to_string()]);
        })?;
        Ok(Self { process })
    }

    /// Real-time scheduling, see [`Process::set_realtime`].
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
        Ok(self.process.output().lines().filter_map(parse_attempt).collect())
    }

    /// Waits for all connections that started in this interval to finish, and returns their results.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn between(&self, from: Duration, to: Duration) -> Result<Vec<TcpAttempt>> {
        let over = to + 2 * TIMEOUT;
        wait::until("later visitors", 3 * TIMEOUT, || {
            ensure!(self.attempts()?.iter().any(|attempt| attempt.started > to), "none yet");
            let attempts = self.attempts()?;
            let all = attempts.iter().filter(|attempt| (from..=to).contains(&attempt.started)).count();
            // The helper logs each start, which gives the number of results to wait for.
            ensure!(all == self.count_started(from, to) || clock::now() > over, "some are still there");
            Ok(attempts.into_iter().filter(|attempt| (from..=to).contains(&attempt.started)).collect())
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
        let output = self.process.output();
        let started = output.lines().filter_map(|line| time(line.strip_prefix("came ")?));
        started.filter(|started| (from..=to).contains(started)).count()
    }

    /// Waits until a connection reaches the server `name`.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_server(&self, name: &str, from: Duration, within: Duration) -> Result<Duration> {
        wait::until(&format!("a visitor to meet {name}"), within, || {
            let attempts = self.attempts()?;
            let first =
                attempts.iter().find(|attempt| attempt.started >= from && attempt.server.as_deref() == Ok(name));
            first.map(|attempt| attempt.started).with_context(|| format!("the last was {:?}", attempts.last()))
        })
    }
}

fn time(text: &str) -> Option<Duration> {
    text.parse().ok().map(Duration::from_nanos)
}

/// `went <came> <connected or -> <name>` or `went <came> <connected or -> !<what was wrong>`.
fn parse_attempt(line: &str) -> Option<TcpAttempt> {
    let mut words = line.strip_prefix("went ")?.splitn(3, ' ');
    let started = time(words.next()?)?;
    let connected = time(words.next()?).map(|at| at.saturating_sub(started));
    let server = words.next()?;
    let server = server.strip_prefix('!').map_or_else(|| Ok(server.to_owned()), |wrong| Err(wrong.to_owned()));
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
        let word = if pattern == TrafficPattern::Idle { "s" } else { "t" };
        let name = format!("guest-{word}{}", if target.is_ipv4() { 4 } else { 6 });
        let process = host.spawn(&name, &paths::current_exe()?, |command| {
            command.args(["stay", &target.to_string(), word]);
        })?;
        Ok(Self { process })
    }

    /// Real-time scheduling, see [`Process::set_realtime`].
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
        wait::until(&format!("the guest to be with {name}"), within, || {
            let stays = self.changes()?;
            match stays.last() {
                Some(ConnectionChange::Connected(at, with)) if with == name && *at >= from => Ok(*at),
                last => anyhow::bail!("{last:?}"),
            }
        })
    }
}

fn parse_change(line: &str) -> Option<ConnectionChange> {
    let mut words = line.splitn(3, ' ');
    let (kind, at, what) = (words.next()?, time(words.next()?)?, words.next()?.to_owned());
    match kind {
        "with" => Some(ConnectionChange::Connected(at, what)),
        "lost" => Some(ConnectionChange::Lost(at, what)),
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
    socket.bind(&SocketAddr::from(([0u16; 8], PORT)).into())?;
    socket.listen(1024)?;
    for stream in TcpListener::from(socket).incoming() {
        let name = name.to_owned();
        // Ignore clients that disconnect.
        let stream = stream?;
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

/// The main function of the process that opens a connection every `every`.
///
/// # Errors
/// Never; it runs until the process is killed.
pub fn run_probe(target: IpAddr, every: Duration) -> Result<()> {
    let mut next = clock::now();
    loop {
        thread::spawn(move || {
            let started = clock::now();
            print_line(&format!("came {}", started.as_nanos()));
            let (connected, server) = connect(target, b"o");
            let connected = connected.map_or_else(|| "-".to_owned(), |at| at.as_nanos().to_string());
            let server = server.map_or_else(|wrong| format!("!{wrong}"), |(_, name)| name);
            print_line(&format!("went {} {connected} {server}", started.as_nanos()));
        });
        next += every;
        sleep(next.saturating_sub(clock::now()));
    }
}

/// The main function of the long-lived client process.
///
/// # Errors
/// Never; it runs until the process is killed.
pub fn run_persistent_client(target: IpAddr, pattern: &str) -> Result<()> {
    loop {
        match connect(target, pattern.as_bytes()).1 {
            Ok((mut stream, name)) => {
                print_line(&format!("with {} {name}", clock::now().as_nanos()));
                let mut buffer = [0; 64];
                let ended = loop {
                    match stream.read(&mut buffer) {
                        Ok(0) => break "closed".to_owned(),
                        Ok(_) => {}
                        Err(error) => break describe_error(&error),
                    }
                };
                print_line(&format!("lost {} {ended}", clock::now().as_nanos()));
            }
            Err(wrong) => {
                print_line(&format!("lost {} {wrong}", clock::now().as_nanos()));
                sleep(Duration::from_millis(10));
            }
        }
    }
}

/// Returns the connection time, and the connection with the server's name or the error.
fn connect(target: IpAddr, pattern: &[u8]) -> (Option<Duration>, Result<(TcpStream, String), String>) {
    let mut stream = match TcpStream::connect_timeout(&SocketAddr::new(target, PORT), TIMEOUT) {
        Ok(stream) => stream,
        Err(error) => return (None, Err(format!("connect: {}", describe_error(&error)))),
    };
    let connected = clock::now();
    let exchange = || -> std::io::Result<(TcpStream, String)> {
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
    };
    (Some(connected), exchange().map_err(|error| describe_error(&error)))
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
    // Stdout is closed, so the run has ended.
    let _ = std::io::stdout().lock().write_all(format!("{line}\n").as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_helper_output() {
        let nanos = Duration::from_nanos;
        let server = |connected, server| Some(TcpAttempt { started: nanos(5), connected, server });
        assert_eq!(parse_attempt("went 5 9 n1"), server(Some(nanos(4)), Ok("n1".to_owned())));
        assert_eq!(parse_attempt("went 5 - !connect: refused"), server(None, Err("connect: refused".to_owned())));
        assert_eq!(parse_attempt("went 5 9 !reset"), server(Some(nanos(4)), Err("reset".to_owned())));
        assert_eq!(parse_attempt("came 5"), None);
        assert_eq!(parse_change("with 5 n1"), Some(ConnectionChange::Connected(nanos(5), "n1".to_owned())));
        assert_eq!(
            parse_change("lost 6 connect: refused"),
            Some(ConnectionChange::Lost(nanos(6), "connect: refused".to_owned()))
        );
    }
}
