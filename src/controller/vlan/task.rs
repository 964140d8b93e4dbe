//! Keeps the requested VLAN interfaces on every node that has their parent, so that any of them can take over.

use std::collections::BTreeMap;
use std::io;

use tokio::sync::watch;

use crate::base::clock::now;
use crate::controller::effects::{Feature, Problem, RETRY_INTERVAL, Reporter};
use crate::controller::needs::Needs;
use crate::controller::ownership::Ownership;
use crate::host::net::Links;
use crate::host::net::monitor::{Monitor, Subject};
use crate::host::net::vlan::{self, Vlan};

/// Runs until the process exits. The interfaces stay, because an address may outlive a restart. `instance` tells this
/// installation's interfaces from those of another one on the same host.
pub(in crate::controller) async fn run(
    instance: u64,
    mut ownership: Ownership,
    mut links: watch::Receiver<Links>,
    mut reporter: Reporter,
) -> io::Result<()> {
    let mut applied = None;
    let mut retry_at = None;
    let mut monitor = Monitor::default();
    loop {
        let needs = ownership.needs().await;
        let (wanted, present) = locate(&needs, &links.borrow_and_update());
        monitor.watch((!wanted.is_empty()).then_some(Subject::Vlans));

        if applied.as_ref() != Some(&wanted) || retry_at.is_some_and(|at| now() >= at) {
            applied = Some(wanted.clone());
            let errors = tokio::task::spawn_blocking(move || vlan::synchronize(instance, &wanted)).await?;
            retry_at = (!errors.is_empty()).then(|| now() + RETRY_INTERVAL);
            let problem = |(name, error): &(String, _)| {
                let service =
                    needs.vlans.iter().find(|(vlan, _)| *vlan.name() == **name).map(|(_, service)| service.clone());
                Problem { service, text: format!("failed to {error}") }
            };
            reporter.set_problems(Feature::Vlan, errors.iter().map(problem).collect());
        }
        reporter.change(|effects| effects.vlans = present);

        tokio::select! {
            () = ownership.changed(false, retry_at) => {}
            () = monitor.changed() => retry_at = Some(now()),
            Ok(()) = links.changed(), if !needs.vlans.is_empty() => {}
        }
    }
}

/// Returns the requested VLANs whose parent this node has, and the names of those that exist already.
fn locate(needs: &Needs, links: &Links) -> (BTreeMap<String, Vlan>, Vec<String>) {
    let index = |name: &str| links.iter().find(|(_, link)| link.is_named(name)).map(|(index, _)| *index);
    let mut wanted = BTreeMap::new();
    let mut present = Vec::new();
    for (request, _) in &needs.vlans {
        let name = request.name().to_string();
        if index(&name).is_some() {
            present.push(name.clone());
        }
        if let Some(parent) = index(&request.parent) {
            wanted.insert(name, Vlan { parent, tag: request.tag });
        }
    }
    (wanted, present)
}
