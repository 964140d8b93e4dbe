//! BGP and BFD sessions in VRFs, in a virtual machine because the host's kernel may lack them.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::MAIN_SLICE;
use crate::parts::api::Api;
use crate::parts::machine;
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::service::{Service, ready_on};
use crate::paths;
use crate::process::Process;

/// BIRD has one link to each of the VRFs `red` and `blue`. The second is created while vipcast runs.
///
/// `attach NAME N` creates a VRF with the routing table N, and links it to BIRD's namespace by 192.168.N.0/24. The node
/// gets two addresses there, so that a peer's `sourceAddress` has an effect. `report NAME ADDRESS` waits until BIRD has
/// the Service's route and a BFD session from that address, and prints the next hop.
const SCRIPT: &str = r#"
set -e
attach() {
    ip link add $1 up type vrf table $2
    ip link add $1-link master $1 up type veth peer name $1 netns router
    ip address add 192.168.$2.11/24 dev $1-link
    ip address add 192.168.$2.12/24 dev $1-link
    ip -n router address add 192.168.$2.1/24 dev $1
    ip -n router link set $1 up
}
query() { birdc -s /run/bird.sock show "$@"; }
await() { until "$@"; do kill -0 $vipcast; sleep 1; done; }
has_route() { query route protocol $1 | grep -q 10.90.0.1/32; }
has_bfd() { query bfd sessions | grep -q "^$1 .* Up "; }
has_error() { $PROGRAM status --json | grep -q "$1"; }
report() {
    await has_route $1
    await has_bfd $2
    echo "seen: $1: $(query route all protocol $1 | grep -o 'next_hop.*'), BFD is up"
}
ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
ip route add default via 10.0.2.2
ip netns add router
attach red 60
cat >/run/bird.conf <<END
router id 192.168.60.1;
protocol device { scan time 1; }
protocol bfd { interface "*" { interval 1 s; multiplier 20; }; }
template bgp node { local as 65001; passive; bfd; ipv4 { import all; export none; }; }
protocol bgp red from node { neighbor 192.168.60.11 as 65010; password "secret"; }
protocol bgp blue from node { neighbor 192.168.61.12 as 65020; }
END
ip netns exec router bird -c /run/bird.conf -s /run/bird.sock
export control_socket=/run/vipcast.sock
$PROGRAM $ARGS &
vipcast=$!
report red 192.168.60.11
await has_error 'bind to the VRF device'
echo 'seen: the missing VRF is reported'
attach blue 61
report blue 192.168.61.12
"#;

/// The machine reaches its host's loopback address at 10.0.2.2. The unused CA keeps each client from loading the
/// system's.
const KUBECONFIG: &str = "\
apiVersion: v1
kind: Config
current-context: proxy
clusters: [{name: proxy, cluster: {server: 'http://10.0.2.2:8001', certificate-authority: '$CA'}}]
contexts: [{name: proxy, context: {cluster: proxy}}]
";

/// Runs [`SCRIPT`] in a virtual machine, and compares what it reports in lines that start with `seen:`.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = installation.api.clone();
    apply_metallb_objects(&api)?;
    let web = Service::create(&api, "web", &[], &json!({}))?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;

    let (_proxy, kubeconfig) = start_proxy(cluster)?;
    let spec = installation.spec(cluster, 1)?.flag("k8sConfigPath", kubeconfig.display());
    let spec = machine::with_slow_timers(spec);
    let script = SCRIPT.replace("$ARGS", &spec.args().join(" "));
    let script = script.replace("$PROGRAM", &paths::vipcast()?.display().to_string());
    let machine = machine::run(cluster.site.node(1)?, &script)?;

    let expected = [
        "red: next_hop: 192.168.60.11, BFD is up",
        "the missing VRF is reported",
        "blue: next_hop: 192.168.61.12, BFD is up",
    ];
    machine::expect_output(&machine, &expected)?;
    web.delete()
}

/// Creates a pool with one address, and advertises it to a BGP peer with BFD in each VRF.
fn apply_metallb_objects(api: &Api) -> Result<()> {
    // The timers allow for the emulated CPU, and match those of BIRD in the script.
    let slow_bfd = json!({"receiveInterval": 1000, "transmitInterval": 1000, "detectMultiplier": 20});
    // One peer uses TCP-MD5, and the other a source address that the kernel would not choose.
    let red_peer = json!({
        "myASN": 65010, "peerASN": 65001, "peerAddress": "192.168.60.1", "vrf": "red", "bfdProfile": "slow",
        "password": "secret",
    });
    let blue_peer = json!({
        "myASN": 65020, "peerASN": 65001, "peerAddress": "192.168.61.1", "vrf": "blue", "bfdProfile": "slow",
        "sourceAddress": "192.168.61.12", "connectTime": "1s",
    });
    for object in [
        object("IPAddressPool", "pool", json!({"addresses": ["10.90.0.1/32"]})),
        object("BGPAdvertisement", "all", json!({})),
        object("BFDProfile", "slow", slow_bfd),
        object("BGPPeer", "red", red_peer),
        object("BGPPeer", "blue", blue_peer),
    ] {
        api.apply(&object)?;
    }
    Ok(())
}

/// Serves the API without TLS, and returns the kubeconfig for that. An emulated CPU does not complete the handshakes of
/// all watches within their timeout.
fn start_proxy(cluster: &Cluster) -> Result<(Process, PathBuf)> {
    let node = cluster.site.node(1)?;
    let admin = cluster.admin_kubeconfig(1)?;
    let proxy = node.spawn("proxy", &paths::kubernetes("kubectl")?, |command| {
        command.args(["proxy", "--port=8001", "--accept-hosts=^10.0.2.2$", "--kubeconfig"]).arg(&admin);
        // vipcast must not discover the API servers, which require TLS.
        command.arg("--reject-paths=/namespaces/default/endpoint");
    })?;
    let kubeconfig = node.file("proxy.conf");
    fs::write(&kubeconfig, KUBECONFIG.replace("$CA", &cluster.pki.ca.display().to_string()))?;
    Ok((proxy, kubeconfig))
}
