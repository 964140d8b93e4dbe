//! A plain two-node cluster: kubeadm, kubelet, containerd, kube-proxy in iptables mode and the reference CNI plugins.
//!
//! `n1` is the control-plane node and `n2` the worker. Both have Debian's default hosts file, no `--node-ip`, and the
//! default-deny firewall of docs/examples/firewall.nft. There is no cluster DNS, because the testbed has no CoreDNS
//! image.

mod checks;
mod old_etcd;

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};

use super::apiserver;
use super::node::{self, Node, PREFLIGHT};
use super::pods::{BRIDGE, CNI_PLUGINS, POD_NETWORK};
use super::readme::repository_file;
use crate::host::Host;
use crate::lab::{node_address, node_address6};
use crate::paths;
use crate::site::{Site, step};

/// How long Kubernetes may take to start or stop a pod on a busy machine.
pub const POD_TIMEOUT: Duration = Duration::from_secs(120);

// The nodes' numbers in the lab.
const CONTROL_PLANE: u8 = 1;
const WORKER: u8 = 2;

/// The IPv6 pod network of the example firewall.
const POD_NETWORK6: &str = "fd00:244::/56";

/// The address families of pods and Services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stack {
    Ipv4,
    Dual,
}

impl Stack {
    /// The `networking` section of kubeadm's configuration.
    fn networking(self) -> Value {
        match self {
            Self::Ipv4 => json!({"podSubnet": POD_NETWORK}),
            Self::Dual => json!({
                "podSubnet": format!("{POD_NETWORK},{POD_NETWORK6}"),
                "serviceSubnet": "10.96.0.0/12,fd00:96::/112",
            }),
        }
    }
}

/// A running cluster. Dropping it stops both nodes and removes the pod network.
#[derive(Debug)]
pub struct Kubeadm {
    /// `n1`, where `kubectl` works.
    pub control_plane: Node,
    /// `n2`.
    pub worker: Node,
    /// The network namespaces of the control-plane node and the worker, which outlive the cluster.
    hosts: [Host; 2],
}

impl Kubeadm {
    /// Creates the cluster and waits until both nodes are ready. The shell commands `install` run on the
    /// control-plane node before `kubeadm init`, and must provide the control-plane endpoint `vip`.
    ///
    /// # Errors
    /// If a required program is missing or a step fails.
    pub(crate) fn start(site: &mut Site, stack: Stack, vip: IpAddr, install: &str) -> Result<Self> {
        let cluster = step("node images", || Self::boot(site))?;
        if stack == Stack::Dual {
            for host in &cluster.hosts {
                host.sysctl(&["net.ipv6.conf.all.forwarding=1"])?;
            }
        }
        cluster.control_plane.run(install)?;
        step("kubeadm init", || cluster.init(stack, vip))?;
        step("kubeadm join", || {
            let join = cluster.control_plane.run("kubeadm token create --print-join-command")?;
            cluster.worker.run(&format!("{} {PREFLIGHT}", join.trim()))
        })?;
        step("pod network", || cluster.install_pod_network())?;
        Ok(cluster)
    }

    /// Starts both nodes and imports their images.
    fn boot(site: &mut Site) -> Result<Self> {
        paths::debian(CNI_PLUGINS, "containernetworking-plugins")?;
        let mut firewall = repository_file("docs/examples/firewall.nft")?;
        // The cluster keeps the open connections of a Service, and can be dual-stack.
        for rule in ["udp dport 7481", "iifname \"vipcast-relay\"", "ip6 "] {
            firewall = firewall.replace(&format!("# {rule}"), rule);
        }
        let hosts = [site.node(CONTROL_PLANE)?.clone(), site.node(WORKER)?.clone()];
        let control_plane = Self::boot_node(site, CONTROL_PLANE, &firewall)?;
        let worker = Self::boot_node(site, WORKER, &firewall)?;
        let cluster = Self { control_plane, worker, hosts };

        let images = [node::kubernetes_images_with_iptables, node::vipcast_image, node::busybox_image];
        node::import(site.lab.run.dir(), &images, &cluster.nodes())?;
        Ok(cluster)
    }

    /// Starts a node with Debian's default hosts file, the CNI plugins and this nftables ruleset.
    fn boot_node(site: &mut Site, number: u8, firewall: &str) -> Result<Node> {
        let ipv6_hosts = "::1 localhost ip6-localhost ip6-loopback\nff02::1 ip6-allnodes\nff02::2 ip6-allrouters\n";
        let node = site.full_node(number, &format!("127.0.1.1 n{number}\n{ipv6_hosts}"))?;
        node.run("mkdir -p /etc/kubernetes/manifests /etc/cni/net.d /opt/cni/bin")?;
        node.run(&format!("ln -sf {CNI_PLUGINS}/* /opt/cni/bin"))?;
        node.write("/etc/nftables.conf", firewall)?;
        node.run("nft -f /etc/nftables.conf")?;
        Ok(node)
    }

