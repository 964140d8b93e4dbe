//! Records how MetalLB responds to a seeded sequence of edits, and expects the same responses from vipcast.
//!
//! After each edit, a [`Snapshot`] captures the assigned addresses, the ARP answers and the routes. MetalLB does not
//! report when it has processed an edit, so the [`Recorder`] follows each with a change whose effect it can wait for.

mod edits;
mod objects;
mod snapshot;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use self::edits::{Edit, Generator, Intent, NAMESPACES, Write, interface_edits};
use self::objects::{endpoint_slice, service_from_pool};
use self::snapshot::{Observers, Snapshot};
use crate::cluster::Cluster;
use crate::lab::node_numbers;
use crate::parts::api::{Api, object_path};
use crate::parts::metallb::{self, Crds, Installation};
use crate::paths;
use crate::wait::{self, TIMEOUT};

/// Used unless `TESTBED_SEEDS` is set.
const DEFAULT_SEEDS: &str = "1";
const EDITS_PER_SEED: usize = 30;
/// The name of the marker: a pool and a Service that are rewritten after each edit. Their route shows that MetalLB has
/// processed the edit.
const MARKER: &str = "marker";
/// The first two octets of the marker's addresses, which no other pool has.
const MARKER_NETWORK: &str = "10.91";
/// How long addresses that must stay are watched after an edit.
const OBSERVATION: Duration = Duration::from_millis(700);

/// The edits of one seed, in order.
struct Recording {
    seed: u64,
    steps: Vec<Step>,
}

/// An edit, and the result that it must have with vipcast.
struct Step {
    edit: Edit,
    expected: Expected,
}

/// The result that an edit must have with vipcast.
enum Expected {
    /// The state in which MetalLB settled.
    Same(Snapshot),
    /// A deliberate difference: MetalLB renumbered or cleared a live Service, but these addresses must stay.
    Unchanged(Snapshot),
}

/// Compares the two programs, and removes the generated objects even if that fails.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Metallb)?;
    let observers = Observers::start(cluster)?;
    let outcome = compare(cluster, &mut installation, &observers);
    outcome.and(delete_generated_objects(&installation.api))
}

/// Records each seed against MetalLB, then replays the recordings against vipcast. The two never run at the same time.
fn compare(cluster: &mut Cluster, installation: &mut Installation, observers: &Observers) -> Result<()> {
    let api = installation.api.clone();
    let seeds = paths::seeds().unwrap_or_else(|| DEFAULT_SEEDS.to_owned());

    let mut recordings = Vec::new();
    let controller = installation.start_controller()?;
    let speakers = installation.start_speakers(cluster)?;
    let mut recorder = Recorder { api: &api, observers, marker_version: 0 };
    for seed in seeds.split(',') {
        let seed = seed.parse().with_context(|| format!("TESTBED_SEEDS={seeds} must be comma-separated numbers"))?;
        let steps = recorder.record(seed).with_context(|| format!("MetalLB, seed {seed}"))?;
        recordings.push(Recording { seed, steps });
    }
    drop(controller);
    drop(speakers);
    delete_generated_objects(&api)?;

    for number in node_numbers() {
        let spec = installation.spec(cluster, number)?;
        cluster.site.vipcast(number, &spec)?;
    }
    for Recording { seed, steps } in recordings {
        for (index, step) in steps.iter().enumerate() {
            println!("    vipcast, seed {seed}, step {index}: {}", step.edit.summary);
            replay(&api, observers, step)
                .with_context(|| format!("seed {seed}, step {index}: {}", step.edit.summary))?;
        }
    }
    Ok(())
}

/// Performs a recorded edit, and checks the result against the recording.
fn replay(api: &Api, observers: &Observers, step: &Step) -> Result<()> {
    perform_edit(api, observers, &step.edit)?;
    match &step.expected {
        // Twice in a row, because the state may equal the expected one before vipcast has reacted.
        Expected::Same(expected) => wait::until("MetalLB's result", TIMEOUT, || {
            observers.snapshot()?.expect_equivalent(expected)?;
            observers.snapshot()?.expect_equivalent(expected)
        }),
        Expected::Unchanged(before) => wait::holds("the addresses", OBSERVATION, || {
            let renumbered = observers.snapshot()?.renumbered_since(before);
            ensure!(renumbered.is_empty(), "vipcast renumbered {renumbered:?}");
            Ok(())
        }),
    }
}

fn perform_edit(api: &Api, observers: &Observers, edit: &Edit) -> Result<()> {
    edit.writes.iter().try_for_each(|write| match write {
        Write::Apply(object) => api.apply(object),
        Write::Delete(object) => api.delete(&object_path(object)?),
        Write::StrictArp(is_strict) => observers.bare.set_strict_arp(*is_strict),
    })
}

