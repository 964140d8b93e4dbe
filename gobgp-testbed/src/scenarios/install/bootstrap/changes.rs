//! The changes of docs/operate/changes.md to static pods, on two kubeadm nodes that use BGP.

pub(in crate::scenarios::install) mod lifecycle;
pub(in crate::scenarios::install) mod slips;

use std::net::Ipv4Addr;

use anyhow::{Context, Result, bail, ensure};

use super::machines::{PING_INTERVAL, init_with, start_machines};
use super::procedures::{self, install};
use super::{FIRST_NODE, SECOND_NODE, certificate};
use crate::clock;
use crate::expect::print_timing;
use crate::host::Host;
use crate::lab::{VIP, node_address};
use crate::parts::apiserver;
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::{Node, PREFLIGHT};
use crate::parts::probe::Probe;
use crate::parts::readme::{ROUTER, manifest_command};
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::site::{Site, step};
use crate::wait::{self, TIMEOUT};

const MANIFEST: &str = "/etc/kubernetes/manifests/kube-vip.yaml";
const NEW_VIP: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 41);
/// The AS to which the first router changes.
const NEW_AS: u32 = 65010;
const SECOND_ROUTER: RouterKind = RouterKind::Frr;
const PASSWORD: &str = "second-router";

/// The control-plane nodes, and a client behind their routers.
struct Changes {
    first: Node,
    second: Node,
    client: Host,
}

pub(crate) fn run(site: &mut Site) -> Result<()> {
    let router = site.router(ROUTER, RouterConfig::new(ROUTER))?;
    let changes = step("a cluster, and a new node", || Changes::start(site))?;
    let probe = changes.probe(VIP)?;

    step("another AS", || changes.change_router_as(site, &router, &probe))?;
    step("a second router", || without_loss(&probe, || changes.add_router(site)))?;
    site.lab.client_via(SECOND_ROUTER.number())?;
    step("a new VIP", || changes.change_vip(&probe))
}

fn peer(router: RouterKind) -> String {
    format!("{}:{}", router.address(), router.asn())
}

/// The first router with its new AS.
fn first_peer() -> String {
    format!("{}:{NEW_AS}", ROUTER.address())
}

fn both_peers() -> String {
    format!("{},{}:x", first_peer(), peer(SECOND_ROUTER))
}

/// Waits until the new kubelet has kube-proxy's pod from the API. Before that, it puts off the deletion of a static pod,
/// which can then take over two minutes.
fn restart_kubelet(machine: &Node) -> Result<()> {
    // The node's init process starts it again.
    machine.run("pid=$(pidof kubelet) && kill $pid && while [ -e /proc/$pid ]; do sleep 0.1; done")?;
    let check = "kubectl get --raw /api/v1/nodes/$(hostname)/proxy/pods | grep -c kube-proxy-";
    wait::until("the kubelet to list the API's pods", POD_TIMEOUT, || machine.run(check)).map(drop)
}

/// The client must lose no ping during `change`.
fn without_loss(probe: &Probe, change: impl FnOnce() -> Result<()>) -> Result<()> {
    let started = clock::now();
    change()?;
    let ended = clock::now();
    wait::until("a later reply", TIMEOUT, || {
        probe.replies()?.pop().filter(|reply| reply.sent > ended).context("there is none")
    })?;
    let lost = probe.lost(started)?;
    ensure!(lost == 0, "the client has lost {lost} pings, for up to {:?}", probe.longest_gap(started, ended)?);
    Ok(())
}

impl Changes {
    /// Runs the README's command on each node, before `kubeadm init` and `kubeadm join`.
    fn start(site: &mut Site) -> Result<Self> {
        let Ok([first, second]) = <[Node; 2]>::try_from(start_machines(site, 2)?) else { bail!("expected two nodes") };
        for machine in [&first, &second] {
            procedures::expect_exit(machine, &manifest_command(&["pod", "--bgp"], VIP.into())?, 0, "kubeadm init")?;
        }
        let version = "--kubernetes-version $(kubeadm version -o short)";
        let endpoint = format!("--control-plane-endpoint {VIP}:{}", apiserver::PORT);
        let join = init_with(&first, &format!("{version} {endpoint} --upload-certs"))?;

        second.run(&format!("{join} {PREFLIGHT}"))?;
        wait::until("the new node to be healthy", POD_TIMEOUT, || {
            first.run("vipcast status --cluster | grep '^n2 .* healthy'")
        })?;
        Ok(Self { first, second, client: site.lab.client.clone() })
    }

    /// Pings an address that answers already.
    fn probe(&self, vip: Ipv4Addr) -> Result<Probe> {
        let probe = Probe::start(&self.client, vip.into(), PING_INTERVAL)?;
        wait::until("a reply", TIMEOUT, || probe.replies()?.pop().context("there is none"))?;
        Ok(probe)
    }

