//! A mock of the Equinix Metal API endpoints that vipcast uses, with TLS, the published response formats, IP
//! assignments and fault injection.
//!
//! The helper runs on its own host and prints a line for each request: client, request and response status.

mod fault;
mod handlers;
mod server;
mod state;

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::helper::{replace_control_file, start_server};
use super::pki::Pki;
use super::vipcast::PeerDistance;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::Net;
use crate::process::Process;
use crate::site::Site;

pub use fault::{Effect, Fault};
pub use server::helper;
use state::State;
pub use state::state;

/// The only valid token.
pub const TOKEN: &str = "correct-horse-token";
/// The project's ID.
pub const PROJECT: &str = "6df7ab72-fdc6-4d3a-b7a8-4f1f4a3f2c11";
/// The project's name.
pub const PROJECT_NAME: &str = "bare metal";
/// The host number on the data network.
const HOST_NUMBER: u8 = 6;
const PORT: u16 = 8443;
/// The prefix of all API paths.
const BASE_PATH: &str = "/metal/v1";
/// The highest node number that [`Metal::assignment`] recognizes in a device ID.
const MAX_NODE: u8 = 9;
/// The files through which the testbed controls the helper.
const STATE_FILE: &str = "state.json";
const FAULTS_FILE: &str = "faults.json";

/// The ID of a node's device.
#[must_use]
pub fn device(node: u8) -> String {
    format!("0c695640-0000-4000-8000-0000000000{node:02}")
}

/// A running mock of the API, which stops when it is dropped.
#[derive(Debug)]
pub struct Metal {
    host: Host,
    /// The helper, whose output lists the requests.
    process: Process,
    /// The directory of the control files and certificates.
    dir: PathBuf,
    /// The CA certificate.
    pub ca: PathBuf,
    address: Ipv4Addr,
}

impl Metal {
    /// Starts the API with this initial state; see [`state()`].
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(site: &mut Site, state: &Value) -> Result<Self> {
        let host = site.host("metal", HOST_NUMBER)?;
        let address = Net::Data.v4(HOST_NUMBER);
        let dir = host.file("api");
        // An earlier scenario may have left its state here.
        let _ = fs::remove_dir_all(&dir);
        let pki = Pki::create(&dir)?;
        let key_pair = pki.web_server("api", address.into())?;

        fs::write(dir.join(STATE_FILE), state.to_string())?;
        fs::write(dir.join(FAULTS_FILE), "[]")?;

        let process = start_server(&host, "metal", |command| {
            command.arg(&dir).arg(&key_pair.certificate).arg(&key_pair.key).arg(PORT.to_string());
        })?;
        Ok(Self { host, process, dir, ca: pki.ca, address })
    }

    /// The URL for `--metalAPI`.
    #[must_use]
    pub fn url(&self) -> String {
        format!("https://{}:{PORT}{BASE_PATH}", self.address)
    }

