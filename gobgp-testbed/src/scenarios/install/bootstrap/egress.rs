//! Egress of a pod that the kubelet starts, with the generated RBAC rules and DaemonSet.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::expect::print_timing;
use crate::lab::Net;
use crate::parts::egress::{ALL_NODES, EGRESS, server};
use crate::parts::kubeadm::{Kubeadm, POD_TIMEOUT};
use crate::parts::node::BUSYBOX;
use crate::parts::service::ADDRESSES;
use crate::parts::source_server::{PORT, SourceServer};
use crate::site::Site;
use crate::{clock, wait};

/// The host number of the Service's address on the data network, which is in the README's range.
const SERVICE_HOST: u8 = 211;
/// The port of the Service and of the pod's readiness probe. Nothing listens on it, so the pod never becomes ready.
const MAIL_PORT: u16 = 25;

/// Starts a pod behind an egress Service, and checks that its connections leave with the Service's address. The pod
/// never becomes ready, and connects to the server every 20 ms.
pub(super) fn run(site: &Site, cluster: &Kubeadm) -> Result<()> {
    // The address may be on another node than the pod. The example firewall has this rule as a comment.
    for node in cluster.nodes() {
        node.run("nft add rule inet host input udp dport 7480 accept")?;
    }
    let source_server = SourceServer::start(&site.lab.client)?;
    let vip = IpAddr::V4(Net::Data.v4(SERVICE_HOST));
    cluster.apply(&json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "mail", "annotations": {ADDRESSES: vip, EGRESS: "true", ALL_NODES: "true"}},
        "spec": {"type": "LoadBalancer", "selector": {"app": "mail"}, "ports": [{"port": MAIL_PORT}]},
    }))?;

    let [server_ipv4, _] = server();
    // A connection that is closing when its source changes gets no more replies, and `nc -w` limits only the connect.
    let connect = format!("/busybox timeout 1 /busybox nc {server_ipv4} {PORT} </dev/null");
    let script = format!("while :; do {connect}; /busybox usleep 20000; done");
    let container = json!({
        "name": "mail", "image": BUSYBOX, "args": ["sh", "-c", script],
        "readinessProbe": {"tcpSocket": {"port": MAIL_PORT}},
    });
    cluster.apply(&json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "mail", "labels": {"app": "mail"}},
        "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]},
    }))?;

    let delay = wait_source_translated(&source_server, vip)?;
    print_timing("a new pod's first connection to its first with the Service's address", delay);

    cluster.wait("delete pod/mail service/mail")
}

/// Waits for a connection from `vip`, and returns for how long earlier ones had another source. The first connections
/// may still use the pod's address, until vipcast has installed its rules.
fn wait_source_translated(source_server: &SourceServer, vip: IpAddr) -> Result<Duration> {
    let mut first_connection_at = None;
    loop {
        let sources = wait::until("a connection from the pod", POD_TIMEOUT, || {
            let sources = source_server.take_sources();
            ensure!(!sources.is_empty(), "no connection yet");
            Ok(sources)
        })?;
        if sources.contains(&vip) {
            return Ok(first_connection_at.map_or(Duration::ZERO, clock::since));
        }

        // The timeout counts from the first connection, because the pod may take long to start.
        let since = *first_connection_at.get_or_insert_with(clock::now);
        ensure!(clock::since(since) < POD_TIMEOUT, "the pod's source address is not {vip}");
    }
}