    /// Runs `kubeadm init` with `vip` as the control-plane endpoint.
    fn init(&self, stack: Stack, vip: IpAddr) -> Result<()> {
        let node = &self.control_plane;
        let cluster = json!({
            "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration",
            "kubernetesVersion": node.run("kubeadm version -o short")?.trim(),
            "controlPlaneEndpoint": SocketAddr::new(vip, apiserver::PORT).to_string(),
            "networking": stack.networking(), "dns": {"disabled": true},
        });
        // The size of the conntrack table is shared by all network namespaces, so kube-proxy must not change it.
        let proxy = json!({
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration",
            "conntrack": {"maxPerCore": 0},
        });
        let mut config = format!("---\n{cluster}\n---\n{proxy}");
        if old_etcd::is_in_use()? {
            config += &format!("\n---\n{}", old_etcd::install_patch(node)?);
        }
        node.write("kubeadm.yaml", &config)?;
        node.run(&format!("kubeadm init --config kubeadm.yaml {PREFLIGHT}"))?;
        self.record_node_addresses()
    }

    /// Gives each node a bridge for its pod subnet, and the other node a route to it.
    fn install_pod_network(&self) -> Result<()> {
        let [control_plane_host, worker_host] = &self.hosts;
        self.install_pod_subnet(CONTROL_PLANE, &self.control_plane, worker_host)?;
        self.install_pod_subnet(WORKER, &self.worker, control_plane_host)?;
        self.wait("wait nodes --all --for=condition=Ready")?;
        self.wait("-n kube-system rollout status daemonset kube-proxy")
    }

    /// Configures the CNI plugins on node `number` for its pod subnets, and routes them to it from `other_host`.
    fn install_pod_subnet(&self, number: u8, node: &Node, other_host: &Host) -> Result<()> {
        self.wait(&format!("wait node/n{number} --for=jsonpath={{.spec.podCIDR}}"))?;
        let subnets = self.kubectl(&format!("get node n{number} -o 'jsonpath={{.spec.podCIDRs[*]}}'"))?;
        let ranges: Vec<Value> = subnets.split_whitespace().map(|subnet| json!([{"subnet": subnet}])).collect();
        let network = json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [
            {"type": "bridge", "bridge": BRIDGE, "isDefaultGateway": true, "hairpinMode": true, "ipMasq": true,
             "ipam": {"type": "host-local", "ranges": ranges}},
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ]});
        node.write("/etc/cni/net.d/pods.conflist", &network.to_string())?;
        for (subnet, next_hop) in subnets.split_whitespace().zip([node_address(number), node_address6(number)]) {
            other_host.ip(&format!("route add {subnet} via {next_hop}"))?;
        }
        Ok(())
    }

    /// The control-plane node and the worker.
    #[must_use]
    pub fn nodes(&self) -> [&Node; 2] {
        [&self.control_plane, &self.worker]
    }

    /// Runs `kubectl` through the VIP and returns its output.
    ///
    /// # Errors
    /// If the command fails.
    pub fn kubectl(&self, arguments: &str) -> Result<String> {
        self.control_plane.run(&format!("kubectl {arguments}"))
    }

    /// Runs a blocking `kubectl` command for at most [`POD_TIMEOUT`].
    ///
    /// # Errors
    /// If the command fails or times out.
    pub fn wait(&self, arguments: &str) -> Result<()> {
        self.kubectl(&format!("{arguments} --timeout={}s", POD_TIMEOUT.as_secs())).map(drop)
    }

    /// Creates or updates an object, given as JSON or YAML.
    ///
    /// # Errors
    /// If the API server rejects it.
    pub fn apply(&self, object: &impl Display) -> Result<()> {
        self.kubectl(&format!("apply -f - <<'EOF'\n{object}\nEOF")).map(drop)
    }

    /// Starts a pod with the label `app=NAME` that serves its name at `/hostname` on port 8080, and waits until it
    /// is ready.
    ///
    /// # Errors
    /// If the pod does not become ready.
    pub fn start_web_pod(&self, name: &str) -> Result<()> {
        // The API server rejects a pod until the controller manager has created its service account.
        self.wait("wait serviceaccount/default --for=create")?;
        self.apply(&json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}},
            "spec": {"containers": [
                {"name": "web", "image": node::BUSYBOX, "args": ["httpd", "-f", "-p", "8080", "-h", "/etc"]},
            ]},
        }))?;
        self.wait(&format!("wait pod/{name} --for=condition=Ready"))
    }
}

impl Drop for Kubeadm {
    fn drop(&mut self) {
        // Later scenarios reuse the network namespaces. Only a node that ran a pod has the bridge.
        for (node, host) in self.nodes().into_iter().zip(&self.hosts) {
            node.power_off();
            let _ = host.ip(&format!("link del {BRIDGE}"));
            let _ = host.ip(&format!("route flush root {POD_NETWORK}"));
            let _ = host.ip(&format!("-6 route flush root {POD_NETWORK6}"));
            let _ = host.sysctl(&["net.ipv6.conf.all.forwarding=0"]);
        }
    }
}
