//! The table of addresses, with the problems first.
//!
//! Each Service of an address has its own row, because one can fail while another works. No row contains an age, so the
//! browser leaves a large table alone until something changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Formatter};
use std::net::IpAddr;

use super::html::{Cell, Table, Tone};
use crate::daemon::status::document::{NodeStatus, Vip};
use vipcast_base::findings::{Finding, Kind, Object, Severity};

/// What kubectl shows for a Service without an address.
const NO_ADDRESS: &str = "<pending>";

pub(super) fn write_addresses(f: &mut Formatter<'_>, status: &NodeStatus) -> fmt::Result {
    let mut rows = vip_rows(status);
    add_unserved(&mut rows, status);
    add_findings(&mut rows, &status.findings);

    // The red rows form one group, and so do those without a problem. The control plane leads each group.
    let mut rows: Vec<_> = rows.into_iter().enumerate().collect();
    rows.sort_by_key(|(_, (key, row))| (row.state.clamp(State::Unannounced, State::Announced), key.service.is_some()));
    let cells = rows.into_iter().map(|(rank, (key, row))| {
        let address = Cell::text(key.address).ranked(rank);
        [address, row.state.cell(), Cell::text(key.service.unwrap_or("control plane")), Cell::lines(row.details)]
    });

    writeln!(f, r#"<section id="addresses"><div><h2>Addresses</h2><output></output>"#)?;
    writeln!(f, r#"<input type="search" placeholder="Filter" aria-label="Filter the addresses" hidden></div>"#)?;
    writeln!(f, "{}", Table::new(["Address", "State", "For", "Details"], cells))?;
    writeln!(f, r#"<button id="show-more" hidden>Show more</button></section>"#)
}

#[derive(Clone)]
struct Row {
    state: State,
    details: Vec<String>,
}

impl Row {
    fn add_finding(&mut self, finding: &Finding) {
        let state = match finding.severity {
            Severity::Error => State::Error,
            Severity::Warning | Severity::Advice => State::Warning,
        };
        // An error says more than the status does, as in "waiting for an address".
        if state == State::Error && self.state != State::Error {
            self.details.clear();
        }
        self.state = self.state.min(state);
        // The status may repeat the cause, with its remedy.
        self.details.retain(|line| !line.contains(&finding.cause));
        self.details.push(finding.cause.clone());
    }
}

/// Identifies a row. Keys sort by the numeric address.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key<'a> {
    parsed: Option<IpAddr>,
    address: &'a str,
    /// `None` for the control plane.
    service: Option<&'a str>,
}

impl<'a> Key<'a> {
    fn new(address: &'a str, service: Option<&'a str>) -> Self {
        Self { parsed: address.parse().ok(), address, service }
    }
}

/// The state of a row, the most urgent first. Only a finding makes it an error or a warning.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Error,
    /// No node announces it, or this node should and does not. The finding may be about the cause, such as a peer.
    Unannounced,
    Warning,
    /// This node announces it, but not everywhere.
    Degraded,
    Announced,
    Standby,
    /// This node is not meant to announce it.
    NotHere,
}

impl State {
    const fn of(vip: &Vip, is_standby: bool) -> Self {
        if !vip.wanted {
            Self::NotHere
        } else if !vip.is_served() {
            Self::Unannounced
        } else if vip.is_incomplete() {
            Self::Degraded
        } else if is_standby {
            Self::Standby
        } else {
            Self::Announced
        }
    }

    fn cell(self) -> Cell {
        let (tone, label) = match self {
            Self::Error => (Tone::Bad, "error"),
            Self::Warning => (Tone::Warning, "warning"),
            Self::Unannounced => (Tone::Bad, "unannounced"),
            Self::Degraded => (Tone::Warning, "degraded"),
            Self::Announced => (Tone::Good, "announced"),
            Self::Standby => (Tone::Neutral, "standby"),
            Self::NotHere => (Tone::Neutral, "not here"),
        };
        Cell::state(tone, label).ranked(self as usize)
    }
}

fn vip_rows(status: &NodeStatus) -> BTreeMap<Key<'_>, Row> {
    let standby: BTreeSet<&String> = status.standby.iter().collect();
    let mut rows = BTreeMap::new();
    for vip in &status.vips {
        let row = Row { state: State::of(vip, standby.contains(&vip.address)), details: describe(vip) };
        for service in &vip.services {
            rows.insert(Key::new(&vip.address, Some(service)), row.clone());
        }
        if vip.services.is_empty() {
            // An address that is only waiting to be unbound may have been a Service's.
            let is_leftover = vip.bound && !vip.wanted;
            rows.insert(Key::new(&vip.address, is_leftover.then_some("-")), row);
        }
    }
    rows
}

fn describe(vip: &Vip) -> Vec<String> {
    let mut details = Vec::new();
    let recipients: Vec<&str> = vip.announced_to.iter().map(|announced| announced.peer.as_str()).collect();
    if !recipients.is_empty() {
        details.push(format!("to {}", recipients.join(", ")));
    }
    if !vip.withdrawing_from.is_empty() {
        details.push(format!("being withdrawn from {}", vip.withdrawing_from.join(", ")));
    }
    details.extend(vip.why_not.clone());
    details
}

/// Adds the Services that this node does not serve in full.
fn add_unserved<'a>(rows: &mut BTreeMap<Key<'a>, Row>, status: &'a NodeStatus) {
    let down: BTreeSet<&String> = status.services_down.iter().collect();
    for service in &status.services {
        let mut addresses: Vec<&str> = service.addresses.iter().map(String::as_str).collect();
        let is_down = addresses.is_empty() || down.contains(&service.name);
        if addresses.is_empty() {
            addresses.push(NO_ADDRESS);
        }
        for address in addresses {
            let key = Key::new(address, Some(&service.name));
            let row = rows.entry(key).or_insert(Row { state: State::NotHere, details: Vec::new() });
            if is_down && row.state == State::NotHere {
                row.state = State::Unannounced;
            }
            row.details.extend(service.why_not.iter().chain(&service.refused).cloned());
        }
    }
}

/// Marks the rows whose address or Service has a finding.
fn add_findings(rows: &mut BTreeMap<Key<'_>, Row>, findings: &[Finding]) {
    let mut by_object = BTreeMap::<&Object, Vec<&Finding>>::new();
    for finding in findings {
        by_object.entry(&finding.object).or_default().push(finding);
    }
    for (key, row) in rows {
        let objects = [Some(Kind::Address.named(key.address)), key.service.map(|name| Kind::Service.named(name))];
        for finding in objects.iter().flatten().filter_map(|object| by_object.get(object)).flatten() {
            row.add_finding(finding);
        }
    }
}
