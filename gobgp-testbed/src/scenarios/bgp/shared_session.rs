//! The pods of `manifest services --bgp` on a control-plane node, whose own VIP may need the BGP session.

use std::fs;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, VIP_ADDRESS, register_node, start_multipath_router};
use crate::host::Host;
use crate::lab::{Net, management_address, node_address};
use crate::parts::api::{LEASES, NODES};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::parts::{apiserver, kubeproxy, kubevip, release};
use crate::process::Process;
use crate::site::step;
use crate::support::control::Control;
use crate::support::manifests::{documents, run};
use crate::support::services::observe::wait_nodes;
use crate::support::services::{spec, start_kube_proxy, stop_forwarding};
use crate::wait::{self, TIMEOUT};
use crate::{lan, paths};

const SERVICE_IP: &str = "10.88.0.50";
/// Longer than the interval at which a process for Services looks for a change.
const OBSERVATION: Duration = Duration::from_secs(3);

/// A process for Services with the socket, the port and the choice of nodes of the generated pods.
struct ServicesPod {
    node: Host,
    spec: VipcastSpec,
    /// Stands for `/run/vipcast`.
    directory: PathBuf,
    process: Process,
}

impl ServicesPod {
    fn start(cluster: &Cluster, number: u8, router: &Router) -> Result<Self> {
        let node = cluster.site.node(number)?.clone();
        let directory = node.file("run");
        let spec = spec(cluster, number, &[router])?
            .switch(&generated_switch(&node)?)
            .flag("controlSocket", directory.join("services.sock").display())
            .flag("prometheusHTTPServer", ":2113");
        let process = spec.start_as("services", &node)?;
        Ok(Self { node, spec, directory, process })
    }

    fn start_again(&mut self) -> Result<()> {
        self.process = self.spec.start_as("services", &self.node)?;
        Ok(())
    }

    /// Ends both processes of the node, and starts only this one.
    fn reboot(&mut self, control_plane: &Process) -> Result<()> {
        self.process.kill();
        control_plane.kill();
        fs::remove_dir_all(&self.directory)?;
        self.start_again()
    }

    /// Gives a control-plane process the default socket of this node.
    fn beside(&self, spec: VipcastSpec) -> VipcastSpec {
        spec.flag("controlSocket", self.directory.join("vipcast.sock").display())
    }

    fn control(&self, socket: &str) -> Control {
        let mut control = Control::of(&self.node);
        control.socket = self.directory.join(socket);
        control
    }

    /// Waits until the status has this text. A sound pod is ready and has no findings, and any other has some.
    fn wait_status(&self, text: &str, is_sound: bool) -> Result<()> {
        wait::until(&format!("the status to have {text:?}"), TIMEOUT, || {
            let control = self.control("services.sock");
            let status = control.run(&["status"])?;
            let words = status.out.split_whitespace().collect::<Vec<_>>().join(" ");
            let has_no_findings = words.contains("no findings");
            ensure!(words.contains(text) && has_no_findings == is_sound, "the status is {status:?}");
            if is_sound { control.expect_ready() } else { Ok(()) }
        })
    }
}

/// The argument, without its dashes, that sets `--servicesPreferWorkers` in the generated DaemonSet, which must select all nodes.
fn generated_switch(host: &Host) -> Result<String> {
    let (yaml, _) = run(host, &["manifest", "services", "--bgp", "--bgppeers", "10.77.0.1:65001"])?;
    let daemon_set = documents(&yaml)?.pop().context("no objects")?;
    ensure!(daemon_set.pointer("/spec/template/spec/affinity").is_none(), "the pods avoid some nodes");
    let argument = daemon_set.pointer("/spec/template/spec/containers/0/args/1").and_then(Value::as_str);
    let switch = argument.and_then(|argument| argument.strip_prefix("--"));
    Ok(switch.context("the pod lacks --servicesPreferWorkers")?.to_owned())
}

fn add_node(cluster: &Cluster, number: u8) -> Result<()> {
    register_node(&cluster.api(1)?, &format!("n{number}"), management_address(number).into())
}

/// Creates the Node n1 with kubeadm's labels, and a Service whose backend is the API server of n2.
fn prepare(cluster: &Cluster) -> Result<Service> {
    let api = cluster.api(1)?;
    add_node(cluster, 1)?;
    let labels = json!({
        "node-role.kubernetes.io/control-plane": "",
        "node.kubernetes.io/exclude-from-external-load-balancers": "",
    });
    api.merge(&format!("{NODES}/n1"), &json!({"metadata": {"labels": labels}}))?;
    let port = json!({"name": "http", "protocol": "TCP", "port": apiserver::PORT, "targetPort": apiserver::PORT});
    let web = Service::create(&api, "web", &[(ADDRESSES, SERVICE_IP)], &json!({"ports": [port]}))?;
    web.set_backends(MAIN_SLICE, apiserver::PORT, |_| management_address(2).to_string(), &[ready_on("n2")])?;
    Ok(web)
}

