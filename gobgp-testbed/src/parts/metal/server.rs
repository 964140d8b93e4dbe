//! The mock API's HTTPS server, with one thread per connection and fault injection.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::Value;

use super::fault::{Injection, applies_to, is_used_up};
use super::handlers::{Request, Response, handle};
use super::state::State;
use super::{BASE_PATH, FAULTS_FILE, STATE_FILE};
use crate::parts::helper::LISTENING;

/// The state and fault files, which all connections share.
struct ServerFiles {
    /// The directory of the state and fault files.
    dir: PathBuf,
    /// How often each fault was injected, by its JSON text. This lock also guards the state file.
    fault_counts: Mutex<BTreeMap<String, u64>>,
}

/// The main function of the helper process.
///
/// # Errors
/// If the port is in use or a file is missing.
pub fn helper(dir: &str, certificate: &str, key: &str, port: &str) -> Result<()> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let certificates = vec![CertificateDer::from_pem_file(certificate)?];
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(certificates, PrivateKeyDer::from_pem_file(key)?)?;
    let config = Arc::new(config);

    let files = Arc::new(ServerFiles { dir: PathBuf::from(dir), fault_counts: Mutex::default() });
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port.parse()?))?;
    println!("{LISTENING}");
    for stream in listener.incoming() {
        let stream = stream?;
        let config = Arc::clone(&config);
        let files = Arc::clone(&files);
        thread::spawn(move || {
            if let Err(error) = serve(stream, config, &files) {
                println!("connection ended: {error:#}");
            }
        });
    }
    Ok(())
}

/// Answers the requests on one connection, and prints a line for each.
fn serve(stream: TcpStream, config: Arc<ServerConfig>, files: &ServerFiles) -> Result<()> {
    stream.set_nodelay(true)?;
    let client_address = stream.peer_addr()?.ip().to_string();
    let mut stream = BufReader::new(StreamOwned::new(ServerConnection::new(config)?, stream));
    while let Some(request) = read_request(&mut stream)? {
        let request_line = format!("{} {BASE_PATH}{}", request.method, request.path);
        let fault = files.take_injection(&client_address, &request_line)?;
        // The line for the request follows only after the delay, so this one shows that it has arrived.
        if let Some(Injection::Delay(delay)) = fault {
            println!("late {client_address} {request_line}");
            thread::sleep(delay);
        }
        if fault == Some(Injection::Disconnect) {
            println!("{client_address} {request_line} cut");
            return Ok(());
        }

        let response = if let Some(Injection::Error { status, text, .. }) = &fault {
            Response::error(*status, text)
        } else {
            files.handle(&request)?
        };
        if let Some(Injection::DelayPerEntry(delay)) = fault {
            thread::sleep(delay * u32::try_from(entry_count(&response))?);
        }
        println!("{client_address} {request_line} {}", response.status);

        stream.get_mut().write_all(encode_response(&response, fault.as_ref()).as_bytes())?;
        stream.get_mut().flush()?;
        // Close the connection, or the client would wait for the rest of the body.
        if fault == Some(Injection::Truncate) {
            return Ok(());
        }
    }
    Ok(())
}

/// The number of entries in a page of a list.
fn entry_count(response: &Response) -> usize {
    let fields = response.body.as_object().into_iter().flat_map(|body| body.values());
    fields.filter_map(Value::as_array).map(Vec::len).sum()
}

/// Encodes a response as HTTP, with the effect of `fault` on its headers and body.
fn encode_response(response: &Response, fault: Option<&Injection>) -> String {
    let Response { status, body } = response;
    let mut body = if body.is_null() { String::new() } else { body.to_string() };
    if fault == Some(&Injection::InvalidJson) {
        // The first half of a JSON object is never valid.
        body.truncate(body.len() / 2);
    }

    // The header keeps the full length, so the client sees the connection close early.
    let length = body.len();
    if fault == Some(&Injection::Truncate) {
        body.truncate(length / 2);
    }

    // Clients ignore the reason phrase, so `x` stands in for all.
    let mut head = format!("HTTP/1.1 {status} x\r\nContent-Type: application/json\r\n");
    if let Some(Injection::Error { retry_after: Some(seconds), .. }) = fault {
        head += &format!("Retry-After: {seconds}\r\n");
    }
    if let Some(Injection::Error { reset_in: Some(seconds), .. }) = fault {
        // The header has whole seconds, so round up.
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() + 1;
        head += &format!("X-RateLimit-Remaining: 0\r\nX-RateLimit-Reset: {}\r\n", now + seconds);
    }
    format!("{head}Content-Length: {length}\r\n\r\n{body}")
}

/// Reads the next request. Returns `None` when the connection closes.
fn read_request(stream: &mut impl BufRead) -> Result<Option<Request>> {
    let mut line = String::new();
    // A client that closes without a TLS `close_notify` causes an error, which is also just the end of the connection.
    let line_len = stream.read_line(&mut line).unwrap_or(0);
    if line_len == 0 {
        return Ok(None);
    }
    let mut parts = line.split_whitespace();
    let method = parts.next().unwrap_or_default().to_owned();
    let path = parts.next().unwrap_or_default().to_owned();

    let mut token = String::new();
    let mut length = 0;
    loop {
        let mut line = String::new();
        stream.read_line(&mut line)?;
        // The empty line after the headers has no colon.
        let Some((name, value)) = line.trim_end().split_once(':') else { break };
        match name.to_ascii_lowercase().as_str() {
            "x-auth-token" => value.trim().clone_into(&mut token),
            "content-length" => length = value.trim().parse().context("invalid Content-Length")?,
            _ => {}
        }
    }

    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    // A path outside the API matches no handler, and gets a 404.
    let path = path.strip_prefix(BASE_PATH).unwrap_or("/nowhere").to_owned();
    let body = serde_json::from_slice(&body).unwrap_or(Value::Null);
    Ok(Some(Request { method, path, token, body }))
}

impl ServerFiles {
    /// Handles a request against the state file, and saves any change.
    fn handle(&self, request: &Request) -> Result<Response> {
        let _guard = self.fault_counts.lock().unwrap_or_else(PoisonError::into_inner);
        let file = self.dir.join(STATE_FILE);
        let mut state = State::from_json(&read_json(&file)?)?;
        let state_before = state.clone();
        let response = handle(&mut state, request);
        if state != state_before {
            // The testbed reads the file too, and must not see a partly written one.
            let temporary_file = self.dir.join("new-state");
            fs::write(&temporary_file, state.to_json().to_string())?;
            fs::rename(temporary_file, file)?;
        }
        Ok(response)
    }

    /// The effect of the first fault that applies to this request, which counts toward that fault's limit.
    fn take_injection(&self, client_address: &str, request_line: &str) -> Result<Option<Injection>> {
        let mut fault_counts = self.fault_counts.lock().unwrap_or_else(PoisonError::into_inner);
        let faults = read_json(&self.dir.join(FAULTS_FILE))?;
        for fault in faults.as_array().into_iter().flatten() {
            if !applies_to(fault, client_address, request_line) {
                continue;
            }
            let count = fault_counts.entry(fault.to_string()).or_default();
            if is_used_up(fault, *count) {
                continue;
            }
            *count += 1;
            return Injection::from_json(fault).map(Some);
        }
        Ok(None)
    }
}

fn read_json(file: &Path) -> Result<Value> {
    serde_json::from_slice(&fs::read(file)?).with_context(|| format!("failed to read {}", file.display()))
}
