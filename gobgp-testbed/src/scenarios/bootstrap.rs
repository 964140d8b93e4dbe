//! Scenario 56: kubeadm bootstrap. The static pod starts before the API server and RBAC exist, while kubeadm already
//! connects through the VIP.

mod certificate;
mod custom_paths;
mod egress;
mod guides;
mod haproxy;
mod keepalived;
mod machines;
mod members;
mod migration;
mod ordinary;
mod packages;
mod rbac;
mod rollouts;
mod script;
mod startup;
mod static_members;

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{Area, Run, Scenario, Tags};
use crate::cluster::Cluster;
use crate::lab::VIP;
use crate::parts::apiserver::{self, ApiServer};
use crate::parts::pki::KeyPairFiles;
use crate::parts::router::Router;
use crate::parts::vipcast::VipcastSpec;
use crate::site::PREFIX;

/// The scenarios of this module.
pub(super) const BOOTSTRAP: &[Scenario] = &[
    Scenario {
        name: "56-before-the-api",
        description: "a static pod waits for its API server and a usable kubeconfig (missing, a directory, empty), \
             then advertises",
        tags: Tags::full(Area::Install),
        run: Run::Cluster(startup::starts_before_api),
    },
    Scenario {
        name: "56-rights-come-late",
        description: "newer kubeadm: vipcast retries the denied lease until the role binding exists",
        tags: Tags::full(Area::Install),
        run: Run::Cluster(rbac::granted_late),
    },
    Scenario {
        name: "56-rights-through-the-vip",
        description: "kubeadm 1.29 to 1.33 creates the role binding through the VIP, which is bound locally but not \
             advertised until then",
        tags: Tags::full(Area::Install),
        run: Run::Cluster(rbac::granted_through_vip),
    },
    Scenario {
        name: "56-in-the-lan",
        description: "kubeadm bootstrap with --arp: the first node owns the VIP before a lease can be written, and \
             keeps it",
        tags: Tags::full(Area::Install),
        run: Run::Cluster(rbac::arp_mode),
    },
    Scenario {
        name: "56-super-admin",
        description: "super-admin.conf is used until admin.conf may write leases",
        tags: Tags::full(Area::Install),
        run: Run::Cluster(rbac::super_admin),
    },
    Scenario {
        name: "56-name-and-port",
        description: "a named control-plane endpoint on ports 8443 and 443; omitting --port logs a hint",
        tags: Tags::full(Area::Install),
        run: Run::Cluster(custom_paths::name_and_port),
    },
    Scenario {
        name: "56-kubeadm",
        description: "docs/install/control-plane.md on three kubeadm nodes, two of which join with the static pod of \
             the Cluster API example, followed by power loss on the leader",
        // `kubeadm join` does not retry every request that times out.
        tags: Tags::full(Area::Install).exclusive(),
        run: Run::Site(machines::as_documented),
    },
    Scenario {
        name: "56-kubeadm-members",
        description: "docs/install/without-kubernetes.md on three nodes: member election, then kubeadm init and join \
                      through the load balancer on port 8443",
        tags: Tags::full(Area::Install).exclusive(),
        run: Run::Site(members::as_documented),
    },
    Scenario {
        name: "56-haproxy",
        description: "docs/install/without-kubernetes.md on three HAProxy hosts: the VIP leaves a host whose HAProxy \
                      dies, and does not return with it",
        tags: Tags::full(Area::Install),
        run: Run::Site(haproxy::as_documented),
    },
    Scenario {
        name: "56-keepalived",
        description: "two members and a witness replace a keepalived pair; the witness stays drained after a reboot, \
             and takes the VIP only if no other member is healthy",
        tags: Tags::full(Area::Install),
        run: Run::Site(keepalived::as_documented),
    },
    Scenario {
        name: "56-kubeadm-static-members",
        description: "kube-vip's procedure in kubeadm's guide: static pods from the image's `sample manifest`, kubeadm \
             init through the node with startAsLeader, and a join that leaves the VIP there",
        tags: Tags::full(Area::Install).exclusive(),
        run: Run::Site(static_members::as_documented),
    },
    Scenario {
        name: "56-ordinary-cluster",
        description: "the README's commands on a kubeadm cluster with a worker, kube-proxy, CNI and a default-deny \
             firewall: both VIPs answer by ARP and by BGP, no Node address changes, and vipcast logs no warning; the \
             guides then move to Helm, upgrade and uninstall",
        tags: Tags::gate(Area::Install).exclusive(),
        run: Run::Site(ordinary::run),
    },
    Scenario {
        name: "56-packages",
        description: "the guides install, upgrade and uninstall the chart, the kustomize base and the Services \
             DaemonSet on a kubeadm cluster",
        tags: Tags::full(Area::Install).exclusive(),
        run: Run::Site(packages::run),
    },
    Scenario {
        name: "56-script",
        description: "kube-vip's `docker run | tee` with a BGP password and the VERSION-kube-vip image, with and without \
             a terminal, followed by kubeadm init",
        tags: Tags::full(Area::Install).exclusive(),
        run: Run::Site(script::with_bgp_password),
    },
    Scenario {
        name: "56-join",
        description: "an added node stays passive until it joins, then becomes a candidate",
        tags: Tags::full(Area::Install),
        run: Run::Cluster(startup::join),
    },
    Scenario {
        name: "56-k3s-rke2",
        description: "the k3s and RKE2 kubeconfigs are found at their default paths",
        tags: Tags::full(Area::Install),
        run: Run::Cluster(custom_paths::k3s_and_rke2),
    },
];

