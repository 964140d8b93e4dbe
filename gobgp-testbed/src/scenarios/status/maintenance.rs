//! What the status says while routers are shut down for maintenance.

use anyhow::{Result, ensure};

use crate::expect::{STATUS_PORT, peer_name};
use crate::json::Lookup as _;
use crate::lab::node_address;
use crate::parts::bird;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::paths;
use crate::site::{PREFIX, Site};
use crate::support::control::NODE;
use crate::support::services::observe::status_document;
use crate::wait::{self, TIMEOUT};

/// BIRD and FRR shut their sessions down with a note, and GoBGP keeps the route.
pub(super) fn run(site: &mut Site) -> Result<()> {
    let address = node_address(NODE);
    let gobgpd = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let frr = site.router(RouterKind::Frr, RouterConfig::new(RouterKind::Frr))?;
    let routers = [&*gobgpd, &*bird, &*frr];
    let spec = site.spec(NODE, &routers).flag("prometheusHTTPServer", format!("{address}:{STATUS_PORT}"));
    site.vipcast(NODE, &spec)?;
    for router in routers {
        router.wait_best(PREFIX, address, TIMEOUT)?;
    }

    bird.shut_down(address, "CHG-1")?;
    frr.shut_down(address, "CHG-2")?;
    wait_turned_away(site, &[RouterKind::Bird, RouterKind::Frr])?;
    gobgpd.wait_best(PREFIX, address, TIMEOUT)?;
    let cause = |note| format!("no session: the router has shut it down: \"{note}\"");
    wait_view(site, &["1 of 1 VIPs up (1 degraded)", &cause("CHG-1"), &cause("CHG-2")], "enable the session")?;

    // A note ends with the next session, so it does not explain a later crash.
    bird::query(bird.host(), &["enable", "peer0"])?;
    bird.wait_best(PREFIX, address, TIMEOUT * 3)?;
    bird.kill();
    wait_turned_away(site, &[RouterKind::Bird])?;
    wait_view(site, &["no session: connect: Connection refused", &cause("CHG-2")], &cause("CHG-1"))
}

/// Waits until these routers have turned a connection attempt away.
fn wait_turned_away(site: &Site, routers: &[RouterKind]) -> Result<()> {
    wait::until("a failed attempt at each router", TIMEOUT * 3, || {
        let status = status_document(site.node(NODE)?)?;
        for router in routers {
            let name = peer_name(router.address());
            let has_failed = status.items_at("/peers").iter().any(|peer| {
                let error = peer.text_at("/last_error");
                peer.text_at("/peer") == name && !error.is_empty() && error != peer.text_at("/last_down/text")
            });
            ensure!(has_failed, "the status is {status:#}");
        }
        Ok(())
    })
}

/// Waits until the cluster view has all `expected` texts, and lacks the `unexpected` one.
fn wait_view(site: &Site, expected: &[&str], unexpected: &str) -> Result<()> {
    let address = node_address(NODE).to_string();
    let view = wait::until("the cluster view", TIMEOUT, || {
        let view = site.node(NODE)?.exec(paths::vipcast()?, &["status", "--cluster", "--node", &address])?;
        // Long lines are wrapped.
        let text = view.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(expected.iter().all(|part| text.contains(part)) && !text.contains(unexpected), "it is {view}");
        Ok(view)
    })?;
    println!("{view}");
    Ok(())
}
