//! Scenario 56: kubeadm bootstrap. The static pod starts before the API server and RBAC exist, while kubeadm already
//! connects through the VIP.

mod custom_paths;
mod egress;
mod machines;
mod members;
mod ordinary;
mod rbac;

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::expect::print_timing;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{VIP, node_address};
use crate::parts::api::Api;
use crate::parts::apiserver::{self, ApiServer};
use crate::parts::pki::Pair;
use crate::parts::router::{Conf, Kind, Router};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

/// The theme's scenarios.
pub(super) const BOOTSTRAP: &[Scenario] = &[
    Scenario {
        name: "56-before-the-api",
        description: "a static pod waits for its API server and a usable kubeconfig (missing, a directory, empty), then \
             advertises",
        run: Run::Cluster(before_the_api),
    },
    Scenario {
        name: "56-rights-come-late",
        description: "newer kubeadm: vipcast retries the denied lease until the role binding exists",
        run: Run::Cluster(rbac::late),
    },
    Scenario {
        name: "56-rights-through-the-vip",
        description: "kubeadm 1.29 to 1.33 creates the role binding through the VIP, which is bound locally but not \
             advertised until then",
        run: Run::Cluster(rbac::through_the_vip),
    },
    Scenario {
        name: "56-in-the-lan",
        description: "kubeadm bootstrap with --arp: the first node owns the VIP before a lease can be written, and keeps it",
        run: Run::Cluster(rbac::in_the_lan),
    },
    Scenario {
        name: "56-super-admin",
        description: "super-admin.conf is used until admin.conf may write leases",
        run: Run::Cluster(rbac::super_admin),
    },
    Scenario {
        name: "56-name-and-port",
        description: "a named control-plane endpoint on ports 8443 and 443; omitting --port logs a hint",
        run: Run::Cluster(custom_paths::name_and_port),
    },
    Scenario {
        name: "56-kubeadm",
        description: "docs/getting-started.md on three kubeadm nodes, followed by power loss on the leader",
        run: Run::Site(machines::as_documented),
    },
    Scenario {
        name: "56-kubeadm-members",
        description: "docs/without-kubernetes.md on three nodes: member election, then kubeadm init and join through the load \
             balancer on port 8443",
        run: Run::Site(members::as_documented),
    },
    Scenario {
        name: "56-ordinary-cluster",
        description: "the README's commands on a kubeadm cluster with a worker, kube-proxy, CNI and a default-deny firewall: both VIPs \
                answer by ARP and by BGP, no Node address changes, and vipcast logs no warning",
        run: Run::Site(ordinary::run),
    },
    Scenario {
        name: "56-packages",
        description: "the documented helm install, kubectl apply -k and Services DaemonSet work on a kubeadm cluster",
        run: Run::Site(machines::packages),
    },
    Scenario {
        name: "56-join",
        description: "an added node stays passive until it joins, then becomes a candidate",
        run: Run::Cluster(join),
    },
    Scenario {
        name: "56-k3s-rke2",
        description: "the k3s and RKE2 kubeconfigs are found at their default paths",
        run: Run::Cluster(custom_paths::k3s_and_rke2),
    },
];

/// API servers may take that long to start.
const START: Duration = Duration::from_secs(120);
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
const BINDING: &str = "kubeadm:cluster-admins";

/// What kubeadm puts on a node.
struct Kubeadm {
    /// `/etc/kubernetes`.
    dir: PathBuf,
    /// In the group that is to be bound.
    admin: Pair,
    /// In `system:masters`.
    super_admin: Pair,
}

