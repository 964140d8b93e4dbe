//! Originates and counts routes for load tests and benchmarks.
//!
//! BIRD floods its peers with static routes, and counts those that it has learned. gobgpd originates routes in place of
//! vipcast, for comparison.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Result, ensure};

use super::{Router, RouterKind};
use crate::parts::bird::{self, FLOOD_PROTOCOL};
use crate::parts::{gobgpd, mrt};

impl Router {
    /// Advertises all prefixes of [`super::RouterConfig::flood`] at once. BIRD only.
    ///
    /// # Errors
    /// If the router is not BIRD or rejects the command.
    pub fn advertise_flood(&self) -> Result<()> {
        ensure!(self.kind == RouterKind::Bird, "only BIRD can flood routes");
        bird::enable_protocol(&self.host, FLOOD_PROTOCOL)
    }

    /// Reverses [`Router::advertise_flood`].
    ///
    /// # Errors
    /// If the router is not BIRD or rejects the command.
    pub fn withdraw_flood(&self) -> Result<()> {
        ensure!(self.kind == RouterKind::Bird, "only BIRD can flood routes");
        bird::disable_protocol(&self.host, FLOOD_PROTOCOL)
    }

    /// Originates a route with this next hop and MED, when gobgpd stands in for vipcast.
    ///
    /// # Errors
    /// If the router is not gobgpd or rejects the command.
    pub fn originate(&self, prefix: &str, next_hop: IpAddr, med: u32) -> Result<()> {
        ensure!(self.kind == RouterKind::Gobgpd, "only gobgpd can originate routes");
        gobgpd::originate(&self.host, prefix, next_hop, med)
    }

    /// Originates host routes to these addresses with this next hop, when gobgpd stands in for vipcast.
    ///
    /// # Errors
    /// If the router is not gobgpd or rejects the command.
    pub fn originate_all(&self, next_hop: Ipv4Addr, prefixes: &[Ipv4Addr]) -> Result<()> {
        ensure!(self.kind == RouterKind::Gobgpd, "only gobgpd can originate routes");
        let conf = self.conf.borrow();
        let table = mrt::table(conf.asn, conf.router_id, next_hop, prefixes);
        gobgpd::originate_all(&self.host, &table)
    }

    /// Withdraws all originated routes, when gobgpd stands in for vipcast.
    ///
    /// # Errors
    /// If the router is not gobgpd or rejects the command.
    pub fn delete_all(&self) -> Result<()> {
        ensure!(self.kind == RouterKind::Gobgpd, "only gobgpd can originate routes");
        gobgpd::delete_all(&self.host)
    }

    /// The number of IPv4 routes learned through BGP. BIRD only.
    ///
    /// # Errors
    /// If the router is not BIRD or its CLI fails.
    pub fn count(&self) -> Result<usize> {
        ensure!(self.kind == RouterKind::Bird, "only BIRD can count routes");
        bird::count(&self.host)
    }
}
