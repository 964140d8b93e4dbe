//! Runs the commands of the migration guide against MetalLB's chart, controller and speakers, under traffic.
//!
//! The cluster has no controller manager, so this file starts and stops the programs that the commands ask for.

mod guide;
mod traffic;

use std::net::Ipv4Addr;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use self::guide::Guide;
use self::traffic::{BGP_CLUSTER, Program, Traffic};
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::start_multipath_router;
use crate::lab::{NODE_AS, node_numbers};
use crate::parts::kubelet::Kubelet;
use crate::parts::metallb::{self, Installation};
use crate::parts::router::{BgpPath, Router, RouterKind};
use crate::process::Process;
use crate::support::manifests::account;
use crate::support::metallb::{session_socket, wait_routes};
use crate::wait::{self, TIMEOUT};

/// The API paths of the DaemonSet that the guide creates, and of MetalLB's peers.
const DAEMON_SET: &str = "/apis/apps/v1/namespaces/kube-system/daemonsets/kube-vip-ds";
const PEERS: &str = "/apis/metallb.io/v1beta2/namespaces/metallb-system/bgppeers";
/// The `loadBalancerClass` of MetalLB and of the Services.
const CLASS: &str = "example.com/metallb";
/// Removes MetalLB's admission webhook.
const DELETE_WEBHOOK: &str =
    "kubectl delete --ignore-not-found validatingwebhookconfiguration metallb-webhook-configuration";

/// A pool, and the kind of the advertisement with the same name.
struct Pool {
    name: &'static str,
    range: &'static str,
    advertisement: &'static str,
}

const POOLS: [Pool; 2] = [
    Pool { name: "lan", range: "10.77.0.100-10.77.0.109", advertisement: "L2Advertisement" },
    Pool { name: "routed", range: "10.90.0.1-10.90.0.9", advertisement: "BGPAdvertisement" },
];

/// Text by which [`Guide::run`] finds each command block of the guide.
mod step {
    pub(super) const STOP_CONTROLLER: &str = "stop-controller";
    pub(super) const INSTALL_VIPCAST: &str = "install-vipcast";
    pub(super) const L2_TO_VIPCAST: &str = "l2-to-vipcast";
    pub(super) const BGP_TO_VIPCAST: &str = "bgp-to-vipcast";
    pub(super) const UNINSTALL_METALLB: &str = "remove-metallb";
    pub(super) const RESTORE_SELECTORS: &str = "restore-selectors";

    pub(super) const REINSTALL_METALLB: &str = "install-metallb";
    pub(super) const L2_TO_METALLB: &str = "l2-to-metallb";
    pub(super) const BGP_TO_METALLB: &str = "bgp-to-metallb";
    pub(super) const UNINSTALL_VIPCAST: &str = "remove-vipcast";
    pub(super) const RESTORE_CONTROLLER: &str = "restore-controller";
}

/// Runs the migration and its rollback, and cleans up even if they fail.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let router = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut installation = Installation::without_crds(cluster)?;
    installation.controller_args = vec![format!("--lb-class={CLASS}")];
    installation.speaker_args = vec![format!("--lb-class={CLASS}"), "--ignore-exclude-lb".to_owned()];
    // As on Talos, if the control-plane nodes are the only ones.
    installation.kubectl("label nodes --all node.kubernetes.io/exclude-from-external-load-balancers=")?;
    let mut migration = Migration { guide: Guide::new(cluster)?, installation, router };
    let outcome = migration.migrate_and_roll_back(cluster);
    outcome.and(migration.clean_up())
}

/// The guide, and the cluster and router that it is applied to.
struct Migration {
    guide: Guide,
    installation: Installation,
    router: Rc<Router>,
}

/// MetalLB's running programs.
struct Metallb {
    controller: Process,
    speakers: Vec<Process>,
}