/// Deletes the Services and the configuration. Only generated Services and EndpointSlices have the label `tier`.
fn delete_generated_objects(api: &Api) -> Result<()> {
    for namespace in NAMESPACES {
        api.delete(&format!("/api/v1/namespaces/{namespace}/services?labelSelector=tier"))?;
        api.delete(&format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?labelSelector=tier"))?;
    }
    for resource in
        ["ipaddresspools", "l2advertisements", "bgpadvertisements", "servicel2statuses", "servicebgpstatuses"]
    {
        api.delete(&metallb::collection(resource))?;
    }
    Ok(())
}

/// Runs edits against MetalLB.
struct Recorder<'a> {
    api: &'a Api,
    observers: &'a Observers,
    /// How often the marker has been rewritten. The count gives it a new address and community each time.
    marker_version: u16,
}

impl Recorder<'_> {
    /// Generates the edits of a seed, and notes the state in which MetalLB settles after each.
    fn record(&mut self, seed: u64) -> Result<Vec<Step>> {
        let mut generator = Generator::new(seed);
        let mut steps = Vec::new();
        let mut state = Snapshot::default();
        for index in 0..=EDITS_PER_SEED {
            let edit = match index {
                0 => generator.first(),
                EDITS_PER_SEED => generator.last(),
                _ => generator.next(&state.pending()),
            };
            let before = state;
            state = self.perform_and_settle(&edit, &generator)?;

            let kept_services = kept_by_vipcast(&edit, &before, &state);
            if kept_services.is_empty() {
                steps.push(Step { edit, expected: Expected::Same(state.clone()) });
                continue;
            }

            // Without these Services, both programs are in the same state again.
            println!("      deliberate difference: only MetalLB renumbers {kept_services:?}");
            steps.push(Step { edit, expected: Expected::Unchanged(before) });
            let edit = generator.delete_services(&kept_services);
            state = self.perform_and_settle(&edit, &generator)?;
            steps.push(Step { edit, expected: Expected::Same(state.clone()) });
        }
        for edit in interface_edits() {
            let expected = Expected::Same(self.perform_and_settle(&edit, &generator)?);
            steps.push(Step { edit, expected });
        }
        Ok(steps)
    }

    /// Performs an edit, and returns the state once MetalLB has processed it and two snapshots agree.
    fn perform_and_settle(&mut self, edit: &Edit, generator: &Generator) -> Result<Snapshot> {
        println!("    MetalLB: {}", edit.summary);
        perform_edit(self.api, self.observers, edit)?;
        self.advertise_new_marker(&generator.included_nodes())?;

        let mut latest = self.observers.snapshot()?;
        let state = wait::until("MetalLB to settle", TIMEOUT, || {
            let snapshot = self.observers.snapshot()?;
            let previous = std::mem::replace(&mut latest, snapshot);
            ensure!(previous == latest, "it changed from {previous} to {latest}");
            latest.expect_single_owners()?;
            Ok(previous)
        })?;
        println!("      {state}");
        Ok(state)
    }

    /// Gives the marker a new address and community, and waits for its routes from `nodes`. By then, the controller and
    /// the speakers have read everything that was written before.
    fn advertise_new_marker(&mut self, nodes: &[u8]) -> Result<()> {
        self.marker_version += 1;
        let [high, low] = self.marker_version.to_be_bytes();
        let prefix = format!("{MARKER_NETWORK}.{high}.{low}/32");
        let community = format!("1:{}", self.marker_version);
        let advertisement = json!({"ipAddressPools": [MARKER], "communities": [community]});
        let objects: [Value; 4] = [
            metallb::object("IPAddressPool", MARKER, json!({"addresses": [prefix], "autoAssign": false})),
            metallb::object("BGPAdvertisement", MARKER, advertisement),
            service_from_pool(MARKER, MARKER),
            endpoint_slice("default", MARKER, &[1]),
        ];
        objects.iter().try_for_each(|object| self.api.apply(object))?;

        wait::until("MetalLB to advertise the marker", TIMEOUT * 2, || {
            let paths = self.observers.external.paths(&prefix)?;
            let marker_paths = paths.iter().filter(|path| path.communities.contains(&community));
            ensure!(marker_paths.count() == nodes.len(), "the router has {paths:?}");
            Ok(())
        })
    }
}

/// The live Services that MetalLB has renumbered or cleared, but whose addresses vipcast keeps; see
/// docs/configure/pools.md.
fn kept_by_vipcast(edit: &Edit, before: &Snapshot, after: &Snapshot) -> BTreeSet<String> {
    let mut renumbered = after.renumbered_since(before);
    match edit.intent {
        // vipcast keeps an address that its pool no longer admits.
        Intent::Admission => {}
        // It also keeps the old address of a Service whose new request cannot be met.
        Intent::Request => renumbered.retain(|service| after.pending().contains(service)),
        // Any other renumbering must happen with vipcast too.
        Intent::Other => renumbered.clear(),
    }
    renumbered
}
