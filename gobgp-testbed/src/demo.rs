//! The demo: three nodes, one VIP and one failover.

mod timeline;

use std::io::{BufRead, BufReader, Write};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::fabric::{Fabric, Layout};
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::host::Host;
use crate::lab::{VIP, node_address, node_numbers};
use crate::parts::probe::Probe;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::{METRICS_PORT, VipcastSpec, socket};
use crate::process::Process;
use crate::site::{Site, check_tools, step};
use crate::{clock, paths};
use timeline::Timeline;

/// How long the demo observes a stable cluster.
const OBSERVATION: Duration = Duration::from_secs(3);
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout for the VIP to come up or move.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Requests the status document from a control socket.
const STATUS_REQUEST: &[u8] = b"{\"version\":1,\"command\":\"status\"}\n";

/// The arguments of `testbed demo`.
#[derive(Debug, Default)]
struct Options {
    /// Elect the leader with a Lease instead of the member election.
    kubernetes: bool,
    /// Put each node in its own rack.
    fabric: bool,
    /// Leave the nodes running at the end.
    keep: bool,
}

impl Options {
    fn parse(arguments: &[&str]) -> Result<Self> {
        let mut options = Self::default();
        for argument in arguments {
            match *argument {
                "--kubernetes" => options.kubernetes = true,
                "--fabric" => options.fabric = true,
                "--keep" => options.keep = true,
                _ => bail!("demo accepts only --kubernetes, --fabric and --keep, got {argument:?}"),
            }
        }
        Ok(options)
    }
}

/// The routers between the client and the nodes.
enum Network {
    OneRouter(Rc<Router>),
    ThreeRacks(Fabric),
}

impl Network {
    fn start(site: &mut Site, options: &Options) -> Result<Self> {
        if options.fabric {
            let fabric = step("a spine and three leaves", || Fabric::start(site, Layout::THREE_RACKS))?;
            return Ok(Self::ThreeRacks(fabric));
        }
        let router = step("BIRD", || site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird)))?;
        Ok(Self::OneRouter(router))
    }

    /// The client's router.
    fn router(&self) -> &Router {
        match self {
            Self::OneRouter(router) => router,
            Self::ThreeRacks(fabric) => &fabric.spine,
        }
    }

    /// That router's next hop toward a node.
    fn next_hop(&self, node: u8) -> IpAddr {
        match self {
            Self::OneRouter(_) => node_address(node),
            Self::ThreeRacks(fabric) => fabric.spine_next_hop(node),
        }
    }

    /// Adds a node's peer.
    fn add_peer(&self, spec: VipcastSpec, node: u8) -> VipcastSpec {
        match self {
            Self::OneRouter(router) => spec.plain_peer(router.kind().address(), router.asn()),
            Self::ThreeRacks(fabric) => fabric.peered(spec, node).flag("bgpFence", "origin"),
        }
    }
}

/// How the nodes elect their leader, with the hosts that this needs.
enum Election {
    /// vipcast's own election among the nodes, which needs no Kubernetes.
    Members(Box<Site>),
    /// A Lease in a Kubernetes cluster.
    Kubernetes(Box<Cluster>),
}

impl Election {
    fn build(options: &Options) -> Result<Self> {
        let site = Site::build()?;
        if options.kubernetes {
            return Ok(Self::Kubernetes(Box::new(Cluster::start(site)?)));
        }
        site.lab.client_via(RouterKind::Bird.number())?;
        Ok(Self::Members(Box::new(site)))
    }

    const fn site(&mut self) -> &mut Site {
        match self {
            Self::Members(site) => site,
            Self::Kubernetes(cluster) => &mut cluster.site,
        }
    }

    fn spec(&self, number: u8) -> Result<VipcastSpec> {
        match self {
            Self::Members(site) => Ok(site.spec(number, &[]).member_election(number)),
            Self::Kubernetes(cluster) => cluster.spec(number, &[]),
        }
    }

    /// The lease holder. `None` if the lease is free or no node reports a holder.
    fn holder(&self) -> Result<Option<String>> {
        let holder = match self {
            Self::Members(site) => {
                // A follower learns of a new leader late, so the leader's own report takes precedence.
                let reports = site.lab.nodes.iter().filter_map(query_lease);
                reports.max_by_key(|report| report.own_term).map(|report| report.holder)
            }
            Self::Kubernetes(cluster) => cluster.lease()?.map(|lease| lease.holder().to_owned()),
        };
        // A released lease has an empty holder.
        Ok(holder.filter(|name| !name.is_empty()))
    }
}

/// One node's view of the lease.
struct LeaseReport {
    holder: String,
    /// The term, if the node is the leader.
    own_term: Option<u64>,
}

