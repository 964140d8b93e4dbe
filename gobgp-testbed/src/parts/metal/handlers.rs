//! The mock API's state and request handlers.
//!
//! The state is the JSON document that [`super::state`] creates. Its objects have the format of the real API:
//!
//! | Key | Content |
//! |---|---|
//! | `token`, `project` | The only valid token, and the only project |
//! | `devices` | The project's servers |
//! | `neighbors` | The BGP neighbors, by device ID |
//! | `blocks` | The reserved address blocks |
//! | `assignments` | The addresses from these blocks that are routed to a device |
//! | `next` | The number from which the next assignment's ID is made |

use std::net::{Ipv4Addr, Ipv6Addr};

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::BASE_PATH;
use crate::json::Lookup as _;

/// The page size limit. It is smaller than a test project, so that clients must paginate.
const MAX_PAGE_SIZE: usize = 25;
/// The page size if the request names none.
const DEFAULT_PAGE_SIZE: usize = 10;

/// An HTTP request to the API.
pub(super) struct Request {
    pub(super) method: String,
    /// The path and query, relative to the API's base path.
    pub(super) path: String,
    /// The value of the `X-Auth-Token` header, or an empty string.
    pub(super) token: String,
    /// Null if the body is empty or not JSON.
    pub(super) body: Value,
}

/// An HTTP response of the API.
#[derive(Debug, PartialEq)]
pub(super) struct Response {
    pub(super) status: u16,
    /// Null if the body is empty.
    pub(super) body: Value,
}

impl Response {
    fn ok(body: Value) -> Self {
        Self { status: 200, body }
    }

    pub(super) fn error(status: u16, text: &str) -> Self {
        Self { status, body: json!({"errors": [text]}) }
    }
}

/// Applies a request to the state.
pub(super) fn handle(state: &mut Value, request: &Request) -> Result<Response> {
    if state.get("token").and_then(Value::as_str) != Some(&request.token) {
        return Ok(Response::error(401, "Invalid authentication token"));
    }

    let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
    let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
    let project = state.pointer("/project/id").and_then(Value::as_str).context("the state has no project")?.to_owned();
    Ok(match (request.method.as_str(), parts.as_slice()) {
        ("GET", ["projects"]) => {
            Response::ok(paginate("projects", vec![state.get("project").cloned().unwrap_or_default()], query))
        }
        ("GET", ["projects", id, "devices"]) if *id == project => {
            Response::ok(paginate("devices", copy_list(state, "devices"), query))
        }
        ("GET", ["projects", id, "ips"]) if *id == project => {
            Response::ok(paginate("ip_addresses", list_blocks(state, query), query))
        }
        ("GET", ["devices", id]) => find_by_id(copy_list(state, "devices"), id),
        ("GET", ["devices", id, "bgp", "neighbors"]) => {
            let neighbors = state.get("neighbors").and_then(|by_device| by_device.get(id)).cloned();
            Response::ok(json!({"bgp_neighbors": neighbors.unwrap_or_else(|| json!([]))}))
        }
        ("GET", ["ips", id]) => find_by_id(copy_list(state, "assignments"), id),
        ("POST", ["devices", id, "ips"]) => assign(state, id, &request.body)?,
        ("DELETE", ["ips", id]) => unassign(state, id),
        _ => not_found(),
    })
}

fn unprocessable(text: &str) -> Response {
    Response::error(422, text)
}

fn not_found() -> Response {
    Response::error(404, "Not found")
}

/// A copy of one of the state's lists.
fn copy_list(state: &Value, key: &str) -> Vec<Value> {
    state.get(key).and_then(Value::as_array).cloned().unwrap_or_default()
}

fn field_is(value: &Value, key: &str, text: &str) -> bool {
    value.get(key).and_then(Value::as_str) == Some(text)
}

fn find_by_id(items: Vec<Value>, id: &str) -> Response {
    items.into_iter().find(|item| field_is(item, "id", id)).map_or_else(not_found, Response::ok)
}

/// One page of a list, with its pagination metadata.
fn paginate(key: &str, items: Vec<Value>, query: &str) -> Value {
    let page_size = query_number(query, "per_page").unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE);
    let current_page = query_number(query, "page").unwrap_or(1).max(1);
    let total = items.len();
    let last_page = total.div_ceil(page_size).max(1);

    let items: Vec<Value> = items.into_iter().skip((current_page - 1) * page_size).take(page_size).collect();
    let next =
        if current_page < last_page { json!({"href": format!("?page={}", current_page + 1)}) } else { Value::Null };
    json!({key: items, "meta": {"current_page": current_page, "last_page": last_page, "total": total, "next": next}})
}

/// The value of a numeric query parameter.
fn query_number(query: &str, name: &str) -> Option<usize> {
    query.split('&').find_map(|pair| {
        let value = pair.strip_prefix(name)?.strip_prefix('=')?;
        value.parse().ok()
    })
}

