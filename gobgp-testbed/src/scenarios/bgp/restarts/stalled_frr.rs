//! FRR stalls while its dynamic neighbors restart. It discards the routes of a connection that it accepts before it
//! has ended the neighbor's old session.

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::events::event;
use crate::lab::{node_address, node_numbers};
use crate::parts::readme::repository_file;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::{Site, step};
use crate::support::markdown::first_block;
use crate::wait::TIMEOUT;

/// The AS of the documented configuration.
const ROUTER_AS: u32 = 65001;
/// How long FRR stays stalled after the new processes have started.
const STALL: Duration = Duration::from_secs(2);

/// How the old processes end.
#[derive(Clone, Copy, Debug)]
enum Stop {
    Killed,
    Graceful,
}

pub(crate) fn run(site: &mut Site) -> Result<()> {
    let page = repository_file("docs/configure/routers.md")?;
    let text = first_block(&page, "FRR").context("the manual has no configuration for FRR")?;
    let conf = RouterConfig { text: Some(text.to_owned()), ..RouterConfig::new(RouterKind::Frr) };
    let frr = site.router(RouterKind::Frr, conf)?;
    let mut vipcasts = start_all(site)?;
    wait_routes(&frr, &vipcasts)?;

    for stop in [Stop::Killed, Stop::Graceful] {
        vipcasts = step(&format!("{stop:?}"), || restart_during_stall(site, &frr, &vipcasts, stop))?;
    }

    // FRR closes at once when it runs, so an ordinary restart does not wait.
    vipcasts.iter().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))?;
    let vipcasts = start_all(site)?;
    wait_routes(&frr, &vipcasts)?;
    vipcasts.iter().try_for_each(|vipcast| vipcast.never_logged(&event("bgp_close_awaited")))
}

/// Each node has a VIP of its own.
const fn vip(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 88, 2, number)
}

fn start_all(site: &mut Site) -> Result<Vec<Rc<Process>>> {
    let mut vipcasts = Vec::new();
    for number in node_numbers() {
        let spec = site.spec(number, &[]).flag("address", vip(number));
        vipcasts.push(site.vipcast(number, &spec.plain_peer(RouterKind::Frr.address(), ROUTER_AS))?);
    }
    Ok(vipcasts)
}

fn wait_routes(frr: &Router, vipcasts: &[Rc<Process>]) -> Result<()> {
    for (number, vipcast) in node_numbers().zip(vipcasts) {
        // Until the new session is up, FRR may still have the route of the old one.
        vipcast.wait_log(&event("route_advertised"), TIMEOUT)?;
        frr.wait_best(&format!("{}/32", vip(number)), node_address(number), TIMEOUT)?;
    }
    Ok(())
}

/// Returns the new processes.
fn restart_during_stall(site: &mut Site, frr: &Router, old: &[Rc<Process>], stop: Stop) -> Result<Vec<Rc<Process>>> {
    frr.freeze()?;
    for vipcast in old {
        match stop {
            Stop::Killed => vipcast.kill(),
            Stop::Graceful => vipcast.term()?,
        }
    }
    for vipcast in old {
        vipcast.wait_exit(TIMEOUT)?;
    }
    let vipcasts = start_all(site)?;
    sleep(STALL);
    let early_connections = frr.host().exec("ss", &["-Htn", "state", "established", "sport", "179"])?;
    frr.thaw()?;

    wait_routes(frr, &vipcasts)?;
    // FRR loses the race only now and then.
    ensure!(early_connections.is_empty(), "nodes have connected during the stall: {early_connections}");
    Ok(vipcasts)
}