impl Kubeadm {
    /// Its directory on a node, empty, and no binding yet.
    fn on(cluster: &Cluster, number: u8) -> Result<Self> {
        let dir = cluster.site.node(number)?.file("kubernetes");
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir)?;
        let admin = cluster.pki.client("kubeadm-admin", Some(BINDING))?;
        let super_admin = cluster.pki.client("kubeadm-super-admin", Some("system:masters"))?;
        Ok(Self { dir, admin, super_admin })
    }

    fn admin_conf(&self) -> PathBuf {
        self.dir.join("admin.conf")
    }

    /// Writes one of the kubeconfigs, for the control plane's endpoint: the VIP.
    fn write(&self, cluster: &Cluster, name: &str, client: &Pair) -> Result<()> {
        cluster.pki.kubeconfig(&self.dir.join(name), &format!("https://{VIP}:{}", apiserver::PORT), client)
    }

    /// vipcast's words on a node, as a static pod has them.
    fn spec(&self, cluster: &Cluster, number: u8, router: &Router) -> Result<Spec> {
        Ok(cluster.spec(number, &[router])?.flag("k8sConfigPath", self.admin_conf().display()))
    }
}

/// Takes the binding away, which an earlier scenario may have left.
fn unbind(cluster: &Cluster) -> Result<()> {
    cluster.api(1)?.delete(&format!("{BINDINGS}/{BINDING}"))
}

/// Makes the binding as kubeadm does.
fn bind(api: &Api) -> Result<()> {
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": BINDING},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": BINDING}],
    });
    api.create(BINDINGS, &binding)
}

/// A node's API server.
fn server(cluster: &mut Cluster, number: u8) -> Result<&mut ApiServer> {
    let server = cluster.servers.get_mut(usize::from(number) - 1);
    server.with_context(|| format!("n{number} has no API server"))
}

/// Only node 1 has an API server.
fn only_the_first(cluster: &mut Cluster) -> Result<&mut ApiServer> {
    cluster.servers.iter_mut().skip(1).for_each(ApiServer::kill);
    server(cluster, 1)
}

/// Nothing bound on the node, nothing in the router.
fn expect_not_announced(cluster: &Cluster, router: &Router, number: u8) -> Result<()> {
    cluster.site.node(number)?.expect_address("lo", IpAddr::V4(VIP), false)?;
    let paths = router.paths(PREFIX)?;
    ensure!(paths.is_empty(), "{} has {paths:?}", router.kind());
    Ok(())
}

/// Lines of a level.
fn lines(vipcast: &Process, level: &str) -> usize {
    vipcast.log().since_last_start().lines().filter(|line| line.contains(level)).count()
}

/// More would be a log that fills up while nobody can do anything.
const MAX_LOG_LINES: usize = 12;

fn before_the_api(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let kubeadm = Kubeadm::on(cluster, 1)?;
    let masters = kubeadm.super_admin.clone();
    only_the_first(cluster)?.kill();
    let vipcast = cluster.site.vipcast(1, &kubeadm.spec(cluster, 1, &bird)?)?;
    bird.wait_established(node_address(1), TIMEOUT)?;
    let path = kubeadm.admin_conf();
    vipcast
        .wait_log(&event("api_unavailable").level("ERROR").field_has("reason", "there is no kubeconfig"), TIMEOUT)?;
    fs::create_dir(&path)?;
    vipcast.wait_log(&event("api_unavailable").level("ERROR").field_has("reason", "it is a directory"), TIMEOUT)?;
    fs::remove_dir(&path)?;
    fs::write(&path, "")?;
    vipcast.wait_log(&event("api_unavailable").level("ERROR").field_has("reason", "it is empty"), TIMEOUT)?;
    kubeadm.write(cluster, "admin.conf", &masters)?;
    vipcast.wait_log(&event("api_endpoints").field_has("endpoints", "https://127.0.0.1:6443"), TIMEOUT)?;
    vipcast.wait_log(&event("api_call_failed").field_has("endpoint", "https://127.0.0.1:6443"), TIMEOUT)?;
    expect_not_announced(cluster, &bird, 1)?;

    let first = server(cluster, 1)?;
    first.restart()?;
    let alarm = first.watch_ready()?;
    first.wait_ready(START)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    let routed = clock::now();
    let ready = wait::until("the alarm", TIMEOUT, || alarm.ready_at().context("it did not ring"))?;
    print_timing("first /readyz 200 to the route", routed.saturating_sub(ready));
    vipcast.alive()?;
    let output = (lines(&vipcast, " WARN "), lines(&vipcast, "ERROR"));
    ensure!(
        output.0 <= MAX_LOG_LINES && output.1 <= MAX_LOG_LINES,
        "{output:?} warnings and errors: {}",
        vipcast.output()
    );
    // A control plane of one node: leaving and coming back.
    vipcast.terminate(TIMEOUT)?;
    bird.wait_gone(PREFIX, None, TIMEOUT)?;
    cluster.site.vipcast(1, &kubeadm.spec(cluster, 1, &bird)?)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT).map(drop)
}

