//! A node whose VIPs and peers come from a configuration file that the scenarios rewrite.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::clock;
use crate::events::event;
use crate::expect::{MountedFile, SessionWatch};
use crate::host::Host;
use crate::parts::router::RouterKind;
use crate::process::Process;
use crate::site::Site;
use crate::support::control::Control;
use crate::wait::TIMEOUT;

/// The number of the node under test.
pub(super) const NODE: u8 = 1;
/// A peer with only an address and an AS.
pub(super) const NO_OPTIONS: &str = "";

/// Renders a configuration file. Each peer comes with its options as comma-separated YAML fields.
pub(super) fn config_file(vips: &[&str], peers: &[(RouterKind, &str)]) -> String {
    let vips = vips.join(", ");
    let peers: String = peers.iter().map(|(kind, options)| peer_entry(*kind, options)).collect();
    format!("apiVersion: vipcast.io/v1alpha1\nkind: Config\nvips: [{vips}]\nbgp:\n  peers:\n{peers}")
}

/// One line of the list `bgp.peers`.
fn peer_entry(kind: RouterKind, options: &str) -> String {
    let separator = if options.is_empty() { "" } else { ", " };
    format!("    - {{address: {}, as: {}{separator}{options}}}\n", kind.address(), kind.asn())
}

/// Mounts the configuration file as from a ConfigMap.
pub(super) fn mount_config(host: &Host, content: &str) -> Result<MountedFile> {
    MountedFile::mount(host.file("config"), "vipcast.yaml", content)
}

/// The node's kubeconfig. It exists only if a scenario writes it.
pub(super) fn kubeconfig(host: &Host) -> PathBuf {
    host.file("admin.conf")
}

/// The node under test.
pub(super) struct Node {
    pub(super) config: MountedFile,
    pub(super) vipcast: Rc<Process>,
    pub(super) control: Control,
    /// When vipcast was started. No timestamp in its status may be older.
    started: Duration,
}

impl Node {
    /// Starts vipcast with VIPs and peers from the file and everything else from flags.
    pub(super) fn start(site: &mut Site, content: &str) -> Result<Self> {
        let config = mount_config(site.node(NODE)?, content)?;
        let spec = site.spec(NODE, &[]).without("address").flag("config-file", config.path().display());
        let spec = spec.flag("k8sConfigPath", kubeconfig(site.node(NODE)?).display());
        let started = clock::now();
        let vipcast = site.vipcast(NODE, &spec)?;
        Ok(Self { config, vipcast, control: Control::of(site.node(NODE)?), started })
    }

    pub(super) fn sighup(&self) -> Result<()> {
        self.vipcast.signal(Signal::HUP)
    }

    pub(super) fn write_and_sighup(&self, content: &str) -> Result<()> {
        self.config.write(content)?;
        self.sighup()
    }

    /// Returns a field of `vipcast status --json`.
    pub(super) fn status_field(&self, pointer: &str) -> Result<Value> {
        let document = self.control.status(self.started)?;
        document.pointer(pointer).cloned().with_context(|| format!("no {pointer} in {document:#}"))
    }

    /// Returns the status of the peer with this address and port.
    pub(super) fn peer_status(&self, peer: &str) -> Result<Value> {
        let statuses = self.status_field("/peers")?;
        let mut peers = statuses.as_array().into_iter().flatten();
        let status = peers.find(|value| value.get("peer") == Some(&json!(peer)));
        status.cloned().with_context(|| format!("no {peer} in {statuses:#}"))
    }

    /// Replaces the file, sends SIGHUP, and waits until the new configuration is applied.
    pub(super) fn reload(&self, content: &str) -> Result<()> {
        let mark = self.vipcast.log().mark();
        self.write_and_sighup(content)?;
        self.vipcast.wait_log_since(mark, &event("reload_applied"), TIMEOUT).map(drop)
    }

    pub(super) fn wait_status_field(&self, pointer: &str, expected: &Value) -> Result<()> {
        self.control.wait(self.started, pointer, expected).map(drop)
    }

    /// Watches the session with this router from now on.
    pub(super) fn watch(&self, kind: RouterKind) -> SessionWatch<'_> {
        SessionWatch::new(&self.vipcast, kind.address())
    }
}
