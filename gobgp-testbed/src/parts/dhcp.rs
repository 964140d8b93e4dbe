//! DHCP servers for the nodes' network: dnsmasq, and Kea.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::host::Host;
use crate::lab::Net;
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::{paths, wait};

/// The server implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// dnsmasq.
    Dnsmasq,
    /// Kea, with one process per address family.
    Kea,
}

/// Kea's `authoritative` setting.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeaMode {
    Authoritative,
    NonAuthoritative,
}

/// A server that leases IPv4 and IPv6 addresses. Clients renew IPv4 leases after three seconds.
#[derive(Debug)]
pub struct Server {
    processes: Vec<Process>,
    leases: Vec<PathBuf>,
}

impl Server {
    /// Starts a server on this host, without existing leases. `pool` is the first and the last host number to lease.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn start(kind: Kind, host: &Host, pool: (u8, u8)) -> Result<Self> {
        match kind {
            Kind::Dnsmasq => dnsmasq(host, pool),
            Kind::Kea => kea(host, pool, KeaMode::Authoritative),
        }
    }

    /// Starts Kea with its default of `authoritative: false`, which ignores INIT-REBOOT requests of unknown clients.
    /// Leases last ten minutes, so that a client cannot recover by letting one expire.
    ///
    /// # Errors
    /// If Kea is not installed.
    pub fn start_non_authoritative_kea(host: &Host, pool: (u8, u8)) -> Result<Self> {
        kea(host, pool, KeaMode::NonAuthoritative)
    }

    /// The server's log output since it started.
    #[must_use]
    pub fn log(&self) -> String {
        self.processes.iter().map(Process::output).collect()
    }

    /// The leased addresses, according to the server's lease file.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn leases(&self) -> Result<Vec<IpAddr>> {
        let mut leases = Vec::new();
        for text in self.record()? {
            if text.starts_with("address,") {
                leases.extend(parse_kea_leases(&text));
            } else {
                leases.extend(parse_dnsmasq_leases(&text));
            }
        }
        leases.sort_unstable();
        Ok(leases)
    }

    /// The content of the lease file, which changes with each renewal.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn record(&self) -> Result<Vec<String>> {
        let mut contents = Vec::new();
        for file in &self.leases {
            let text = fs::read_to_string(file).with_context(|| format!("failed to read {}", file.display()))?;
            // dnsmasq truncates the file before rewriting it.
            ensure!(!text.is_empty(), "{} is empty", file.display());
            contents.push(text);
        }
        Ok(contents)
    }
}

fn dnsmasq(host: &Host, pool: (u8, u8)) -> Result<Server> {
    let (first, last) = pool;
    let program = paths::debian("/usr/sbin/dnsmasq", "dnsmasq-base")?;
    let leases = create_empty(host, "dnsmasq.leases")?;
    let process = host.spawn("dnsmasq", Path::new(&program), |command| {
        command.args(["--keep-in-foreground", "--log-facility=-", "--log-dhcp", "--conf-file=/dev/null", "--port=0"]);
        command.args(["--user=root", "--dhcp-authoritative", "--dhcp-option-force=option:T1,3", "--pid-file"]);
        command.arg(format!("--interface={}", Net::Data.device()));
        command.arg(format!("--dhcp-range={},{},2m", Net::Data.v4(first), Net::Data.v4(last)));
        command.arg(format!("--dhcp-range={},{},64,2m", Net::Data.v6(first), Net::Data.v6(last)));
        command.arg(format!("--dhcp-leasefile={}", leases.display()));
    })?;
    Ok(Server { processes: vec![process], leases: vec![leases] })
}

