//! The mock API's state. The testbed and the helper share it as a JSON file.

use anyhow::{Context, Result};
use serde_json::{Map, Value, json};

use super::{PROJECT, PROJECT_NAME, device};
use crate::json::Lookup as _;
use crate::lab::{node_address, node_numbers};

/// The objects of the project, each in the format of the real API.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct State {
    pub project: Value,
    /// The other projects that the token can list. They are empty.
    pub other_projects: Vec<Value>,
    /// The project's servers.
    pub devices: Vec<Value>,
    /// The list of BGP neighbors of each device, by its ID.
    pub neighbors: Map<String, Value>,
    /// The reserved address blocks.
    pub blocks: Vec<Value>,
    /// The addresses from these blocks that are routed to a device.
    pub assignments: Vec<Value>,
    /// The number from which the next assignment's ID is made, so that no ID is used twice.
    pub next_assignment_number: u32,
}

impl State {
    /// Reads the output of [`State::to_json`].
    pub(super) fn from_json(state: &Value) -> Result<Self> {
        let project = state.get("project").context("the state has no project")?;
        let neighbors = state.get("neighbors").and_then(Value::as_object).context("the state has no neighbors")?;
        Ok(Self {
            project: project.clone(),
            other_projects: state.items_at("/other_projects").to_vec(),
            devices: state.items_at("/devices").to_vec(),
            neighbors: neighbors.clone(),
            blocks: state.items_at("/blocks").to_vec(),
            assignments: state.items_at("/assignments").to_vec(),
            next_assignment_number: state.u32_at("/next").context("the state has no ID counter")?,
        })
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "project": self.project,
            "other_projects": self.other_projects,
            "devices": self.devices,
            "neighbors": self.neighbors,
            "blocks": self.blocks,
            "assignments": self.assignments,
            "next": self.next_assignment_number,
        })
    }
}

/// The initial state of the API: a project with this many other devices, the three nodes, and these reserved blocks,
/// each a network with its prefix length.
#[must_use]
pub fn state(other_device_count: usize, blocks: &[(&str, u8)]) -> Value {
    // The nodes are listed last, so in a large project a client finds them only on a later page.
    let mut devices = Vec::new();
    for number in 0..other_device_count {
        let id = format!("ffffffff-0000-4000-8000-{number:012}");
        devices.push(json!({"id": id, "hostname": format!("other-{number}")}));
    }
    for node in node_numbers() {
        let addresses = json!([{"address": node_address(node).to_string(), "management": true}]);
        devices
            .push(json!({"id": device(node), "hostname": format!("N{node}.example.com"), "ip_addresses": addresses}));
    }

    let mut reservations = Vec::new();
    for (index, (network, cidr)) in blocks.iter().enumerate() {
        let id = format!("b10c0000-0000-4000-8000-{index:012}");
        reservations.push(json!({"id": id, "network": network, "cidr": cidr}));
    }

    let state = State {
        project: json!({"id": PROJECT, "name": PROJECT_NAME}),
        other_projects: Vec::new(),
        devices,
        neighbors: Map::new(),
        blocks: reservations,
        assignments: Vec::new(),
        next_assignment_number: 1,
    };
    state.to_json()
}
