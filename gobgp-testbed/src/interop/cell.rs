//! The cells of the interop matrix: the settings of both ends of each session, and the routes that it must yield.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Result, ensure};

use super::GRACEFUL_SHUTDOWN_DELAY;
use crate::host::Host;
use crate::lab::{NODE_AS, Net};
use crate::parts::router::{Family, Neighbor, Router, RouterKind};
use crate::parts::vipcast::{PeerDistance, VipcastSpec};
use crate::wait::Fatal;

const PASSWORD: &str = "correct-horse";
const WRONG_PASSWORD: &str = "battery-staple";
/// The host number of the first vipcast instance. Lower numbers belong to the lab's hosts.
const FIRST_HOST: u8 = 100;
/// The router's hop limit for a multihop session.
const MULTIHOP_TTL: u8 = 5;
/// The well-known community of RFC 8326.
const GRACEFUL_SHUTDOWN: &str = "65535:0";

/// The TCP-MD5 configuration of both ends of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Md5 {
    None,
    Matching,
    /// Both ends have a key, but not the same.
    Wrong,
    VipcastOnly,
    RouterOnly,
}

impl Md5 {
    /// Whether the session is expected to be established.
    pub(super) fn can_establish(self) -> bool {
        matches!(self, Self::None | Self::Matching)
    }

    fn vipcast_password(self) -> &'static str {
        match self {
            Self::None | Self::RouterOnly => "",
            Self::Matching | Self::VipcastOnly => PASSWORD,
            Self::Wrong => WRONG_PASSWORD,
        }
    }

    fn router_password(self) -> Option<String> {
        match self {
            Self::None | Self::VipcastOnly => None,
            Self::Matching | Self::RouterOnly | Self::Wrong => Some(PASSWORD.to_owned()),
        }
    }
}

/// One session of the matrix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cell {
    /// Unique among the sessions of one router.
    pub(super) index: u8,
    /// Whether the session runs over IPv6. It carries routes of both families either way.
    pub(super) is_ipv6: bool,
    /// Whether the session is iBGP.
    pub(super) is_ibgp: bool,
    /// Whether vipcast is two hops from the router.
    pub(super) multihop: bool,
    pub(super) md5: Md5,
    /// The hold time that vipcast offers, in seconds.
    pub(super) hold: u16,
}

/// The hold times of the matrix, in seconds. 3 is the smallest that RFC 4271 §4.2 allows, and 0 turns the timer off.
pub(super) const HOLD_TIMES: [u16; 4] = [3, 9, 90, 0];
/// The key configurations with which no session may be established.
pub(super) const MISMATCHES: [Md5; 3] = [Md5::Wrong, Md5::VipcastOnly, Md5::RouterOnly];
/// The hold time of the sessions with mismatched keys.
const MISMATCH_HOLD: u16 = 9;

/// All sessions of one router, row by row. Matching keys are tested with every hold time, mismatched keys with one.
pub(super) fn cells() -> Vec<Cell> {
    // Each column is a key configuration and a hold time.
    let mut columns = Vec::new();
    for md5 in [Md5::None, Md5::Matching] {
        columns.extend(HOLD_TIMES.map(|hold| (md5, hold)));
    }
    columns.extend(MISMATCHES.map(|md5| (md5, MISMATCH_HOLD)));

    let mut cells = Vec::new();
    let mut index = 0;
    for is_ipv6 in [false, true] {
        for is_ibgp in [false, true] {
            for multihop in [false, true] {
                for &(md5, hold) in &columns {
                    cells.push(Cell { index, is_ipv6, is_ibgp, multihop, md5, hold });
                    index += 1;
                }
            }
        }
    }
    cells
}

impl Cell {
    fn net(self) -> Net {
        if self.multihop { Net::Far } else { Net::Data }
    }

    fn ipv4_address(self) -> Ipv4Addr {
        self.net().v4(FIRST_HOST + self.index)
    }

    fn ipv6_address(self) -> Ipv6Addr {
        self.net().v6(FIRST_HOST + self.index)
    }

    /// vipcast's address in the session.
    pub(super) fn address(self) -> IpAddr {
        if self.is_ipv6 { self.ipv6_address().into() } else { self.ipv4_address().into() }
    }

