//! HTTP downloads that outlast the rollouts of their Deployment and of vipcast's DaemonSet.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::json;
use socket2::SockRef;

use crate::host::Host;
use crate::lab::Net;
use crate::parts::kubeadm::Kubeadm;
use crate::parts::node::BUSYBOX;
use crate::parts::service::ADDRESSES;
use crate::parts::streams;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

const DAEMONSET: &str = "-n kube-system daemonset/vipcast-services";
/// The host number of the Service's address on the data network, which is in the README's range.
const SERVICE_HOST: u8 = 212;
const PORT: u16 = 80;
const DOWNLOADS_PER_POD: usize = 15;
/// At one chunk per interval, the file takes 400 s.
const FILE_OCTETS: u64 = 32 << 20;
const CHUNK_OCTETS: u64 = 4096;
const INTERVAL: Duration = Duration::from_millis(50);

/// Moves the only pod of a Service with policy Local from n2 to n1, and then replaces vipcast on both nodes.
pub(super) fn run(site: &Site, cluster: &Kubeadm) -> Result<()> {
    let vip = IpAddr::V4(Net::Data.v4(SERVICE_HOST));
    cluster.apply(&json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "files", "annotations": {ADDRESSES: vip, "vipcast.io/keep-connections": "true"}},
        "spec": {
            "type": "LoadBalancer", "externalTrafficPolicy": "Local", "selector": {"app": "files"},
            "ports": [{"port": PORT}],
        },
    }))?;

    let client = &site.lab.client;
    let mut downloads = Vec::new();
    for node in ["n2", "n1"] {
        roll_out(cluster, node)?;
        // Only this pod has the file, so a response shows that the address has moved.
        let start = || Download::start(client, vip, node);
        downloads.push((node, wait::until(&format!("the pod on {node} to answer"), TIMEOUT, start)?));
        for _ in 1..DOWNLOADS_PER_POD {
            downloads.push((node, start()?));
        }
    }
    cluster.kubectl(&format!("rollout restart {DAEMONSET}"))?;
    cluster.wait(&format!("rollout status {DAEMONSET}"))?;
    for (node, download) in downloads {
        download.finish().with_context(|| format!("a download from the pod on {node} has failed"))?;
    }

    cluster.wait("delete service/files deployment/files")?;
    cluster.kubectl("delete pods -l app=files --now --wait=false")?;
    wait::until("the tunnels to be removed", TIMEOUT, || {
        for node in cluster.nodes() {
            let state = node.run("ip link; nft list tables")?;
            ensure!(!state.contains("vipcast-relay"), "a node has {state}");
        }
        Ok(())
    })
}

/// Runs the Deployment's pod on `node`, with a file of that name. It ignores SIGTERM, like a server that drains.
fn roll_out(cluster: &Kubeadm, node: &str) -> Result<()> {
    let script = format!("/busybox truncate -s {FILE_OCTETS} /{node} && exec /busybox httpd -f -p {PORT}");
    let pod = json!({
        "nodeName": node, "terminationGracePeriodSeconds": 300,
        "containers": [{"name": "files", "image": BUSYBOX, "args": ["sh", "-c", script]}],
    });
    let labels = json!({"app": "files"});
    cluster.apply(&json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "files"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    }))?;
    cluster.wait("rollout status deployment/files")
}

/// A download that is slow until it is finished or dropped.
struct Download {
    throttle: mpsc::SyncSender<()>,
    reader: JoinHandle<Result<()>>,
}

impl Download {
    fn start(client: &Host, vip: IpAddr, file: &str) -> Result<Self> {
        let mut socket = streams::connect(client, SocketAddr::new(vip, PORT))?;
        // A small buffer keeps segments flowing, and cannot take in the rest of the file.
        SockRef::from(&socket).set_recv_buffer_size(32 << 10)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.write_all(format!("GET /{file} HTTP/1.0\r\n\r\n").as_bytes())?;
        let mut response = BufReader::new(socket);
        let mut header = String::new();
        while !header.ends_with("\r\n\r\n") {
            ensure!(response.read_line(&mut header)? > 0, "the response ends after {header:?}");
        }
        ensure!(header.contains("200 OK"), "the response is {header:?}");

        let (throttle, throttled) = mpsc::sync_channel(0);
        Ok(Self { throttle, reader: thread::spawn(move || read_body(response, &throttled)) })
    }

    fn finish(self) -> Result<()> {
        drop(self.throttle);
        self.reader.join().map_err(|_| anyhow!("the reader has panicked"))?
    }
}

fn read_body(mut body: BufReader<TcpStream>, throttled: &mpsc::Receiver<()>) -> Result<()> {
    let mut during = 0;
    while throttled.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let chunk = io::copy(&mut body.by_ref().take(CHUNK_OCTETS), &mut io::sink());
        during += chunk.with_context(|| format!("after {during} octets"))?;
    }
    let after = io::copy(&mut body, &mut io::sink())?;
    ensure!(after > 0 && during + after == FILE_OCTETS, "got {during} octets during the rollouts and {after} after");
    Ok(())
}