impl Migration {
    /// Installs MetalLB, migrates to vipcast and rolls back. Every command of the guide must have run by then.
    fn migrate_and_roll_back(&mut self, cluster: &mut Cluster) -> Result<()> {
        self.install()?;
        let selectors = self.selectors()?;
        let metallb = self.start_metallb(cluster)?;
        let traffic = Traffic::start(cluster, &self.router)?;
        // The chart's webhook has no server, so it must block edits until the guide has dealt with it.
        let edit_result = self.guide.shell("kubectl -n metallb-system label l2advertisement lan edited=yes");
        ensure!(edit_result.is_err(), "the webhook does not block edits, so the guide's remedy is not tested");

        self.find_flags(cluster, &traffic)?;
        self.expect_config_maps_checked()?;
        self.expect_wrong_namespace_refused()?;
        let vipcasts = self.migrate(cluster, metallb, &traffic)?;
        ensure!(self.selectors()? == selectors, "the selectors were not restored: {:?}", self.selectors()?);
        traffic.measure("renaming the pools", || self.rename_pools(&traffic))?;
        let _metallb = self.roll_back(cluster, &vipcasts, &traffic)?;
        ensure!(self.selectors()? == selectors, "the selectors were not restored: {:?}", self.selectors()?);
        self.guide.expect_all_run()
    }

    /// Installs the chart. Nothing serves its webhook, which is the state after the controller has stopped.
    fn install(&self) -> Result<()> {
        // The webhook is deleted so that the objects can be created. The final upgrade brings it back.
        let native_backend = "--set frrk8s.enabled=false --set speaker.frr.enabled=false";
        self.guide.shell(&format!(
            "helm -n metallb-system install metallb metallb/metallb {native_backend}; {DELETE_WEBHOOK}"
        ))?;
        self.installation.wait_crds_served()?;

        // The peer gets a selector of its own, which the guide must restore.
        let nodes_in_racks = json!([{"matchExpressions": [{"key": "rack", "operator": "Exists"}]}]);
        let peer = json!({
            "myASN": NODE_AS, "peerASN": RouterKind::Bird.asn(), "peerAddress": RouterKind::Bird.address(),
            "nodeSelectors": nodes_in_racks,
        });
        POOLS.iter().try_for_each(|pool| self.advertise(pool, ""))?;
        self.installation.api.apply(&metallb::object("BGPPeer", "router", peer))?;
        self.guide.shell("helm -n metallb-system upgrade metallb metallb/metallb --reuse-values").map(drop)
    }

    /// Starts the controller and the speakers, and waits until the speakers have read their configuration.
    fn start_metallb(&self, cluster: &Cluster) -> Result<Metallb> {
        let controller = self.installation.start_controller()?;
        let speakers = self.installation.start_speakers(cluster)?;
        for speaker in &speakers {
            speaker.log().wait_line(speaker.start_offset(), &["config reloaded"], TIMEOUT * 2)?;
        }
        Ok(Metallb { controller, speakers })
    }

    /// Without the counterparts of MetalLB's flags, `check` must fail for every Service and name them.
    fn find_flags(&mut self, cluster: &Cluster, traffic: &Traffic) -> Result<()> {
        traffic.wait_served_by(cluster, Program::Metallb)?;
        let services = ["default/lan-cluster", "default/lan-local", "default/routed-cluster", "default/routed-local"];
        self.guide.apply_remedy(&services, &format!("--lbClassName {CLASS}"))?;
        self.guide.apply_remedy(&services, "--servicesHonorExcludeLabel=false")
    }

    /// `check` accepts the chart's excluded interfaces, and reports further ones and IPVS without `strictARP`.
    fn expect_config_maps_checked(&mut self) -> Result<()> {
        let output = self.guide.run_check()?;
        ensure!(!output.contains("metallb-excludel2"), "{output}");
        self.guide.shell(
            "kubectl -n metallb-system get configmap metallb-excludel2 -o json | sed s/docker/storage/ | kubectl replace -f -
             kubectl -n kube-system create configmap kube-proxy --from-literal 'config.conf=mode: ipvs'",
        )?;
        let result = self.guide.run_check();
        self.guide.shell(
            "kubectl -n metallb-system get configmap metallb-excludel2 -o json | sed s/storage/docker/ | kubectl replace -f -
             kubectl -n kube-system delete configmap kube-proxy",
        )?;
        let output = result.err().context("check accepts IPVS without strictARP")?.to_string();
        ensure!(output.contains("ipvs.strictARP") && output.contains("^storage.*"), "{output}");
        Ok(())
    }