/// n3 has the manifest that n1 and n2 have, and nothing else yet.
fn join(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let kubeadm = Kubeadm::on(cluster, 3)?;
    let masters = kubeadm.super_admin.clone();
    server(cluster, 3)?.kill();
    let mut old: Vec<Rc<Process>> = Vec::new();
    for number in [1, 2] {
        let spec = cluster.spec(number, &[&bird])?;
        old.push(cluster.site.vipcast(number, &spec)?);
        bird.wait_established(node_address(number), TIMEOUT)?;
    }
    let leader = cluster.wait_leader(TIMEOUT)?;
    let joining = cluster.site.vipcast(3, &kubeadm.spec(cluster, 3, &bird)?)?;
    bird.wait_established(node_address(3), TIMEOUT)?;
    joining
        .wait_log(&event("api_unavailable").level("ERROR").field_has("reason", "there is no kubeconfig"), TIMEOUT)?;
    let before: Vec<IpAddr> = bird.paths(PREFIX)?.iter().map(|path| path.next_hop).collect();
    ensure!(before == [node_address(leader)], "BIRD has paths by {before:?}");

    kubeadm.write(cluster, "admin.conf", &masters)?;
    server(cluster, 3)?.restart()?;
    server(cluster, 3)?.wait_ready(START)?;
    wait_healthy(cluster, 3)?;
    ensure!(cluster.wait_leader(TIMEOUT)? == leader, "the VIP moved when a node joined");
    for vipcast in &old {
        vipcast.term()?;
    }
    cluster.wait_holder("n3", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(3), TIMEOUT)?;
    joining.alive()
}

/// Waits until a node says in its own Lease that it is fit.
fn wait_healthy(cluster: &Cluster, number: u8) -> Result<()> {
    let path = format!("{}.n{number}", crate::parts::api::LEASE);
    wait::until(&format!("n{number} to be a healthy candidate"), TIMEOUT, || {
        let lease = cluster.api(1)?.lease_at(&path)?.context("nothing was reported")?;
        let fitness = lease.annotation("vipcast.io/fitness").unwrap_or_default();
        ensure!(fitness == "fit", "the reported health is {fitness:?}");
        Ok(())
    })
}

/// The directory that stands for `/etc` in places where vipcast looks by itself.
fn etc(cluster: &Cluster, number: u8) -> Result<PathBuf> {
    let dir = cluster.site.node(number)?.file("etc");
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir)?;
    Ok(dir)
}

/// Starts vipcast on a node where `/etc` is another directory.
fn with_etc(cluster: &Cluster, number: u8, etc: &Path, spec: &Spec) -> Result<Process> {
    let host = cluster.site.node(number)?;
    let program = crate::paths::vipcast()?;
    host.spawn("vipcast", Path::new("/usr/bin/unshare"), |command| {
        command.args(["-m", "sh", "-c", "mount --bind \"$1\" /etc && shift && exec \"$@\"", "sh"]);
        command.arg(etc).arg(program).args(spec.args());
        command.env("control_socket", crate::parts::vipcast::socket("vipcast", host));
    })
}
