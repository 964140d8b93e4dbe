//! The operator's host, on which vipcast runs as a kubectl plugin.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Output;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::host::{Host, capture};
use crate::lab::management_address;
use crate::parts::apiserver;
use crate::paths;
use crate::wait::{self, TIMEOUT};

/// The API server in the workstation's kubeconfig.
pub(super) fn api_server() -> SocketAddr {
    (management_address(1), apiserver::PORT).into()
}

/// A host with kubectl, the plugin and a kubeconfig.
pub(super) struct Workstation {
    pub(super) host: Host,
    /// The directory in which kubectl finds the plugin.
    plugins: PathBuf,
    /// The kubeconfig of a user in the group `vipcast-viewer`, who has no permissions until the manifest is applied.
    pub(super) kubeconfig: PathBuf,
    /// An administrator's kubeconfig.
    admin_kubeconfig: PathBuf,
}

impl Workstation {
    /// Installs vipcast as a kubectl plugin on the operator's host, and writes the kubeconfigs.
    pub(super) fn new(cluster: &Cluster) -> Result<Self> {
        let host = cluster.site.lab.ops.clone();
        let plugins = host.file("plugins");
        let kubeconfig = host.file("viewer.conf");
        fs::create_dir_all(&plugins)?;
        // An earlier run on this worker may have left the link.
        let _ = fs::remove_file(plugins.join("kubectl-vipcast"));
        symlink(paths::vipcast()?, plugins.join("kubectl-vipcast"))?;

        let user = cluster.pki.client("viewer", Some("vipcast-viewer"))?;
        cluster.pki.kubeconfig(&kubeconfig, &format!("https://{}", api_server()), &user)?;
        Ok(Self { host, plugins, kubeconfig, admin_kubeconfig: cluster.admin_kubeconfig(1)? })
    }

    /// Runs `kubectl vipcast`.
    pub(super) fn run(&self, args: &[&str]) -> Result<Output> {
        let mut command = self.host.command(paths::kubernetes("kubectl")?);
        command.env("PATH", format!("{}:{}", self.plugins.display(), paths::SYSTEM_PATH));
        Ok(command.env("KUBECONFIG", &self.kubeconfig).arg("vipcast").args(args).output()?)
    }

    /// Applies or deletes the output of `vipcast manifest viewer` as an administrator.
    pub(super) fn kubectl_viewer_manifest(&self, verb: &str, flags: &[&str]) -> Result<()> {
        let file = self.host.file("viewer.yaml");
        let args = [&["manifest", "viewer"], flags].concat();
        let manifest = self.host.exec(paths::vipcast()?, &args)?;
        fs::write(&file, manifest)?;

        let mut command = self.host.command(paths::kubernetes("kubectl")?);
        command.env("KUBECONFIG", &self.admin_kubeconfig).arg("--cache-dir").arg(self.host.file("cache"));
        capture(command.args([verb, "-f"]).arg(&file)).map(drop)
    }

    /// Waits until the JSON document has these values at these JSON pointers, and returns it.
    pub(super) fn wait_overview(&self, args: &[&str], expected: &[(&str, Value)]) -> Result<Value> {
        wait::until(&format!("the overview to have {expected:?}"), TIMEOUT, || {
            let output = self.run(&[&["-o", "json", "--timeout", "2"], args].concat())?;
            let document: Value = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
            ensure!(
                expected.iter().all(|(pointer, value)| document.pointer(pointer) == Some(value)),
                "the document is {document:#}"
            );
            Ok(document)
        })
    }
}
