//! Scenarios 80: Services of type LoadBalancer, announced by BGP or in the LAN.
//!
//! This file lists them and has their shared set-up. Nodes are numbered from 1, and node 1 is named `n1`. Scenarios
//! write a Service's EndpointSlices themselves, so most of them need no pods.

mod bgp;
mod bgp_edits;
mod cilium;
mod coexistence;
mod conflicts;
mod conntrack;
mod dns;
mod edits;
mod egress;
mod health;
mod lan;
mod lifecycle;
mod many_addresses;
mod mistakes;
mod observe;
mod permissions;
mod placement;
pub(super) mod pool;
mod pool_options;
mod ports;
mod problems;
mod selection;
mod shards;
mod tenants;
mod unbound;
mod upgrade;
mod vlan;
mod vrf;
mod weights;

use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::expect::MAIN_SLICE;
use super::{Area, Run, Scenario, Tags};
use crate::cluster::Cluster;
use crate::lab::{Net, management_address};
use crate::parts::api::{Api, NODES};
use crate::parts::kubeproxy;
use crate::parts::release::Release;
use crate::parts::router::Router;
use crate::parts::service::{ADDRESSES, SERVICES as DEFAULT_SERVICES, Service, ready_on};
use crate::parts::vipcast::{NO_ELECTION_SWITCH, VipcastSpec};
use crate::process::Process;

