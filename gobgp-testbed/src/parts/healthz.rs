//! An HTTP health endpoint whose response a scenario controls through a file.
//!
//! The helper runs inside the node's namespace and prints a line for each connection and each response.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::helper::{LISTENING, replace_control_file, start_server};
use crate::host::Host;
use crate::process::Process;
use crate::random::Random;

/// The default port on 127.0.0.1.
pub const PORT: u16 = 8080;
/// The line that the helper prints for each connection.
const CONNECTION_LINE: &str = "connection";
/// The start of the line that it prints for each response.
const RESPONSE_PREFIX: &str = "response";
/// How often a hanging request checks the control file.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Longer than kube-vip's default timeout.
const SLOW_RESPONSE: Duration = Duration::from_millis(3500);

/// How the server responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Response {
    /// Status 200.
    Healthy,
    /// Status 500, with the body of an API server whose etcd has failed.
    Unhealthy,
    /// Status 302, which redirects to the root of the same server.
    Redirect,
    /// Status 200 or 500, pseudo-randomly and equally often.
    Flapping,
    /// Status 200, after 3.5 s.
    Slow,
    /// No response, until the setting changes.
    Hang,
}

impl Response {
    const ALL: [Self; 6] = [Self::Healthy, Self::Unhealthy, Self::Redirect, Self::Flapping, Self::Slow, Self::Hang];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Redirect => "redirect",
            Self::Flapping => "flapping",
            Self::Slow => "slow",
            Self::Hang => "hang",
        }
    }
}

/// A running server.
#[derive(Debug)]
pub struct Healthz {
    process: Process,
    /// The file from which the helper reads the name of the [`Response`], for each request.
    control_file: PathBuf,
}

impl Healthz {
    /// Starts the server with an initial response.
    ///
    /// # Errors
    /// If the helper cannot be started.
    pub fn start(host: &Host, response: Response) -> Result<Self> {
        Self::start_on(host, PORT, response)
    }

    /// Like [`Self::start`], on another port.
    ///
    /// # Errors
    /// If the helper cannot be started.
    pub fn start_on(host: &Host, port: u16, response: Response) -> Result<Self> {
        Self::start_at(host, (Ipv4Addr::LOCALHOST, port).into(), response)
    }

    pub(crate) fn start_at(host: &Host, address: SocketAddr, response: Response) -> Result<Self> {
        let control_file = host.file(&format!("healthz-{}.control", address.port()));
        fs::write(&control_file, response.as_str())?;
        let process = start_server(host, "healthz", |command| {
            command.arg(&control_file).arg(address.to_string());
        })?;
        Ok(Self { process, control_file })
    }

    /// The URL for vipcast's health check.
    #[must_use]
    pub fn url() -> String {
        format!("http://127.0.0.1:{PORT}/readyz")
    }

    /// Sets the response to future requests.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set(&self, response: Response) -> Result<()> {
        replace_control_file(&self.control_file, response.as_str())
    }

    /// The number of connections and the number of responses so far.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        let output = self.process.output();
        (count_lines(&output, CONNECTION_LINE), count_lines(&output, RESPONSE_PREFIX))
    }
}

fn count_lines(output: &str, prefix: &str) -> usize {
    output.lines().filter(|line| line.starts_with(prefix)).count()
}

/// The main function of the helper process.
///
/// # Errors
/// If the port is in use.
pub fn helper(control_file: &str, address: SocketAddr) -> Result<()> {
    let listener = TcpListener::bind(address)?;
    println!("{LISTENING}");
    for stream in listener.incoming() {
        let stream = stream?;
        let control_file = control_file.to_owned();
        println!("{CONNECTION_LINE}");
        thread::spawn(move || serve(&stream, Path::new(&control_file)));
    }
    Ok(())
}

/// Answers the requests on one connection until the client closes it.
fn serve(stream: &TcpStream, control_file: &Path) -> Result<()> {
    for line in BufReader::new(stream).lines() {
        // Requests have no body, so each ends with the empty line after its headers.
        if !line?.is_empty() {
            continue;
        }

        let HttpResponse { status, body } = wait_response(control_file)?;
        println!("{RESPONSE_PREFIX} {status}");
        let length = body.len();
        // Clients follow `Location` only in a redirect, so every response can have it.
        write!(
            &*stream,
            "HTTP/1.1 {status}\r\nLocation: http://127.0.0.1:{PORT}/\r\nContent-Length: {length}\r\n\r\n{body}"
        )?;
    }
    Ok(())
}

/// The status line and body that a [`Response`] setting produces.
struct HttpResponse {
    status: &'static str,
    body: &'static str,
}

impl HttpResponse {
    const HEALTHY: Self = Self { status: "200 OK", body: "ok" };
    const UNHEALTHY: Self =
        Self { status: "500 Internal Server Error", body: "[+]ping ok\n[-]etcd failed: reason withheld\n" };
    const REDIRECT: Self = Self { status: "302 Found", body: "" };
}

/// The response that the control file selects. Blocks while that is [`Response::Hang`].
fn wait_response(control_file: &Path) -> Result<HttpResponse> {
    loop {
        let name = fs::read_to_string(control_file)?;
        let response = Response::ALL.into_iter().find(|response| response.as_str() == name);
        match response.with_context(|| format!("unknown response {name:?}"))? {
            Response::Healthy => return Ok(HttpResponse::HEALTHY),
            Response::Unhealthy => return Ok(HttpResponse::UNHEALTHY),
            Response::Redirect => return Ok(HttpResponse::REDIRECT),
            Response::Flapping => return Ok(random_response()),
            Response::Slow => {
                thread::sleep(SLOW_RESPONSE);
                return Ok(HttpResponse::HEALTHY);
            }
            Response::Hang => thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Healthy or unhealthy, equally often.
fn random_response() -> HttpResponse {
    static RESPONSE_COUNT: AtomicU64 = AtomicU64::new(0);
    // The process ID gives each node another sequence.
    let seed = RESPONSE_COUNT.fetch_add(1, Ordering::Relaxed) + u64::from(std::process::id());
    if Random::new(seed).below(2) == 0 { HttpResponse::HEALTHY } else { HttpResponse::UNHEALTHY }
}