fn expect_session_stays_free(router: &Router) -> Result<()> {
    let expect_none = || -> Result<()> {
        ensure!(router.wait_established(node_address(1), Duration::ZERO).is_err(), "n1 has a session");
        Ok(())
    };
    wait_nodes(router, &VIP_ADDRESS.to_string(), &[])?;
    wait::until("the session to end", TIMEOUT, expect_none)?;
    wait::holds("n1 to have no session", OBSERVATION, expect_none)
}

/// A cluster whose only Node is n1, so that no other route hides a missing one.
struct SingleNode<'a> {
    cluster: &'a Cluster,
    router: Rc<Router>,
    pod: ServicesPod,
    by_arp: VipcastSpec,
    by_bgp: VipcastSpec,
}

impl SingleNode<'_> {
    fn wait_service(&self) -> Result<()> {
        wait_nodes(&self.router, SERVICE_IP, &[1])?;
        let url = format!("https://{SERVICE_IP}:{}/version", apiserver::PORT);
        wait::until("the Service to answer", TIMEOUT, || {
            let answer = self.cluster.site.lab.client.exec("curl", &["-sSk", "--max-time", "3", &url])?;
            ensure!(answer.contains("gitVersion"), "the answer is {answer:?}");
            Ok(())
        })
    }

    fn wait_both(&self) -> Result<()> {
        wait_nodes(&self.router, &VIP_ADDRESS.to_string(), &[1])?;
        wait::until("the VIP to answer", TIMEOUT, || self.cluster.https(VIP_ADDRESS))?;
        self.wait_service()?;
        self.pod.wait_status("Established", true)
    }

    /// Whatever the Services pod does, the VIP keeps its session.
    fn disturb_services(&mut self) -> Result<()> {
        let session = self.router.session_marker(node_address(1))?;
        let control = self.pod.control("services.sock");
        // The output also warns that no other node serves the Service.
        let drain = control.run(&["drain"])?;
        ensure!(drain.out.contains("n1 is drained"), "the drain is incomplete: {drain:?}");
        wait_nodes(&self.router, SERVICE_IP, &[])?;
        control.undrain()?;
        self.wait_both()?;

        self.pod.process.terminate(TIMEOUT)?;
        wait_nodes(&self.router, SERVICE_IP, &[])?;
        self.pod.start_again()?;
        self.wait_both()?;

        // With an election the route has a deadline, which a frozen process does not renew.
        self.pod.process.kill();
        wait_nodes(&self.router, SERVICE_IP, &[])?;
        self.pod.process = self.pod.spec.clone().switch("servicesElection").start_as("services", &self.pod.node)?;
        self.wait_service()?;
        self.pod.process.freeze()?;
        self.router.wait_gone(&format!("{SERVICE_IP}/32"), None, Duration::from_secs(8))?;
        self.cluster.https(VIP_ADDRESS)?;
        self.pod.process.thaw()?;
        self.wait_service()?;
        self.pod.process.terminate(TIMEOUT)?;
        self.pod.start_again()?;
        self.wait_both()?;
        ensure!(self.router.session_marker(node_address(1))? == session, "the VIP's session was reset");
        Ok(())
    }

    /// Starts the BGP VIP after a time in which the Services pod could have taken its session.
    fn start_control_plane_late(&self) -> Result<Process> {
        self.pod.wait_status("reserved for this node's control-plane process", false)?;
        expect_session_stays_free(&self.router)?;
        let control_plane = self.by_bgp.start(&self.pod.node)?;
        self.wait_both()?;
        control_plane.never_logged(&event("bgp_speaker_conflict"))?;
        Ok(control_plane)
    }
}