    fn expect_wrong_namespace_refused(&self) -> Result<()> {
        for args in ["l2advertisements metallb", "l2advertisements back", "bgppeers by-node", "node n1 vipcast"] {
            let output =
                self.guide.shell(&format!("! METALLB_NAMESPACE=default sh metallb-handover.sh {args} 2>&1"))?;
            ensure!(output.contains("set METALLB_NAMESPACE"), "{args}: {output}");
        }
        Ok(())
    }

    /// Renames both pools, and then renames them back, because the Services request them by name.
    fn rename_pools(&self, traffic: &Traffic) -> Result<()> {
        let api = &self.installation.api;
        for (old_suffix, new_suffix) in [("", "-renamed"), ("-renamed", "")] {
            traffic.measure("repointing the advertisements", || {
                POOLS.iter().try_for_each(|pool| self.advertise(pool, new_suffix))
            })?;
            for Pool { name, .. } in POOLS {
                api.delete(&format!("{}/{name}{old_suffix}", metallb::collection("ipaddresspools")))?;
            }
        }
        Ok(())
    }

    /// Creates a pool with a suffix to its name, and points the advertisement to it.
    fn advertise(&self, Pool { name, range, advertisement }: &Pool, suffix: &str) -> Result<()> {
        let api = &self.installation.api;
        let pool = format!("{name}{suffix}");
        api.apply(&metallb::object("IPAddressPool", &pool, json!({"addresses": [range]})))?;
        api.apply(&metallb::object(advertisement, name, json!({"ipAddressPools": [pool]})))
    }

    /// Follows the guide from MetalLB to vipcast, and returns vipcast's processes.
    fn migrate(&mut self, cluster: &Cluster, metallb: Metallb, traffic: &Traffic) -> Result<Vec<Process>> {
        let vipcasts = traffic.measure("starting vipcast", || {
            println!("{}", self.guide.run_check()?);
            self.guide.run(step::STOP_CONTROLLER)?;
            metallb.controller.kill();
            self.guide.run(step::INSTALL_VIPCAST)?;
            self.start_vipcast(cluster)
        })?;

        // The selectors of the handover must not look like a loss.
        self.guide.run_check()?;

        traffic.measure("L2 to vipcast", || {
            self.guide.run(step::L2_TO_VIPCAST)?;
            traffic.wait_served_by(cluster, Program::Vipcast)
        })?;
        traffic.measure("BGP to vipcast", || self.hand_over_sessions(step::BGP_TO_VIPCAST))?;

        let sessions = self.session_sockets()?;
        self.guide.expect_stop_without_repository(step::UNINSTALL_METALLB)?;
        traffic.measure("removing MetalLB", || {
            self.guide.run(step::UNINSTALL_METALLB)?;
            metallb.speakers.iter().try_for_each(|speaker| speaker.terminate(TIMEOUT))?;
            self.guide.run(step::RESTORE_SELECTORS)
        })?;
        ensure!(self.session_sockets()? == sessions, "restoring the selectors reset a session");
        Ok(vipcasts)
    }

