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

use super::probe::longest_silence;
use crate::host::Host;
use crate::process::Process;
use crate::{clock, paths, wait};

/// The servers' port.
pub const PORT: u16 = 7000;
/// The connect and read timeout. Lost SYNs are retransmitted after 1 and 3 s.
const PATIENCE: Duration = Duration::from_secs(5);
/// The interval between a streaming server's writes.
const TALK: Duration = Duration::from_millis(20);

/// Starts a server that identifies itself as `name`. Like an API server, it listens on all of the host's addresses.
///
/// # Errors
/// If the helper cannot be started.
pub fn serve(host: &Host, name: &str) -> Result<Process> {
    host.spawn("visited", &paths::myself()?, |command| {
        command.args(["serve", name]);
    })
}

/// One short-lived connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Visit {
    /// When it started, since boot.
    pub came: Duration,
    /// The time to connect, or `None` if connecting failed.
    pub connected: Option<Duration>,
    /// The server's name, or the error.
    pub met: Result<String, String>,
}

/// Opens connections at a fixed rate, regardless of how long each takes.
#[derive(Debug)]
pub struct Visitors {
    process: Process,
}

impl Visitors {
    /// Starts opening a connection to `target` every `every`.
    ///
    /// # Errors
    /// If the helper cannot be started.
    pub fn start(host: &Host, target: IpAddr, every: Duration) -> Result<Self> {
        let name = if target.is_ipv4() { "visitors4" } else { "visitors6" };
        let process = host.spawn(name, &paths::myself()?, |command| {
            command.args(["visit", &target.to_string(), &every.as_micros().to_string()]);
        })?;
        Ok(Self { process })
    }

    /// Real-time scheduling, see [`Process::hurry`].
    ///
    /// # Errors
    /// If real-time scheduling is not permitted.
    pub fn hurry(&self) -> Result<()> {
        self.process.hurry()
    }

    /// All finished connections, in order of completion.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn visits(&self) -> Result<Vec<Visit>> {
        self.process.alive()?;
        Ok(self.process.said().lines().filter_map(visit).collect())
    }

    /// Waits for all connections that started in this interval to finish, and returns their results.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn between(&self, from: Duration, to: Duration) -> Result<Vec<Visit>> {
        let over = to + 2 * PATIENCE;
        wait::until("later visitors", 3 * PATIENCE, || {
            ensure!(self.visits()?.iter().any(|visit| visit.came > to), "none yet");
            let visits = self.visits()?;
            let all = visits.iter().filter(|visit| (from..=to).contains(&visit.came)).count();
            // The helper logs each start, which gives the number of results to wait for.
            ensure!(all == self.came(from, to) || clock::now() > over, "some are still there");
            Ok(visits.into_iter().filter(|visit| (from..=to).contains(&visit.came)).collect())
        })
    }

    /// The number of failed connections that started in this interval, and the longest outage.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn unserved(&self, from: Duration, to: Duration) -> Result<(usize, Duration)> {
        let (served, failed): (Vec<Visit>, Vec<Visit>) =
            self.between(from, to)?.into_iter().partition(|visit| visit.met.is_ok());
        // A connection that started during the outage may succeed after later ones.
        let mut times: Vec<Duration> = served.iter().filter_map(|visit| Some(visit.came + visit.connected?)).collect();
        times.sort_unstable();
        Ok((failed.len(), longest_silence(times.into_iter(), from, to)))
    }

    fn came(&self, from: Duration, to: Duration) -> usize {
        let said = self.process.said();
        let came = said.lines().filter_map(|line| time(line.strip_prefix("came ")?));
        came.filter(|came| (from..=to).contains(came)).count()
    }

    /// Waits until a connection reaches the server `name`.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_met(&self, name: &str, from: Duration, within: Duration) -> Result<Duration> {
        wait::until(&format!("a visitor to meet {name}"), within, || {
            let visits = self.visits()?;
            let first = visits.iter().find(|visit| visit.came >= from && visit.met.as_deref() == Ok(name));
            first.map(|visit| visit.came).with_context(|| format!("the last was {:?}", visits.last()))
        })
    }
}

fn time(text: &str) -> Option<Duration> {
    text.parse().ok().map(Duration::from_nanos)
}

/// `went <came> <connected or -> <name>` or `went <came> <connected or -> !<what was wrong>`.
fn visit(line: &str) -> Option<Visit> {
    let mut words = line.strip_prefix("went ")?.splitn(3, ' ');
    let came = time(words.next()?)?;
    let connected = time(words.next()?).map(|at| at.saturating_sub(came));
    let met = words.next()?;
    let met = met.strip_prefix('!').map_or_else(|| Ok(met.to_owned()), |wrong| Err(wrong.to_owned()));
    Some(Visit { came, connected, met })
}

/// The traffic on a long-lived connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Manner {
    /// The connection is idle.
    Silent,
    /// The server sends continuously.
    Talking,
}

/// A timestamped change of a long-lived connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stay {
    /// Connected to this server.
    With(Duration, String),
    /// Disconnected or failed to connect, with the error.
    Lost(Duration, String),
}

/// A client that keeps its connection open and reconnects immediately if it fails.
#[derive(Debug)]
pub struct Guest {
    process: Process,
}

impl Guest {
    /// Starts a long-lived client for `target`.
    ///
    /// # Errors
    /// If the helper cannot be started.
    pub fn start(host: &Host, target: IpAddr, manner: Manner) -> Result<Self> {
        let word = if manner == Manner::Silent { "s" } else { "t" };
        let name = format!("guest-{word}{}", if target.is_ipv4() { 4 } else { 6 });
        let process = host.spawn(&name, &paths::myself()?, |command| {
            command.args(["stay", &target.to_string(), word]);
        })?;
        Ok(Self { process })
    }