    /// The cell's own IPv4 and IPv6 VIP, by which its routes can be told from those of the other sessions.
    fn vips(self) -> [IpAddr; 2] {
        let ipv4 = Ipv4Addr::new(10, 88, 1, self.index);
        let ipv6 = Ipv6Addr::new(0xfd88, 0, 0, 0, 0, 0, 1, self.index.into());
        [ipv4.into(), ipv6.into()]
    }

    /// A router ID that no other session has.
    fn router_id(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 91, 0, self.index + 1)
    }

    /// The host routes of the cell's VIPs.
    pub(super) fn prefixes(self) -> [String; 2] {
        self.vips().map(|vip| format!("{vip}/{}", if vip.is_ipv4() { 32 } else { 128 }))
    }

    /// vipcast's AS.
    fn asn(self, kind: RouterKind) -> u32 {
        if self.is_ibgp { kind.asn() } else { NODE_AS }
    }

    /// The router's neighbor entry for the session.
    pub(super) fn neighbor(self, kind: RouterKind) -> Neighbor {
        Neighbor {
            asn: self.asn(kind),
            password: self.md5.router_password(),
            multihop: if self.multihop { Some(MULTIHOP_TTL) } else { None },
            ..Neighbor::new(self.address())
        }
    }

    /// Adds the cell's source addresses to the host.
    pub(super) fn add_addresses(self, host: &Host) -> Result<()> {
        let device = self.net().device();
        host.ip(&format!("address add {}/24 dev {device}", self.ipv4_address()))?;
        host.ip(&format!("address add {}/64 dev {device} nodad", self.ipv6_address())).map(drop)
    }

    /// vipcast's command line.
    pub(super) fn spec(self, kind: RouterKind) -> VipcastSpec {
        let router = if self.is_ipv6 { kind.address6() } else { kind.address() };
        let [v4, v6] = self.vips();
        // Only eBGP sessions are limited to one hop by default.
        let distance = if self.multihop && !self.is_ibgp { PeerDistance::Multihop } else { PeerDistance::Direct };
        VipcastSpec::manager()
            .switch("bgp")
            .switch("controlplane")
            .flag("controlPlaneHealthCheckAddress", "off")
            .flag("address", format!("{v4},{v6}"))
            .flag("interface", "lo")
            .flag("nodeName", format!("cell-{}", self.index))
            .flag("localAS", self.asn(kind))
            .flag("bgpRouterID", self.router_id())
            .flag("bgpHoldTimer", self.hold)
            .flag("bgpPeerOptions", format!("*;graceful-shutdown={}", GRACEFUL_SHUTDOWN_DELAY.as_millis()))
            .flag("sourceIP", self.address())
            .peer(router, kind.asn(), self.md5.vipcast_password(), distance)
    }

    /// Asserts that the router has exactly one path for the prefix, with the expected AS path and next hop.
    pub(super) fn expect_route(self, router: &Router, prefix: &str) -> Result<()> {
        let paths = router.paths(prefix)?;
        let [path] = paths.as_slice() else { anyhow::bail!("{paths:?}") };
        // A speaker adds its AS to the path only on eBGP.
        let expected = if self.is_ibgp { Vec::new() } else { vec![NODE_AS] };
        ensure!(path.as_path == expected, "AS path {:?}", path.as_path);
        // The next hop of the other family's route is not the session's address.
        let session_family = if self.is_ipv6 { Family::V6 } else { Family::V4 };
        if Family::of_prefix(prefix) == session_family {
            ensure!(path.next_hop == self.address(), "next hop {}", path.next_hop);
        }
        Ok(())
    }

    /// Asserts that the route carries the GRACEFUL_SHUTDOWN community.
    pub(super) fn expect_updated_route(self, router: &Router, prefix: &str) -> Result<()> {
        let paths = router.paths(prefix)?;
        // A withdrawn route cannot be updated any more, so the caller's wait ends at once.
        let path = paths.first().ok_or_else(|| Fatal("the route was withdrawn without an update".to_owned()))?;
        ensure!(path.communities.contains(GRACEFUL_SHUTDOWN), "{path:?}");
        Ok(())
    }
}
