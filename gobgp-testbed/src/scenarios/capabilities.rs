//! Scenario 25: a missing capability is reported and affects only the sessions that need it.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::control::Control;
use super::expect::{Watch, wait_equal};
use super::{Run, Scenario, TIMEOUT};
use crate::events::event;
use crate::lab::Net;
use crate::parts::router::{Conf, Kind};
use crate::site::Site;
use crate::{clock, wait};

/// The theme's scenarios.
pub(super) const CAPABILITIES: &[Scenario] = &[Scenario {
    name: "25-without-capabilities",
    description: "without NET_RAW and NET_BIND_SERVICE, unnumbered and passive peers report the cause and other peers work",
    run: Run::Site(lacking),
}];

fn lacking(site: &mut Site) -> Result<()> {
    let bird = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let (awaited, uplink) = (Kind::Frr.address(), Net::Data.device());
    let spec =
        site.spec(1, &[&bird]).peer(awaited, Kind::Frr.asn(), "", false).peer_text(format!("unnumbered:{uplink}"));
    let spec = spec
        .flag("bgpPeerOptions", format!("{awaited};connect=passive"))
        .drop_capability("net_raw")
        .drop_capability("net_bind_service");
    let began = clock::now();
    let vipcast = site.vipcast(1, &spec)?;
    wait_equal(&bird, &[1])?;
    let unnumbered = Watch::on_interface(&vipcast, uplink).wait_failure()?;
    let needs = "NET_RAW";
    ensure!(unnumbered.contains(needs), "{unnumbered:?}");
    let denied = "CAP_NET_BIND_SERVICE";
    let failure = event("bgp_passive_failed").field("peer", format!("{awaited}:179"));
    vipcast.wait_log(&failure.mentions("0.0.0.0:179").mentions(denied), TIMEOUT)?;
    let control = Control::of(site.node(1)?);
    wait::until("the status to report both errors", TIMEOUT, || {
        let status = control.status(began)?;
        let peers = status.pointer("/peers").and_then(Value::as_array).cloned().unwrap_or_default();
        let errors: Vec<&str> =
            peers.iter().filter_map(|peer| peer.get("last_error").and_then(Value::as_str)).collect();
        let count_errors = |fragments: &str| errors.iter().filter(|error| error.contains(fragments)).count();
        ensure!((errors.len(), count_errors(needs), count_errors(denied)) == (2, 1, 1), "{errors:#?}");
        Ok(())
    })
}