    /// Real-time scheduling, see [`Process::hurry`].
    ///
    /// # Errors
    /// If real-time scheduling is not permitted.
    pub fn hurry(&self) -> Result<()> {
        self.process.hurry()
    }

    /// All connection changes so far.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn stays(&self) -> Result<Vec<Stay>> {
        self.process.alive()?;
        Ok(self.process.said().lines().filter_map(stay).collect())
    }

    /// Waits for a connection to `name` that was established at or after `from`, and returns that time.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_with(&self, name: &str, from: Duration, within: Duration) -> Result<Duration> {
        wait::until(&format!("the guest to be with {name}"), within, || {
            let stays = self.stays()?;
            match stays.last() {
                Some(Stay::With(at, with)) if with == name && *at >= from => Ok(*at),
                last => anyhow::bail!("{last:?}"),
            }
        })
    }
}

fn stay(line: &str) -> Option<Stay> {
    let mut words = line.splitn(3, ' ');
    let (kind, at, what) = (words.next()?, time(words.next()?)?, words.next()?.to_owned());
    match kind {
        "with" => Some(Stay::With(at, what)),
        "lost" => Some(Stay::Lost(at, what)),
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
        thread::spawn(move || drop(attend(stream, &name)));
    }
    Ok(())
}

fn attend(mut stream: TcpStream, name: &str) -> Result<()> {
    let mut manner = [0];
    stream.set_nodelay(true)?;
    stream.read_exact(&mut manner)?;
    let line = format!("{name}\n");
    stream.write_all(line.as_bytes())?;
    match &manner {
        b"t" => loop {
            sleep(TALK);
            stream.write_all(line.as_bytes())?;
        },
        b"s" => drop(stream.read(&mut manner)?),
        b"e" => drop(std::io::copy(&mut &stream, &mut &stream)?),
        _ => stream.shutdown(Shutdown::Write)?,
    }
    Ok(())
}

/// The main function of the process that opens a connection every `every`.
///
/// # Errors
/// Never; it runs until the process is killed.
pub fn visitors(target: IpAddr, every: Duration) -> Result<()> {
    let mut next = clock::now();
    loop {
        thread::spawn(move || {
            let came = clock::now();
            say(&format!("came {}", came.as_nanos()));
            let (connected, met) = call(target, b"o");
            let connected = connected.map_or_else(|| "-".to_owned(), |at| at.as_nanos().to_string());
            let met = met.map_or_else(|wrong| format!("!{wrong}"), |(_, name)| name);
            say(&format!("went {} {connected} {met}", came.as_nanos()));
        });
        next += every;
        sleep(next.saturating_sub(clock::now()));
    }
}

/// The main function of the long-lived client process.
///
/// # Errors
/// Never; it runs until the process is killed.
pub fn guest(target: IpAddr, manner: &str) -> Result<()> {
    loop {
        match call(target, manner.as_bytes()).1 {
            Ok((mut stream, name)) => {
                say(&format!("with {} {name}", clock::now().as_nanos()));
                let mut heard = [0; 64];
                let ended = loop {
                    match stream.read(&mut heard) {
                        Ok(0) => break "closed".to_owned(),
                        Ok(_) => {}
                        Err(error) => break word(&error),
                    }
                };
                say(&format!("lost {} {ended}", clock::now().as_nanos()));
            }
            Err(wrong) => {
                say(&format!("lost {} {wrong}", clock::now().as_nanos()));
                sleep(Duration::from_millis(10));
            }
        }
    }
}

/// Returns the connection time, and the connection with the server's name or the error.
fn call(target: IpAddr, manner: &[u8]) -> (Option<Duration>, Result<(TcpStream, String), String>) {
    let mut stream = match TcpStream::connect_timeout(&SocketAddr::new(target, PORT), PATIENCE) {
        Ok(stream) => stream,
        Err(error) => return (None, Err(format!("connect: {}", word(&error)))),
    };
    let connected = clock::now();
    let talk = || -> std::io::Result<(TcpStream, String)> {
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(manner)?;
        let mut name = String::new();
        while !name.ends_with('\n') {
            let mut byte = [0];
            stream.read_exact(&mut byte)?;
            name.push(char::from(byte[0]));
        }
        stream.set_read_timeout(None)?;
        Ok((stream, name.trim().to_owned()))
    };
    (Some(connected), talk().map_err(|error| word(&error)))
}

fn word(error: &std::io::Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => "refused".to_owned(),
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe | ErrorKind::UnexpectedEof => "reset".to_owned(),
        ErrorKind::TimedOut | ErrorKind::WouldBlock => "timeout".to_owned(),
        _ => error.to_string().replace('\n', " "),
    }
}

/// Prints and flushes a whole line, from any thread.
fn say(line: &str) {
    // Stdout is closed, so the run has ended.
    let _ = std::io::stdout().lock().write_all(format!("{line}\n").as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_read_as_they_are_said() {
        let nanos = Duration::from_nanos;
        let met = |connected, met| Some(Visit { came: nanos(5), connected, met });
        assert_eq!(visit("went 5 9 n1"), met(Some(nanos(4)), Ok("n1".to_owned())));
        assert_eq!(visit("went 5 - !connect: refused"), met(None, Err("connect: refused".to_owned())));
        assert_eq!(visit("went 5 9 !reset"), met(Some(nanos(4)), Err("reset".to_owned())));
        assert_eq!(visit("came 5"), None);
        assert_eq!(stay("with 5 n1"), Some(Stay::With(nanos(5), "n1".to_owned())));
        assert_eq!(stay("lost 6 connect: refused"), Some(Stay::Lost(nanos(6), "connect: refused".to_owned())));
    }
}