    /// The follower, and then the leader.
    fn in_order(&self) -> Result<[&Node; 2]> {
        let does_first_lead = self.first.run("vipcast status")?.contains("held by this node");
        Ok(if does_first_lead { [&self.second, &self.first] } else { [&self.first, &self.second] })
    }

    fn change_all(&self, options: &str) -> Result<()> {
        for machine in self.in_order()? {
            install(machine, options)?;
        }
        Ok(())
    }

    /// The only router changes first. The VIP must return with the first new pod.
    fn change_router_as(&self, site: &mut Site, router: &Router, probe: &Probe) -> Result<()> {
        let [follower, leader] = self.in_order()?;
        let options = format!("--bgppeers {}", first_peer());
        let stopped = clock::now();
        router.stop()?;
        site.router(ROUTER, RouterConfig { asn: NEW_AS, ..RouterConfig::new(ROUTER) })?;

        install(follower, &options)?;
        let ready = clock::now();
        let number = if std::ptr::eq(follower, &raw const self.first) { FIRST_NODE } else { SECOND_NODE };
        let returned = probe.wait_reply(number, stopped, TIMEOUT)?;
        print_timing("outage for another AS", probe.longest_gap(stopped, returned)?);
        print_timing("from the first ready pod to the first reply", returned.saturating_sub(ready));
        without_loss(probe, || install(leader, &options).map(drop))
    }

    /// Without the router's password file, the command must stop before it touches the pod.
    fn add_router(&self, site: &mut Site) -> Result<()> {
        let nodes = [FIRST_NODE, SECOND_NODE].map(node_address);
        let neighbors = nodes.map(|node| Neighbor { password: Some(PASSWORD.to_owned()), ..Neighbor::new(node) });
        let conf = RouterConfig { neighbors: neighbors.to_vec(), ..RouterConfig::new(SECOND_ROUTER) };
        let router = site.router(SECOND_ROUTER, conf)?;
        let address = SECOND_ROUTER.address().to_string();
        let options = format!("--bgppeers {}", both_peers());

        for machine in self.in_order()? {
            let before = machine.run(&format!("cat {MANIFEST}"))?;
            procedures::expect_exit(machine, &format!("vipcast install -y {options}"), 1, &format!("bgp-{address}"))?;
            ensure!(machine.run(&format!("cat {MANIFEST}"))? == before, "the manifest has changed");
            procedures::store_password(machine, &address, PASSWORD)?;
        }
        self.change_all(&options)?;
        nodes.into_iter().try_for_each(|node| router.wait_established(node, TIMEOUT))
    }

    /// Each address answers without a gap while it is configured, and the cluster works without the old one.
    fn change_vip(&self, old_probe: &Probe) -> Result<()> {
        certificate::add_vip(&[&self.first, &self.second], NEW_VIP.into())?;
        self.wait_for_api(VIP)?;
        without_loss(old_probe, || self.change_all(&format!("--address {VIP},{NEW_VIP}")))?;
        let new_probe = self.probe(NEW_VIP)?;
        self.wait_for_api(NEW_VIP)?;

        let replace = format!("s/{VIP}:/{NEW_VIP}:/");
        for machine in [&self.first, &self.second] {
            machine.run(&format!("sed -i {replace} /etc/kubernetes/*.conf"))?;
            restart_kubelet(machine)?;
        }
        for object in ["kube-system kubeadm-config", "kube-system kube-proxy", "kube-public cluster-info"] {
            let get = format!("kubectl get configmap -o yaml -n {object}");
            self.first.run(&format!("{get} | grep -F {VIP}: && {get} | sed {replace} | kubectl replace -f -"))?;
        }

        without_loss(&new_probe, || self.change_all(&format!("--address {NEW_VIP}")))?;
        self.wait_for_api(NEW_VIP)?;
        ensure!(self.request(VIP).is_err(), "the old VIP still answers");
        // Only a kubelet that reaches the API can publish its new static pod.
        let query = r#"-o 'jsonpath={.spec.containers[0].env[?(@.name=="address")].value}'"#;
        for pod in ["kube-vip-n1", "kube-vip-n2"] {
            let check = format!("kubectl -n kube-system get pod {pod} {query} | grep -Fx {NEW_VIP}");
            wait::until(&format!("the API to have the new {pod}"), POD_TIMEOUT, || self.first.run(&check))?;
        }
        Ok(())
    }

    /// Waits until an API server answers the client with a certificate for this address.
    fn wait_for_api(&self, vip: Ipv4Addr) -> Result<()> {
        std::fs::write(self.client.file("ca.crt"), self.first.run("cat /etc/kubernetes/pki/ca.crt")?)?;
        wait::until(&format!("the API at {vip}"), POD_TIMEOUT, || self.request(vip)).map(drop)
    }

    fn request(&self, vip: Ipv4Addr) -> Result<String> {
        let ca = self.client.file("ca.crt").display().to_string();
        let url = format!("https://{vip}:{}/readyz", apiserver::PORT);
        self.client.exec("curl", &["-fsS", "--max-time", "5", "--cacert", &ca, &url])
    }
}
