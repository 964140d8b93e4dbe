//! What MetalLB and vipcast's MetalLB mode need in a cluster: CRDs, a namespace, Nodes and permissions.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{API_VERSION, BGP_PEER_API_VERSION, NAMESPACE, SPEAKER_APP, running_pod_status, spawn_speaker};
use crate::cluster::Cluster;
use crate::json::Lookup;
use crate::lab::{Net, node_host_number, node_numbers};
use crate::parts::api::{Api, object_path};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::{paths, wait};

/// The user that has exactly the permissions from `manifest rbac`. It also prefixes the names of the roles.
const USER: &str = "vipcast-metallb";
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const TIMEOUT: Duration = Duration::from_secs(60);
/// The value of the label `app` on the controller's Pod.
const CONTROLLER_APP: &str = "controller";
/// The node whose address the controller's Pod reports.
const CONTROLLER_NODE: u8 = 1;

/// Whose CRDs are installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crds {
    /// Those of MetalLB's release.
    Metallb,
    /// Those from `vipcast manifest crds`.
    Vipcast,
}

/// The objects of one scenario. Dropping this removes them, because the next scenario uses the same cluster.
#[derive(Debug)]
pub struct Installation {
    /// An administrator's client.
    pub api: Api,
    /// Further arguments of MetalLB's controller.
    pub controller_args: Vec<String>,
    /// Further arguments of its speakers.
    pub speaker_args: Vec<String>,
    /// An administrator's kubeconfig, for kubectl and MetalLB's controller.
    kubeconfig: PathBuf,
    /// The API paths of the roles and bindings of [`USER`]. Empty until [`Installation::spec`] first grants them.
    permission_paths: Vec<String>,
}

