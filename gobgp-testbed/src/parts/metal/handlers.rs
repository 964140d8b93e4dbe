//! The mock API's request handlers, which read and change its [`State`].

use std::net::{Ipv4Addr, Ipv6Addr};

use serde_json::{Value, json};

use super::state::State;
use super::{BASE_PATH, TOKEN};
use crate::http_status::{CREATED, NO_CONTENT, NOT_FOUND, OK, UNAUTHORIZED, UNPROCESSABLE_CONTENT};
use crate::json::Lookup as _;

/// The page size limit.
const MAX_PAGE_SIZE: usize = 1000;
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
        Self { status: OK, body }
    }

    pub(super) fn error(status: u16, text: &str) -> Self {
        Self { status, body: json!({"errors": [text]}) }
    }
}

/// Applies a request to the state.
pub(super) fn handle(state: &mut State, request: &Request) -> Response {
    if request.token != TOKEN {
        return Response::error(UNAUTHORIZED, "Invalid authentication token");
    }

    let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
    let segments: Vec<&str> = path.trim_matches('/').split('/').collect();
    match (request.method.as_str(), segments.as_slice()) {
        ("GET", ["projects"]) => {
            let projects = state.other_projects.iter().chain([&state.project]);
            Response::ok(paginate("projects", filter(projects, "name", query), query))
        }
        ("GET", ["projects", id, "devices"]) if has_id(&state.project, id) => {
            Response::ok(paginate("devices", filter(&state.devices, "hostname", query), query))
        }
        ("GET", ["projects", id, "ips"]) if has_id(&state.project, id) => {
            Response::ok(paginate("ip_addresses", list_blocks(state, query), query))
        }
        ("GET", ["devices", id]) => find_by_id(&state.devices, id),
        ("GET", ["devices", id, "bgp", "neighbors"]) => {
            let neighbors = state.neighbors.get(*id).cloned().unwrap_or_else(|| json!([]));
            Response::ok(json!({"bgp_neighbors": neighbors}))
        }
        ("GET", ["ips", id]) => find_by_id(&state.assignments, id),
        ("POST", ["devices", id, "ips"]) => assign(state, id, &request.body),
        ("DELETE", ["ips", id]) => unassign(state, id),
        _ => not_found(),
    }
}

fn unprocessable(text: &str) -> Response {
    Response::error(UNPROCESSABLE_CONTENT, text)
}

fn not_found() -> Response {
    Response::error(NOT_FOUND, "Not found")
}

fn has_id(object: &Value, id: &str) -> bool {
    object.text_at("/id") == id
}

fn find_by_id(objects: &[Value], id: &str) -> Response {
    match objects.iter().find(|object| has_id(object, id)) {
        Some(object) => Response::ok(object.clone()),
        None => not_found(),
    }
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

/// The items whose field contains the query parameter of the same name. The specification promises a partial match,
/// but not that case is ignored.
fn filter<'a>(items: impl IntoIterator<Item = &'a Value>, field: &str, query: &str) -> Vec<Value> {
    let wanted = query_value(query, field).unwrap_or_default();
    items.into_iter().filter(|item| item.text_at(&format!("/{field}")).contains(&wanted)).cloned().collect()
}

/// The value of a numeric query parameter.
fn query_number(query: &str, name: &str) -> Option<usize> {
    query_value(query, name)?.parse().ok()
}

/// The value of a query parameter, which may have percent-encoded ASCII.
fn query_value(query: &str, name: &str) -> Option<String> {
    let encoded = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    let mut parts = encoded.split('%');
    let mut value = parts.next()?.to_owned();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        value.push(char::from(u8::from_str_radix(digits, 16).ok()?));
        value.push_str(rest);
    }
    Some(value)
}

/// The reserved blocks with their assignments, which are only references unless the query includes them.
fn list_blocks(state: &State, query: &str) -> Vec<Value> {
    let includes_assignments = query.contains("include=assignments");
    let mut blocks = Vec::new();
    for block in &state.blocks {
        let block_assignments =
            state.assignments.iter().filter(|assignment| assignment.get("block") == block.get("id"));
        let assignments: Vec<Value> = if includes_assignments {
            block_assignments.cloned().collect()
        } else {
            block_assignments.map(|assignment| json!({"href": assignment.get("href")})).collect()
        };
        blocks.push(json!({
            "id": block.get("id"),
            "type": "public_ipv4",
            "network": block.get("network"),
            "address": block.get("network"),
            "cidr": block.get("cidr"),
            "assignments": assignments,
        }));
    }
    blocks
}