    /// Follows the guide back, and returns MetalLB's processes.
    fn roll_back(&mut self, cluster: &Cluster, vipcasts: &[Process], traffic: &Traffic) -> Result<Metallb> {
        let speakers = traffic.measure("starting MetalLB", || {
            self.guide.run(step::REINSTALL_METALLB)?;
            let Metallb { controller, speakers } = self.start_metallb(cluster)?;
            self.guide.run(step::STOP_CONTROLLER)?;
            controller.kill();
            Ok(speakers)
        })?;

        traffic.measure("L2 to MetalLB", || {
            self.guide.run(step::L2_TO_METALLB)?;
            traffic.wait_served_by(cluster, Program::Metallb)
        })?;
        traffic.measure("BGP to MetalLB", || self.hand_over_sessions(step::BGP_TO_METALLB))?;

        traffic.measure("removing vipcast", || {
            self.guide.run(step::UNINSTALL_VIPCAST)?;
            vipcasts.iter().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))?;
            self.guide.run(step::RESTORE_CONTROLLER)?;
            let controller = self.installation.start_controller()?;
            controller.log().wait_line(controller.start_offset(), &["ServiceReconciler", "end reconcile"], TIMEOUT)?;
            Ok(Metallb { controller, speakers })
        })
    }

    /// Runs the DaemonSet that the guide has created, with its service account.
    fn start_vipcast(&self, cluster: &Cluster) -> Result<Vec<Process>> {
        let (code, daemon_set) = self.installation.api.request("GET", DAEMON_SET, None)?;
        ensure!(code == 200, "GET {DAEMON_SET}: {code} {daemon_set}");
        let name_field = daemon_set.pointer("/spec/template/spec/serviceAccountName");
        let name = name_field.and_then(Value::as_str).context("the DaemonSet has no service account")?;

        let mut vipcasts = Vec::new();
        for number in node_numbers() {
            let kubelet = Kubelet::new(cluster.site.node(number)?)?.account(account(cluster, name, number)?);
            vipcasts.push(kubelet.start(&daemon_set)?);
        }
        for vipcast in &vipcasts {
            vipcast.wait_log(&event("placement_active"), TIMEOUT)?;
        }
        Ok(vipcasts)
    }

    /// Runs one [`step`] for each node, and waits for the node's new session.
    fn hand_over_sessions(&mut self, step_text: &str) -> Result<()> {
        for number in node_numbers() {
            let before = session_socket(&self.router, number)?;
            self.guide.run_for_node(step_text, number)?;
            wait::until(&format!("a new session with n{number}"), TIMEOUT, || {
                ensure!(session_socket(&self.router, number)? != before, "the old one is up");
                Ok(())
            })?;
            wait_routes(&self.router, BGP_CLUSTER, &[1, 2, 3])?;
            self.expect_equal_paths(BGP_CLUSTER)?;
        }
        Ok(())
    }

    /// Fails unless all paths to `address` have equal metrics. ECMP would otherwise collapse onto the nodes of one
    /// program.
    fn expect_equal_paths(&self, address: Ipv4Addr) -> Result<()> {
        let paths = self.router.paths(&format!("{address}/32"))?;
        let are_equal = paths.iter().zip(paths.iter().skip(1)).all(|(path, next)| have_equal_metrics(path, next));
        ensure!(!paths.is_empty() && are_equal, "the paths differ: {paths:?}");
        Ok(())
    }

    /// Identifies each node's session with the router.
    fn session_sockets(&self) -> Result<Vec<String>> {
        node_numbers().map(|number| session_socket(&self.router, number)).collect()
    }

    /// The node selectors of the objects that the guide edits.
    fn selectors(&self) -> Result<Vec<Option<Value>>> {
        let api = &self.installation.api;
        let objects = [api.list(&metallb::collection("l2advertisements"))?, api.list(PEERS)?].concat();
        Ok(objects.iter().map(|object| object.pointer("/spec/nodeSelectors").cloned()).collect())
    }

    /// Removes both installations, and restores kube-vip's role, which the guide has replaced and on which other
    /// scenarios rely.
    fn clean_up(&self) -> Result<()> {
        self.guide.shell(
            "helm -n metallb-system uninstall --ignore-not-found metallb
             vipcast manifest rbac --metallbNamespace metallb-system | kubectl delete --ignore-not-found -f -",
        )?;
        self.installation.api.delete(DAEMON_SET)?;
        self.installation.api.grant_kube_vip_role()
    }
}

/// Compares the attributes by which a router selects its best paths.
fn have_equal_metrics(left: &BgpPath, right: &BgpPath) -> bool {
    left.as_path == right.as_path
        && left.origin == right.origin
        && left.med == right.med
        && left.local_pref == right.local_pref
}
