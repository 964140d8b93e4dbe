//! Adds the VIP to the API servers' certificates, as docs/install/control-plane.md does.

use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};

use super::guides::CONTROL_PLANE;
use super::machines::blocks;
use crate::lan;
use crate::parts::node::Node;
use crate::parts::readme::repository_file;

const SCRIPT: &str = "apiserver-certificate.sh";
const CHECKSUMS: &str = "sha256sum /etc/kubernetes/pki/apiserver.crt /etc/kubernetes/pki/apiserver.key";

/// Follows the guide on nodes whose certificates lack `vip`. The first edits the cluster's configuration.
pub(super) fn add_vip(machines: &[&Node], vip: IpAddr) -> Result<()> {
    let [edit_names, reissue] = &blocks(CONTROL_PLANE, "API server certificate", "sh")?[..] else {
        bail!("unexpected code blocks in {CONTROL_PLANE}")
    };
    let reissue = reissue.replace(&lan::vip().to_string(), &vip.to_string());
    let script = repository_file(&format!("docs/examples/{SCRIPT}"))?;
    machines.iter().try_for_each(|machine| machine.write(SCRIPT, &script))?;
    let first = machines.first().context("there is no machine")?;

    // A reader who skips the first step keeps the certificate and the key.
    let before = first.run(CHECKSUMS)?;
    first.run(&reissue).err().context("the guide has accepted a certificate without the VIP")?;
    ensure!(first.run(CHECKSUMS)? == before, "the failed step has changed the certificate or the key");

    // The script opens an editor. This one makes the change by itself.
    first.write("editor.sh", &format!("sed -i 's/^apiServer:.*/apiServer: {{certSANs: [{vip}]}}/' \"$1\""))?;
    first.run(&format!("export EDITOR='sh editor.sh'\n{edit_names}"))?;
    // The other nodes do not have this file.
    first.run("rm kubeadm.yaml")?;
    machines.iter().try_for_each(|machine| machine.run(&reissue).map(drop))
}
