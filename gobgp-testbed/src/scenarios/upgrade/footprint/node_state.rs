//! Reads what a program can change on a node: listening ports, links, addresses, routes, rules, nftables and sysctls.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{Footprint, Observation, Virtual, name_of};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::wait::{self, TIMEOUT};

/// How long a program gets to complete its work after the addresses are announced.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// State that lasts less than this is transient, such as the socket of one request.
const MIN_DURATION: Duration = Duration::from_secs(1);
/// Linux's default `ip_local_port_range`.
const EPHEMERAL_PORTS: RangeInclusive<u16> = 32768..=60999;
/// Sysctls that report a count instead of a setting.
const COUNTERS: [&str; 1] = ["net.netfilter.nf_conntrack_count"];

/// The value of an address that has a lifetime.
const EXPIRES: &str = "expires";

/// The state of a node at one time.
pub(super) struct NodeState(Footprint);

impl NodeState {
    pub(super) fn read(node: &Host, virtuals: &[Virtual]) -> Result<Self> {
        let mut state = Self(Footprint::new());
        state.add("Listening ports", listening_ports(node)?);
        state.add("nftables tables", tables(node)?);
        state.add("sysctls", sysctls(node)?);

        // Addresses come before routes. Otherwise one that expires in between would seem to leave its local route.
        for link in list(node, "address show")? {
            state.add("Links", [describe_link(&link)]);
            for entry in link.items_at("/addr_info") {
                let name = name_of(entry.text_at("/local").parse()?, virtuals);
                state.add(&format!("Bound {name}"), describe_address(&link, entry));
            }
        }

        for family in ["-4", "-6"] {
            state.add("Rules", lines(&node.ip(&format!("{family} rule"))?));
            let routes = list(node, &format!("{family} route show table all"))?;
            // The route of a link-local address appears by itself, some time after a node has booted.
            let routes = routes.iter().filter(|route| !route.text_at("/dst").starts_with("fe80::"));
            state.add("Routes", routes.map(|route| describe_route(route, virtuals)));
        }
        Ok(state)
    }

    /// Reads these nodes twice, and keeps what has lasted.
    pub(super) fn read_steady(cluster: &Cluster, numbers: &BTreeSet<u8>, virtuals: &[Virtual]) -> Result<Vec<Self>> {
        let read_all = || -> Result<Vec<Self>> {
            numbers.iter().map(|number| Self::read(cluster.site.node(*number)?, virtuals)).collect()
        };
        thread::sleep(SETTLING_TIME);
        let first = read_all()?;
        thread::sleep(MIN_DURATION);
        let second = read_all()?;
        Ok(first.iter().zip(&second).map(|(first, second)| Self(&first.0 & &second.0)).collect())
    }

    /// Reads a node once the addresses that have a lifetime have expired.
    pub(super) fn read_after_expiry(node: &Host, virtuals: &[Virtual]) -> Result<Self> {
        wait::until("the addresses to expire", TIMEOUT, || {
            let state = Self::read(node, virtuals)?;
            ensure!(state.0.iter().all(|observation| observation.value != EXPIRES), "{} has one", node.name());
            Ok(state)
        })
    }

    /// What has been added or removed. A changed value counts as both.
    pub(super) fn changes_since(&self, before: &Self) -> Footprint {
        let mut changes = &self.0 - &before.0;
        for Observation { subject, value } in before.0.difference(&self.0) {
            changes.insert(Observation::new(subject, format!("no longer {value}")));
        }
        changes
    }

    fn add(&mut self, subject: &str, values: impl IntoIterator<Item = String>) {
        self.0.extend(values.into_iter().map(|value| Observation::new(subject, value)));
    }
}

/// The lines of a command's output, with single spaces between the words.
fn lines(output: &str) -> Vec<String> {
    output.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

/// The objects that `ip` prints for these arguments.
fn list(node: &Host, args: &str) -> Result<Vec<Value>> {
    Ok(serde_json::from_str(&node.ip(&format!("-j {args}"))?)?)
}

fn listening_ports(node: &Host) -> Result<Vec<String>> {
    /// The column of `ss` with the local address and port.
    const LOCAL: usize = 4;

    let mut ports = Vec::new();
    for line in node.exec("ss", &["-Hlntu"])?.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let protocol = columns.first().context("ss printed an empty line")?.to_uppercase();
        let local = columns.get(LOCAL).and_then(|local| local.rsplit_once(':'));
        let (address, port) = local.with_context(|| format!("ss printed no port in {line:?}"))?;

        let port = if EPHEMERAL_PORTS.contains(&port.parse()?) { "ephemeral" } else { port };
        let address = address.trim_matches(['[', ']']).parse::<IpAddr>();
        let reach = if address.is_ok_and(|address| address.is_loopback()) { " on loopback" } else { "" };
        ports.push(format!("{protocol} {port}{reach}"));
    }
    Ok(ports)
}

/// The names of vipcast's tables end in a number.
fn tables(node: &Host) -> Result<Vec<String>> {
    let generalize = |table: String| match table.rsplit_once('-') {
        Some((name, number)) if u32::from_str_radix(number, 16).is_ok() => format!("{name}-NUMBER"),
        Some(_) | None => table,
    };
    Ok(lines(&node.exec("nft", &["list", "tables"])?).into_iter().map(generalize).collect())
}

fn sysctls(node: &Host) -> Result<Vec<String>> {
    let mut settings = lines(&node.exec("sysctl", &["--all", "--ignore", "--pattern", r"^net\."])?);
    settings.retain(|setting| !COUNTERS.iter().any(|counter| setting.starts_with(counter)));
    Ok(settings)
}

fn describe_link(link: &Value) -> String {
    let flags: Vec<&str> = link.items_at("/flags").iter().filter_map(Value::as_str).collect();
    format!("{} mtu {} {}", link.text_at("/ifname"), link["mtu"], flags.join(","))
}

/// The prefix length and interface of an address, and each of its other properties.
fn describe_address(link: &Value, entry: &Value) -> Vec<String> {
    /// The lifetime of a permanent address.
    const FOREVER: u32 = u32::MAX;

    let device = link.text_at("/ifname");
    let mut values = vec![format!("/{} on {device}", entry["prefixlen"])];
    for (key, value) in entry.as_object().into_iter().flatten() {
        match (key.as_str(), value) {
            // The flags `dynamic` and `deprecated` restate the lifetimes. `tentative` ends by itself.
            ("family" | "local" | "prefixlen" | "preferred_life_time" | "dynamic" | "tentative", _) => {}
            ("valid_life_time", lifetime) if *lifetime == FOREVER => values.push("permanent".to_owned()),
            ("valid_life_time", _) => values.push(EXPIRES.to_owned()),
            // vipcast's is a random number.
            ("metric", _) => values.push(key.clone()),
            ("label", label) if label == device => {}
            (_, Value::Bool(true)) => values.push(key.clone()),
            (_, Value::String(text)) => values.push(format!("{key} {text}")),
            _ => values.push(format!("{key} {value}")),
        }
    }
    values
}

fn describe_route(route: &Value, virtuals: &[Virtual]) -> String {
    let destination = route.text_at("/dst");
    let destination = destination.parse().map_or_else(|_| destination.to_owned(), |host| name_of(host, virtuals));
    let mut words = vec![destination];
    for key in ["type", "gateway", "dev", "table"] {
        if let Some(value) = route.get(key).and_then(Value::as_str) {
            words.push(format!("{key} {value}"));
        }
    }
    words.join(" ")
}
