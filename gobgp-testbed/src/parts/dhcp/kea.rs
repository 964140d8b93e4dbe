//! Runs Kea's DHCPv4 and DHCPv6 servers, and parses their lease files.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{Kind, RENEW_TIME_SECS, Server, create_empty, wait_link_local};
use crate::host::Host;
use crate::lab::Net;
use crate::paths;
use crate::process::Process;

/// Kea's `authoritative` setting.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Authoritative,
    NonAuthoritative,
}

impl Mode {
    /// The lease time in seconds; see [`Server::start_non_authoritative_kea`].
    const fn valid_lifetime(self) -> u32 {
        match self {
            Self::Authoritative => 10,
            Self::NonAuthoritative => 600,
        }
    }
}

/// The part of the configuration that depends on the address family.
struct Subnet {
    /// 4 or 6, as in the names of Kea's programs and settings.
    family: u8,
    network: String,
    /// The range of addresses to lease, in the form `first - last`.
    pool: String,
    /// The name of a top-level setting that only this family has.
    setting_name: &'static str,
    setting_value: Value,
}

/// Starts one process per address family.
pub(super) fn start(host: &Host, pool: (u8, u8), mode: Mode) -> Result<Server> {
    wait_link_local(host)?;

    let (first, last) = pool;
    let subnets = [
        Subnet {
            family: 4,
            network: format!("{}/24", Net::Data.v4(0)),
            pool: format!("{} - {}", Net::Data.v4(first), Net::Data.v4(last)),
            setting_name: "authoritative",
            setting_value: json!(mode == Mode::Authoritative),
        },
        Subnet {
            family: 6,
            network: format!("{}/64", Net::Data.v6(0)),
            pool: format!("{} - {}", Net::Data.v6(first), Net::Data.v6(last)),
            // A DUID from the link-layer address needs no file.
            setting_name: "server-id",
            setting_value: json!({"type": "LL", "persist": false}),
        },
    ];

    let mut processes = Vec::new();
    let mut lease_files = Vec::new();
    for subnet in subnets {
        let family = subnet.family;
        let lease_file = create_empty(host, &format!("kea{family}.leases"))?;
        let config = render_config(subnet, mode, &lease_file);
        processes.push(spawn(host, family, &config)?);
        lease_files.push(lease_file);
    }
    Ok(Server { kind: Kind::Kea, processes, lease_files })
}

fn render_config(subnet: Subnet, mode: Mode, lease_file: &Path) -> Value {
    let Subnet { family, network, pool, setting_name, setting_value } = subnet;
    // An `lfc-interval` of 0 turns the compaction of the lease file off, so that one file has all leases.
    let settings = json!({
        "interfaces-config": {"interfaces": [Net::Data.device()]},
        "lease-database": {"type": "memfile", "name": lease_file, "lfc-interval": 0},
        "valid-lifetime": mode.valid_lifetime(),
        "renew-timer": RENEW_TIME_SECS,
        setting_name: setting_value,
        format!("subnet{family}"): [
            {"id": 1, "subnet": network, "interface": Net::Data.device(), "pools": [{"pool": pool}]},
        ],
    });
    json!({format!("Dhcp{family}"): settings})
}

fn spawn(host: &Host, family: u8, config: &Value) -> Result<Process> {
    let program = paths::debian(&format!("/usr/sbin/kea-dhcp{family}"), &format!("kea-dhcp{family}-server"))?;
    let file = host.file(&format!("kea{family}.conf"));
    fs::write(&file, config.to_string())?;

    let directory = file.parent().context("the configuration file has no parent directory")?;
    host.spawn(&format!("kea{family}"), &program, |command| {
        // All hosts share one file system, so Kea's files must not go to their default directories.
        command.env("KEA_PIDFILE_DIR", directory).env("KEA_DHCP_DATA_DIR", directory).env("KEA_LOCKFILE_DIR", "none");
        command.arg("-c").arg(&file);
    })
}

/// The active leases in a lease file. It is CSV with a heading and one line per change, so the last line for an
/// address is current.
pub(super) fn parse_leases(text: &str) -> Vec<IpAddr> {
    let mut lines = text.lines();
    let columns = lines.next().unwrap_or_default().split(',');

    let mut is_active_by_address = BTreeMap::new();
    for line in lines {
        let row: BTreeMap<&str, &str> = columns.clone().zip(line.split(',')).collect();
        let Some(Ok(address)) = row.get("address").map(|address| address.parse()) else { continue };
        // State 0 is an assigned lease. A lifetime of 0 records its deletion.
        let is_active = row.get("state") == Some(&"0") && row.get("valid_lifetime") != Some(&"0");
        is_active_by_address.insert(address, is_active);
    }
    is_active_by_address.retain(|_, is_active| *is_active);
    is_active_by_address.into_keys().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_lease_files() {
        let address = |text: &str| vec![text.parse::<IpAddr>().unwrap()];
        let ipv4 = "address,hwaddr,valid_lifetime,expire,state\n\
                    10.77.0.200,02,10,1,0\n10.77.0.201,02,10,1,0\n10.77.0.201,02,0,1,0\n";
        assert_eq!(parse_leases(ipv4), address("10.77.0.200"));
        let ipv6 = "address,duid,valid_lifetime,state\nfd77::200,00,10,0\nfd77::201,00,10,2\n";
        assert_eq!(parse_leases(ipv6), address("fd77::200"));
    }
}
