//! Keeps the requested VLAN interfaces on every node that has their parent, so that any of them can take over.

use std::collections::BTreeMap;
use std::io;

use super::effects::{Feature, Problem, RETRY_INTERVAL, Reporter};
use super::locator::Locator;
use crate::request::needs::{Needs, VlanNeed};
use vipcast_host::net::monitor::{Monitor, Subject};
use vipcast_host::net::vlan::{self, Vlan};
use vipcast_host::net::{Links, StepError, index_of};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

/// Runs until the process exits. The interfaces stay, because an address may outlive a restart. `instance` tells this
/// installation's interfaces from those of another one on the same host.
pub(crate) async fn run(
    instance: u64,
    mut locator: Locator,
    mut links: publish::Receiver<Links>,
    mut reporter: Reporter,
) -> io::Result<()> {
    // `None` differs from an empty set, so the first pass also removes what an earlier process has left.
    let mut applied = None;
    let mut retry_at = None;
    let mut monitor = Monitor::default();
    loop {
        let needs = locator.needs().await;
        let VlanInterfaces { desired, present } = find_interfaces(&needs, &links.get_and_update());
        monitor.watch(if desired.is_empty() { None } else { Some(Subject::Vlans) });

        if applied.as_ref() != Some(&desired) || retry_at.is_some_and(|at| now() >= at) {
            applied = Some(desired.clone());
            let errors = tokio::task::spawn_blocking(move || vlan::synchronize(instance, &desired)).await?;
            retry_at = if errors.is_empty() { None } else { Some(now() + RETRY_INTERVAL) };
            let problems = errors.iter().map(|(name, error)| problem_of(&needs, name, error));
            reporter.set_problems(Feature::Vlan, problems.collect());
        }
        reporter.update(|effects| effects.vlans = present);

        tokio::select! {
            () = locator.changed(retry_at) => {}
            // Another program may have changed an interface.
            () = monitor.changed() => retry_at = Some(now()),
            Ok(()) = links.changed(), if !needs.vlans.is_empty() => {}
        }
    }
}

/// Attributes the failure of an interface to the oldest Service that requests it.
fn problem_of(needs: &Needs, interface: &str, error: &StepError) -> Problem {
    let request = needs.vlans.iter().find(|need| *need.vlan.name() == *interface);
    Problem { service: request.map(|need| need.service.clone()), text: error.message().prefixed("failed to ") }
}

/// The requested VLAN interfaces on this node.
struct VlanInterfaces {
    /// Those whose parent exists, by name.
    desired: BTreeMap<String, Vlan>,
    /// The names of those that exist already.
    present: Vec<String>,
}

fn find_interfaces(needs: &Needs, links: &Links) -> VlanInterfaces {
    let mut desired = BTreeMap::new();
    let mut present = Vec::new();
    for VlanNeed { vlan: request, .. } in &needs.vlans {
        let name = request.name().to_string();
        if index_of(links, &name).is_some() {
            present.push(name.clone());
        }
        if let Some(parent) = index_of(links, &request.parent) {
            desired.insert(name, Vlan { parent, tag: request.tag });
        }
    }
    VlanInterfaces { desired, present }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::tests::name;
    use crate::request::needs::ServiceRef;
    use crate::request::vlan::Vlan as Request;
    use vipcast_host::net::Link;

    #[test]
    fn a_vlan_is_kept_on_every_node_that_has_its_parent() {
        let need = |(parent, tag): (&str, u16)| VlanNeed {
            vlan: Request { parent: parent.to_owned(), tag },
            service: ServiceRef { name: name("web"), uid: String::new() },
        };
        let needs = Needs { vlans: [("eth1", 10), ("eth1", 20), ("eth9", 30)].map(need).into(), ..Needs::default() };
        let links = (2..).zip(["eth0", "eth1", "eth1.20"].map(|name| Link::new(name, true, &[]))).collect();
        let VlanInterfaces { desired, present } = find_interfaces(&needs, &links);
        assert_eq!(desired, [10, 20].map(|tag| (format!("eth1.{tag}"), Vlan { parent: 3, tag })).into());
        assert_eq!(present, ["eth1.20"]);
    }
}
