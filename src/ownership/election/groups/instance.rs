//! Builds the instance ID, `node/nonce.host.workload`, by which the elector tells processes with one node name apart.

use std::collections::BTreeSet;
use std::path::Path;

use crate::election::names::hex_digest;
use vipcast_ownership_core::election::instance;
use vipcast_ownership_core::kube_vip::holder::PLACING;
use vipcast_runtime::files;
use vipcast_settings::Config;

/// The size limit of the kernel's boot ID, which is a UUID.
const MAX_BOOT_ID_SIZE: u64 = 64;
/// How much of a SHA-256 digest identifies a host or a workload.
const FINGERPRINT_BYTES: usize = 6;

/// The ID for control-plane leases. The workload is the set of VIPs at startup.
pub(super) fn for_control_plane(config: &Config) -> String {
    // The set makes the ID independent of the order in which the VIPs are configured.
    let vips: BTreeSet<String> = config.vips.iter().map(ToString::to_string).collect();
    build_id(&config.node_name, None, &Vec::from_iter(vips).join(","))
}

/// The ID for Service leases. The workload is the namespace and load balancer class that select the Services.
pub(super) fn for_services(config: &Config) -> String {
    let selector = match &config.services {
        Some(services) => format!("{}/{}", services.namespace.as_deref().unwrap_or_default(), services.class.name),
        None => String::new(),
    };
    // The marker lets other nodes tell this process from one that does not place addresses.
    let marker = if config.places_services() { Some(PLACING) } else { None };
    build_id(&config.node_name, marker, &selector)
}

/// Builds an ID whose nonce starts with `marker`. It ends after the nonce if the host cannot be identified.
fn build_id(node: &str, marker: Option<char>, workload: &str) -> String {
    let nonce = format!("{}{:016x}", String::from_iter(marker), rand::random::<u64>());
    let Some(host) = read_host_identity() else { return instance(node, &nonce) };

    let host_hash = hex_digest(&host, FINGERPRINT_BYTES);
    let workload_hash = hex_digest(workload, FINGERPRINT_BYTES);
    instance(node, &format!("{nonce}.{host_hash}.{workload_hash}"))
}

/// Identifies the running kernel and network namespace, which all host-network pods of a node share.
fn read_host_identity() -> Option<String> {
    let boot_id = files::read_to_string(Path::new("/proc/sys/kernel/random/boot_id"), MAX_BOOT_ID_SIZE).ok()?;
    let namespace = std::fs::read_link("/proc/self/ns/net").ok()?;
    Some(format!("{boot_id}{}", namespace.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::testing::config;

    /// The node with the nonce, the host and the workload.
    fn parts(id: &str) -> [String; 3] {
        Vec::from_iter(id.split('.').map(str::to_owned)).try_into().unwrap()
    }

    #[test]
    fn a_restart_changes_only_the_nonce_and_other_vips_are_another_workload() {
        let id = |vips| parts(&for_control_plane(&config(&[("address", vips)], &[])));
        let [first, restarted, other] = ["10.0.0.8,10.0.0.9", "10.0.0.9,10.0.0.8", "10.0.0.8"].map(id);
        let equal_parts = |id: &[String; 3]| [0, 1, 2].map(|part| id[part] == first[part]);
        assert_eq!(equal_parts(&restarted), [false, true, true]);
        assert_eq!(equal_parts(&other), [false, true, false]);
    }

    #[test]
    fn the_id_for_services_shows_their_selection_and_whether_they_are_placed() {
        let id = |flag, variables| parts(&for_services(&config(&[("services", "true"), flag], variables)));
        let [placing, _, all] = id(("servicesElection", "true"), &[]);
        let [plain, _, of_class] = id(("lbClassName", "example.com/other"), &[]);
        let [_, _, of_namespace] = id(("servicesElection", "true"), &[("svc_namespace", "shop")]);
        assert_eq!([placing, plain].map(|start| start.starts_with("node-1/p")), [true, false]);
        assert_eq!(BTreeSet::from([all, of_class, of_namespace]).len(), 3);
    }
}
