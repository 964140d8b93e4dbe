//! The manual's examples for everyday tasks, on a dual-stack kubeadm cluster. Only addresses and placeholders change.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, bail, ensure};

use super::SECOND_NODE;
use super::guides::{self, SERVICES_ROLLOUT, UNINSTALL, UPGRADE};
use super::machines::blocks;
use super::procedures::{CHANGES, with_stand_in};
use crate::host::Host;
use crate::lab::{Net, node_address};
use crate::lan;
use crate::parts::dhcp;
use crate::parts::kubeadm::{Kubeadm, Stack};
use crate::parts::node::BUSYBOX;
use crate::parts::readme::{FIRST_POOL_HOST, ROUTER, manifest_command};
use crate::parts::router::{Router, RouterConfig};
use crate::site::{Site, step};
use crate::wait::{self, TIMEOUT};

const SERVICES: &str = "docs/configure/services.md";
const POOLS: &str = "docs/configure/pools.md#configmap-pools";
const METALLB: &str = "docs/configure/pools.md#metallbs-objects";
const TROUBLESHOOTING: &str = "docs/troubleshooting.md";
/// The host number of the address that the manual requests.
const FIXED_HOST: u8 = 210;
/// The host number of the address outside the range that the manual allows.
const ALLOWED_HOST: u8 = 250;
/// The host number of `web.example.com`.
const NAMED_HOST: u8 = 215;
/// The host number of the DHCP server's only address.
const LEASED_HOST: u8 = 150;
const HTTP_PORT: u16 = 80;

/// The cluster on which the examples run, and a client behind its gateway.
struct Examples {
    cluster: Kubeadm,
    client: Host,
    gateway: Host,
}

pub(crate) fn run(site: &mut Site) -> Result<()> {
    let router = site.router(ROUTER, RouterConfig::new(ROUTER))?;
    let vip = lan::vip();
    let cluster = Kubeadm::start(site, Stack::Dual, vip, &manifest_command(&["pod", "--arp"], vip)?)?;
    for node in cluster.nodes() {
        node.run(&format!("echo {} web.example.com >>/etc/hosts", lan_address(NAMED_HOST)))?;
    }
    let examples = Examples { cluster, client: site.lab.client.clone(), gateway: site.router_host(ROUTER)? };

    step("a first Service", || examples.expose_first_service())?;
    step("troubleshooting", || examples.troubleshoot())?;
    step("node selection", || examples.select_nodes())?;
    step("requested addresses", || examples.request_addresses())?;
    step("the client's address", || examples.keep_client_address())?;
    step("dual stack and sharing", || examples.add_services())?;
    step("strict mode", || examples.confine_to_pool())?;

    // The web pod stays on the worker, so each new DaemonSet must tolerate this to serve the policy `Local`.
    examples.cluster.kubectl("taint node n2 dedicated=web:NoSchedule")?;
    step("a change of the election", || examples.change_election())?;
    step("uninstalling, and the way back", || examples.uninstall_and_undo())?;
    step("MetalLB's objects", || examples.use_metallb_objects(&router))
}

fn lan_address(host: u8) -> IpAddr {
    Net::Data.v4(host).into()
}

impl Examples {
    fn expose_first_service(&self) -> Result<()> {
        self.follow(guides::LAN, "Services")?;
        self.cluster.wait(SERVICES_ROLLOUT)?;
        let expose = blocks(guides::LAN, "A first Service", "sh")?.concat();
        // The nodes reach no registry, and nobody would interrupt the watch.
        let web_server = format!("{BUSYBOX} -- /busybox httpd -f -v -h /etc");
        self.shell(&expose.replace("nginx", &web_server).replace("--watch", ""))?;
        self.cluster.wait("rollout status deployment web")?;
        self.expect_web_at(lan_address(FIRST_POOL_HOST))?;
        println!("{}", self.cluster.kubectl("get service web")?);
        self.cluster.apply(&blocks(SERVICES, "# ", "yaml")?.concat())
    }