/// The node on which `kubeadm init` runs.
const FIRST_NODE: u8 = 1;
const FIRST_NODE_NAME: &str = "n1";
/// The nodes that join afterwards.
const SECOND_NODE: u8 = 2;
const THIRD_NODE: u8 = 3;

/// The timeout for an API server to start.
const API_START: Duration = Duration::from_secs(120);
/// The name of kubeadm's binding, and of the group to which it grants `cluster-admin`.
const BINDING: &str = "kubeadm:cluster-admins";
/// The URL of a node's own API server.
const LOCAL_ENDPOINT: &str = "https://127.0.0.1:6443";

/// The URL of the API at the VIP.
fn control_plane_endpoint() -> String {
    format!("https://{VIP}:{}", apiserver::PORT)
}

/// The files and credentials that kubeadm creates on a node.
struct Kubeadm {
    /// `/etc/kubernetes`.
    dir: PathBuf,
    /// A client in the group that [`BINDING`] names.
    admin: KeyPairFiles,
    /// A client in `system:masters`.
    super_admin: KeyPairFiles,
}

impl Kubeadm {
    /// Creates an empty kubeadm directory on a node, and the client certificates.
    fn on(cluster: &Cluster, number: u8) -> Result<Self> {
        let dir = cluster.site.node(number)?.file("kubernetes");
        // An earlier scenario may have left its files behind.
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir)?;
        let admin = cluster.pki.client("kubeadm-admin", Some(BINDING))?;
        let super_admin = cluster.pki.client("kubeadm-super-admin", Some("system:masters"))?;
        Ok(Self { dir, admin, super_admin })
    }

    fn admin_conf(&self) -> PathBuf {
        self.dir.join("admin.conf")
    }

    /// Writes a kubeconfig whose server is the control-plane endpoint.
    fn write(&self, cluster: &Cluster, name: &str, client: &KeyPairFiles) -> Result<()> {
        cluster.pki.kubeconfig(&self.dir.join(name), &control_plane_endpoint(), client)
    }

    /// The configuration of vipcast as a static pod on a node.
    fn spec(&self, cluster: &Cluster, number: u8, router: &Router) -> Result<VipcastSpec> {
        Ok(cluster.spec(number, &[router])?.flag("k8sConfigPath", self.admin_conf().display()))
    }
}

/// Kills all API servers except that of [`FIRST_NODE`], and returns it.
fn keep_first_server_only(cluster: &mut Cluster) -> Result<&mut ApiServer> {
    for server in cluster.servers.iter_mut().skip(1) {
        server.kill();
    }
    cluster.server(FIRST_NODE)
}

/// Fails if the node has the VIP bound or the router has a route to it.
fn expect_not_announced(cluster: &Cluster, router: &Router, number: u8) -> Result<()> {
    cluster.site.node(number)?.expect_unbound("lo", IpAddr::V4(VIP))?;
    let paths = router.paths(PREFIX)?;
    ensure!(paths.is_empty(), "{} has {paths:?}", router.kind());
    Ok(())
}
