//! A rolling upgrade from the latest release in three racks, and its rollback. The nodes serve a control-plane VIP and
//! elected Services, and every lost ping counts.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::Cluster;
use crate::events::event;
use crate::fabric::{Layout, NodeAs};
use crate::lab::node_numbers;
use crate::parts::release;
use crate::parts::vipcast::VipcastSpec;
use crate::support::candidate_lease::{Health, expect_health};
use crate::support::failover::racks::Racks;
use crate::support::failover::setups;
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// The value of `--bgpASPathFence`: each successor's path is this many ASes shorter.
const FENCE_STEP: u8 = 3;
/// How long the other nodes get to notice a new candidate.
const NOTICE_TIME: Duration = Duration::from_secs(1);

/// The fence that the operator has chosen.
#[derive(Debug, Clone, Copy)]
pub(super) enum Fence {
    /// The whole fabric prefers the successor's route before the old one is withdrawn.
    AsPath,
    /// `bgp_fence=origin`.
    Origin,
    /// No successor's route can displace one with the ORIGIN IGP. Its leaf then has no route from the
    /// withdrawal until the spine sends the other one.
    Default,
}

impl Fence {
    /// How many pings each client may lose while one node is replaced.
    const fn max_lost_pings(self) -> usize {
        match self {
            Self::AsPath | Self::Origin => 0,
            Self::Default => 2,
        }
    }

    /// Completes a node's flags, for the release in `program`.
    fn configure(self, spec: VipcastSpec, program: &Path) -> VipcastSpec {
        let spec = setups::with_elected_services(spec).program(program.to_owned());
        match self {
            Self::AsPath => spec.flag("bgpASPathFence", FENCE_STEP),
            Self::Origin => spec.env("bgp_fence", "origin"),
            Self::Default => spec,
        }
    }
}

/// Replaces the nodes one at a time, first with the current build and then with the latest release again.
pub(super) fn run(cluster: &mut Cluster, fence: Fence) -> Result<()> {
    run_on(cluster, Layout::THREE_RACKS, fence)
}

pub(super) fn with_ibgp(cluster: &mut Cluster) -> Result<()> {
    let layout = Layout { node_as: NodeAs::PerRack, ..Layout::THREE_RACKS };
    run_on(cluster, layout, Fence::Default)
}

fn run_on(cluster: &mut Cluster, layout: Layout, fence: Fence) -> Result<()> {
    let old_release = release::program()?;
    let mut racks = Racks::start(cluster, layout, |spec| fence.configure(spec, &old_release))?;
    for router in racks.fabric.routers() {
        // On a busy machine, a router that waits for a CPU would lose pings. Real-time scheduling is best effort.
        let _ = router.set_realtime();
    }
    racks.wait_ready(cluster)?;
    let service_clients = setups::elected_services(cluster, &racks.fixture)?;

    for (step, program) in [("upgrade", paths::vipcast()?), ("rollback", old_release)] {
        for node in node_numbers() {
            let label = format!("{step} of n{node}");
            let from = clock::now();
            let spec = racks.fabric.peered(cluster.spec(node, &[])?, node);
            replace_node(cluster, &mut racks, node, fence.configure(spec, &program))?;

            // Heartbeats must work between the two releases.
            racks.wait_ready(cluster).context(label.clone())?;
            for client in std::iter::once(&racks.client).chain(&service_clients) {
                client.expect_loss_within(&label, from, fence.max_lost_pings())?;
            }
        }
    }
    Ok(())
}

/// Stops a node gracefully, starts it with `spec`, and waits until it could take over any address.
fn replace_node(cluster: &mut Cluster, racks: &mut Racks, node: u8, spec: VipcastSpec) -> Result<()> {
    let nodes = &mut racks.fixture.nodes;
    nodes.vipcast(node)?.terminate(TIMEOUT)?;
    nodes.start(&mut cluster.site, node, spec)?;
    nodes.vipcast(node)?.wait_log(&event("placement_active"), TIMEOUT)?;
    wait_candidate(cluster, node)
}

/// Waits until a node is a healthy candidate, and the others have had time to notice.
fn wait_candidate(cluster: &Cluster, number: u8) -> Result<()> {
    let condition = format!("n{number} to be a healthy candidate");
    // If the node turns unhealthy meanwhile, the notice time starts again.
    wait::until(&condition, TIMEOUT, || {
        wait::holds(&condition, NOTICE_TIME, || expect_health(&cluster.api(1)?, number, Health::Healthy).map(drop))
    })
}
