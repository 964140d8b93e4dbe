//! What each finding code means. `vipcast reference troubleshooting` prints docs/troubleshooting.md with these tables.
//!
//! To add a code, add its row here, and replace the page by the output of that command.

const PAGE: &str = include_str!("../../../docs/troubleshooting.md");
/// The generated section runs from this heading to the next one of its level.
const HEADING: &str = "\n## Finding codes\n";

/// A code and its meaning, in Markdown. The remedy depends on the case, so each finding has its own.
type Row = [&'static str; 2];

/// The rows under each heading.
#[rustfmt::skip]
const SECTIONS: &[(&str, &[Row])] = &[
    ("Settings", &[
        ["config_warning",
            "A setting is ignored or replaced by its default."],
        ["config_rejected",
            "The changed file is invalid. Correct it before the next restart."],
        ["provider_failing",
            "DNS, DHCP, the Node's annotations or Equinix Metal fail. Their last data applies until a restart."],
        ["restart_needed",
            "A changed setting cannot be [reloaded](operate/operations.md#configuration-changes)."],
        ["endpoint_dropped",
            "A reloaded file lacks a VIP that the node's kubeconfig names. [It stays](operate/changes.md#the-vip) until a restart."],
        ["settings_differ",
            "The nodes [disagree](operate/operations.md#settings-that-must-agree), so a failover can lose addresses."],
        ["wrong_api_port",
            "The API server listens on another port than `--port`."],
        ["permission_missing",
            "The account lacks a [permission](reference/manifests.md#permissions)."],
        ["credentials_invalid",
            "The kubeconfig is unreadable, or its certificate is not valid."],
        ["credentials_expiring",
            "The client certificate expires within 30 days."],
        ["file_replaced",
            "The pod keeps a file that was replaced on the node. Restart it."],
        ["hook_invalid",
            "A file that a [hook](configure/hooks.md) needs is unusable."],
    ]),
    ("Nodes", &[
        ["node_starting",
            "The node waits for its configuration, or its first health check, session or list."],
        ["node_unhealthy",
            "The [health check](concepts/failover.md#probe-failures) fails, or the node has lost its links or sessions."],
        ["proxy_down",
            "kube-proxy or Cilium's agent fails on this node."],
        ["link_silent",
            "A [link for Services](concepts/failover.md#two-networks) has carrier, but its neighbors answer only other nodes."],
        ["node_not_ready",
            "The Node is not ready, or none has the `--nodeName`."],
        ["node_reports_vip",
            "A Node reports a VIP as [its own address](install/requirements.md#node-addresses)."],
        ["api_port_closed",
            "The API server does not listen at the VIP. Add `--enableLoadBalancer`."],
        ["certificate_lacks_vip",
            "The API server's [certificate](install/control-plane.md#api-server-certificate) does not name the VIP."],
        ["balancer_port",
            "A load balancer cannot listen on its port."],
        ["backend_down",
            "A load balancer's backend fails its probe."],
        ["interface_down",
            "The interface is missing or has no carrier."],
        ["interface_not_ethernet",
            "ARP mode uses an InfiniBand or tunnel interface."],
        ["sysctl",
            "A kernel setting or [kube-proxy's IPVS mode](install/requirements.md#kube-proxy) breaks ARP mode."],
        ["capability_missing",
            "The container lacks a [capability](concepts/security.md#host-privileges)."],
        ["nftables_failed",
            "The [kernel](install/requirements.md#linux-and-kubernetes) rejects one of vipcast's nftables tables."],
        ["kernel_old",
            "Before Linux 5.18, a VIP can stay bound after a crash."],
    ]),
    ("BGP peers", &[
        ["wrong_local_as",
            "The router expects this node in another AS."],
        ["wrong_peer_as",
            "The router is in another AS than configured."],
        ["open_rejected",
            "The router rejects the router ID, every hold time or the [address families](configure/bgp.md#session-types)."],
        ["hold_time_raised",
            "The router requires a longer [hold time](configure/bgp.md#timers) than the configured one."],
        ["prefix_limit",
            "The routes exceed the router's limit. Raise it, and clear the session there."],
        ["peer_unreachable",
            "There has been [no session](#reasons-for-a-missing-session) since the start."],
        ["session_down",
            "An established session has ended."],
        ["bfd_down",
            "The session has been up for 30 s without [BFD](configure/bgp.md#bfd)."],
        ["med_not_compared",
            "Advice: routers cannot compare the MEDs, so they keep a [stale route](configure/bgp.md#stale-routes)."],
    ]),
    ("Addresses", &[
        ["wrong_interface",
            "The VIP is in the subnet of another interface."],
        ["vip_outside_subnet",
            "An ARP VIP is in none of the node's subnets."],
        ["vip_on_link",
            "A BGP VIP is in the node's subnet, whose hosts use no route to it."],
        ["bind_failed",
            "The address cannot be bound, often because [another host has it](concepts/overview.md#address-conflicts)."],
        ["address_problem",
            "The address cannot be announced, or another host claims it too."],
        ["route_not_sent",
            "A session lacks the route's address family or a next hop."],
        ["elastic_ip_failed",
            "The provider has not assigned the Elastic IP."],
        ["hook_failing",
            "A hook fails. `vipcast log debug` shows its output."],
    ]),
    ("Elections and failover", &[
        ["lease_vacant",
            "No node holds the lease."],
        ["lease_failing",
            "Requests to the lease store fail, or members are unreachable."],
        ["lease_duration",
            "The leader has another `--leaseDuration`."],
        ["lease_lapsed",
            "Advice: a [slow store](concepts/failover.md#slow-disks) has cost a lease within the last hour."],
        ["no_other_candidate",
            "Advice: no other control-plane node runs vipcast."],
        ["duplicate_node",
            "Another process holds the lease under this node's name."],
        ["heartbeats_blocked",
            "The [heartbeats](concepts/failover.md#early-takeover) get no answer, so a failover waits for the lease."],
        ["heartbeats_paused",
            "Advice: there was a [false alarm](concepts/failover.md#false-alarms)."],
        ["heartbeats_unavailable",
            "The node has no address or port for heartbeats."],
        ["initial_holdover",
            "A [`--startAsLeader`](install/from-kube-vip.md#kube-vip-01) node serves the VIP without a quorum."],
        ["initial_holdover_blocked",
            "A `--startAsLeader` node may not serve, because another member runs or a member's host is silent."],
    ]),
    ("Services", &[
        ["services_not_served",
            "Services are pending, and all processes serve only the control plane."],
        ["invalid_request",
            "A setting is invalid, or the address is reserved, in use or outside the pool."],
        ["no_address",
            "Neither a pool nor DHCP has given the Service an address."],
        ["no_endpoints",
            "The Service has no ready endpoint."],
        ["not_advertised",
            "No L2Advertisement or BGPAdvertisement covers the address."],
        ["no_eligible_node",
            "No node [may serve](configure/services.md#node-selection) the Service."],
        ["unknown_preferred_node",
            "The preferred node does not exist."],
        ["service_without_session",
            "No eligible node has a BGP session."],
        ["last_node_drained",
            "This node is drained, and no other is known to advertise the Service."],
        ["service_outside_subnet",
            "An ARP address is in no node's subnet."],
        ["service_wrong_interface",
            "The address is announced on an interface outside its subnet."],
        ["routed_address_in_subnet",
            "Only BGP announces an address in the nodes' subnet."],
        ["status_overwritten",
            "Another controller, such as ServiceLB, keeps replacing the status."],
        ["node_address_down",
            "The Service has the address of a node that is down or lacks its pods."],
        ["ignored_service_input",
            "vipcast does not act on an annotation or a field."],
        ["service_feature_failed",
            "Egress, a VLAN or a conntrack flush fails."],
    ]),
    ("Pools", &[
        ["pool_missing",
            "The pool's ConfigMap does not exist."],
        ["pool_full",
            "The pool has no free address."],
        ["no_usable_pool",
            "No [pool](configure/pools.md) applies to the Service."],
        ["outside_pool",
            "The Service [keeps an address](operate/changes.md#replacing-a-range) that is in no pool."],
        ["invalid_object",
            "The ConfigMap or one of MetalLB's objects has an error."],
    ]),
    ("Open connections", &[
        ["connections_unsupported",
            "The kernel cannot [keep connections](configure/services.md#requirements-for-keeping-connections)."],
        ["connections_not_kept",
            "Setting up their forwarding has failed."],
        ["connections_unreachable",
            "Another node does not answer through the tunnel."],
        ["connections_too_many_nodes",
            "[Too many nodes](configure/services.md#connections-that-are-not-kept) hold open connections."],
    ]),
    ("Cilium", &[
        ["cilium_drops_replies",
            "Cilium 1.19 and later drop egress replies to an unbound address. Set `defaultLBServiceIPAM=none`."],
        ["cilium_bypasses_egress",
            "With `bpf.masquerade`, egress pods leave with their node's address."],
        ["cilium_masquerades_to_vip",
            "With `bpf.masquerade`, a public VIP can become the source of all pods."],
    ]),
];

/// The page, with its tables regenerated and its prose unchanged.
pub(crate) fn troubleshooting() -> String {
    let (before, rest) = PAGE.split_once(HEADING).unwrap_or((PAGE, ""));
    let after = rest.find("\n## ").and_then(|start| rest.get(start..)).unwrap_or_default();

    let mut page = format!("{before}{HEADING}");
    for (title, rows) in SECTIONS {
        page.push_str(&format!("\n### {title}\n\n| Code | Meaning |\n|---|---|\n"));
        for [code, meaning] in *rows {
            page.push_str(&format!("| `{code}` | {meaning} |\n"));
        }
    }
    page + after
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;

    /// Adds the codes that the files under `path` declare outside their tests.
    fn collect_codes(path: &Path, codes: &mut BTreeSet<String>) {
        if path.file_stem().is_some_and(|stem| stem == "tests") {
            return;
        }
        if path.is_dir() {
            fs::read_dir(path).unwrap().for_each(|entry| collect_codes(&entry.unwrap().path(), codes));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(path).unwrap();
            let code = source.split("\nmod tests {").next().unwrap();
            codes.extend(code.split("Code::new(\"").skip(1).map(|rest| rest.split('"').next().unwrap().to_owned()));
        }
    }

    #[test]
    fn every_code_has_one_row() {
        let mut declared = BTreeSet::new();
        collect_codes(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut declared);
        let mut stale = Vec::new();
        for [code, _] in SECTIONS.iter().flat_map(|(_, rows)| *rows) {
            if !declared.remove(*code) {
                stale.push(code);
            }
        }
        assert!(declared.is_empty(), "add a row to src/daemon/checks/catalog.rs for {declared:?}");
        assert!(stale.is_empty(), "these rows are duplicates, or no check has their code: {stale:?}");
    }

    #[test]
    fn the_page_is_current() {
        assert!(troubleshooting() == PAGE, "replace docs/troubleshooting.md by `vipcast reference troubleshooting`");
    }
}
