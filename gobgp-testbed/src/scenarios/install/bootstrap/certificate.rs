//! Adds the VIP to the API servers' certificates, as docs/install/control-plane.md does.

use anyhow::{Context, Result, bail, ensure};

use super::guides::CONTROL_PLANE;
use super::machines::blocks;
use crate::lan;
use crate::parts::node::Node;

const CHECKSUMS: &str = "sha256sum /etc/kubernetes/pki/apiserver.crt /etc/kubernetes/pki/apiserver.key";

/// Follows the guide on a node whose certificate lacks the VIP.
pub(super) fn add_vip(machine: &Node) -> Result<()> {
    let [edit_names, reissue] = &blocks(CONTROL_PLANE, "API server certificate", "sh")?[..] else {
        bail!("unexpected code blocks in {CONTROL_PLANE}")
    };

    // A reader who skips the first step keeps the certificate and the key.
    let before = machine.run(CHECKSUMS)?;
    machine.run(reissue).err().context("the guide has accepted a certificate without the VIP")?;
    ensure!(machine.run(CHECKSUMS)? == before, "the failed step has changed the certificate or the key");

    // The guide opens an editor. This shell function makes the change in its place.
    let editor = format!("vi() {{ sed -i 's/^apiServer:.*/apiServer: {{certSANs: [{}]}}/' \"$1\"; }}", lan::vip());
    machine.run(&format!("{editor}\n{edit_names}"))?;
    // The other nodes do not have this file.
    machine.run("rm kubeadm.yaml")?;
    machine.run(reissue).map(drop)
}
