//! Tests that rendering the changes gives the same output as rendering everything.

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::reconcile::ServiceCache;
use crate::reconcile::tests::{config, host, name, numbered_services, object, services};
use crate::request::Readiness;
use vipcast_base::annotations::{ADDRESSES, NODE_SELECTOR};
use vipcast_base::inventory::NodeInfo;
use vipcast_base::time::Instant;
use vipcast_base::vip::FenceAttributes;
use vipcast_ownership_core::liveness::AnnounceMode;
use vipcast_ownership_core::placement::agent::AgentSettings;
use vipcast_ownership_core::placement::plan::Phase;
use vipcast_ownership_core::placement::storage::StorageLimits;
use vipcast_ownership_core::session::Fences;
use vipcast_settings::Election;

const PLAN: RenderMode = RenderMode::Plan { is_known: true, has_lease_follower: false };

struct Inputs {
    tables: InputTables,
    context: Context,
    inventory: Inventory,
    agent: Agent,
}

impl Inputs {
    fn new(mode: RenderMode) -> Self {
        let agent = Agent::new(AgentSettings {
            lease: config(Election::One).lease.unwrap(),
            node: "n1".to_owned(),
            instance: String::new(),
            strategy: None,
            fences: Fences::default(),
            announce_mode: AnnounceMode::Arp,
            has_holdover: false,
            limits: StorageLimits::DEFAULT,
        });
        let context = Context { mode, profile: Some(Profile::default()), healthier: Vec::new() };
        Self { tables: InputTables::default(), context, inventory: Inventory::default(), agent }
    }

    fn render(&self, output: &mut Output) -> usize {
        let pass = RenderPass {
            tables: self.tables.clone(),
            context: self.context.clone(),
            inventory: &self.inventory,
            agent: &self.agent,
            coordinator: Nodes::Holder(self.agent.settings().lease.lease()),
            is_placed: &|nodes| nodes.lease().is_some(),
        };
        pass.render(output)
    }

    /// Changes the input that `kind` selects. `key` selects the Service or address, and `value` its new state.
    fn change(&mut self, cache: &mut ServiceCache, kind: u8, key: u8, value: u8) {
        let service = format!("web-{key}");
        let address = IpAddr::from([10, 0, 0, key]);
        let node = format!("n{}", value % 2 + 1);
        let is_present = value > 1;
        match kind {
            0..=3 => {
                let mut web = object(&service, 0, key, key.into(), if value == 0 { "Local" } else { "Cluster" });
                web.annotations.insert(ADDRESSES.to_owned(), format!("{address},10.0.0.{}", value + 1));
                web.annotations.extend((kind == 0).then(|| (NODE_SELECTOR.to_owned(), "rack=a".to_owned())));
                cache.apply(&web);
            }
            4 => cache.remove(&name(&service)),
            5..=7 => {
                let mut readiness = Readiness::default();
                readiness.add_endpoint(Some(&node), is_present, false);
                cache.apply_endpoints(name(&service), "slice".to_owned(), Some(readiness));
            }
            8 | 9 => {
                self.tables.entries.put(address, is_present.then(|| entry(&node, value)));
            }
            10 | 11 => {
                self.tables.duties.put(address, is_present.then(|| duty(value)));
            }
            12 => {
                self.tables.unserved.put(name(&service), is_present.then(|| Message::plain("no node")));
            }
            13 => {
                let labels = [("rack".to_owned(), if is_present { "a" } else { "b" }.to_owned())].into();
                self.inventory.insert(node, NodeInfo { labels, is_ready: key > 2, ..NodeInfo::default() });
            }
            _ if self.context.mode == RenderMode::Ecmp => {
                self.context.healthier = Vec::from_iter(is_present.then(|| ("n2".into(), Profile::default())));
            }
            _ if key == 1 => self.context.mode = RenderMode::Leases,
            _ => self.context.mode = RenderMode::Plan { is_known: is_present, has_lease_follower: key == 2 },
        }
        self.tables.reconciled = cache.reconcile(&host());
    }
}

fn entry(owner: &str, value: u8) -> Entry {
    let phase = if value == 2 { Phase::Releasing { since: 1 } } else { Phase::Settled };
    Entry { owner: owner.into(), term: value.into(), fence: FenceAttributes::BEST, needs_probe: value == 3, phase }
}

fn duty(value: u8) -> Duty {
    let tenure = if value == 2 { Tenure::Ending } else { Tenure::Settled };
    Duty {
        term: value.into(),
        fence: FenceAttributes::BEST,
        tenure,
        limit: None,
        since: Instant::from_boot(Duration::ZERO),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn each_step_agrees_with_a_full_rendering(
        is_elected in any::<bool>(),
        steps in prop::collection::vec((0..15_u8, 1..=4_u8, 0..6_u8), 70),
    ) {
        let mut cache = services(if is_elected { Election::Each } else { Election::None }, &[], &[]);
        let mut inputs = Inputs::new(if is_elected { PLAN } else { RenderMode::Ecmp });
        let mut output = Output::default();
        for (kind, key, value) in steps {
            inputs.change(&mut cache, kind, key, value);
            inputs.render(&mut output);
            let mut expected = Output::default();
            inputs.render(&mut expected);
            prop_assert_eq!(&output.desired, &expected.desired);
            prop_assert_eq!(&output.placements, &expected.placements);
            prop_assert_eq!(&output.roles, &expected.roles);
        }
    }
}

#[test]
fn a_change_renders_only_its_address_and_its_service() {
    let address = IpAddr::from([10, 1, 0, 7]);
    for mode in [RenderMode::Ecmp, PLAN] {
        let mut inputs = Inputs::new(mode);
        inputs.tables.reconciled = numbered_services(1000);
        inputs.inventory.insert("n2".to_owned(), NodeInfo::default());
        let mut output = Output::default();
        assert_eq!(inputs.render(&mut output), 2000);
        assert_eq!(inputs.render(&mut output), 0);

        inputs.inventory.insert("n2".to_owned(), NodeInfo { is_ready: true, ..NodeInfo::default() });
        assert_eq!(inputs.render(&mut output), 0);
        inputs.tables.entries.insert(address, entry("n2", 4));
        assert_eq!(inputs.render(&mut output), 2);
        inputs.tables.reconciled.desired.claims.remove(&Vip::new(address));
        assert_eq!(inputs.render(&mut output), 2);
    }
}

#[test]
fn a_node_that_yields_only_for_the_exclusion_label_is_not_called_unhealthy() {
    use vipcast_ownership_core::placement::report::Impairment::{Excluded, NoProxy};
    let reason = |impairment| {
        let mut inputs = Inputs::new(RenderMode::Ecmp);
        let mut cache = services(Election::None, &[object("web", 1, 1, 80, "Cluster")], &[("web", &["n1"])]);
        inputs.tables.reconciled = cache.reconcile(&host());
        inputs.context.profile = Some(Profile { impairments: [impairment].into(), ..Profile::default() });
        inputs.context.healthier = vec![("n2".into(), Profile::default())];
        let mut output = Output::default();
        inputs.render(&mut output);
        output.desired.verdicts.get(&name("web")).unwrap().unserved_reason.as_ref().unwrap().to_string()
    };
    assert!(reason(Excluded).starts_with("this node has the label node.kubernetes.io/exclude-from-external-load-"));
    assert_eq!(reason(NoProxy), "this node is unhealthy and n2 is not");
}
