//! Scenario 81: the load balancer forwards VIP connections to healthy API servers.

mod streams;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::{VIP, node_address};
use crate::outcome::timing;
use crate::parts::apiserver;
use crate::parts::router::{Conf, Kind};
use crate::scenarios::expect::print_timing;
use crate::site::PREFIX;
use crate::{clock, wait};

pub(super) const BALANCERS: &[Scenario] = &[
    Scenario {
        name: "81-balancer",
        description: "--enableLoadBalancer on the API server port: a dead backend fails no request, and a frozen one costs at \
             most 3 s",
        run: Run::Cluster(run),
    },
    Scenario {
        name: "81-balancer-streams",
        description: "--loadBalancers forwards data and closes unchanged, skips unresponsive backends, and fails within 1 s \
             if none is left",
        run: Run::Site(streams::run),
    },
];

/// A frozen server is found out within this.
const FROZEN: Duration = Duration::from_secs(3);
/// Where a load balancer of listed servers is.
const LISTED: u16 = 8443;
/// So many connections are made to see who answers.
const CONNECTIONS: usize = 30;

fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    // As after a restart: this vipcast has never heard anything of it, and its kernel takes connections.
    cluster.servers.get(1).context("no API server")?.process()?.freeze()?;
    let listed = [1, 2, 3].map(|number| SocketAddr::new(node_address(number), apiserver::PORT).to_string()).join(" ");
    let spec = cluster.spec(1, &[&bird])?.switch("enableLoadBalancer").flag("controlPlaneHealthCheckAddress", "off");
    let spec = spec.flag("loadBalancers", format!("{LISTED};backends={listed}"));
    default_deny(cluster.site.node(1)?, &[apiserver::PORT, LISTED])?;
    let vipcast = cluster.site.vipcast(1, &spec)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    vipcast.wait_log(&event("balancer_listening"), TIMEOUT)?;
    let all = |expected: &[u8]| {
        wait::until("these API servers to answer at the virtual IP", TIMEOUT * 2, || {
            let answers = answers(cluster)?;
            ensure!(answers == expected.iter().copied().collect(), "{answers:?} answer");
            Ok(())
        })
    };
    all(&[1, 3])?;
    // Nobody said that those are API servers, but the others answer as such.
    let listed = SocketAddr::new(VIP.into(), LISTED);
    wait::until("no listed server to be asked that is frozen", TIMEOUT * 2, || {
        (0..CONNECTIONS).try_for_each(|_| cluster.https_at(listed).map(drop))
    })?;
    cluster.servers.get(1).context("no API server")?.process()?.thaw()?;
    all(&[1, 2, 3])?;
    print_timing("connection latency", {
        let began = clock::now();
        cluster.https(VIP.into())?;
        clock::since(began)
    });
    // Whoever asks right after its death is not told of it.
    cluster.servers.first_mut().context("no API server")?.kill();
    let after = answers(cluster)?;
    ensure!(after == BTreeSet::from([2, 3]), "{after:?} answer after the death of one");
    let frozen = cluster.servers.get(1).context("no API server")?.process()?;
    frozen.freeze()?;
    let (began, mut longest) = (clock::now(), Duration::ZERO);
    while clock::since(began) < FROZEN {
        let asked = clock::now();
        let _ = cluster.https(VIP.into());
        longest = longest.max(clock::since(asked));
    }
    print_timing("client delay with a frozen API server", longest);
    timing!(longest < FROZEN, "a client waited for {longest:?}");
    let after = answers(cluster)?;
    ensure!(after == BTreeSet::from([3]), "{after:?} answer while one is frozen");
    cluster.servers.get(1).context("no API server")?.process()?.thaw()?;
    wait::until("the thawed API server to answer again", TIMEOUT, || {
        ensure!(answers(cluster)?.contains(&2), "not yet");
        Ok(())
    })
}

/// Installs a host firewall that admits new connections only to these TCP ports, even over the loopback interface.
fn default_deny(host: &Host, ports: &[u16]) -> Result<()> {
    let rules: String = ports.iter().map(|port| format!("tcp dport {port} accept; ")).collect();
    host.nft(&format!(
        "table inet host; delete table inet host; table inet host {{ chain input {{ \
         type filter hook input priority filter; policy drop; ct state established,related accept; \
         meta l4proto ipv6-icmp accept; {rules} reject with tcp reset; }}; }}"
    ))
}

/// Who answers: every connection is to.
fn answers(cluster: &Cluster) -> Result<BTreeSet<u8>> {
    (0..CONNECTIONS).map(|_| cluster.https(VIP.into())).collect()
}
