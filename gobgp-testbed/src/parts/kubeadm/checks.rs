//! Checks that vipcast has had no side effects on a kubeadm cluster: no VIP among a Node's addresses, and no warnings.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Result, ensure};

use super::{CONTROL_PLANE, Kubeadm, WORKER};
use crate::lab::node_address;
use crate::parts::apiserver;

/// Prints a Node's name and addresses on one line.
const ADDRESS_FORMAT: &str = r#"jsonpath='{.metadata.name}: {.status.addresses[*].address}{"\n"}'"#;

impl Kubeadm {
    /// Appends every change of a Node's addresses to a file, for [`Kubeadm::expect_own_node_addresses`].
    pub(super) fn record_node_addresses(&self) -> Result<()> {
        // The watch bypasses the VIP, so it continues while vipcast restarts.
        let server = SocketAddr::new(node_address(CONTROL_PLANE), apiserver::PORT);
        let watch = format!("kubectl --server https://{server} get nodes --watch -o {ADDRESS_FORMAT}");
        // The watch runs in the background. If it ends early, the extra line makes the later comparison fail.
        self.control_plane.run(&format!("({watch} || true; echo the watch ended) >node-addresses 2>&1 &")).map(drop)
    }

    /// Checks that each Node has only had its own address since `kubeadm init`.
    ///
    /// # Errors
    /// If a Node had any other address.
    pub fn expect_own_node_addresses(&self) -> Result<()> {
        let history = self.control_plane.run("cat node-addresses")?;
        let recorded_lines: BTreeSet<&str> = history.lines().collect();
        // In `ADDRESS_FORMAT`, the name is followed by the InternalIP and the host name.
        let expected = [CONTROL_PLANE, WORKER].map(|number| format!("n{number}: {} n{number}", node_address(number)));
        ensure!(
            recorded_lines.iter().eq(&expected),
            "expected the Node addresses {expected:?}, saw {recorded_lines:?}"
        );
        Ok(())
    }

    /// Every line above the info level in the logs of the running vipcast containers.
    ///
    /// # Errors
    /// If the number of running containers is not `expected_count`, or one of them has restarted.
    pub fn vipcast_warnings(&self, expected_count: usize) -> Result<BTreeSet<String>> {
        // Prints the log file of each running vipcast container. The file is named after its restart count.
        let list_log_files = "for id in $(ctr -n k8s.io tasks list -q); do
            find /var/log/containers -name \"*_kube-vip-$id.log\" -printf '%l\\n'
        done";

        let mut container_count = 0;
        let mut warnings = BTreeSet::new();
        for node in self.nodes() {
            for file in node.run(list_log_files)?.lines() {
                let log = node.run(&format!("cat {file}"))?;
                ensure!(file.ends_with("/0.log"), "a vipcast container has restarted: {file}");
                ensure!(!log.is_empty(), "{file} is empty");
                for line in log.lines().filter(|line| !line.contains(" INFO ")) {
                    warnings.insert(format!("{file}: {line}"));
                }
                container_count += 1;
            }
        }
        ensure!(
            container_count == expected_count,
            "expected {expected_count} vipcast containers, found {container_count}"
        );
        Ok(warnings)
    }
}
