//! Runtime commands for each router: advertise, withdraw, request a route refresh, shut down a session.

use std::net::IpAddr;

use anyhow::{Result, bail, ensure};

use super::router::{Router, RouterKind};
use super::{bird, exabgp, gobgpd, openbgpd, vty};

/// The prefix that a router advertises on request, with [`MED`] and the communities `<AS>:1` and `<AS>:1:2`.
pub const PREFIX4: &str = "192.0.2.0/24";
/// The IPv6 counterpart.
pub const PREFIX6: &str = "2001:db8:1::/48";
/// The `MULTI_EXIT_DISC` of both.
pub const MED: u32 = 7;

/// The protocol name of BIRD's first neighbor. BIRD addresses sessions by name, so only this one is supported.
const BIRD_FIRST_SESSION: &str = "peer0";
/// The Cease subcode Administrative Shutdown (RFC 4486 §3).
const ADMINISTRATIVE_SHUTDOWN: u8 = 2;

/// What a router does with [`PREFIX4`] and [`PREFIX6`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RouteAction {
    Advertise,
    Withdraw,
}

/// The communities of both prefixes.
struct Communities {
    standard: String,
    large: String,
}

impl Router {
    /// Sends an `ExaBGP` API command, such as `announce route 192.0.2.0/24 next-hop self`.
    ///
    /// # Errors
    /// If the router is not `ExaBGP`, or not running.
    pub fn send_command(&self, command: &str) -> Result<()> {
        ensure!(self.kind() == RouterKind::Exabgp, "only ExaBGP accepts API commands");
        exabgp::send_command(self.host(), command)
    }

    /// Runs commands in FRR's bfdd.
    ///
    /// # Errors
    /// If the router is not FRR or rejects a command.
    pub fn configure_bfdd(&self, commands: &[&str]) -> Result<String> {
        ensure!(self.kind() == RouterKind::Frr, "only FRR has bfdd");
        vty::execute(self.host(), "bfdd", commands)
    }

    /// Runs commands in FRR's bgpd.
    ///
    /// # Errors
    /// If the router is not FRR or rejects a command.
    pub fn configure_bgpd(&self, commands: &[&str]) -> Result<String> {
        ensure!(self.kind() == RouterKind::Frr, "only FRR accepts vty commands");
        vty::execute(self.host(), "bgpd", commands)
    }

    /// Advertises [`PREFIX4`] and [`PREFIX6`] to the router's peers.
    ///
    /// # Errors
    /// If the command fails.
    pub fn announce(&self) -> Result<()> {
        self.apply_route_action(RouteAction::Advertise)
    }

    /// Undoes [`Router::announce`].
    ///
    /// # Errors
    /// If the command fails.
    pub fn withdraw(&self) -> Result<()> {
        self.apply_route_action(RouteAction::Withdraw)
    }

    fn apply_route_action(&self, action: RouteAction) -> Result<()> {
        match self.kind() {
            RouterKind::Gobgpd => self.apply_to_gobgpd(action),
            RouterKind::Bird => self.apply_to_bird(action),
            RouterKind::Frr => self.apply_to_frr(action),
            RouterKind::Openbgpd => self.apply_to_openbgpd(action),
            RouterKind::Exabgp => self.apply_to_exabgp(action),
        }
    }

    fn advertised_communities(&self) -> Communities {
        // A standard community has room for 16 bits.
        let asn = self.asn() & 0xffff;
        Communities { standard: format!("{asn}:1"), large: format!("{asn}:1:2") }
    }

    fn apply_to_gobgpd(&self, action: RouteAction) -> Result<()> {
        let Communities { standard, large } = self.advertised_communities();
        let med = MED.to_string();
        let verb = match action {
            RouteAction::Advertise => "add",
            RouteAction::Withdraw => "del",
        };

        for (family, prefix) in [("ipv4", PREFIX4), ("ipv6", PREFIX6)] {
            let mut args = vec!["global", "rib", "-a", family, verb, prefix];
            if action == RouteAction::Advertise {
                args.extend(["origin", "igp", "med", &med, "community", &standard, "large-community", &large]);
            }
            gobgpd::run_cli(self.host(), &args)?;
        }
        Ok(())
    }

    fn apply_to_bird(&self, action: RouteAction) -> Result<()> {
        // BIRD's configuration has each prefix in a static protocol, which starts disabled.
        for protocol in [bird::PREFIX4_PROTOCOL, bird::PREFIX6_PROTOCOL] {
            match action {
                RouteAction::Advertise => bird::enable_protocol(self.host(), protocol)?,
                RouteAction::Withdraw => bird::disable_protocol(self.host(), protocol)?,
            }
        }
        Ok(())
    }

