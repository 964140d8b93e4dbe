//! Pauses of an owner's process, of which only the first may interrupt its address.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::events::event;
use crate::nodes::Fault;
use crate::outcome::SetupFailed;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::Site;
use crate::support::failover::client::Client;
use crate::support::failover::fixture::FailoverFixture;
use crate::support::failover::setups;
use crate::support::failover::status::status_field;
use crate::wait::{self, TIMEOUT};

const PAUSE: Duration = Duration::from_millis(700);
/// Long enough for a takeover or a muting to show.
const OBSERVATION: Duration = Duration::from_millis(1500);

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let (fixture, client) = setups::bgp(cluster, |spec| spec)?;
    pause_four_times(&mut cluster.site, "BGP", fixture, client)?;

    cluster.reset().context(SetupFailed)?;
    let (fixture, client) = setups::arp(cluster)?;
    pause_four_times(&mut cluster.site, "ARP", fixture, client)?;

    cluster.reset().context(SetupFailed)?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let (fixture, client) = setups::bgp_service(cluster, &bird)?;
    pause_four_times(&mut cluster.site, "a Service", fixture, client)
}

/// Pauses whichever node owns the address. A power loss afterwards must still cause an early takeover.
fn pause_four_times(site: &mut Site, label: &str, mut fixture: FailoverFixture, client: Client) -> Result<()> {
    pause(fixture.nodes.vipcast(fixture.wait_ready(site, &client)?)?)?;
    let owner = fixture.wait_ready(site, &client)?;
    let vipcast = fixture.nodes.vipcast(owner)?;

    let mark = vipcast.log().mark();
    let connection = client.connect()?;
    for _ in 0..3 {
        pause(vipcast)?;
    }
    let mutings = vipcast.logged_since(mark, &event("self_fenced"));
    ensure!(mutings.is_empty(), "{label}: a later pause has muted n{owner}: {mutings:?}");
    connection.expect_undisturbed(&format!("{label}, three further pauses"), PAUSE)?;

    wait::until("advice about the pauses", TIMEOUT, || {
        let advice = status_field(site.node(owner)?, "/advice")?.to_string();
        ensure!(advice.contains("heartbeats_paused") && advice.contains("--heartbeatInterval"), "{advice}");
        Ok(())
    })?;
    fixture.fail_over(site, &client, Fault::PowerLoss)
}

fn pause(vipcast: &Process) -> Result<()> {
    vipcast.freeze()?;
    sleep(PAUSE);
    vipcast.thaw()?;
    sleep(OBSERVATION);
    Ok(())
}