    fn troubleshoot(&self) -> Result<()> {
        let pod = self.shell("kubectl -n kube-system get pods -o name | grep -o -m 1 'vipcast-services.*'")?;
        let node_port = self.cluster.kubectl("get service web -o 'jsonpath={.spec.ports[0].nodePort}'")?;
        let url = format!("{}:{node_port}/hostname", node_address(SECOND_NODE));
        for (section, expected) in [
            ("First checks", "default/web"),
            ("The pod does not start", "Desired Number of Nodes Scheduled: 2"),
            ("Announced, but", "\nweb-"),
        ] {
            let blocks = blocks(TROUBLESHOOTING, section, "sh")?;
            let commands = blocks.first().with_context(|| format!("{section:?} has no commands"))?;
            let commands = commands.replace("POD", pod.trim()).replace("NAME", "web");
            let output = self.shell(&commands.replace("OWNER-ADDRESS:NODEPORT/", &url))?;
            ensure!(output.contains(expected), "{section:?} does not print {expected:?}: {output}");
        }
        Ok(())
    }

    /// The address follows the label to each node, and then leaves a node that is drained.
    fn select_nodes(&self) -> Result<()> {
        self.cluster.kubectl("label node n1 rack=a")?;
        self.follow(SERVICES, "Node selection")?;
        self.follow(SERVICES, "Flushing conntrack")?;
        self.expect_owner("n1")?;
        self.shell("kubectl label node n2 rack=a; kubectl label node n1 rack-")?;
        self.expect_owner("n2")?;
        guides::undo(&self.cluster.control_plane, SERVICES, "Node selection")?;

        let [annotate, drain] = &blocks(SERVICES, "Open connections", "sh")?[..] else { bail!("expected two blocks") };
        self.shell(annotate)?;
        self.cluster.worker.run(drain)?;
        self.expect_owner("n1")?;
        self.cluster.worker.run("vipcast undrain").map(drop)
    }

    fn request_addresses(&self) -> Result<()> {
        self.follow(SERVICES, "DNS names")?;
        self.expect_web_at(lan_address(NAMED_HOST))?;

        let _server = dhcp::Server::start(dhcp::Kind::Dnsmasq, &self.gateway, (LEASED_HOST, LEASED_HOST))?;
        self.follow("docs/configure/pools.md", "DHCP")?;
        self.expect_web_at(lan_address(LEASED_HOST))?;

        self.follow(SERVICES, "Requesting a fixed address")?;
        self.expect_web_at(lan_address(FIXED_HOST))
    }

    fn keep_client_address(&self) -> Result<()> {
        let addresses = self.client.addresses(Net::Client.device())?;
        let client = addresses.iter().find(|address| address.is_ipv4()).context("the client has no address")?;
        let find_client = format!("kubectl logs deployment/web | grep -Fw {client}");
        self.shell(&format!("! {find_client}"))?;

        self.follow(SERVICES, "Keeping the client's address")?;
        wait::until("the access log to show the client", TIMEOUT, || {
            self.request(lan_address(FIXED_HOST), HTTP_PORT)?;
            self.shell(&find_client).map(drop)
        })
    }

    fn add_services(&self) -> Result<()> {
        self.follow(POOLS, "Extending a pool")?;
        // The upgrade's options now have the old range, which it must not restore.
        guides::expect_stop(&self.cluster.control_plane, UPGRADE, "Generated Services", "range-global")?;

        self.cluster.apply(&blocks(SERVICES, "Dual-stack", "yaml")?.concat())?;
        let addresses = [lan_address(FIRST_POOL_HOST), Net::Data.v6(FIRST_POOL_HOST).into()];
        self.expect_service("web-dual", &addresses, HTTP_PORT)?;

        self.cluster.apply(&blocks(SERVICES, "Sharing", "yaml")?.concat())?;
        self.expect_service("web-alt", &[lan_address(FIXED_HOST)], 8080)?;
        self.expect_web_at(lan_address(FIXED_HOST))?;
        self.cluster.wait("delete services web-dual web-alt")
    }

