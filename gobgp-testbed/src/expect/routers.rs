//! Router configurations that several scenarios share.

use std::rc::Rc;

use anyhow::Result;

use crate::lab::NODE_AS;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::site::Site;

/// How the routers peer with the nodes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Peering {
    Ebgp,
    Ibgp,
}

impl Peering {
    /// The AS of a router of this kind: its own for eBGP, and the nodes' for iBGP.
    pub(crate) fn router_asn(self, kind: RouterKind) -> u32 {
        match self {
            Self::Ebgp => kind.asn(),
            Self::Ibgp => NODE_AS,
        }
    }
}

/// Starts a router that uses the routes of all nodes at once (ECMP).
pub(crate) fn start_multipath_router(site: &mut Site, kind: RouterKind) -> Result<Rc<Router>> {
    site.router(kind, RouterConfig::new(kind).with_multipath())
}

/// Starts a router that requires this TCP-MD5 password from every node.
pub(crate) fn start_md5_router(site: &mut Site, kind: RouterKind, password: &str) -> Result<Rc<Router>> {
    let mut config = RouterConfig::new(kind);
    for neighbor in &mut config.neighbors {
        neighbor.password = Some(password.to_owned());
    }
    site.router(kind, config)
}
