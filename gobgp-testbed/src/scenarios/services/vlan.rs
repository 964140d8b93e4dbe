//! The annotation `kube-vip.io/serviceVLAN`, which binds a Service's address on a VLAN interface that vipcast creates.
//!
//! The scenario runs in a virtual machine, because the host's kernel may lack VLANs.

use anyhow::Result;
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::MAIN_SLICE;
use crate::parts::machine;
use crate::parts::service::{ADDRESSES, SERVICES, Service, ready_on};
use crate::paths;
use crate::support::markdown::blocks;
use crate::support::services::{lan_spec, run_as_admin};

/// Builds a link `lan0` with a neighbor in VLAN 100 and an administrator's `lan0.200`. It then runs vipcast and moves
/// the Service from VLAN to VLAN, once across a crash. `request` sets the Service's annotation. The upper-case
/// variables are replaced before the script runs.
const SCRIPT: &str = r#"
set -e
has() { ip link show $1 >/dev/null 2>&1; }
start() {
    $PROGRAM $ARGS &
    vipcast=$!
}
request() {
    curl -fsS $CURL -X PATCH -H 'Content-Type: application/merge-patch+json' -o /dev/null \
        -d '{"metadata": {"annotations": {"kube-vip.io/serviceVLAN": "'$1'"}}}'
}
# QEMU's user network leads to the API server.
ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
ip route add default via 10.0.2.2
# The neighbor is in the namespace 'lan'.
ip netns add lan
ip link add lan0 up type veth peer name switch netns lan
ip link add link lan0 name lan0.200 up type vlan id 200
ip -n lan link set switch up
ip -n lan link add link switch name vlan up type vlan id 100
ip -n lan address add 192.168.50.1/24 dev vlan
export control_socket=/run/vipcast.sock
# vipcast creates lan0.100, and answers ARP in it.
start
until ip netns exec lan arping -qc 1 -w 1 -I vlan 192.168.50.75; do :; done
echo "seen: $(ip -o -4 address show to 192.168.50.75 | awk '{ print $2, $4 }')"
echo "seen: $($PROGRAM status | grep -o 'VLANs.*' | tr -s ' ')"
# The next process must remove the VLAN that the killed one created.
kill -KILL $vipcast
request lan0.200
start
while has lan0.100; do sleep 0.2; done
until ip -4 address show dev lan0.200 | grep -q 192.168.50.75; do sleep 0.2; done
echo 'seen: the unused VLAN is removed after a crash'
# vipcast must not remove a VLAN that it has only used.
request lan0.300
until ip -4 address show dev lan0.300 2>/dev/null | grep -q 192.168.50.75; do sleep 0.2; done
has lan0.200 && echo "seen: the administrator's VLAN stays"
ip link delete lan0.300
until has lan0.300; do sleep 0.2; done
echo 'seen: a deleted VLAN returns'
"#;

/// Runs [`SCRIPT`] in a virtual machine, and compares what it reports in lines that start with `seen:`.
pub(super) fn vlan(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let annotations = [(ADDRESSES, "192.168.50.75")];
    Service::create(&api, "web", &annotations, &json!({}))?.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    let request = blocks("docs/configure/services.md", "VLANs", "sh")?.concat();
    run_as_admin(cluster, &request.replace("eth0", "lan0"))?;

    let spec = lan_spec(cluster, 1)?.flag("interface", "eth0").flag("nodeName", "n1");
    let args = machine::with_slow_timers(spec).args().join(" ");
    let ca = api.ca.display();
    let certificate = api.client.certificate.display();
    let key = api.client.key.display();
    let curl_args = format!("--cacert {ca} --cert {certificate} --key {key} {}{SERVICES}/web", api.server);
    let program = paths::vipcast()?.display().to_string();
    let script = SCRIPT.replace("$ARGS", &args).replace("$PROGRAM", &program).replace("$CURL", &curl_args);

    let machine = machine::run(cluster.site.node(1)?, &script)?;

    let expected = [
        "lan0.100 192.168.50.75/32",
        "VLANs lan0.100",
        "the unused VLAN is removed after a crash",
        "the administrator's VLAN stays",
        "a deleted VLAN returns",
    ];
    machine::expect_output(&machine, &expected)
}
