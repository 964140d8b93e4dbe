//! Egress forwarding beside kube-proxy in IPVS mode, in a virtual machine because the host's kernel may lack IPVS.
//!
//! The machine is the Node `vm`, with the pod of an egress Service whose owner is n2. QEMU's user network passes
//! no tunnel packets to it, so vipcast reports the tunnel as blocked. That changes none of its rules.

use anyhow::Result;
use serde_json::json;

use super::fixture::{OWNER, SERVICE_PORT};
use crate::cluster::Cluster;
use crate::expect::MAIN_SLICE;
use crate::lab::{Net, node_address};
use crate::parts::api::{Api, NODES};
use crate::parts::egress::{ALL_NODES, EGRESS};
use crate::parts::machine;
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::paths;
use crate::support::services::observe::wait_host;
use crate::support::services::{SELECTOR, WEB_HOST, cluster_ip, create_internal_service, lan_address};

/// The address that [`SCRIPT`] gives the machine in QEMU's user network.
const MACHINE_IP: &str = "10.0.2.15";
/// The address of the egress Service's pod.
const POD: &str = "10.244.1.5";
/// The endpoints of two ClusterIP Services: a pod, and a server outside the cluster.
const ENDPOINTS: [(&str, &str); 2] = [("inner", "10.244.1.6"), ("outer", "192.0.2.6")];

/// Starts kube-proxy and then vipcast in the machine.
///
/// `attach NAME ADDRESS` creates a network namespace whose server answers with its name. `visit ADDRESS` connects from
/// the pod, and prints that name or `nobody`. `report` visits the two ClusterIPs and then the outside server directly.
/// The upper-case variables are replaced before the script runs.
const SCRIPT: &str = r#"
set -e
attach() {
    ip netns add $1
    ip link add $1 up type veth peer name eth0 netns $1
    ip address add 169.254.1.1/32 dev $1
    ip route add $2 dev $1
    ip -n $1 link set eth0 up
    ip -n $1 address add $2/32 dev eth0
    ip -n $1 route add default via 169.254.1.1 dev eth0 onlink
    ip netns exec $1 busybox nc -ll -p 80 -e echo $1 &
}
visit() { ip netns exec pod timeout 10 busybox nc -w 3 $1 80 </dev/null 2>/dev/null || echo nobody; }
report() { echo "seen: $1: $(visit $INNER) $(visit $OUTER) $(visit 192.0.2.6)"; }
ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
ip route add default via 10.0.2.2
sysctl -qw net.ipv4.ip_forward=1
$PROXY --kubeconfig=$KUBECONFIG --hostname-override=vm --proxy-mode=ipvs --cluster-cidr=10.244.0.0/16 \
    --conntrack-max-per-core=0 >/run/proxy.log 2>&1 &
proxy=$!
attach pod 10.244.1.5
attach inner 10.244.1.6
attach outer 192.0.2.6
until [ "$(visit $INNER) $(visit $OUTER)" = 'inner outer' ]; do kill -0 $proxy || { cat /run/proxy.log; exit; }; done
echo "seen: $(grep -c Masq /proc/net/ip_vs | sed 's/^[1-9].*/IPVS has endpoints/')"
report 'without egress'
export control_socket=/run/vipcast.sock
touch /run/vipcast.log
tail -f /run/vipcast.log &
$PROGRAM $ARGS >>/run/vipcast.log 2>&1 &
vipcast=$!
until grep 'event="egress_changed"' /run/vipcast.log | grep -q 'holder="n2"'; do sleep 0.5; done
ip rule | grep 10.244.1.5
report forwarded
kill -KILL $vipcast
wait $vipcast || true
report 'after a crash'
"#;

/// The pod reaches ClusterIPs before egress is in force, while it is forwarded, and after vipcast has crashed.
pub(super) fn reaches_cluster_ips(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    create_node(&api, "vm", MACHINE_IP, "10.244.1.0/24")?;
    create_node(&api, "n2", &node_address(OWNER).to_string(), "10.244.2.0/24")?;
    let mut script = SCRIPT.to_owned();
    for (name, endpoint) in ENDPOINTS {
        let variable = format!("${}", name.to_uppercase());
        let address = create_cluster_ip(&api, name, endpoint)?;
        script = script.replace(&variable, &address);
    }

    let vip = lan_address(WEB_HOST).to_string();
    let annotations = [(ADDRESSES, vip.as_str()), (EGRESS, "true"), (ALL_NODES, "true"), (SELECTOR, "name=n2")];
    let web = Service::create(&api, "web", &annotations, &json!({}))?;
    web.set_backends(MAIN_SLICE, SERVICE_PORT, |_| POD.to_owned(), &[ready_on("vm")])?;

    // The owner runs outside the machine.
    let forwarder_spec = slow_spec(cluster, 1)?.flag("interface", "eth0").flag("nodeName", "vm");
    let owner_spec = slow_spec(cluster, OWNER)?;
    cluster.site.vipcast(OWNER, &owner_spec)?;
    wait_host(&web, OWNER)?;

    for (name, path) in [
        ("$PROGRAM", paths::vipcast()?),
        ("$PROXY", paths::kubernetes("kube-proxy")?),
        ("$KUBECONFIG", cluster.admin_kubeconfig(1)?),
    ] {
        script = script.replace(name, &path.display().to_string());
    }
    script = script.replace("$ARGS", &forwarder_spec.args().join(" "));

    let machine = machine::run(cluster.site.node(1)?, &script)?;

    // The direct connection to the outside server shows that egress is in force: it enters the tunnel or is dropped.
    let expected = [
        "IPVS has endpoints",
        "without egress: inner outer outer",
        "forwarded: inner outer nobody",
        "after a crash: inner outer nobody",
    ];
    machine::expect_output(&machine, &expected)
}

/// A node for Services with long lease timers, because the emulated CPU starves the other processes.
fn slow_spec(cluster: &Cluster, number: u8) -> Result<VipcastSpec> {
    let spec = cluster
        .lan_spec(number, Net::Data.device())?
        .without("address")
        .without("controlplane")
        .switch("services")
        .flag("kubeProxyHealthAddress", "off");
    Ok(machine::with_slow_timers(spec))
}

/// Creates a Node with the label `name`, by which the Service selects its owner.
fn create_node(api: &Api, name: &str, address: &str, pod_network: &str) -> Result<()> {
    let node = json!({
        "apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {"name": name}},
        "spec": {"podCIDRs": [pod_network]}, "status": {"addresses": [{"type": "InternalIP", "address": address}]},
    });
    api.create(NODES, &node)
}

/// Creates a Service with one endpoint, and returns its ClusterIP.
fn create_cluster_ip(api: &Api, name: &str, endpoint: &str) -> Result<String> {
    let service = create_internal_service(api, name)?;
    service.set_backends(MAIN_SLICE, SERVICE_PORT, |_| endpoint.to_owned(), &[ready_on("vm")])?;
    Ok(cluster_ip(&service)?.to_string())
}
