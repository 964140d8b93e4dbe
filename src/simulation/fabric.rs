//! The routers' choice among the routes to one address (RFC 4271 §9.1.2.2). They all apply an update at once.

use std::cmp::Reverse;

use super::defect::Defect;
use super::host::Route;
use super::scenario::{Fabric, RACKS, Topology};
use vipcast_base::vip::Preference;
use vipcast_wire::bgp::Origin;

/// The ASes that a route from another rack has passed in addition: that rack's leaf and the spine.
const DETOUR: u8 = 2;
const DEFAULT_LOCAL_PREF: u32 = 100;

/// A route as one router has it.
#[derive(Clone, Copy)]
struct Path {
    node: usize,
    neighbor_as: u32,
    preference: Preference,
}

/// The nodes to which the routers forward. The first is the choice of the clients' router, which is the spine if there
/// is one. Those of the leaves follow.
pub(super) fn next_hops(topology: &Topology, routes: &[(usize, Route)]) -> Vec<usize> {
    let paths = routes.iter().map(|(node, route)| import(topology, *node, route));
    if topology.fabric != Fabric::LeafSpine {
        return Vec::from_iter(best(paths).map(|path| path.node));
    }

    let paths_in = |rack| paths.clone().filter(move |path| path.node % RACKS == rack);
    let exported = (0..RACKS).filter_map(|rack| best(paths_in(rack))).map(|path| export(topology, path));
    let Some(at_spine) = best(exported) else { return Vec::new() };
    let at_leaves = (0..RACKS).filter_map(|rack| best(paths_in(rack).chain([at_spine])));
    [at_spine].into_iter().chain(at_leaves).map(|path| path.node).collect()
}

/// A node's route at its own router.
fn import(topology: &Topology, node: usize, route: &Route) -> Path {
    let mut preference = route.preference;
    if topology.fabric == Fabric::Ibgp {
        preference.prepend = 0;
    } else {
        preference.local_pref = None;
    }
    match topology.defect {
        Some(Defect::NoMedFence) => preference = Preference { med: None, local_pref: None, ..preference },
        Some(Defect::NoOriginFence) => preference.origin = Origin::Igp,
        Some(Defect::NoPathFence) if !route.is_standby() => preference.prepend = 0,
        Some(Defect::ShortStandbyPath) if route.is_standby() => preference.prepend = 0,
        _ => {}
    }
    Path { node, neighbor_as: topology.node_as(node), preference }
}

/// A leaf's route outside its rack, which MED does not reach.
fn export(topology: &Topology, path: Path) -> Path {
    let preference = Preference { med: None, prepend: path.preference.prepend + DETOUR, ..path.preference };
    Path { neighbor_as: topology.router_as(path.node), preference, ..path }
}

fn best(paths: impl Iterator<Item = Path> + Clone) -> Option<Path> {
    let best_rank = paths.clone().map(Path::rank).min()?;
    let tied = paths.filter(|path| path.rank() == best_rank);
    let remaining = tied.clone().filter(|path| !tied.clone().any(|other| other.beats_by_med(path)));
    // The lowest router ID decides, as in BIRD.
    remaining.min_by_key(|path| path.node)
}

impl Path {
    fn rank(self) -> (Reverse<u32>, u8, Origin) {
        let Preference { local_pref, prepend, origin, .. } = self.preference;
        (Reverse(local_pref.unwrap_or(DEFAULT_LOCAL_PREF)), prepend, origin)
    }

    /// A missing MED is the lowest.
    fn beats_by_med(&self, other: &Self) -> bool {
        self.neighbor_as == other.neighbor_as && self.preference.med < other.preference.med
    }
}

/// The next hop of each router that does not forward to `leader`, although "Coverage" in docs/design/bgp.md says that
/// it must.
pub(super) fn wrong_hops(
    topology: &Topology,
    routes: &[(usize, Route)],
    next_hops: &[usize],
    leader: usize,
) -> Vec<usize> {
    let route_of = |node| routes.iter().find(|(from, _)| *from == node).map(|(_, route)| route);
    let Some(newest) = route_of(leader).filter(|route| !route.is_standby()) else { return Vec::new() };
    let other_hops = next_hops.iter().copied().enumerate().filter(|(_, node)| *node != leader);
    let fenced_hops = other_hops.filter(|&(router, node)| {
        let compares_med = topology.fabric != Fabric::LeafSpine && topology.node_as(node) == topology.node_as(leader);
        if route_of(node).is_some_and(Route::is_standby) {
            true
        } else if topology.runs_kube_vip(node) {
            topology.fabric == Fabric::Ibgp
        } else if topology.runs_kube_vip(leader) {
            compares_med && topology.fabric != Fabric::Ibgp
        } else {
            // A leader with the best attributes may have exhausted the margin. ORIGIN does not reach the failed rack.
            let Preference { med, prepend, origin, .. } = newest.preference;
            (compares_med && med > Some(0)) || prepend > 0 || (router == 0 && origin != Origin::Igp)
        }
    });
    fenced_hops.map(|(_, node)| node).collect()
}
