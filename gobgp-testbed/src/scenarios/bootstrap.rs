//! Scenario 56: kubeadm bootstrap. The static pod starts before the API server and RBAC exist, while kubeadm already
//! connects through the VIP.

mod custom_paths;
mod egress;
mod guides;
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
use crate::events::{Pattern, event};
use crate::lab::{VIP, node_address};
use crate::parts::api::{Api, LEASE};
use crate::parts::apiserver::{self, ApiServer};
use crate::parts::pki::Pair;
use crate::parts::router::{Conf, Kind, Router};
use crate::parts::vipcast::{Spec, socket};
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, paths, wait};

/// The scenarios of this module.
pub(super) const BOOTSTRAP: &[Scenario] = &[
    Scenario {
        name: "56-before-the-api",
        description: "a static pod waits for its API server and a usable kubeconfig (missing, a directory, empty), \
             then advertises",
        run: Run::Cluster(starts_before_api),
    },
    Scenario {
        name: "56-rights-come-late",
        description: "newer kubeadm: vipcast retries the denied lease until the role binding exists",
        run: Run::Cluster(rbac::granted_late),
    },
    Scenario {
        name: "56-rights-through-the-vip",
        description: "kubeadm 1.29 to 1.33 creates the role binding through the VIP, which is bound locally but not \
             advertised until then",
        run: Run::Cluster(rbac::granted_through_vip),
    },
    Scenario {
        name: "56-in-the-lan",
        description: "kubeadm bootstrap with --arp: the first node owns the VIP before a lease can be written, and \
             keeps it",
        run: Run::Cluster(rbac::arp_mode),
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
        description: "docs/without-kubernetes.md on three nodes: member election, then kubeadm init and join through \
             the load balancer on port 8443",
        run: Run::Site(members::as_documented),
    },
    Scenario {
        name: "56-ordinary-cluster",
        description: "the README's commands on a kubeadm cluster with a worker, kube-proxy, CNI and a default-deny \
             firewall: both VIPs answer by ARP and by BGP, no Node address changes, and vipcast logs no warning; the \
             guides then move to Helm, upgrade and uninstall",
        run: Run::Site(ordinary::run),
    },
    Scenario {
        name: "56-packages",
        description: "the guides install, upgrade and uninstall the chart, the kustomize base and the Services \
             DaemonSet on a kubeadm cluster",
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

/// The timeout for an API server to start.
const API_START: Duration = Duration::from_secs(120);
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
const BINDING: &str = "kubeadm:cluster-admins";

/// The files and credentials that kubeadm creates on a node.
struct Kubeadm {
    /// `/etc/kubernetes`.
    dir: PathBuf,
    /// A client in the group that [`BINDING`] grants permissions to.
    admin: Pair,
    /// A client in `system:masters`.
    super_admin: Pair,
}

impl Kubeadm {
    /// Creates an empty kubeadm directory on a node, and the client certificates.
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

    /// Writes a kubeconfig whose server is the control-plane endpoint, that is, the VIP.
    fn write(&self, cluster: &Cluster, name: &str, client: &Pair) -> Result<()> {
        cluster.pki.kubeconfig(&self.dir.join(name), &format!("https://{VIP}:{}", apiserver::PORT), client)
    }

    /// The configuration of vipcast as a static pod on a node.
    fn spec(&self, cluster: &Cluster, number: u8, router: &Router) -> Result<Spec> {
        Ok(cluster.spec(number, &[router])?.flag("k8sConfigPath", self.admin_conf().display()))
    }
}

/// Deletes the role binding, which an earlier scenario may have left behind.
fn delete_binding(cluster: &Cluster) -> Result<()> {
    cluster.api(1)?.delete(&format!("{BINDINGS}/{BINDING}"))
}

/// Creates the role binding as kubeadm does.
fn create_binding(api: &Api) -> Result<()> {
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": BINDING},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": BINDING}],
    });
    api.create(BINDINGS, &binding)
}

/// Returns a node's API server.
fn server(cluster: &mut Cluster, number: u8) -> Result<&mut ApiServer> {
    let server = cluster.servers.get_mut(usize::from(number) - 1);
    server.with_context(|| format!("n{number} has no API server"))
}

/// Kills all API servers except that of node 1, and returns it.
fn keep_first_server_only(cluster: &mut Cluster) -> Result<&mut ApiServer> {
    for server in cluster.servers.iter_mut().skip(1) {
        server.kill();
    }
    server(cluster, 1)
}

/// Fails if the node has the VIP bound or the router has a route to it.
fn expect_not_announced(cluster: &Cluster, router: &Router, number: u8) -> Result<()> {
    cluster.site.node(number)?.expect_unbound("lo", IpAddr::V4(VIP))?;
    let paths = router.paths(PREFIX)?;
    ensure!(paths.is_empty(), "{} has {paths:?}", router.kind());
    Ok(())
}

fn api_unavailable(reason: &str) -> Pattern {
    event("api_unavailable").level("ERROR").field_has("reason", reason)
}

/// Counts the log lines of a level.
fn count_lines(vipcast: &Process, level: &str) -> usize {
    vipcast.log().since_last_start().lines().filter(|line| line.contains(level)).count()
}

/// The log must not fill up while vipcast waits for something that it cannot influence.
const MAX_LOG_LINES: usize = 12;