    fn confine_to_pool(&self) -> Result<()> {
        let outside = lan_address(ALLOWED_HOST);
        let expose = "expose deployment web --name outside --port 80 --type LoadBalancer";
        self.cluster.kubectl(&format!("{expose} --load-balancer-ip {outside}"))?;
        wait::until("a refusal", TIMEOUT, || self.cluster.kubectl("describe service outside | grep Refused"))?;
        self.expect_service("outside", &[], HTTP_PORT)?;
        self.follow(POOLS, "Strict mode")?;
        self.expect_service("outside", &[outside], HTTP_PORT)?;
        self.cluster.wait("delete service outside")
    }

    /// `maxUnavailable` must be 1 again, whether the rollout fails or succeeds.
    fn change_election(&self) -> Result<()> {
        const FAILED_ROLLOUT: &str = r#"[ "$3" != rollout ] && exec "$real" "$@""#;
        let install = manifest_command(&["services"], lan::vip())?;
        let (generate, _apply) = install.split_once('|').context("the install command has no pipe")?;
        self.shell(&format!("{generate} --servicesElection >new.yaml"))?;
        let [replace] = &blocks(CHANGES, "Changing how", "sh")?[..] else { bail!("expected one block") };

        for commands in [replace.clone(), with_stand_in("kubectl", FAILED_ROLLOUT, &format!("! {replace}"))] {
            let output = self.shell(&commands)?;
            ensure!(output.contains("patched"), "the block has not raised the limit: {output}");
            let limit =
                self.cluster.kubectl("-n kube-system get ds vipcast-services -o jsonpath={..maxUnavailable}")?;
            ensure!(limit == "1", "maxUnavailable is {limit:?}");
        }
        self.expect_web_at(lan_address(FIXED_HOST))
    }

    fn uninstall_and_undo(&self) -> Result<()> {
        self.follow(UNINSTALL, "Generated Services")?;
        guides::undo(&self.cluster.control_plane, UNINSTALL, "Generated Services")?;
        self.cluster.wait(SERVICES_ROLLOUT)?;
        self.expect_web_at(lan_address(FIXED_HOST))
    }

    /// The Service keeps its address in the LAN's pool, and can then select the routed one.
    fn use_metallb_objects(&self, router: &Router) -> Result<()> {
        let [install_crds, switch] = &blocks(METALLB, "New cluster", "sh")?[..] else { bail!("expected two blocks") };
        let [lan, routed] = &blocks(METALLB, "New cluster", "yaml")?[..] else { bail!("expected two pools") };
        self.shell(install_crds)?;
        self.cluster.wait("wait crds --all --for=condition=Established")?;
        self.cluster.apply(lan)?;
        self.shell(switch)?;
        self.cluster.wait(SERVICES_ROLLOUT)?;
        // A new Service shows that the allocator has started. `web` still has this address in `spec.loadBalancerIP`.
        self.cluster.kubectl("expose deployment web --name second --port 80 --type LoadBalancer")?;
        self.expect_service("second", &[lan_address(FIRST_POOL_HOST)], HTTP_PORT)?;
        self.cluster.wait("delete service second")?;
        self.expect_web_at(lan_address(FIXED_HOST))?;

        let routed = routed.replace("10.77.0.1", &ROUTER.address().to_string());
        self.cluster.apply(&routed.replace("65001", &ROUTER.asn().to_string()))?;
        self.cluster.kubectl("label node n2 --overwrite rack=1")?;
        self.follow(METALLB, "Selecting a pool")?;
        let address = IpAddr::from([10, 88, 1, 0]);
        let prefix = format!("{address}/32");
        router.wait_best(&prefix, node_address(SECOND_NODE), TIMEOUT)?;
        self.expect_web_at(address)?;
        self.expect_core_peer_on_worker()?;

        // The migration from MetalLB generates another DaemonSet.
        self.follow(UNINSTALL, "Generated Services")?;
        router.wait_gone(&prefix, None, TIMEOUT)?;
        for kind in ["rbac", "daemonset --inCluster"] {
            self.shell(&format!("vipcast manifest {kind} --metallbNamespace metallb-system | kubectl apply -f -"))?;
        }
        self.cluster.wait("-n kube-system rollout status daemonset kube-vip-ds")?;
        self.expect_web_at(address)?;

        guides::expect_stop(&self.cluster.control_plane, UNINSTALL, "MetalLB mode", "still uses")?;
        self.follow(UNINSTALL, "Generated DaemonSet")?;
        self.follow(UNINSTALL, "MetalLB mode")?;
        let left = self.cluster.kubectl("-n metallb-system get roles,rolebindings,servicebgpstatuses -o name")?;
        ensure!(left.trim().is_empty(), "these objects remain: {left}");
        Ok(())
    }

