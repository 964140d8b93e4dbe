//! Events that give no cause for a move: a router restarts, or a pause is shorter than the lease.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::blips;
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{NetworkChange, print_timing};
use crate::fabric::{Fabric, Layout};
use crate::heartbeats::{PORT, Role};
use crate::host::Host;
use crate::lab::{Net, VIP, node_numbers};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::tcp_traffic::{self, ECHO};
use crate::support::control::Control;
use crate::support::failover::client::Client;
use crate::support::failover::fixture::{
    EARLY_TAKEOVER_BOUND, FailoverFixture, count_transitions, expect_no_transition,
};
use crate::support::failover::racks::Racks;
use crate::support::failover::setups;
use crate::support::failover::status::expect_sessions_established;
use crate::wait::{self, TIMEOUT};

/// How long an address is watched after everything has recovered.
const OBSERVATION: Duration = Duration::from_millis(1500);
/// How long the links drop everything.
const BLACKOUT: Duration = Duration::from_secs(5);
/// How long the leader's virtual machine is paused.
const PAUSE: Duration = Duration::from_millis(800);
/// Longer than the detection of a lost uplink and the handover after it.
const FIREWALL_TIME: Duration = Duration::from_secs(4);
/// TCP backs off for 6.3 s in a [`BLACKOUT`], which together with a keepalive interval exceeds a hold time of 9 s.
const HOLD_TIME: u16 = 30;

/// How the router's daemon ends.
#[derive(Debug, Clone, Copy)]
enum Exit {
    /// SIGTERM: it sends a Cease and removes its kernel routes.
    Stopped,
    /// SIGKILL: its kernel closes the connections and keeps the routes.
    Killed,
}

/// A restart of the router's daemon.
struct Restart {
    exit: Exit,
    downtime: Duration,
}

/// Each kind of exit, with and without a time in which the nodes find no router.
const RESTARTS: [Restart; 4] = [
    Restart { exit: Exit::Stopped, downtime: Duration::ZERO },
    Restart { exit: Exit::Killed, downtime: Duration::ZERO },
    Restart { exit: Exit::Stopped, downtime: Duration::from_secs(1) },
    Restart { exit: Exit::Killed, downtime: Duration::from_secs(4) },
];

/// All nodes lose their only session at once, so no node is a better owner than the current one.
pub(super) fn router_restarts(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let mut specs = Vec::new();
    for node in node_numbers() {
        let spec = cluster.spec(node, &[&bird])?;
        specs.push(setups::with_elected_services(spec));
    }
    let fixture = FailoverFixture::start(&mut cluster.site, Role::Leader, specs)?;
    let control_plane = Client::routed(&cluster.site)?;
    fixture.wait_ready(&cluster.site, &control_plane)?;

    let services = setups::elected_services(cluster, &fixture)?;
    let clients: Vec<&Client> = std::iter::once(&control_plane).chain(&services).collect();
    let owners = clients.iter().map(|client| client.wait_owner()).collect::<Result<Vec<u8>>>()?;
    let transitions = count_transitions(cluster)?;

    for Restart { exit, downtime } in RESTARTS {
        let label = format!("BIRD {exit:?} for {downtime:?}");
        let from = clock::now();
        match exit {
            Exit::Stopped => bird.stop()?,
            Exit::Killed => bird.kill(),
        }
        sleep(downtime);
        bird.restart()?;

        fixture.wait_ready(&cluster.site, &control_plane).context(label.clone())?;
        sleep(OBSERVATION);
        // The outage has no bound, because the only router was down. It is printed for information.
        control_plane.measure_outage(&label, from)?;
        expect_no_transition(cluster, &label, transitions)?;
        for (client, owner) in clients.iter().zip(&owners) {
            // Wait for a new reply, so that the check covers the whole restart.
            client.wait_owner()?;
            client.expect_only(&label, *owner, from)?;
        }
    }
    Ok(())
}

/// A fault that is shorter than the lease.
#[derive(Debug, Clone, Copy)]
enum Disruption {
    /// No node reaches its leaf, but all reach the API.
    NodeLinks,
    /// Every node reaches its leaf and the API, but no other rack.
    SpineLinks,
    /// No node reaches its leaf or the API.
    BothNetworks,
    /// The leader's processes and its kernel stop responding.
    LeaderPause,
}

impl Disruption {
    fn description(self) -> &'static str {
        match self {
            Self::NodeLinks => "the nodes' links drop everything for 5 s",
            Self::SpineLinks => "the spine's links drop everything for 5 s",
            Self::BothNetworks => "both networks drop everything for 5 s",
            Self::LeaderPause => "the leader's VM pauses for 0.8 s",
        }
    }

    /// Injects the fault, and returns when it is over.
    fn run(self, cluster: &mut Cluster, racks: &Racks, leader: u8) -> Result<()> {
        match self {
            Self::NodeLinks => cut_nodes(cluster, &[Net::Data]),
            Self::SpineLinks => cut_spine(cluster, racks),
            Self::BothNetworks => cut_nodes(cluster, &[Net::Data, Net::Management]),
            Self::LeaderPause => pause_node(cluster, racks, leader),
        }
    }
}

/// The pause comes three times, so that it meets the leader at different points between two renewals.
const DISRUPTIONS: [Disruption; 6] = [
    Disruption::LeaderPause,
    Disruption::LeaderPause,
    Disruption::LeaderPause,
    Disruption::SpineLinks,
    Disruption::NodeLinks,
    Disruption::BothNetworks,
];