/// Assigns an address to a device, unless it is already assigned.
fn assign(state: &mut State, device_id: &str, body: &Value) -> Response {
    if !state.devices.iter().any(|device| has_id(device, device_id)) {
        return not_found();
    }
    let Some(address) = body.get("address").and_then(Value::as_str) else {
        return unprocessable("address is missing");
    };
    let Some(block) = state.blocks.iter().find(|block| block_contains(block, address)) else {
        return unprocessable("address is not in a reserved block of this project");
    };
    if state.assignments.iter().any(|assignment| assignment.text_at("/address") == address) {
        return unprocessable("address is already assigned");
    }

    let id = format!("a5510000-0000-4000-8000-{:012}", state.next_assignment_number);
    let assignment = json!({
        "id": id,
        "href": format!("{BASE_PATH}/ips/{id}"),
        "address": address,
        "cidr": host_prefix_len(address),
        "assigned_to": {"href": format!("{BASE_PATH}/devices/{device_id}")},
        "block": block.get("id"),
    });
    state.assignments.push(assignment.clone());
    state.next_assignment_number += 1;
    Response { status: CREATED, body: assignment }
}

/// Whether a block contains an address. A test block is either a single address or a network that ends with `.0`.
fn block_contains(block: &Value, address: &str) -> bool {
    let network = block.text_at("/network");
    let is_single_address = block.u32_at("/cidr").is_none_or(|cidr| cidr == host_prefix_len(network));
    if is_single_address {
        return network == address;
    }
    let first_three_octets = network.trim_end_matches('0');
    address.starts_with(first_three_octets)
}

/// The prefix length of a single address. Only an IPv6 address has a colon.
fn host_prefix_len(address: &str) -> u32 {
    if address.contains(':') { Ipv6Addr::BITS } else { Ipv4Addr::BITS }
}

/// Deletes an assignment. The real API also releases reservations at this path, which vipcast must never do.
fn unassign(state: &mut State, id: &str) -> Response {
    let Some(index) = state.assignments.iter().position(|assignment| has_id(assignment, id)) else {
        return not_found();
    };
    state.assignments.remove(index);
    Response { status: NO_CONTENT, body: Value::Null }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::metal;

    fn request(state: &mut State, method: &str, path: &str, body: Value) -> Response {
        let token = TOKEN.to_owned();
        handle(state, &Request { method: method.to_owned(), path: path.to_owned(), token, body })
    }

    #[test]
    fn an_address_is_assigned_once_and_each_assignment_has_its_own_id() {
        let mut state = State::from_json(&metal::state(0, &[("147.75.1.1", 32)])).unwrap();
        let path = |node| format!("/devices/{}/ips", metal::device(node));
        let body = json!({"address": "147.75.1.1"});
        let Response { status, body: first } = request(&mut state, "POST", &path(1), body.clone());
        assert_eq!(status, CREATED);
        assert_eq!(request(&mut state, "POST", &path(2), body.clone()).status, UNPROCESSABLE_CONTENT);
        let id = first.get("id").and_then(Value::as_str).unwrap().to_owned();
        assert_eq!(
            request(&mut state, "DELETE", &format!("/ips/{id}"), Value::Null),
            Response { status: NO_CONTENT, body: Value::Null }
        );
        assert_eq!(request(&mut state, "DELETE", &format!("/ips/{id}"), Value::Null).status, NOT_FOUND);
        let second = request(&mut state, "POST", &path(2), body).body;
        assert_ne!(second.get("id").and_then(Value::as_str), Some(id.as_str()));
    }

    #[test]
    fn lists_are_paginated() {
        // With the three nodes, there are 63 devices, which fill two pages of 25 and part of a third.
        let mut state = State::from_json(&metal::state(60, &[])).unwrap();
        let path = format!("/projects/{}/devices?per_page=25&page=3", metal::PROJECT);
        let third = request(&mut state, "GET", &path, Value::Null).body;
        assert_eq!(third.get("devices").and_then(Value::as_array).unwrap().len(), 13);
        let meta = json!({"current_page": 3, "last_page": 3, "total": 63, "next": null});
        assert_eq!(third.get("meta"), Some(&meta));
    }
}