/// Scenarios for Services of type LoadBalancer.
pub(super) const SERVICES: &[Scenario] = &[
    Scenario {
        name: "80-services-bgp",
        description: "every node advertises a Service and follows its endpoints and annotations, without affecting \
             sessions or other routes",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(bgp_edits::run),
    },
    Scenario {
        name: "80-services-local",
        description: "externalTrafficPolicy Local: nodes with a ready endpoint advertise; a terminating endpoint is \
             withdrawn unless it is the last",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(bgp::local),
    },
    Scenario {
        name: "80-services-unannounced",
        description: "Services are reported if their pods' nodes lack vipcast, their options are invalid or all peers \
             are nodes",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(problems::unannounced),
    },
    Scenario {
        name: "80-services-mistakes",
        description: "mistakes with addresses, nodes and the pool ConfigMap reach every node's status, Events and check",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(mistakes::with_config_map),
    },
    Scenario {
        name: "82-metallb-mistakes",
        description: "the same for the exclusion label, a mistyped pool and ECMP without a session",
        tags: Tags::quick(Area::Metallb),
        run: Run::Cluster(mistakes::with_objects),
    },
    Scenario {
        name: "80-services-refused",
        description: "invalid annotations are reported in Events and status; other Services are unaffected",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(problems::refused),
    },
    Scenario {
        name: "80-services-chosen",
        description: "Service selection by class, namespace, Endpoints and kube-vip.io/ignore; interface and lease \
             selection",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(selection::selection),
    },
    Scenario {
        name: "80-services-permissions",
        description: "a missing permission degrades only its feature and is reported with its rule; Endpoints replace \
             EndpointSlices",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(permissions::degraded),
    },
    Scenario {
        name: "80-services-traffic",
        description: "HTTPS reaches a Service's backend on any node through the router and kube-proxy",
        tags: Tags::gate(Area::Services),
        run: Run::Cluster(bgp::traffic),
    },
    Scenario {
        name: "80-services-api-gone",
        description: "Services survive a 15 s API outage; a killed vipcast restores all routes once the API returns",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(bgp::api_outage),
    },
    Scenario {
        name: "80-services-lan",
        description: "--arp: one node owns a dual-stack Service, which fails over independently of the control-plane \
             lease",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(lan::one_owner),
    },
    Scenario {
        name: "80-services-taken",
        description: "--arp: no leader serves a Service address while another host or the control plane uses it",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(conflicts::address_in_use),
    },
    Scenario {
        name: "80-services-tenants",
        description: "--arp: no annotation gets a Service a LAN host's address, or a say in another Service's",
        tags: Tags::gate(Area::Services),
        run: Run::Cluster(tenants::on_the_lan),
    },
    Scenario {
        name: "80-services-reserved",
        description: "--bgp: other nodes' addresses and routers, the cluster's networks and its VIP are refused",
        tags: Tags::gate(Area::Services),
        run: Run::Cluster(tenants::reserved),
    },
    Scenario {
        name: "80-services-leaving",
        description: "--arp with both leases on one node and two LANs: handover loses no ping, and failover causes no \
             dual ownership",
        tags: Tags::full(Area::Services).exclusive(),
        run: Run::Cluster(lan::leaving),
    },
    Scenario {
        name: "80-services-crowd",
        description: "--arp with 200 addresses: they become local routes and back without loss, expire with a frozen \
             process, and are announced at a limited rate",
        tags: Tags::full(Area::Services).exclusive(),
        run: Run::Cluster(many_addresses::many_addresses),
    },
    Scenario {
        name: "80-services-ports",
        description: "--onlyAllowTrafficServicePorts allows only ping and the Service's ports; SIGKILL leaves no rule \
             behind; an unbound address does not loop, and answers ping on request",
        tags: Tags::gate(Area::Services),
        run: Run::Cluster(ports::ports),
    },
    Scenario {
        name: "80-services-each",
        description: "--servicesElection spreads Services over nodes; a Service with policy Local follows its endpoint",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(lan::per_service_election),
    },
    Scenario {
        name: "80-services-leaving-local",
        description: "--arp: a Service with policy Local loses no ping in a rollout, or when its only eligible node \
             restarts",
        tags: Tags::full(Area::Services).exclusive(),
        run: Run::Cluster(placement::local),
    },
    Scenario {
        name: "80-services-networks",
        description: "addresses go to nodes on their subnet and follow selectors; a Service can share the \
             control-plane VIP; an inherited address is probed",
        tags: Tags::full(Area::Services).one_per_cpu(),
        run: Run::Cluster(placement::networks),
    },
    Scenario {
        name: "80-services-health",
        description: "--arp: Node conditions, the exclusion label and kube-proxy move Services but not the \
             control-plane VIP",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(health::health),
    },
    Scenario {
        name: "80-services-ecmp",
        description: "--bgp: an unhealthy node withdraws its Services only while a healthier node advertises them",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(health::ecmp),
    },
    Scenario {
        name: "80-services-local-daemon",
        description: "behind BIRD on the node, with the default route on another link, packets for a closed port do \
             not loop, and a pod's packets pass",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(unbound::behind_local_daemon),
    },
    Scenario {
        name: "80-services-cilium",
        description: "beside an imitated Cilium, a node without an agent yields, drain --wait reports resets, and \
             settings that break egress are findings",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(cilium::run),
    },
    Scenario {
        name: "80-services-upgrade",
        description: "a rolling upgrade from baa83df, and the rollback, keep one owner per address",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Format2),
        run: Run::Cluster(upgrade::one_lease),
    },
    Scenario {
        name: "80-services-upgrade-each",
        description: "the same with --servicesElection, whose leases stay in force while the previous release runs",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Format2),
        run: Run::Cluster(|cluster| upgrade::with_election(cluster, Release::Format2)),
    },
    Scenario {
        name: "80-services-upgrade-latest",
        description: "the same from the latest release, whose plan stays in force",
        tags: Tags::gate(Area::Upgrade).one_per_cpu().needs_release(Release::Latest),
        run: Run::Cluster(|cluster| upgrade::with_election(cluster, Release::Latest)),
    },
    Scenario {
        name: "80-services-upgrade-format6",
        description: "the same from 9af4179",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Format6),
        run: Run::Cluster(|cluster| upgrade::with_election(cluster, Release::Format6)),
    },
    Scenario {
        name: "80-services-upgrade-format5",
        description: "the same from 17bd208",
        tags: Tags::full(Area::Upgrade).one_per_cpu().needs_release(Release::Format5),
        run: Run::Cluster(|cluster| upgrade::with_election(cluster, Release::Format5)),
    },
    Scenario {
        name: "80-services-shards",
        description: "300 addresses keep one owner each while an upgrade from 79f0222 shards the plan, its Leases are \
             deleted, and a rollback joins it again",
        tags: Tags::full(Area::Services).needs_release(Release::Format3),
        run: Run::Cluster(|cluster| shards::shards(cluster, Release::Format3)),
    },
    Scenario {
        name: "80-services-shards-latest",
        description: "the same from the latest release, with a plan that stays sharded",
        tags: Tags::full(Area::Services).needs_release(Release::Latest),
        run: Run::Cluster(|cluster| shards::shards(cluster, Release::Latest)),
    },
    Scenario {
        name: "80-services-shards-format6",
        description: "the same from 9af4179",
        tags: Tags::full(Area::Services).needs_release(Release::Format6),
        run: Run::Cluster(|cluster| shards::shards(cluster, Release::Format6)),
    },
    Scenario {
        name: "80-services-shards-format5",
        description: "the same from 17bd208",
        tags: Tags::full(Area::Services).needs_release(Release::Format5),
        run: Run::Cluster(|cluster| shards::shards(cluster, Release::Format5)),
    },
    Scenario {
        name: "80-services-pool",
        description: "--servicesPool allocates unique addresses across failovers, keeps kube-vip-cloud-provider's \
             assignments and reports exhaustion",
        tags: Tags::quick(Area::Services),
        run: Run::Cluster(pool::pool),
    },
    Scenario {
        name: "80-services-pool-options",
        description: "a pool opens a node's address on its listed ports only, and its Services follow an IPv6 prefix",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(pool_options::with_config_map),
    },
    Scenario {
        name: "82-metallb-pool-options",
        description: "the same for the annotations of an IPAddressPool",
        tags: Tags::full(Area::Metallb),
        run: Run::Cluster(pool_options::with_objects),
    },
    Scenario {
        name: "80-services-edits",
        description: "pool addresses survive a replace and follow edits; conflicting, unusable and (in strict mode) \
             out-of-pool addresses are refused",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(edits::edits),
    },
    Scenario {
        name: "80-services-rolling",
        description: "a Service stays reachable through a rolling restart and a killed node",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(lifecycle::rolling),
    },
    Scenario {
        name: "80-services-hybrid",
        description: "losing the control-plane lease withdraws its route and keeps Service routes and sessions",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(lifecycle::hybrid),
    },
    Scenario {
        name: "80-services-left",
        description: "Service addresses left by kube-vip 0.8 are recognised and removed from nodes that do not serve \
             them (ARP and BGP)",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(coexistence::leftovers),
    },
    Scenario {
        name: "80-services-beside",
        description: "vipcast takes over the Services lease from kube-vip and ignores Services of MetalLB's class",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(coexistence::beside_other_controllers),
    },
    Scenario {
        name: "80-services-egress-owner",
        description: "--arp: pods on the owner leave with the Service's addresses as kube-vip's annotations select, \
             also open flows and unready pods",
        tags: Tags::gate(Area::Egress).one_per_cpu(),
        run: Run::Cluster(egress::owner::on_the_owner),
    },
    Scenario {
        name: "80-services-egress-all-nodes",
        description: "--bgp: pods on other nodes leave through the owner, and never with a node's address during a \
             crash, a power loss or without an owner",
        tags: Tags::full(Area::Egress).one_per_cpu(),
        run: Run::Cluster(egress::forwarding::from_all_nodes),
    },
    Scenario {
        name: "80-services-egress-restart",
        description: "--arp: a forwarded pod's TCP connections survive a rolling restart, even if the server sends first",
        tags: Tags::full(Area::Egress).one_per_cpu(),
        run: Run::Cluster(egress::restart::keeps_connections),
    },
    Scenario {
        name: "80-services-ipvs",
        description: "with kube-proxy in IPVS mode (Debian kernel), a forwarded egress pod reaches ClusterIPs, also \
             after a crash",
        tags: Tags::full(Area::Egress).needs_machine(),
        run: Run::Cluster(egress::ipvs::reaches_cluster_ips),
    },
    Scenario {
        name: "80-services-names",
        description: "a Service follows its DNS name, and keeps its address while the name does not resolve",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(dns::names),
    },
    Scenario {
        name: "80-services-flush",
        description: "flush-conntrack deletes the selected entries on the node that takes the Service over",
        tags: Tags::full(Area::Services),
        run: Run::Cluster(conntrack::flush),
    },
    Scenario {
        name: "80-services-vlan",
        description: "serviceVLAN creates the interface (Debian kernel), and removes only its own, also after a crash",
        tags: Tags::full(Area::Services).needs_machine(),
        run: Run::Cluster(vlan::vlan),
    },
    Scenario {
        name: "82-metallb-vrf",
        description: "BGPPeers with BFD and TCP-MD5 in two VRFs (Debian kernel); a missing VRF affects only its peer",
        tags: Tags::full(Area::Metallb).needs_machine(),
        run: Run::Cluster(vrf::run),
    },
    Scenario {
        name: "82-metallb-weights",
        description: "FRR gives nodes with one and three ready pods a quarter and three quarters of 2,000 flows",
        tags: Tags::full(Area::Metallb),
        run: Run::Cluster(weights::run),
    },
];