/// With a lease of 15 s, the leader keeps the VIP and a connection survives each disruption.
pub(super) fn short_disruptions(cluster: &mut Cluster) -> Result<()> {
    let layout = Layout { hold: HOLD_TIME, ..Layout::THREE_RACKS };
    let mut racks = Racks::start(cluster, layout, |spec| {
        setups::with_long_lease(spec).flag("bgpHoldTimer", HOLD_TIME).without("bgpKeepAliveInterval")
    })?;
    let mut leader = racks.wait_ready(cluster)?;

    for disruption in DISRUPTIONS {
        let label = disruption.description();
        blips::end_damping(&mut cluster.site, &mut racks.fixture, leader)?;
        leader = racks.wait_ready(cluster).with_context(|| format!("before {label:?}"))?;
        let transitions = count_transitions(cluster)?;

        let mut connection = EchoConnection::connect(&cluster.site.lab.client)?;
        let from = clock::now();
        disruption.run(cluster, &racks, leader)?;
        wait_healthy(cluster, &racks).context(label)?;
        sleep(OBSERVATION);

        racks.client.measure_outage(label, from)?;
        racks.client.expect_only(label, leader, from)?;
        expect_no_transition(cluster, label, transitions)?;
        connection.exchange().with_context(|| format!("{label}: the connection broke"))?;
    }

    racks.remove(cluster)?;
    blips::spine_outages(cluster)
}

/// Waits until the VIP answers and all nodes have recovered. A leader that has withdrawn it names no successors.
fn wait_healthy(cluster: &Cluster, racks: &Racks) -> Result<()> {
    racks.client.wait_owner()?;
    wait::until("all nodes to be healthy", TIMEOUT * 2, || {
        for node in &cluster.site.lab.nodes {
            Control::of(node).expect_ready()?;
            expect_sessions_established(node)?;
        }
        Ok(())
    })
}

/// A firewall rule that drops heartbeats reaches the leader before the other nodes. Its rack then looks cut off.
pub(super) fn firewall_on_leader(cluster: &mut Cluster, racks: &mut Racks) -> Result<()> {
    let label = "a firewall drops the leader's heartbeats";
    let leader = racks.wait_ready(cluster)?;
    let transitions = count_transitions(cluster)?;
    let connection = racks.client.connect()?;

    let filter = NetworkChange::input_filter(cluster.site.node(leader)?, &format!("udp dport {PORT} drop"))?;
    sleep(FIREWALL_TIME);
    connection.expect_undisturbed(label, EARLY_TAKEOVER_BOUND)?;
    expect_no_transition(cluster, label, transitions)?;
    filter.revert()?;
    blips::end_damping(&mut cluster.site, &mut racks.fixture, leader)
}

/// Cuts all nodes off these networks for [`BLACKOUT`].
fn cut_nodes(cluster: &Cluster, nets: &[Net]) -> Result<()> {
    let lab = &cluster.site.lab;
    lab.cut_all(&lab.nodes, nets)?;
    sleep(BLACKOUT);
    lab.heal_all()
}

/// Cuts the leaves' uplinks for [`BLACKOUT`].
fn cut_spine(cluster: &mut Cluster, racks: &Racks) -> Result<()> {
    Fabric::cut_uplinks(&cluster.site.lab, &racks.fabric.layout.leaves())?;
    sleep(BLACKOUT);
    cluster.site.lab.heal_all()
}

/// Imitates a paused virtual machine: its processes stop, and its kernel answers nothing.
fn pause_node(cluster: &mut Cluster, racks: &Racks, leader: u8) -> Result<()> {
    let node = cluster.site.node(leader)?.clone();
    let vipcast = racks.fixture.nodes.vipcast(leader)?;

    let from = clock::now();
    vipcast.freeze()?;
    cluster.server(leader)?.process()?.freeze()?;
    cluster.site.lab.cut_all(&[node], &[Net::Data, Net::Management])?;
    sleep(PAUSE.saturating_sub(clock::since(from)));
    cluster.site.lab.heal_all()?;
    cluster.server(leader)?.process()?.thaw()?;
    vipcast.thaw()?;
    print_timing("pause", clock::since(from));
    Ok(())
}

/// A connection to the VIP on which the client sends. A client that only receives would miss a reset that was dropped.
struct EchoConnection {
    stream: BufReader<TcpStream>,
}

impl EchoConnection {
    fn connect(client: &Host) -> Result<Self> {
        let server = SocketAddr::from((VIP, tcp_traffic::PORT));
        let mut stream = client.in_namespace(|| Ok(TcpStream::connect_timeout(&server, TIMEOUT)?))?;
        stream.set_read_timeout(Some(TIMEOUT))?;

        stream.write_all(&[ECHO])?;
        let mut echo = Self { stream: BufReader::new(stream) };

        // The server first sends its node's name, which is not needed here.
        echo.stream.read_line(&mut String::new())?;
        echo.exchange()?;
        Ok(echo)
    }

    /// Sends a line and checks that it comes back.
    fn exchange(&mut self) -> Result<()> {
        let mut reply = String::new();
        self.stream.get_mut().write_all(b"ping\n")?;
        self.stream.read_line(&mut reply)?;
        ensure!(reply == "ping\n", "the server replied {reply:?}");
        Ok(())
    }
}
