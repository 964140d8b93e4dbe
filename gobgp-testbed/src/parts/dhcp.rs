//! DHCP servers for the nodes' network: dnsmasq, and Kea.

mod dnsmasq;
mod kea;

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::host::Host;
use crate::lab::Net;
use crate::process::Process;
use crate::wait;

/// The time after which clients renew a lease, which RFC 2131 calls T1.
const RENEW_TIME_SECS: u32 = 3;

/// The server implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// dnsmasq.
    Dnsmasq,
    /// Kea, with one process per address family.
    Kea,
}

/// A server that leases IPv4 and IPv6 addresses. Clients renew IPv4 leases after three seconds.
#[derive(Debug)]
pub struct Server {
    kind: Kind,
    processes: Vec<Process>,
    lease_files: Vec<PathBuf>,
}

impl Server {
    /// Starts a server on this host, without existing leases. `pool` is the first and the last host number to lease.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn start(kind: Kind, host: &Host, pool: (u8, u8)) -> Result<Self> {
        match kind {
            Kind::Dnsmasq => dnsmasq::start(host, pool),
            Kind::Kea => kea::start(host, pool, kea::Mode::Authoritative),
        }
    }

    /// Starts Kea with its default of `authoritative: false`, which ignores INIT-REBOOT requests of unknown clients.
    /// Leases last ten minutes, so that a client cannot recover by letting one expire.
    ///
    /// # Errors
    /// If Kea is not installed.
    pub fn start_non_authoritative_kea(host: &Host, pool: (u8, u8)) -> Result<Self> {
        kea::start(host, pool, kea::Mode::NonAuthoritative)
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
        for text in self.lease_file_contents()? {
            match self.kind {
                Kind::Dnsmasq => leases.extend(dnsmasq::parse_leases(&text)),
                Kind::Kea => leases.extend(kea::parse_leases(&text)),
            }
        }
        leases.sort_unstable();
        Ok(leases)
    }

    /// The content of each lease file, which changes with each renewal.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn lease_file_contents(&self) -> Result<Vec<String>> {
        let mut contents = Vec::new();
        for file in &self.lease_files {
            let text = fs::read_to_string(file).with_context(|| format!("failed to read {}", file.display()))?;
            // dnsmasq truncates the file before rewriting it.
            ensure!(!text.is_empty(), "{} is empty", file.display());
            contents.push(text);
        }
        Ok(contents)
    }
}

/// Waits until a new host can use its link-local address, which DHCPv6 clients and servers need.
pub(crate) fn wait_link_local(host: &Host) -> Result<()> {
    wait::until(&format!("a link-local address on {}", host.name()), wait::TIMEOUT, || {
        // `-tentative` omits an address whose duplicate address detection is still running.
        let addresses = host.ip(&format!("-6 address show dev {} scope link -tentative", Net::Data.device()))?;
        ensure!(addresses.contains("fe80:"), "the address is missing or tentative");
        Ok(())
    })
}

/// Creates an empty lease file, which discards the leases of an earlier server.
fn create_empty(host: &Host, name: &str) -> Result<PathBuf> {
    let file = host.file(name);
    fs::write(&file, "")?;
    Ok(file)
}