/// The part of Kea's configuration that depends on the address family.
struct KeaSubnet {
    family: u8,
    subnet: String,
    pool: String,
    /// A top-level setting that only this family has.
    setting: (&'static str, Value),
}

fn kea(host: &Host, pool: (u8, u8), mode: KeaMode) -> Result<Server> {
    wait_link_local(host)?;

    let authoritative = mode == KeaMode::Authoritative;
    let (first, last) = pool;
    let subnets = [
        KeaSubnet {
            family: 4,
            subnet: format!("{}/24", Net::Data.v4(0)),
            pool: format!("{} - {}", Net::Data.v4(first), Net::Data.v4(last)),
            setting: ("authoritative", json!(authoritative)),
        },
        KeaSubnet {
            family: 6,
            subnet: format!("{}/64", Net::Data.v6(0)),
            pool: format!("{} - {}", Net::Data.v6(first), Net::Data.v6(last)),
            setting: ("server-id", json!({"type": "LL", "persist": false})),
        },
    ];

    let mut processes = Vec::new();
    let mut lease_files = Vec::new();
    for KeaSubnet { family, subnet, pool, setting: (name, value) } in subnets {
        let program = paths::debian(&format!("/usr/sbin/kea-dhcp{family}"), &format!("kea-dhcp{family}-server"))?;
        let conf = host.file(&format!("kea{family}.conf"));
        let leases = create_empty(host, &format!("kea{family}.leases"))?;
        let settings = json!({
            "interfaces-config": {"interfaces": [Net::Data.device()]},
            "lease-database": {"type": "memfile", "name": leases, "lfc-interval": 0},
            "valid-lifetime": if authoritative { 10 } else { 600 },
            "renew-timer": 3,
            name: value,
            format!("subnet{family}"): [
                {"id": 1, "subnet": subnet, "interface": Net::Data.device(), "pools": [{"pool": pool}]},
            ],
        });
        fs::write(&conf, json!({format!("Dhcp{family}"): settings}).to_string())?;

        let directory = conf.parent().context("the configuration file has no parent directory")?;
        let process = host.spawn(&format!("kea{family}"), Path::new(&program), |command| {
            command
                .env("KEA_PIDFILE_DIR", directory)
                .env("KEA_DHCP_DATA_DIR", directory)
                .env("KEA_LOCKFILE_DIR", "none");
            command.arg("-c").arg(&conf);
        })?;
        processes.push(process);
        lease_files.push(leases);
    }
    Ok(Server { processes, leases: lease_files })
}

/// Waits until a new host can use its link-local address, which DHCPv6 clients and servers need.
pub(crate) fn wait_link_local(host: &Host) -> Result<()> {
    wait::until(&format!("a link-local address on {}", host.name()), TIMEOUT, || {
        let usable = host.ip(&format!("-6 address show dev {} scope link -tentative", Net::Data.device()))?;
        ensure!(usable.contains("fe80:"), "the address is missing or tentative");
        Ok(())
    })
}

fn create_empty(host: &Host, name: &str) -> Result<PathBuf> {
    let file = host.file(name);
    fs::write(&file, "")?;
    Ok(file)
}

/// One line per lease: expiry, client, address and host name.
fn parse_dnsmasq_leases(text: &str) -> Vec<IpAddr> {
    let third_columns = text.lines().filter_map(|line| line.split_whitespace().nth(2));
    third_columns.filter_map(|address| address.parse().ok()).collect()
}

/// One line per change; the last for an address is current. The address comes first, then the lifetime, the expiry and
/// the state.
fn parse_kea_leases(text: &str) -> Vec<IpAddr> {
    let mut lines = text.lines();
    let columns = lines.next().unwrap_or_default().split(',');

    let mut active = BTreeMap::new();
    for line in lines {
        let row: BTreeMap<&str, &str> = columns.clone().zip(line.split(',')).collect();
        let Some(Ok(address)) = row.get("address").map(|address| address.parse()) else { continue };
        let is_active = row.get("state") == Some(&"0") && row.get("valid_lifetime") != Some(&"0");
        active.insert(address, is_active);
    }
    active.retain(|_, is_active| *is_active);
    active.into_keys().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_both_lease_file_formats() {
        let address = |text: &str| vec![text.parse::<IpAddr>().unwrap()];
        let dnsmasq = "1797786354 02:00:00:00:4d:c8 10.77.0.200 api 01:02:00:00:00:4d:c8\nduid 00:01:00:01\n";
        assert_eq!(parse_dnsmasq_leases(dnsmasq), address("10.77.0.200"));
        let kea = "address,hwaddr,valid_lifetime,expire,state\n10.77.0.200,02,10,1,0\n10.77.0.201,02,10,1,0\n10.77.0.201,02,0,1,0\n";
        assert_eq!(parse_kea_leases(kea), address("10.77.0.200"));
        assert_eq!(
            parse_kea_leases("address,duid,valid_lifetime,state\nfd77::200,00,10,0\nfd77::201,00,10,2\n"),
            address("fd77::200")
        );
    }
}