/// The reserved blocks. Their assignments are only references unless the query includes them.
fn list_blocks(state: &Value, query: &str) -> Vec<Value> {
    let is_expanded = query.contains("include=assignments");
    let assignments = copy_list(state, "assignments");
    let mut blocks = copy_list(state, "blocks");
    for block in &mut blocks {
        let id = block.get("id").cloned().unwrap_or_default();
        let in_block = assignments.iter().filter(|assignment| assignment.get("block") == Some(&id));
        let entries: Vec<Value> = if is_expanded {
            in_block.cloned().collect()
        } else {
            in_block.map(|assignment| json!({"href": assignment.get("href")})).collect()
        };
        let address = block.get("network").cloned();
        if let Some(object) = block.as_object_mut() {
            object.insert("assignments".to_owned(), entries.into());
            object.insert("address".to_owned(), address.unwrap_or_default());
            object.insert("type".to_owned(), "public_ipv4".into());
        }
    }
    blocks
}

/// Assigns an address to a device, unless it is already assigned.
fn assign(state: &mut Value, device: &str, body: &Value) -> Result<Response> {
    if !copy_list(state, "devices").iter().any(|item| field_is(item, "id", device)) {
        return Ok(not_found());
    }
    let Some(address) = body.get("address").and_then(Value::as_str).map(str::to_owned) else {
        return Ok(unprocessable("address is missing"));
    };
    let Some(block) = copy_list(state, "blocks").into_iter().find(|block| block_contains(block, &address)) else {
        return Ok(unprocessable("address is not in a reserved block of this project"));
    };
    if copy_list(state, "assignments").iter().any(|item| field_is(item, "address", &address)) {
        return Ok(unprocessable("address is already assigned"));
    }

    let assignment = add_assignment(state, device, &address, &block)?;
    Ok(Response { status: 201, body: assignment })
}

/// Stores a new assignment under the next ID, and returns it.
fn add_assignment(state: &mut Value, device: &str, address: &str, block: &Value) -> Result<Value> {
    let number = state.get("next").and_then(Value::as_u64).context("the state has no ID counter")?;
    let id = format!("a5510000-0000-4000-8000-{number:012}");
    let assignment = json!({
        "id": id,
        "href": format!("{BASE_PATH}/ips/{id}"),
        "address": address,
        "cidr": host_prefix_len(address),
        "assigned_to": {"href": format!("{BASE_PATH}/devices/{device}")},
        "block": block.get("id").cloned(),
    });
    let items = state.get_mut("assignments").and_then(Value::as_array_mut).context("no assignments")?;
    items.push(assignment.clone());
    if let Some(next) = state.get_mut("next") {
        *next = (number + 1).into();
    }
    Ok(assignment)
}

/// Whether a block contains an address. A test block is either a single address or a network that ends with `.0`.
fn block_contains(block: &Value, address: &str) -> bool {
    let network = block.text_at("/network");
    let is_single_address = block.u32_at("/cidr").is_none_or(|cidr| cidr == host_prefix_len(network));
    if is_single_address { network == address } else { address.starts_with(network.trim_end_matches('0')) }
}

/// The prefix length of a single address. Only an IPv6 address has a colon.
fn host_prefix_len(address: &str) -> u32 {
    if address.contains(':') { Ipv6Addr::BITS } else { Ipv4Addr::BITS }
}

/// Deletes an assignment. The real API also releases reservations at this path, which vipcast must never do.
fn unassign(state: &mut Value, id: &str) -> Response {
    let Some(items) = state.get_mut("assignments").and_then(Value::as_array_mut) else { return not_found() };
    let count_before = items.len();
    items.retain(|item| !field_is(item, "id", id));
    if items.len() < count_before { Response { status: 204, body: Value::Null } } else { not_found() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::metal;

    fn request(state: &mut Value, method: &str, path: &str, body: Value) -> Response {
        let token = metal::TOKEN.to_owned();
        handle(state, &Request { method: method.to_owned(), path: path.to_owned(), token, body }).unwrap()
    }

    #[test]
    fn an_address_is_assigned_once_and_each_assignment_has_its_own_id() {
        let mut state = metal::state(0, &[("147.75.1.1", 32)]);
        let path = |node| format!("/devices/{}/ips", metal::device(node));
        let body = json!({"address": "147.75.1.1"});
        let Response { status, body: first } = request(&mut state, "POST", &path(1), body.clone());
        assert_eq!(status, 201);
        assert_eq!(request(&mut state, "POST", &path(2), body.clone()).status, 422);
        let id = first.get("id").and_then(Value::as_str).unwrap().to_owned();
        assert_eq!(
            request(&mut state, "DELETE", &format!("/ips/{id}"), Value::Null),
            Response { status: 204, body: Value::Null }
        );
        assert_eq!(request(&mut state, "DELETE", &format!("/ips/{id}"), Value::Null).status, 404);
        let second = request(&mut state, "POST", &path(2), body).body;
        assert_ne!(second.get("id").and_then(Value::as_str), Some(id.as_str()));
    }

    #[test]
    fn lists_are_paginated() {
        let mut state = metal::state(60, &[]);
        let path = format!("/projects/{}/devices?per_page=250&page=3", metal::PROJECT);
        let third = request(&mut state, "GET", &path, Value::Null).body;
        assert_eq!(third.get("devices").and_then(Value::as_array).unwrap().len(), 13);
        let meta = json!({"current_page": 3, "last_page": 3, "total": 63, "next": null});
        assert_eq!(third.get("meta"), Some(&meta));
    }
}
