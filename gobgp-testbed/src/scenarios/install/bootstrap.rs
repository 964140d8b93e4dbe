//! Scenario 56: kubeadm bootstrap. The static pod starts before the API server and RBAC exist, while kubeadm already
//! connects through the VIP.

pub(super) mod bgp_examples;
mod certificate;
pub(super) mod changes;
pub(super) mod custom_paths;
mod egress;
pub(super) mod examples;
pub(super) mod first_checks;
mod guides;
pub(super) mod haproxy;
pub(super) mod keepalived;
pub(super) mod machines;
pub(super) mod maintenance;
pub(super) mod members;
mod migration;
pub(super) mod ordinary;
pub(super) mod packages;
mod procedures;
pub(super) mod rbac;
mod rollouts;
pub(super) mod routed;
pub(super) mod script;
pub(super) mod startup;
pub(super) mod static_members;

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::lab::VIP;
use crate::parts::apiserver::{self, ApiServer};
use crate::parts::pki::KeyPairFiles;
use crate::parts::router::Router;
use crate::parts::vipcast::VipcastSpec;
use crate::site::PREFIX;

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