/// Without workers, the Service is served beside an ARP VIP and beside a BGP VIP, across restarts of either process.
pub(super) fn without_workers(cluster: &mut Cluster) -> Result<()> {
    let router = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let web = prepare(cluster)?;
    let pod = ServicesPod::start(cluster, 1, &router)?;
    let _proxy = start_kube_proxy(cluster, 1)?;
    let node = pod.node.clone();
    wait::until("kube-proxy", TIMEOUT, || kubeproxy::expect_healthy(&node))?;
    let by_arp = pod.beside(cluster.lan_spec(1, Net::Data.device())?.flag("address", lan::vip()));
    // As with kube-vip's manifest, this process shares no directory with the pod.
    let by_bgp = cluster.spec(1, &[&router])?.flag("prometheusHTTPServer", "off");
    let mut single = SingleNode { cluster, router, pod, by_arp, by_bgp };

    step("an ARP VIP", || {
        let control_plane = single.by_arp.start(&node)?;
        single.wait_service()?;
        single.pod.wait_status("Established", true)?;
        control_plane.terminate(TIMEOUT)
    })?;
    let control_plane = single.by_bgp.start(&node)?;
    step("the VIP changes to BGP", || single.wait_both())?;
    step("the Services pod restarts", || single.disturb_services())?;
    let control_plane = step("the control plane restarts", || {
        control_plane.terminate(TIMEOUT)?;
        single.start_control_plane_late()
    })?;
    let control_plane = step("the Services pod starts first", || {
        single.pod.reboot(&control_plane)?;
        single.start_control_plane_late()
    })?;
    step("a worker joins", || {
        add_node(single.cluster, 2)?;
        single.pod.process.terminate(TIMEOUT)?;
        single.pod.start_again()?;
        single.wait_both()
    })?;
    step("the VIP changes to ARP", || {
        control_plane.terminate(TIMEOUT)?;
        wait_nodes(&single.router, SERVICE_IP, &[])?;
        let _control_plane = single.by_arp.start(&node)?;
        single.wait_service()
    })?;
    stop_forwarding(cluster)?;
    web.delete()
}

/// The pod of a control-plane node is ready and idle while a worker or the control-plane process serves.
pub(super) fn idle(cluster: &mut Cluster) -> Result<()> {
    let router = start_multipath_router(&mut cluster.site, RouterKind::Frr)?;
    let web = prepare(cluster)?;
    add_node(cluster, 2)?;
    let pod = ServicesPod::start(cluster, 1, &router)?;
    let on_worker = ServicesPod::start(cluster, 2, &router)?;

    step("a worker", || {
        pod.wait_status("idle, because the cluster has workers", true)?;
        wait_nodes(&router, SERVICE_IP, &[2])?;
        expect_session_stays_free(&router)?;
        pod.control("services.sock").drain()?;
        pod.control("services.sock").undrain()?;
        pod.process.never_logged(&event("session_state"))
    })?;
    let by_bgp = cluster.spec(1, &[&router])?;
    step("one process for the VIP and the Services", || {
        let control_plane = by_bgp.clone().switch("services").start(&pod.node)?;
        wait_nodes(&router, SERVICE_IP, &[1, 2])?;
        on_worker.process.terminate(TIMEOUT)?;
        cluster.api(1)?.delete(&format!("{NODES}/n2"))?;
        pod.wait_status("idle, because the control-plane process", true)?;
        control_plane.terminate(TIMEOUT)
    })?;
    step("no worker", || {
        let _control_plane = by_bgp.start(&pod.node)?;
        wait_nodes(&router, &VIP_ADDRESS.to_string(), &[1])?;
        wait_nodes(&router, SERVICE_IP, &[1])?;
        pod.wait_status("Established", true)
    })?;
    web.delete()
}

/// The latest release and kube-vip take no routes. The pod leaves them the session, also after a reboot.
pub(super) fn beside_others(cluster: &mut Cluster) -> Result<()> {
    let router = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let web = prepare(cluster)?;
    let vip = VIP_ADDRESS.to_string();
    let mut pod = ServicesPod::start(cluster, 1, &router)?;
    let node = pod.node.clone();
    let released = cluster.spec(1, &[&router])?.program(release::program()?);

    step("the latest release starts later", || {
        wait_nodes(&router, SERVICE_IP, &[1])?;
        let control_plane = released.start(&node)?;
        wait_nodes(&router, &vip, &[1])?;
        pod.wait_status("upgrade it", false)?;
        pod.reboot(&control_plane)?;
        pod.wait_status("upgrade it", false)?;
        expect_session_stays_free(&router)?;
        pod.process.terminate(TIMEOUT)
    })?;
    step("kube-vip", || {
        cluster.delete_all(LEASES)?;
        let environment = kubevip::bgp_environment(cluster, 1, &router)?;
        let kube_vip = kubevip::start(&node, &paths::cached("kube-vip")?, environment)?;
        wait_nodes(&router, &vip, &[1])?;
        pod.start_again()?;
        pod.wait_status("kube-vip cannot share its session", false)?;
        pod.reboot(&kube_vip)?;
        pod.wait_status("kube-vip cannot share its session", false)?;
        expect_session_stays_free(&router)
    })?;
    web.delete()
}
