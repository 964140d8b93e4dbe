//! Runtime commands for each router: advertise, withdraw, request a route refresh, shut down a session.

use std::net::IpAddr;

use anyhow::{Result, bail, ensure};

use super::router::{Kind, Router};
use super::{bird, exabgp, openbgpd, vty};
use crate::lab::Net;
use crate::paths::cached;

/// The prefix that a router advertises on request, with [`MED`] and the communities `<AS>:1` and `<AS>:1:2`.
pub const PREFIX4: &str = "192.0.2.0/24";
/// The IPv6 counterpart.
pub const PREFIX6: &str = "2001:db8:1::/48";
/// The `MULTI_EXIT_DISC` of both.
pub const MED: u32 = 7;

impl Router {
    /// Sends an `ExaBGP` API command, such as `announce route 192.0.2.0/24 next-hop self`.
    ///
    /// # Errors
    /// If the router is not `ExaBGP`, or not running.
    pub fn send_command(&self, command: &str) -> Result<()> {
        ensure!(self.kind() == Kind::Exabgp, "only exabgp takes commands by a file");
        exabgp::send_command(self.host(), command)
    }

    /// Advertises [`PREFIX4`] and [`PREFIX6`] to the router's peers.
    ///
    /// # Errors
    /// If the command fails.
    pub fn announce(&self) -> Result<()> {
        self.originate_ours(true)
    }

    /// Undoes [`Router::announce`].
    ///
    /// # Errors
    /// If the command fails.
    pub fn withdraw(&self) -> Result<()> {
        self.originate_ours(false)
    }

    fn originate_ours(&self, there: bool) -> Result<()> {
        let (asn, med) = (self.asn() & 0xffff, MED.to_string());
        let (standard, large) = (format!("{asn}:1"), format!("{asn}:1:2"));
        let verb = |yes, no| if there { yes } else { no };
        match self.kind() {
            Kind::Gobgpd => {
                for (family, prefix) in [("ipv4", PREFIX4), ("ipv6", PREFIX6)] {
                    let head = ["global", "rib", "-a", family, verb("add", "del"), prefix];
                    let tail = ["origin", "igp", "med", &med, "community", &standard, "large-community", &large];
                    self.host().exec(cached("gobgp")?, &[&head[..], if there { &tail } else { &[] }].concat())?;
                }
            }
            Kind::Bird => {
                for protocol in ["orders4", "orders6"] {
                    let output = bird::query(self.host(), &[verb("enable", "disable"), protocol])?;
                    ensure!(output.contains(&format!("{protocol}: ")), "birdc answered {output:?}");
                }
            }
            Kind::Frr => self.frr_networks(verb("", "no "), &standard, &large)?,
            Kind::Openbgpd => {
                for prefix in [PREFIX4, PREFIX6] {
                    let head = ["network", verb("add", "delete"), prefix];
                    let tail = ["metric", &med, "community", &standard, "large-community", &large];
                    openbgpd::bgpctl(self.host(), &[&head[..], if there { &tail } else { &[] }].concat())?;
                }
            }
            Kind::Exabgp => {
                let (four, six) = (self.kind().address(), IpAddr::V6(Net::Data.v6(self.kind().number())));
                for (prefix, next_hop) in [(PREFIX4, four), (PREFIX6, six)] {
                    let route = format!("{} route {prefix} next-hop {next_hop}", verb("announce", "withdraw"));
                    self.send_command(&format!("{route} med {MED} community [{standard}] large-community [{large}]"))?;
                }
            }
        }
        Ok(())
    }

    fn frr_networks(&self, no: &str, standard: &str, large: &str) -> Result<()> {
        let (med, router) = (format!("set metric {MED}"), format!("router bgp {}", self.asn()));
        let (standard, large) = (format!("set community {standard}"), format!("set large-community {large}"));
        let [four, six] = [PREFIX4, PREFIX6].map(|prefix| format!("{no}network {prefix} route-map orders"));
        let args = ["configure terminal", "route-map orders permit 10", &med, &standard, &large, "exit", &router];
        let networks = ["address-family ipv4 unicast", &four, "exit", "address-family ipv6 unicast", &six, "exit"];
        let anyway = ["no bgp network import-check"];
        vty::execute(self.host(), "bgpd", &[&args[..], &anyway, &networks].concat()).map(drop)
    }

    /// Sends an IPv4 ROUTE-REFRESH (RFC 2918) to a peer. gobgpd does not support this.
    ///
    /// # Errors
    /// If the command fails or the router is gobgpd.
    pub fn request_refresh(&self, peer: IpAddr) -> Result<()> {
        let name = peer.to_string();
        match self.kind() {
            Kind::Gobgpd => bail!("gobgpd sends no ROUTE-REFRESH"),
            // The lab's first peer.
            Kind::Bird => bird::query(self.host(), &["reload", "in", "peer0"])?,
            Kind::Frr => vty::execute(self.host(), "bgpd", &[&format!("clear bgp ipv4 unicast {name} soft in")])?,
            Kind::Openbgpd => openbgpd::bgpctl(self.host(), &["neighbor", &name, "refresh"])?,
            Kind::Exabgp => {
                self.send_command(&format!("neighbor {name} announce route-refresh ipv4 unicast"))?;
                String::new()
            }
        };
        Ok(())
    }

    /// Shuts down a session with a shutdown message (RFC 9003). `ExaBGP` does not support this.
    ///
    /// # Errors
    /// If the command fails.
    pub fn shut_down(&self, peer: IpAddr, why: &str) -> Result<()> {
        let name = peer.to_string();
        match self.kind() {
            Kind::Gobgpd => {
                self.host().exec(cached("gobgp")?, &["neighbor", &name, "shutdown", "--reason", why])?;
            }
            Kind::Bird => {
                bird::query(self.host(), &["disable", "peer0", &format!("\"{why}\"")])?;
            }
            Kind::Frr => {
                let router = format!("router bgp {}", self.asn());
                let shut = format!("neighbor {name} shutdown message {why}");
                vty::execute(self.host(), "bgpd", &["configure terminal", &router, &shut])?;
            }
            Kind::Openbgpd => {
                openbgpd::bgpctl(self.host(), &["neighbor", &name, "down", why])?;
            }
            Kind::Exabgp => self.send_command(&format!("neighbor {name} teardown 2"))?,
        }
        Ok(())
    }
}