/// The addresses of Services in BGP mode.
const WEB_IP: &str = "10.90.0.1";
const OTHER_IP: &str = "10.90.0.2";
const SPARE_IP: &str = "10.90.0.3";

/// The host numbers of the control-plane VIP and of a Service's address in ARP mode; see [`lan_address`].
const CONTROL_PLANE_HOST: u8 = 75;
const WEB_HOST: u8 = 76;

/// The host number of a second client in the LAN.
const SECOND_NEIGHBOR: u8 = 71;

/// The API path of the Lease whose holder allocates and places the Services' addresses.
const SERVICES_LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/plndr-svcs-lock";

/// The API path of the Endpoints in the namespace `default`.
const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints";
/// The API path of the Services in a second namespace.
const KUBE_SYSTEM_SERVICES: &str = "/api/v1/namespaces/kube-system/services";

/// The name of a dual-stack Service's IPv6 EndpointSlice. [`MAIN_SLICE`] has the IPv4 endpoints.
const IPV6_SLICE: &str = "six";

/// The annotation that restricts a Service to the nodes with certain labels.
const SELECTOR: &str = "vipcast.io/node-selector";

/// An IPv4 address in the nodes' LAN.
fn lan_address(host: u8) -> IpAddr {
    IpAddr::V4(Net::Data.v4(host))
}