impl Installation {
    /// Creates the namespace, and the Nodes `n1` to `n3` with the label `rack=rN`.
    ///
    /// # Errors
    /// If the API server rejects an object.
    pub fn without_crds(cluster: &Cluster) -> Result<Self> {
        let api = cluster.api(1)?;
        api.apply(&json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}}))?;
        for number in node_numbers() {
            let metadata = json!({"name": format!("n{number}"), "labels": {"rack": format!("r{number}")}});
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata});
            api.apply(&node)?;

            // No kubelet runs, so the testbed writes the Node's status.
            let addresses = json!([{"type": "InternalIP", "address": Net::Management.v4(node_host_number(number))}]);
            let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
            api.merge(&format!("{}/status", object_path(&node)?), &json!({"status": status}))?;
        }
        Ok(Self {
            api,
            controller_args: Vec::new(),
            speaker_args: Vec::new(),
            kubeconfig: cluster.admin_kubeconfig(1)?,
            permission_paths: Vec::new(),
        })
    }

    /// Like [`Installation::without_crds`], and installs these CRDs.
    ///
    /// # Errors
    /// If the API server rejects an object.
    pub fn new(cluster: &Cluster, crds: Crds) -> Result<Self> {
        let installation = Self::without_crds(cluster)?;
        installation.install_crds(crds)?;
        Ok(installation)
    }

    /// Installs CRDs and waits until they are served.
    ///
    /// # Errors
    /// If the API server rejects one.
    pub fn install_crds(&self, crds: Crds) -> Result<()> {
        match crds {
            Crds::Metallb => {
                self.kubectl(&format!("apply --server-side -f {}", paths::cached("metallb-crds")?.display()))?;
            }
            Crds::Vipcast => {
                for crd in self.generate_manifests(&["crds"])? {
                    self.api.apply(&crd)?;
                }
            }
        }
        self.wait_crds_served()
    }

    /// Waits until the CRDs' objects can be listed.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_crds_served(&self) -> Result<()> {
        for name in crd_names(&self.api)? {
            let (version, resource) = version_and_resource(&name);
            wait::until(&name, TIMEOUT, || self.api.list(&format!("/apis/{version}/{resource}")))?;
        }
        Ok(())
    }

    /// Deletes the CRDs, and waits until they and their objects are gone.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn delete_crds(&self) -> Result<()> {
        for name in crd_names(&self.api)? {
            self.api.delete(&format!("{CRDS}/{name}"))?;
        }
        wait::until("the CRDs to be deleted", TIMEOUT, || {
            let names = crd_names(&self.api)?;
            ensure!(names.is_empty(), "{names:?} exist");
            Ok(())
        })
    }

    /// Runs kubectl as an administrator, with these space-separated arguments.
    ///
    /// # Errors
    /// If it fails.
    pub fn kubectl(&self, args: &str) -> Result<String> {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig.display());
        let cache = format!("--cache-dir={}", self.api.host.file("kubectl").display());
        let args: Vec<&str> = [kubeconfig.as_str(), &cache].into_iter().chain(args.split(' ')).collect();
        self.api.host.exec(paths::kubernetes("kubectl")?, &args)
    }

    /// The objects that `vipcast manifest` prints with these arguments.
    fn generate_manifests(&self, args: &[&str]) -> Result<Vec<Value>> {
        let yaml = self.api.host.exec(paths::vipcast()?, &[&["manifest"], args].concat())?;
        Ok(serde_saphyr::from_multiple(&yaml)?)
    }

    /// The flags of a node that serves Services from MetalLB's objects. It writes the node's kubeconfig, and the first
    /// call grants that user the permissions from `manifest rbac`.
    ///
    /// # Errors
    /// If there is no such node, or the permissions cannot be granted.
    pub fn spec(&mut self, cluster: &Cluster, number: u8) -> Result<VipcastSpec> {
        if self.permission_paths.is_empty() {
            self.grant_permissions()?;
        }

        let node = cluster.site.node(number)?;
        let kubeconfig = node.file("metallb-mode.conf");
        let server = cluster.api(number)?.server;
        let certificate = cluster.pki.client(USER, None)?;
        cluster.pki.kubeconfig(&kubeconfig, &server, &certificate)?;
        let spec = VipcastSpec::manager().flag("metallbNamespace", NAMESPACE).flag("nodeName", node.name());
        Ok(spec.flag("k8sConfigPath", kubeconfig.display()))
    }

    /// Applies the roles of `manifest rbac`, and binds them to [`USER`] instead of the service account.
    ///
    /// The roles are renamed, because other scenarios rely on kube-vip's role of the same name.
    fn grant_permissions(&mut self) -> Result<()> {
        let mut objects = self.generate_manifests(&["rbac", "--metallbNamespace", NAMESPACE])?;
        objects.retain(|object| object.get("kind").is_some_and(|kind| kind != "ServiceAccount"));
        for mut object in objects {
            for pointer in ["/metadata/name", "/roleRef/name"] {
                if let Some(Value::String(name)) = object.pointer_mut(pointer) {
                    *name = format!("{USER}-{name}");
                }
            }
            if let Some(subjects) = object.get_mut("subjects") {
                *subjects = json!([{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": USER}]);
            }
            self.api.apply(&object)?;
            self.permission_paths.push(object_path(&object)?);
        }
        Ok(())
    }

    /// Starts MetalLB's controller, without its webhooks.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn start_controller(&self) -> Result<Process> {
        self.create_pod("controller", CONTROLLER_APP, CONTROLLER_NODE)?;
        self.api.host.spawn("metallb-controller", &paths::cached("metallb-controller")?, |command| {
            command.args(["--port=0", "--webhook-mode=disabled", "--pod-name=controller", "--namespace", NAMESPACE]);
            command.args(&self.controller_args).env("KUBECONFIG", &self.kubeconfig);
        })
    }

    /// Starts MetalLB's speaker on each node.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn start_speakers(&self, cluster: &Cluster) -> Result<Vec<Process>> {
        for number in node_numbers() {
            self.create_speaker_pod(number)?;
            wait_crds_discoverable(&cluster.api(number)?)?;
        }
        node_numbers().map(|number| spawn_speaker(cluster, number, &self.speaker_args)).collect()
    }

    pub(crate) fn create_speaker_pod(&self, number: u8) -> Result<()> {
        self.create_pod(&format!("speaker-n{number}"), SPEAKER_APP, number)
    }

    /// Creates a Pod with the status of one that runs on node `number`.
    ///
    /// MetalLB's programs read their own Pod, and the speakers find each other by the label `app`.
    fn create_pod(&self, name: &str, app: &str, number: u8) -> Result<()> {
        // The API server rejects a Pod without its service account, and no controller manager creates that.
        let account = json!({"name": "default", "namespace": NAMESPACE});
        self.api.apply(&json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": account}))?;

        let metadata = json!({"name": name, "namespace": NAMESPACE, "labels": {"app": app}});
        let (program, args) =
            if app == SPEAKER_APP { ("speaker", &self.speaker_args) } else { ("controller", &self.controller_args) };
        // Without a grace period, deletion needs no kubelet.
        let spec = json!({
            "nodeName": format!("n{number}"), "hostNetwork": true, "terminationGracePeriodSeconds": 0,
            "containers": [{"name": program, "image": "metallb", "args": args}],
        });
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
        self.api.apply(&pod)?;
        let status = running_pod_status(number);
        self.api.merge(&format!("{}/status", object_path(&pod)?), &json!({"status": status}))
    }

    /// Deletes what the scenario created, apart from the namespace and the Nodes.
    fn remove(&self) -> Result<()> {
        for resource in ["pods", "secrets", "events"] {
            self.api.delete(&format!("/api/v1/namespaces/{NAMESPACE}/{resource}"))?;
        }
        self.permission_paths.iter().try_for_each(|path| self.api.delete(path))?;
        self.delete_crds().context("failed to delete the CRDs")
    }
}

impl Drop for Installation {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            println!("    cleanup failed: {error:#}");
        }
    }
}

/// MetalLB's speaker exits if its own API server does not list a CRD yet, and no kubelet restarts it here.
pub(super) fn wait_crds_discoverable(api: &Api) -> Result<()> {
    for name in crd_names(api)? {
        let (version, resource) = version_and_resource(&name);
        wait::until(&format!("the discovery of {name}"), TIMEOUT, || {
            let (_, discovery) = api.request("GET", &format!("/apis/{version}"), None)?;
            let is_listed = discovery.items_at("/resources").iter().any(|entry| entry.text_at("/name") == resource);
            ensure!(is_listed, "the server has {discovery}");
            Ok(())
        })?;
    }
    Ok(())
}

fn crd_names(api: &Api) -> Result<Vec<String>> {
    let crds = api.list(CRDS)?;
    let names = crds.iter().map(|crd| crd.text_at("/metadata/name"));
    Ok(names.filter(|name| name.ends_with(".metallb.io")).map(str::to_owned).collect())
}

/// A CRD is named `<resource>.<group>`.
fn version_and_resource(crd_name: &str) -> (&'static str, &str) {
    let resource = crd_name.trim_end_matches(".metallb.io");
    let version = if resource == "bgppeers" { BGP_PEER_API_VERSION } else { API_VERSION };
    (version, resource)
}