fn starts_before_api(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let kubeadm = Kubeadm::on(cluster, 1)?;
    let masters = kubeadm.super_admin.clone();
    keep_first_server_only(cluster)?.kill();
    let vipcast = cluster.site.vipcast(1, &kubeadm.spec(cluster, 1, &bird)?)?;
    bird.wait_established(node_address(1), TIMEOUT)?;

    // The kubeconfig is missing, then a directory, then empty, and finally valid.
    let path = kubeadm.admin_conf();
    vipcast.wait_log(&api_unavailable("there is no kubeconfig"), TIMEOUT)?;
    fs::create_dir(&path)?;
    vipcast.wait_log(&api_unavailable("it is a directory"), TIMEOUT)?;
    fs::remove_dir(&path)?;
    fs::write(&path, "")?;
    vipcast.wait_log(&api_unavailable("it is empty"), TIMEOUT)?;
    kubeadm.write(cluster, "admin.conf", &masters)?;
    vipcast.wait_log(&event("api_endpoints").field_has("endpoints", "https://127.0.0.1:6443"), TIMEOUT)?;
    vipcast.wait_log(&event("api_call_failed").field_has("endpoint", "https://127.0.0.1:6443"), TIMEOUT)?;
    expect_not_announced(cluster, &bird, 1)?;

    let first = server(cluster, 1)?;
    first.restart()?;
    let ready_watch = first.watch_ready()?;
    first.wait_ready(API_START)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    let routed = clock::now();
    let ready =
        wait::until("the API server to be ready", TIMEOUT, || ready_watch.ready_at().context("it is not ready"))?;
    print_timing("first /readyz 200 to the route", routed.saturating_sub(ready));

    vipcast.alive()?;
    let warnings = count_lines(&vipcast, " WARN ");
    let errors = count_lines(&vipcast, "ERROR");
    ensure!(
        warnings <= MAX_LOG_LINES && errors <= MAX_LOG_LINES,
        "{warnings} warnings and {errors} errors: {}",
        vipcast.output()
    );

    // On a single-node control plane, the route returns after a restart.
    vipcast.terminate(TIMEOUT)?;
    bird.wait_gone(PREFIX, None, TIMEOUT)?;
    cluster.site.vipcast(1, &kubeadm.spec(cluster, 1, &bird)?)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT).map(drop)
}

/// n3 has the same manifest as n1 and n2, but no kubeconfig or API server yet.
fn join(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let kubeadm = Kubeadm::on(cluster, 3)?;
    let masters = kubeadm.super_admin.clone();
    server(cluster, 3)?.kill();

    let mut existing: Vec<Rc<Process>> = Vec::new();
    for number in [1, 2] {
        let spec = cluster.spec(number, &[&bird])?;
        existing.push(cluster.site.vipcast(number, &spec)?);
        bird.wait_established(node_address(number), TIMEOUT)?;
    }
    let leader = cluster.wait_leader(TIMEOUT)?;

    let joining = cluster.site.vipcast(3, &kubeadm.spec(cluster, 3, &bird)?)?;
    bird.wait_established(node_address(3), TIMEOUT)?;
    joining.wait_log(&api_unavailable("there is no kubeconfig"), TIMEOUT)?;
    let before: Vec<IpAddr> = bird.paths(PREFIX)?.iter().map(|path| path.next_hop).collect();
    ensure!(before == [node_address(leader)], "BIRD has paths through {before:?}");

    kubeadm.write(cluster, "admin.conf", &masters)?;
    server(cluster, 3)?.restart()?;
    server(cluster, 3)?.wait_ready(API_START)?;
    wait_healthy(cluster, 3)?;
    ensure!(cluster.wait_leader(TIMEOUT)? == leader, "the VIP moved when a node joined");

    for vipcast in &existing {
        vipcast.term()?;
    }
    cluster.wait_holder("n3", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(3), TIMEOUT)?;
    joining.alive()
}

/// Waits until a node reports in its own Lease that it is healthy.
fn wait_healthy(cluster: &Cluster, number: u8) -> Result<()> {
    let path = format!("{LEASE}.n{number}");
    wait::until(&format!("n{number} to be a healthy candidate"), TIMEOUT, || {
        let lease = cluster.api(1)?.lease_at(&path)?.context("nothing was reported")?;
        let health = lease.annotation("vipcast.io/fitness").unwrap_or_default();
        ensure!(health == "fit", "the reported health is {health:?}");
        Ok(())
    })
}

/// Creates an empty directory to replace `/etc`, where vipcast searches for default files.
fn etc(cluster: &Cluster, number: u8) -> Result<PathBuf> {
    let dir = cluster.site.node(number)?.file("etc");
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir)?;
    Ok(dir)
}

/// Starts vipcast on a node with `etc` mounted over `/etc`.
fn with_etc(cluster: &Cluster, number: u8, etc: &Path, spec: &Spec) -> Result<Process> {
    let host = cluster.site.node(number)?;
    let program = paths::vipcast()?;
    host.spawn("vipcast", Path::new("/usr/bin/unshare"), |command| {
        command.args(["-m", "sh", "-c", "mount --bind \"$1\" /etc && shift && exec \"$@\"", "sh"]);
        command.arg(etc).arg(program).args(spec.args());
        command.env("control_socket", socket("vipcast", host));
    })
}