/// Configures a node that serves only Services, with the given routers as peers.
pub(super) fn spec(cluster: &Cluster, number: u8, routers: &[&Router]) -> Result<VipcastSpec> {
    let spec = cluster
        .site
        .spec(number, routers)
        .without("controlplane")
        .without("address")
        .switch("services")
        .without("controlPlaneHealthCheckAddress")
        .without(NO_ELECTION_SWITCH)
        .flag("k8sConfigPath", cluster.kubeconfig(number)?.display());
    Ok(spec)
}

/// Configures a node that announces Services by ARP.
fn lan_spec(cluster: &Cluster, number: u8) -> Result<VipcastSpec> {
    let spec = cluster.spec(number, &[])?.without("bgp").without("address").without("controlplane");
    Ok(spec.switch("arp").switch("services").flag("interface", Net::Data.device()))
}

/// Starts a node with [`lan_spec`].
fn start_lan_node(cluster: &mut Cluster, number: u8) -> Result<Rc<Process>> {
    let spec = lan_spec(cluster, number)?;
    cluster.site.vipcast(number, &spec)
}

/// Starts these nodes with [`spec`].
fn start_bgp_nodes(cluster: &mut Cluster, nodes: &[u8], routers: &[&Router]) -> Result<Vec<Rc<Process>>> {
    let mut vipcasts = Vec::new();
    for &number in nodes {
        let spec = spec(cluster, number, routers)?;
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    Ok(vipcasts)
}

/// Creates a Service with these additional annotations and a ready endpoint on n3.
fn ready_service(api: &Api, name: &str, address: IpAddr, annotations: &[(&str, &str)]) -> Result<Service> {
    let address = address.to_string();
    let annotations = [&[(ADDRESSES, address.as_str())], annotations].concat();
    let service = Service::create(api, name, &annotations, &json!({}))?;
    service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    Ok(service)
}

/// Sets annotations of a Service, and removes those whose value is `null`.
fn annotate(service: &Service, annotations: &Value) -> Result<()> {
    service.patch(&json!({"metadata": {"annotations": annotations}}))
}

/// Writes an address into a Service's status, as another load balancer would.
fn write_foreign_status(api: &Api, service: &Service, ingress: &Value) -> Result<()> {
    let status = json!({"status": {"loadBalancer": {"ingress": [ingress]}}});
    api.merge(&format!("{DEFAULT_SERVICES}/{}/status", service.name), &status)
}

/// Creates a Service of type ClusterIP, which vipcast does not serve.
fn create_internal_service(api: &Api, name: &str) -> Result<Service> {
    Service::create(api, name, &[], &json!({"type": "ClusterIP", "allocateLoadBalancerNodePorts": null}))
}

fn cluster_ip(service: &Service) -> Result<IpAddr> {
    let object = service.object()?;
    let address = object.pointer("/spec/clusterIP").and_then(Value::as_str).context("no ClusterIP")?;
    Ok(address.parse()?)
}

/// Creates the Nodes `n1` to `n3`, ready and labelled `rack=rN`.
fn create_nodes(api: &Api) -> Result<()> {
    for number in 1..=3 {
        let meta = json!({"name": format!("n{number}"), "labels": {"rack": format!("r{number}")}});
        let addresses = json!([{"type": "InternalIP", "address": management_address(number)}]);
        let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
        api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": meta, "status": status}))?;
    }
    Ok(())
}

/// Starts kube-proxy on a node whose Node object exists. The scenario must end with [`stop_forwarding`].
pub(super) fn start_kube_proxy(cluster: &Cluster, number: u8) -> Result<Process> {
    kubeproxy::start(cluster.site.node(number)?, management_address(number), &cluster.admin_kubeconfig(number)?)
}

/// Turns IP forwarding off again, which the nodes need only while kube-proxy runs.
fn stop_forwarding(cluster: &Cluster) -> Result<()> {
    cluster.site.lab.nodes.iter().try_for_each(|node| node.sysctl(&["net.ipv4.ip_forward=0"]))
}
