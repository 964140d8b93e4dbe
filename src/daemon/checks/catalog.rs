//! What each finding code means. `vipcast reference troubleshooting` prints docs/troubleshooting.md with these tables.
//!
//! To add a code, add its row here, and replace the page by the output of that command.

const PAGE: &str = include_str!("../../../docs/troubleshooting.md");
/// The generated section runs from this heading to the next one of its level.
const HEADING: &str = "\n## Finding codes\n";

/// A code, its meaning, and the usual remedy. The texts are Markdown.
type Row = [&'static str; 3];

/// The rows under each heading.
#[rustfmt::skip]
const SECTIONS: &[(&str, &[Row])] = &[
    ("Settings", &[
        ["config_warning",
            "A setting is ignored or replaced by its default.",
            "Change or remove it."],
        ["config_rejected",
            "The changed configuration file is invalid. The previous one still applies.",
            "Correct the file before the next restart."],
        ["provider_failing",
            "A source of settings does not answer, or has unusable data: DNS, DHCP, the Node's annotations or Equinix Metal. Its last valid data still applies.",
            "Repair the source that the finding names before the next restart."],
        ["restart_needed",
            "A changed setting cannot be [reloaded](operate/operations.md#configuration-changes).",
            "Restart vipcast, one node at a time."],
        ["endpoint_dropped",
            "A reloaded file lacks a VIP that the node's kubeconfig names. The VIP stays until a restart.",
            "List it again, or [give it up](operate/changes.md#the-vip)."],
        ["settings_differ",
            "The nodes [disagree](operate/operations.md#settings-that-must-agree) on a setting, so a failover can lose addresses.",
            "Set the same value on all nodes, or finish the rollout."],
        ["wrong_api_port",
            "The node's API server listens on another port than `--port`.",
            "Set `--port`."],
        ["permission_missing",
            "The account lacks a [permission](reference/manifests.md#permissions).",
            "Repeat your `helm upgrade` or `vipcast manifest` command, with the current image and range."],
        ["credentials_invalid",
            "The kubeconfig is missing or unreadable, or its certificate is not valid.",
            "Correct `--k8sConfigPath` or the clock, or renew the certificate."],
        ["credentials_expiring",
            "The client certificate expires within 30 days.",
            "Renew it in place. vipcast needs no restart."],
        ["file_replaced",
            "A file that the pod mounts singly has been replaced on the node, and the pod keeps the previous one. If a server rejects that, the pod restarts, unless it has Service addresses and no control-plane VIP.",
            "Restart the pod, one node at a time."],
        ["hook_invalid",
            "A file that a [hook](configure/hooks.md) needs is missing or unusable.",
            "Provide it on this node."],
    ]),
    ("Nodes", &[
        ["node_starting",
            "The node waits for its first health check, session or list, or for its configuration.",
            "If this lasts, provide what the cause names."],
        ["node_unhealthy",
            "The [health check](concepts/failover.md#probe-failures) fails, or the node has lost its links or sessions. This is advice on a possible [replica](concepts/failover.md#other-servers) while a healthy node leads.",
            "Repair the server, or resolve the node's other findings."],
        ["proxy_down",
            "kube-proxy or Cilium's agent does not work on this node, which yields its Services to nodes where it does.",
            "Check its pod on this node, and `--kubeProxyHealthAddress`."],
        ["link_silent",
            "A [link for Services](concepts/failover.md#two-networks) has carrier, but its neighbors answer only other nodes, so this node yields its Services there.",
            "Check the cable, the switch port and its VLANs."],
        ["node_not_ready",
            "The Node is not ready or does not exist, so this node yields its Services.",
            "Run `kubectl describe node`, and check `--nodeName`."],
        ["node_reports_vip",
            "A Node reports a Service's address or a control-plane VIP as its own.",
            "Set `--node-ip` for its kubelet, k3s or RKE2, and restart that. On [Talos](install/other-platforms.md#talos), set `validSubnets` and `advertisedSubnets`."],
        ["api_port_closed",
            "The API server is healthy, but does not listen at the VIP.",
            "Add `--enableLoadBalancer`, unless a proxy forwards the VIP."],
        ["certificate_lacks_vip",
            "The API server's certificate names neither the VIP nor a host name that resolves to it. This is only advice if clients may use another name that it lists.",
            "Add the VIP to `certSANs` (kubeadm) or `tls-san` (k3s, RKE2), and issue the certificate again."],
        ["balancer_port",
            "A load balancer cannot listen on its port.",
            "Free the port."],
        ["backend_down",
            "A load balancer's backend fails its probe.",
            "Repair or remove the server."],
        ["interface_down",
            "The interface is missing or has no carrier.",
            "Bring it up, or change `--interface`."],
        ["interface_not_ethernet",
            "ARP mode uses an InfiniBand or tunnel interface.",
            "Use an Ethernet interface, or BGP."],
        ["sysctl",
            "A kernel setting breaks ARP mode, or kube-proxy in IPVS mode answers ARP on every node.",
            "Set the sysctl, or [`strictARP`](install/requirements.md#kube-proxy) for kube-proxy."],
        ["capability_missing",
            "The process lacks a Linux capability.",
            "Add it to the container's `securityContext`."],
        ["nftables_failed",
            "The kernel rejects one of vipcast's nftables tables.",
            "Grant `NET_ADMIN`, and use Linux 5.12 or later with the modules that the finding names."],
        ["kernel_old",
            "On this kernel, a VIP can stay bound if vipcast crashes and restarts without it.",
            "Upgrade to Linux 5.18."],
    ]),
    ("BGP peers", &[
        ["wrong_local_as",
            "The router expects this node in another AS.",
            "Correct `--localAS`, or `myASN` of the BGPPeer."],
        ["wrong_peer_as",
            "The router is in another AS than configured.",
            "Correct `--peerAS` or `--bgppeers`, or `peerASN` of the BGPPeer."],
        ["open_rejected",
            "The router has this node's router ID, or rejects that ID, every hold time or the [address families](configure/bgp.md#session-types).",
            "Change the setting that the remedy names."],
        ["hold_time_raised",
            "The router rejects the configured [hold time](configure/bgp.md#timers), so a longer one applies.",
            "Raise `--bgpHoldTimer`, or `holdTime` of the BGPPeer, to the router's minimum."],
        ["prefix_limit",
            "The router has ended the session, because the node advertises too many routes.",
            "Raise its prefix limit, and clear the session on the router."],
        ["peer_unreachable",
            "No session has been established since the start.",
            "See [the reasons](#reasons-for-a-missing-session), unless the router serves [another rack](configure/bgp.md#one-peer-list-for-all-racks)."],
        ["session_down",
            "An established session has ended.",
            "Follow the remedy in the finding, and read the router's log."],
        ["bfd_down",
            "The BGP session has been up for 30 s without its [BFD](configure/bgp.md#bfd) session.",
            "Enable BFD on the router, and open its [port](install/requirements.md#ports)."],
        ["med_not_compared",
            "Advice: routers cannot compare the nodes' MEDs, so they keep a [stale route](configure/bgp.md#stale-routes).",
            "Use BFD or `--bgpFence origin`, unless the routers exchange these routes by iBGP."],
    ]),
    ("Addresses", &[
        ["wrong_interface",
            "The VIP is in the subnet of another interface.",
            "Set `--interface` to that one."],
        ["vip_outside_subnet",
            "An ARP VIP is in none of the node's subnets.",
            "Give each node an address in the VIP's subnet, choose an address of the LAN, or add `--bgp`."],
        ["vip_on_link",
            "A BGP VIP is in the node's subnet, whose hosts use no route to it.",
            "Choose an address outside it, or add `--arp` and set `--interface` to that subnet's interface."],
        ["bind_failed",
            "The address cannot be bound, often because [another host has it](concepts/overview.md#address-conflicts).",
            "If that host runs vipcast, use its lease name. Otherwise free the address, or check `NET_ADMIN` and IPv6."],
        ["address_problem",
            "The address is bound, but cannot be announced, or another host claims it too.",
            "Follow the remedy in the finding."],
        ["route_not_sent",
            "A session cannot carry the route.",
            "Enable the address family on the router, or set a next hop."],
        ["elastic_ip_failed",
            "The provider has not assigned the Elastic IP.",
            "Check the API token, the project and the reservation."],
        ["hook_failing",
            "A [hook](configure/hooks.md) fails.",
            "Run `vipcast log debug` to see its output."],
    ]),
    ("Elections and failover", &[
        ["lease_vacant",
            "No node holds the lease.",
            "Make one node healthy."],
        ["lease_failing",
            "Requests to the lease store fail, or members are unreachable.",
            "Run `vipcast check`."],
        ["lease_duration",
            "The leader has another lease duration than this node.",
            "Set the same `--leaseDuration` on all nodes."],
        ["lease_lapsed",
            "Advice: within the last hour, this node has lost a lease because the lease store did not answer in time.",
            "Use the timers for [slow disks](concepts/failover.md#slow-disks)."],
        ["no_other_candidate",
            "Advice: other nodes run an API server, but none is a candidate, so none can take over.",
            "Install the manifest on every control-plane node, unless the others still run kube-vip."],
        ["duplicate_node",
            "Another process holds the lease under this node's name.",
            "Stop the leftover kube-vip or vipcast, or make `--nodeName` unique."],
        ["heartbeats_blocked",
            "Other nodes have not acknowledged the owner's [heartbeats](concepts/failover.md) for 30 s, so a failover waits for the lease.",
            "Open the [UDP ports](install/requirements.md#ports) between the nodes, unless the finding names another cause."],
        ["heartbeats_paused",
            "Advice: there was a [false alarm](concepts/failover.md#false-alarms).",
            "If such pauses are normal, raise `--heartbeatInterval`."],
        ["heartbeats_unavailable",
            "The node has no address or port for heartbeats.",
            "Give it an address, or set `--heartbeatPort`."],
        ["initial_holdover",
            "The node serves the VIP without a quorum, because of [`--startAsLeader`](install/from-kube-vip.md#kube-vip-01).",
            "Start the other members."],
        ["initial_holdover_blocked",
            "A `--startAsLeader` node cannot serve the VIP without a quorum, because another member is running or its host does not respond.",
            "Boot its host and open the member port, or start a majority."],
    ]),
    ("Services", &[
        ["services_not_served",
            "Services are pending, and all processes serve only the control plane.",
            "Install [Services](configure/services.md)."],
        ["invalid_request",
            "A setting of the Service is invalid, or its address is [reserved](configure/pools.md#reserved-addresses), in use or outside a strict pool.",
            "Correct the Service."],
        ["no_address",
            "Neither a pool nor DHCP has given the Service an address.",
            "See its Events, and check the DHCP server."],
        ["no_endpoints",
            "The Service has no ready endpoint.",
            "Check its selector and the readiness of its pods."],
        ["not_advertised",
            "No L2Advertisement or BGPAdvertisement covers the address.",
            "Create one for its pool."],
        ["no_eligible_node",
            "No node [may serve](configure/services.md#node-selection) the Service.",
            "Correct the selectors or labels, or run vipcast where the pods are."],
        ["unknown_preferred_node",
            "The Service prefers a node that does not exist.",
            "Correct the annotation."],
        ["service_without_session",
            "No node that may serve the Service has a BGP session.",
            "Resolve the findings about the peers."],
        ["last_node_drained",
            "This node is drained, and no other can advertise the Service. This is advice if a ready Node without a recent report may do so.",
            "Move its pods with `kubectl drain`, or run `vipcast undrain`."],
        ["service_outside_subnet",
            "An ARP address is in no node's subnet.",
            "Choose an address of the LAN."],
        ["service_wrong_interface",
            "The address is announced on an interface outside its subnet.",
            "Correct the Service's interface."],
        ["routed_address_in_subnet",
            "Only BGP announces an address in the nodes' subnet, where clients expect an answer to ARP or NDP.",
            "Use a range outside that subnet, or announce it with ARP."],
        ["status_overwritten",
            "Another controller, such as k3s's ServiceLB, keeps replacing the Service's status.",
            "Stop that controller, or separate them by `loadBalancerClass`."],
        ["node_address_down",
            "The Service has a node's own address, and that node is down or has none of its pods.",
            "Repair the node, or request another address."],
        ["ignored_service_input",
            "The Service has an annotation or a field on which vipcast does not act.",
            "Follow the remedy in the finding, or remove it."],
        ["service_feature_failed",
            "[Egress](configure/egress.md), a VLAN or a conntrack flush fails on this node.",
            "Run `vipcast check` there."],
    ]),
    ("Pools", &[
        ["pool_missing",
            "The pool's ConfigMap does not exist.",
            "Create it, or correct `--servicesPool`."],
        ["pool_full",
            "The pool has no free address.",
            "Extend it, or delete a Service."],
        ["no_usable_pool",
            "No [pool](concepts/overview.md#address-pools) applies to the Service.",
            "Create one, or correct its name, namespace or IP family."],
        ["outside_pool",
            "The Service keeps an address that is no longer in a pool.",
            "Extend the pool, or [release the address](operate/changes.md#replacing-a-range)."],
        ["invalid_object",
            "The pool's ConfigMap or one of MetalLB's objects has an error.",
            "Correct the object."],
    ]),
    ("Open connections", &[
        ["connections_unsupported",
            "The kernel cannot [keep connections](configure/services.md#requirements-for-keeping-connections).",
            "Load the modules, or turn the feature off."],
        ["connections_not_kept",
            "Setting up the forwarding of open connections has failed.",
            "Run `vipcast check` on the node."],
        ["connections_unreachable",
            "Another node does not answer through the tunnel for open connections.",
            "Open its [UDP port](install/requirements.md#ports)."],
        ["connections_too_many_nodes",
            "More nodes hold open connections than can be forwarded to.",
            "See the [limits](configure/services.md#connections-that-are-not-kept)."],
    ]),
    ("Cilium", &[
        ["cilium_drops_replies",
            "Cilium 1.19 and later drop packets to the other ports of a Service without a class, and so the replies to egress connections. This affects addresses that are not bound: with MetalLB's objects, with BGP, or on a node with more than 64 ARP addresses.",
            "Set Cilium's Helm value `defaultLBServiceIPAM=none`."],
        ["cilium_bypasses_egress",
            "With `bpf.masquerade`, the pods of an egress Service leave with their node's address.",
            "Set Cilium's Helm value `bpf.masquerade=false`."],
        ["cilium_masquerades_to_vip",
            "With `bpf.masquerade`, a bound public VIP can become the source address of all pods on a node with a private address.",
            "Set Cilium's Helm value `bpf.masquerade=false`."],
    ]),
];

/// The page, with its tables regenerated and its prose unchanged.
pub(crate) fn troubleshooting() -> String {
    let (before, rest) = PAGE.split_once(HEADING).unwrap_or((PAGE, ""));
    let after = rest.find("\n## ").and_then(|start| rest.get(start..)).unwrap_or_default();

    let mut page = format!("{before}{HEADING}");
    for (title, rows) in SECTIONS {
        page.push_str(&format!("\n### {title}\n\n| Code | Meaning | Remedy |\n|---|---|---|\n"));
        for [code, meaning, remedy] in *rows {
            page.push_str(&format!("| `{code}` | {meaning} | {remedy} |\n"));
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
        for [code, ..] in SECTIONS.iter().flat_map(|(_, rows)| *rows) {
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