    fn apply_to_openbgpd(&self, action: RouteAction) -> Result<()> {
        let Communities { standard, large } = self.advertised_communities();
        let med = MED.to_string();
        let verb = match action {
            RouteAction::Advertise => "add",
            RouteAction::Withdraw => "delete",
        };

        for prefix in [PREFIX4, PREFIX6] {
            let mut args = vec!["network", verb, prefix];
            if action == RouteAction::Advertise {
                args.extend(["metric", &med, "community", &standard, "large-community", &large]);
            }
            openbgpd::bgpctl(self.host(), &args)?;
        }
        Ok(())
    }

    fn apply_to_exabgp(&self, action: RouteAction) -> Result<()> {
        let Communities { standard, large } = self.advertised_communities();
        let verb = match action {
            RouteAction::Advertise => "announce",
            RouteAction::Withdraw => "withdraw",
        };

        for (prefix, next_hop) in [(PREFIX4, self.kind().address()), (PREFIX6, self.kind().address6())] {
            let route = format!("{verb} route {prefix} next-hop {next_hop}");
            self.send_command(&format!("{route} med {MED} community [{standard}] large-community [{large}]"))?;
        }
        Ok(())
    }

    fn apply_to_frr(&self, action: RouteAction) -> Result<()> {
        let Communities { standard, large } = self.advertised_communities();
        let negation = match action {
            RouteAction::Advertise => "",
            RouteAction::Withdraw => "no ",
        };

        let commands = [
            "configure terminal",
            "route-map documentation permit 10",
            &format!("set metric {MED}"),
            &format!("set community {standard}"),
            &format!("set large-community {large}"),
            "exit",
            &format!("router bgp {}", self.asn()),
            // The prefixes are not in the router's own routing table.
            "no bgp network import-check",
            "address-family ipv4 unicast",
            &format!("{negation}network {PREFIX4} route-map documentation"),
            "exit",
            "address-family ipv6 unicast",
            &format!("{negation}network {PREFIX6} route-map documentation"),
            "exit",
        ];
        vty::execute(self.host(), "bgpd", &commands).map(drop)
    }

    /// Sends an IPv4 ROUTE-REFRESH (RFC 2918) to a peer. gobgpd does not support this. With BIRD, it always goes to
    /// the first neighbor.
    ///
    /// # Errors
    /// If the command fails or the router is gobgpd.
    pub fn request_refresh(&self, peer: IpAddr) -> Result<()> {
        let name = peer.to_string();
        match self.kind() {
            RouterKind::Gobgpd => bail!("gobgpd cannot send a ROUTE-REFRESH"),
            RouterKind::Bird => bird::query(self.host(), &["reload", "in", BIRD_FIRST_SESSION]).map(drop),
            RouterKind::Frr => {
                let command = format!("clear bgp ipv4 unicast {name} soft in");
                vty::execute(self.host(), "bgpd", &[&command]).map(drop)
            }
            RouterKind::Openbgpd => openbgpd::bgpctl(self.host(), &["neighbor", &name, "refresh"]).map(drop),
            RouterKind::Exabgp => self.send_command(&format!("neighbor {name} announce route-refresh ipv4 unicast")),
        }
    }

    /// Shuts down a session with a shutdown message (RFC 9003). `ExaBGP` sends only the subcode, Administrative
    /// Shutdown. With BIRD, this always affects the first neighbor.
    ///
    /// # Errors
    /// If the command fails.
    pub fn shut_down(&self, peer: IpAddr, reason: &str) -> Result<()> {
        let name = peer.to_string();
        match self.kind() {
            RouterKind::Gobgpd => {
                gobgpd::run_cli(self.host(), &["neighbor", &name, "shutdown", "--reason", reason])?;
            }
            RouterKind::Bird => {
                bird::query(self.host(), &["disable", BIRD_FIRST_SESSION, &format!("\"{reason}\"")])?;
            }
            RouterKind::Frr => {
                let router = format!("router bgp {}", self.asn());
                let shutdown = format!("neighbor {name} shutdown message {reason}");
                vty::execute(self.host(), "bgpd", &["configure terminal", &router, &shutdown])?;
            }
            RouterKind::Openbgpd => {
                openbgpd::bgpctl(self.host(), &["neighbor", &name, "down", reason])?;
            }
            RouterKind::Exabgp => self.send_command(&format!("neighbor {name} teardown {ADMINISTRATIVE_SHUTDOWN}"))?,
        }
        Ok(())
    }
}