    /// Replaces the injected faults.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set_faults(&self, faults: &[Fault]) -> Result<()> {
        let faults: Vec<Value> = faults.iter().map(Fault::to_json).collect();
        self.write(FAULTS_FILE, &Value::from(faults))
    }

    /// Replaces the BGP neighbors of a device.
    ///
    /// # Errors
    /// If the state cannot be read or written.
    pub fn set_neighbors(&self, node: u8, neighbors: &[Value]) -> Result<()> {
        self.edit_state(|state| {
            state.neighbors.insert(device(node), Value::from(neighbors));
        })
    }

    /// Renames a node's device.
    ///
    /// # Errors
    /// If the state cannot be read or written.
    pub fn rename_device(&self, node: u8, hostname: &str) -> Result<()> {
        self.edit_state(|state| {
            let devices = state.devices.iter_mut().filter(|entry| entry.text_at("/id") == device(node));
            for fields in devices.filter_map(Value::as_object_mut) {
                fields.insert("hostname".to_owned(), hostname.into());
            }
        })
    }

    /// Makes this many other projects visible to the token.
    ///
    /// # Errors
    /// If the state cannot be read or written.
    pub fn set_other_projects(&self, count: usize) -> Result<()> {
        let project =
            |number| json!({"id": format!("eeeeeeee-0000-4000-8000-{number:012}"), "name": format!("team {number}")});
        self.edit_state(|state| state.other_projects = (0..count).map(project).collect())
    }

    fn edit_state(&self, edit: impl FnOnce(&mut State)) -> Result<()> {
        let content = fs::read(self.dir.join(STATE_FILE))?;
        let mut state = State::from_json(&serde_json::from_slice(&content)?)?;
        edit(&mut state);
        self.write(STATE_FILE, &state.to_json())
    }

    fn write(&self, name: &str, value: &Value) -> Result<()> {
        replace_control_file(&self.dir.join(name), &value.to_string())
    }

    /// The client, request and response status of each request, in order.
    #[must_use]
    pub fn requests(&self) -> Vec<String> {
        // Only these lines start with the client's address, and all of the lab's addresses are in 10.0.0.0/8.
        self.process.output().lines().filter(|line| line.starts_with("10.")).map(str::to_owned).collect()
    }

    /// Queries the API for the node to which the address is assigned, if any.
    ///
    /// # Errors
    /// If the request fails.
    pub fn holder(&self, address: IpAddr) -> Result<Option<u8>> {
        Ok(self.assignment(address)?.map(|(_, node)| node))
    }

    /// The ID of the address's assignment, and the node.
    ///
    /// # Errors
    /// If the request fails.
    pub fn assignment(&self, address: IpAddr) -> Result<Option<(String, u8)>> {
        let (status, list) = self.request("GET", &format!("/projects/{PROJECT}/ips?include=assignments"), None)?;
        ensure!(status == 200, "{status}: {list}");
        let blocks = list.get("ip_addresses").and_then(Value::as_array).context("the response has no ip_addresses")?;
        let mut assignments = blocks.iter().flat_map(|block| block.items_at("/assignments"));
        let address = address.to_string();
        let assignment = assignments.find(|assignment| assignment.text_at("/address") == address);
        let Some(assignment) = assignment else { return Ok(None) };

        let id = assignment.get("id").and_then(Value::as_str).context("the assignment has no ID")?;
        let href = assignment.pointer("/assigned_to/href").and_then(Value::as_str);
        let href = href.context("the assignment has no device")?;
        let node = (1..=MAX_NODE).find(|node| href.ends_with(&device(*node)));
        let node = node.with_context(|| format!("unknown device {href}"))?;
        Ok(Some((id.to_owned(), node)))
    }

    /// Sends a request with the valid token, using curl on the API's host.
    ///
    /// # Errors
    /// If there is no response.
    pub fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<(u16, Value)> {
        let ca = self.ca.display().to_string();
        let token = format!("X-Auth-Token: {TOKEN}");
        let url = format!("{}{path}", self.url());
        let body = body.map(Value::to_string);
        // `-w` appends the response's status as a last line.
        let mut args = vec!["-sS", "--max-time", "5", "-X", method, "-w", "\n%{http_code}", "--cacert", &ca];
        args.extend(["-H", &token, &url]);
        if let Some(body) = &body {
            args.extend(["-d", body]);
        }

        let output = self.host.exec("curl", &args)?;
        let (text, status) = output.rsplit_once('\n').context("curl printed no status")?;
        let response = serde_json::from_str(text).unwrap_or(Value::Null);
        Ok((status.parse()?, response))
    }
}

/// A device's BGP neighbor entry for one address family. The API calls the device's side the customer.
#[must_use]
pub fn neighbor(
    local: IpAddr,
    local_as: u32,
    peers: &[IpAddr],
    peer_as: u32,
    password: Option<&str>,
    distance: PeerDistance,
) -> Value {
    json!({
        "address_family": if local.is_ipv4() { 4 } else { 6 },
        "customer_as": local_as,
        "customer_ip": local.to_string(),
        "md5_enabled": password.is_some(),
        "md5_password": password,
        "multihop": distance == PeerDistance::Multihop,
        "peer_as": peer_as,
        "peer_ips": peers.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "routes_in": [],
        "routes_out": [],
    })
}