    /// The example's objects are valid, and only the worker has the multihop peer, with the Secret's password.
    fn expect_core_peer_on_worker(&self) -> Result<()> {
        const CORE: &str = "10.80.0.1";
        wait::until("the worker to have the core router as a peer", TIMEOUT, || {
            let config = self.cluster.worker.run("vipcast config")?;
            // A peer's details can take several lines, up to those of the next peer.
            let details = config.split_once(&format!("{CORE}:179: ")).and_then(|(_, rest)| rest.split(":179: ").next());
            let has_peer = details.is_some_and(|details| details.contains("password=(hidden)"));
            ensure!(has_peer, "its settings are {config}");
            Ok(())
        })?;
        let config = self.shell("vipcast config")?;
        ensure!(!config.contains(CORE), "the control-plane node has the settings {config}");
        let events = self.cluster.kubectl("-n metallb-system get events --field-selector type=Warning")?;
        ensure!(events.trim().is_empty(), "the objects have warnings: {events}");
        Ok(())
    }

    fn shell(&self, commands: &str) -> Result<String> {
        self.cluster.control_plane.run(commands)
    }

    fn follow(&self, page: &str, section: &str) -> Result<String> {
        guides::follow(&self.cluster.control_plane, page, section)
    }

    fn expect_owner(&self, node: &str) -> Result<()> {
        let owner = r"{.metadata.annotations.kube-vip\.io/vipHost}";
        self.cluster.wait(&format!("wait service/web --for=jsonpath='{owner}'={node}"))?;
        self.expect_web_at(lan_address(FIRST_POOL_HOST))
    }

    fn expect_web_at(&self, address: IpAddr) -> Result<()> {
        self.expect_service("web", &[address], HTTP_PORT)
    }

    /// Waits until the Service has exactly these addresses, and its pod answers the client at each.
    fn expect_service(&self, name: &str, expected: &[IpAddr], port: u16) -> Result<()> {
        let query = format!("get service {name} -o 'jsonpath={{.status.loadBalancer.ingress[*].ip}}'");
        wait::until(&format!("{name} to answer at {expected:?}"), TIMEOUT, || {
            let text = self.cluster.kubectl(&query)?;
            let addresses: Vec<IpAddr> = text.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
            ensure!(addresses == expected, "its addresses are {addresses:?}");
            addresses.into_iter().try_for_each(|address| self.request(address, port))
        })
    }

    fn request(&self, address: IpAddr, port: u16) -> Result<()> {
        // With an entry from an earlier step, kube-proxy would answer without any announcement.
        self.gateway.ip(&format!("neighbor flush to {address}"))?;
        let url = format!("http://{}/hostname", SocketAddr::new(address, port));
        let response = self.client.exec("curl", &["-fsS", "--max-time", "2", &url])?;
        ensure!(response.starts_with("web-"), "{url} has answered {response:?}");
        Ok(())
    }
}
