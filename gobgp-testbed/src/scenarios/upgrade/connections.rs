//! Open connections beside a node that runs the latest release.

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::expect::start_multipath_router;
use crate::parts::kubeproxy::ProxyMode;
use crate::parts::release;
use crate::parts::router::RouterKind;
use crate::support::connections::{DOWNTIME, Fixture, LAN_VIPS, arp_spec, expect_alive, expect_no_tunnel, keeping};
use crate::wait::{self, TIMEOUT};

pub(super) fn upgrade(cluster: &mut Cluster) -> Result<()> {
    let program = release::program()?;
    start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &LAN_VIPS, ProxyMode::Nftables)?;
    let by_default =
        |cluster: &Cluster, number| arp_spec(cluster, number).map(|spec| spec.without("servicesKeepConnections"));
    fixture.start(cluster, |cluster, number| Ok(keeping(by_default(cluster, number)?.program(program.clone()))))?;
    let on_n1 = fixture.open()?;
    fixture.roll_out(2)?;
    let on_n2 = fixture.open()?;
    fixture.set_ready(&[1, 2, 3])?;

    // Each release forwards to the other.
    for number in [1, 2] {
        fixture.stop(number)?;
        let spec = keeping(by_default(cluster, number)?).flag("kubeProxyHealthAddress", "off");
        fixture.start_vipcast(cluster, number, spec)?;
        wait::holds("the connections", DOWNTIME, || expect_alive("an upgrade", &[&on_n1, &on_n2]))?;
    }
    fixture.roll_out(3)?;
    let on_n3 = fixture.open()?;
    fixture.roll_out(1)?;
    expect_alive("two rollouts between the releases", &[&on_n1, &on_n2, &on_n3])?;

    fixture.stop(3)?;
    let n3 = cluster.site.node(3)?.clone();
    ensure!(expect_no_tunnel(&n3).is_err(), "the release has left no tunnel");
    let spec = by_default(cluster, 3)?.flag("kubeProxyHealthAddress", "off");
    fixture.start_vipcast(cluster, 3, spec)?;
    wait::until("the tunnel to be removed", TIMEOUT, || expect_no_tunnel(&n3))?;
    on_n3.wait_reset(TIMEOUT)
}