/// The lease according to this node's status, if the node responds and knows a holder.
///
/// This uses the control socket directly. Starting `vipcast status` for each node would delay the timeline.
fn query_lease(node: &Host) -> Option<LeaseReport> {
    let mut stream = UnixStream::connect(socket("vipcast", node)).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(STATUS_REQUEST).ok()?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).ok()?;

    let response: Value = serde_json::from_str(&line).ok()?;
    let holder = response.pointer("/status/leadership/holder")?.as_str()?.to_owned();
    let own_term = response.pointer("/status/leadership/term").and_then(Value::as_u64);
    Some(LeaseReport { holder, own_term })
}

/// Runs `demo [--kubernetes] [--fabric] [--keep]`.
///
/// # Errors
/// If an argument is invalid, a component fails to start or the VIP does not move.
pub fn run(arguments: &[&str]) -> Result<()> {
    let options = Options::parse(arguments)?;
    check_tools()?;

    let servers = if options.kubernetes { "three API servers, " } else { "" };
    let routers = if options.fabric { "a leaf-spine fabric" } else { "a router" };
    println!("creating three nodes, {servers}{routers} and a client in network namespaces");
    let mut election = Election::build(&options)?;
    let network = Network::start(election.site(), &options)?;
    let probe = Probe::start(&election.site().lab.client, IpAddr::V4(VIP), PING_INTERVAL)?;

    println!("\n  time s  event");
    let mut timeline = Timeline::new(network, probe);
    let mut vipcasts = Vec::new();
    for number in node_numbers() {
        let spec = timeline.network.add_peer(election.spec(number)?, number);
        vipcasts.push(election.site().vipcast(number, &spec)?);
        timeline.print("start", &format!("vipcast on n{number}"));
    }

    let new_leader = show_failover(&mut timeline, &election, &vipcasts)?;
    if options.keep {
        leave_running(election, timeline, vipcasts, new_leader);
    } else {
        println!("cleaning up");
    }
    Ok(())
}

/// Waits until the VIP is served, kills the leader and reports the failover. Returns the new leader.
fn show_failover(timeline: &mut Timeline, election: &Election, vipcasts: &[Rc<Process>]) -> Result<u8> {
    let leader = timeline.watch_until_served(election, None)?;
    let process = vipcasts.get(usize::from(leader) - 1).context("the leader is not a known node")?;
    let successors = heartbeats::wait_ready(process, Role::Leader, MAX_SUCCESSORS, TIMEOUT)?;
    let successors = successors.join(" and ");
    timeline.print("ready", &format!("n{leader} exchanges heartbeats with its successors, {successors}"));
    timeline.watch(election, OBSERVATION)?;

    timeline.print("kill -9", &format!("vipcast on the leader, n{leader}"));
    let killed_at = clock::now();
    process.kill();
    let new_leader = timeline.watch_until_served(election, Some(leader))?;
    timeline.watch(election, OBSERVATION)?;

    let outage = timeline.probe.longest_gap(killed_at, clock::now())?;
    let first_reply_at = timeline.probe.wait_reply(new_leader, killed_at, TIMEOUT)?;
    let failover = first_reply_at.saturating_sub(killed_at);
    println!(
        "\nVIP {VIP} failed over from n{leader} to n{new_leader} in {:.2} s; the longest outage was {:.2} s",
        failover.as_secs_f64(),
        outage.as_secs_f64()
    );
    Ok(new_leader)
}

/// Prints commands for inspecting the demo, and leaves it running.
fn leave_running(mut election: Election, timeline: Timeline, vipcasts: Vec<Rc<Process>>, leader: u8) {
    let run = &mut election.site().lab.run;
    let dir = run.dir().display().to_string();
    println!("\nThe demo is still running. To inspect it:");
    println!("  {} status --controlSocket {dir}/n{leader}-vipcast.sock", vipcast_path());
    let leader_namespace = run.namespace(&format!("n{leader}"));
    println!("  ip netns exec {leader_namespace} curl -s http://127.0.0.1:{METRICS_PORT}/metrics");
    println!("  ip netns exec {} ping {VIP}", run.namespace("client"));
    let router = timeline.network.router().host().name();
    println!("  birdc -s {dir}/{router}-bird.ctl show route for {VIP} all");
    println!("  ls {dir}      the logs: n1-vipcast.log, {router}-bird.log ...");
    println!("To stop it: gobgp-testbed/run clean");

    run.leave_running();
    // Dropping these would stop the processes and delete the namespaces.
    std::mem::forget((election, timeline, vipcasts));
}

fn vipcast_path() -> String {
    match paths::vipcast() {
        Ok(path) => path.display().to_string(),
        Err(_) => "vipcast".to_owned(),
    }
}
