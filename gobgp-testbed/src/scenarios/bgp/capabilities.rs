//! Scenario 25: a missing capability is reported and affects only the sessions that need it.

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::clock;
use crate::events::event;
use crate::expect::{SessionWatch, peer_name, wait_equal};
use crate::json::Lookup as _;
use crate::lab::Net;
use crate::parts::router::{BGP_PORT, RouterConfig, RouterKind};
use crate::site::Site;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// The only node that runs vipcast.
const NODE: u8 = 1;
/// The names by which the errors refer to the two missing capabilities.
const NET_RAW: &str = "NET_RAW";
const NET_BIND_SERVICE: &str = "CAP_NET_BIND_SERVICE";

/// Three peers: an ordinary one, an unnumbered one whose discovery needs a raw socket, and a passive one that needs
/// port 179.
pub(super) fn without_capabilities(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let passive_peer = RouterKind::Frr.address();
    let uplink = Net::Data.device();
    let spec = site
        .spec(NODE, &[&bird])
        .plain_peer(passive_peer, RouterKind::Frr.asn())
        .peer_text(format!("unnumbered:{uplink}"))
        .flag("bgpPeerOptions", format!("{passive_peer};connect=passive"))
        .drop_capability("net_raw")
        .drop_capability("net_bind_service");

    let started = clock::now();
    let vipcast = site.vipcast(NODE, &spec)?;
    // The ordinary peer needs neither capability, and receives the route.
    wait_equal(&bird, &[NODE])?;

    // The log names the capability that each of the other two peers lacks.
    let reason = SessionWatch::on_interface(&vipcast, uplink).wait_failure()?;
    ensure!(reason.contains(NET_RAW), "the reason is {reason:?}");

    let failure = event("bgp_passive_failed").field("peer", peer_name(passive_peer));
    vipcast.wait_log(&failure.mentions(format!("0.0.0.0:{BGP_PORT}")).mentions(NET_BIND_SERVICE), TIMEOUT)?;

    // So does the status.
    let control = Control::of(site.node(NODE)?);
    wait::until("the status to report both errors", TIMEOUT, || {
        let status = control.status(started)?;
        let peers = status.items_at("/peers").iter();
        let errors: Vec<&str> = peers.filter_map(|peer| peer.get("last_error").and_then(Value::as_str)).collect();
        let count_errors = |fragment: &str| errors.iter().filter(|error| error.contains(fragment)).count();
        ensure!(
            errors.len() == 2 && count_errors(NET_RAW) == 1 && count_errors(NET_BIND_SERVICE) == 1,
            "the errors are {errors:#?}"
        );
        Ok(())
    })
}
