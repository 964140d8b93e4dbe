//! The keys of all of kube-vip's file formats.

/// A key.
pub(super) struct Key {
    /// As kube-vip spells it.
    pub name: &'static str,
    pub means: Means,
}

/// How a key is converted.
#[derive(Clone, Copy)]
pub(super) enum Means {
    /// The option with this flag or variable name.
    Option(&'static str),
    /// A mapping with these keys.
    Section(&'static [Key]),
    /// The list of BGP peers.
    Peers,
    /// The peer of `--peerAddress`.
    SinglePeer,
    /// The list of load balancers.
    Balancers,
    /// Raft's peers.
    RaftPeers,
    /// Read together with its parent mapping.
    Part,
    /// Has no effect, for the given reason.
    Nothing(&'static str),
}

const fn key(name: &'static str, option: &'static str) -> Key {
    Key { name, means: Means::Option(option) }
}

const fn means(name: &'static str, means: Means) -> Key {
    Key { name, means }
}

const fn part(name: &'static str) -> Key {
    means(name, Means::Part)
}

const fn nothing(name: &'static str, why: &'static str) -> Key {
    means(name, Means::Nothing(why))
}

/// The top-level keys. Renamed keys are listed under both names.
pub(super) static TOP: &[Key] = &[
    // Raft-based releases: 0.1.1 to 0.3.9.
    means("localPeer", Means::RaftPeers),
    means("remotePeers", Means::RaftPeers),
    key("addPeersAsBackends", "addPeersToLB"),
    key("singleNode", "singleNode"),
    key("startAsLeader", "startAsLeader"),
    key("memberKeyFile", "memberKeyFile"),
    key("gratuitousARP", "arp"),
    means("loadBalancers", Means::Balancers),
    // Common keys, and those of the 0.3 releases.
    key("vip", "vip"),
    key("address", "address"),
    key("vipCidr", "vipSubnet"),
    key("vipSubnet", "vipSubnet"),
    key("interface", "interface"),
    key("servicesInterface", "serviceInterface"),
    key("port", "port"),
    key("namespace", "namespace"),
    key("serviceNamespace", "svc_namespace"),
    key("ddns", "ddns"),
    key("enableARP", "arp"),
    key("enableBGP", "bgp"),
    key("enableWireguard", "wireguard"),
    key("enableRoutingTable", "table"),
    key("enableControlPlane", "controlplane"),
    key("enableControlPane", "controlplane"),
    key("detectControlPlane", "autodetectcp"),
    key("enableServices", "services"),
    key("enableServicesElection", "servicesElection"),
    key("enableLoadBalancer", "enableLoadBalancer"),
    key("loadBalancerPort", "lbPort"),
    key("lbPort", "lbPort"),
    key("loadBalancerForwardingMethod", "lbForwardingMethod"),
    key("lbForwardingMethod", "lbForwardingMethod"),
    key("prometheusHTTPServer", "prometheusHTTPServer"),
    key("logging", "log"),
    key("annotations", "annotations"),
    // Election.
    key("enableLeaderElection", "leaderElection"),
    key("leaderElectionType", "leaderElectionType"),
    key("leaseName", "leaseName"),
    key("leaseDuration", "leaseDuration"),
    key("renewDeadline", "leaseRenewDuration"),
    key("retryPeriod", "leaseRetry"),
    nothing("leaseAnnotations", "the lease carries vipcast's own annotations"),
    key("servicesLeaseName", "servicesLeaseName"),
    means("etcd", Means::Section(ETCD)),
    // BGP.
    means("bgpConfig", Means::Section(BGP)),
    means("bgpPeerConfig", Means::SinglePeer),
    key("bgpPeers", "bgppeers"),
    key("bgpAttachIPToInterface", "bgpAttachIPToInterface"),
    key("mpbgpNexthop", "mpbgpNexthop"),
    key("mpbgpIPv4", "mpbgpIPv4"),
    key("mpbgpIPv6", "mpbgpIPv6"),
    means("zebra", Means::Section(ZEBRA)),
    means("healthCheck", Means::Section(HEALTH)),
    means("controlPlaneHealthCheck", Means::Section(HEALTH)),
    // Cloud providers.
    key("enablePacket", "metal"),
    key("packetAPIKey", "metalKey"),
    key("packetProject", "metalProject"),
    key("packetProjectID", "metalProjectID"),
    key("enableMetal", "metal"),
    key("metalAPIKey", "metalKey"),
    key("metalProject", "metalProject"),
    key("metalProjectID", "metalProjectID"),
    key("providerConfig", "provider-config"),
    // Other keys of current releases.
    key("nodeName", "nodeName"),
    key("leaseNodeName", "nodeName"),
    key("k8sConfigFile", "k8sConfigPath"),
    key("kubernetesAddr", "kubernetes_addr"),
    key("enableNodeLabeling", "enableNodeLabeling"),
    key("loadBalancerClassOnly", "lbClassOnly"),
    key("lbClassOnly", "lbClassOnly"),
    key("loadBalancerClassName", "lbClassName"),
    key("lbClassName", "lbClassName"),
    key("loadBalancerClassLegacyHandling", "lbClassNameLegacyHandling"),
    key("lbClassNameLegacyHandling", "lbClassNameLegacyHandling"),
    key("enableServiceSecurity", "onlyAllowTrafficServicePorts"),
    key("arpBroadcastRate", "vip_arpRate"),
    key("routingTableID", "tableID"),
    key("routingTableType", "tableType"),
    key("routingProtocol", "routingProtocol"),
    key("cleanRoutingTable", "cleanRoutingTable"),
    key("egressPodCidr", "egress_podcidr"),
    key("egressServiceCidr", "egress_servicecidr"),
    key("egressWithNftables", "egressWithNftables"),
    key("egressClean", "egress_clean"),
    key("enableInternalSNAT", "egress_enableinternalsnat"),
    key("dnsMode", "dnsMode"),
    key("dnsDualStackMode", "dnsMode"),
    key("dhcpMode", "dhcpMode"),
    key("dhcpDualStackMode", "dhcpMode"),
    key("dhcpBackoffAttempts", "dhcpBackoffAttempts"),
    key("disableServiceUpdates", "disableServiceUpdates"),
    key("enableEndpoints", "enableEndpoints"),
    key("enableEndpointSlices", "enableEndpointSlices"),
    key("mirrorDestInterface", "mirrorDestInterface"),
    key("iptablesBackend", "iptables_backend"),
    key("backendHealthCheckInterval", "backend_health_check_interval"),
    key("loInterfaceGlobalScope", "loInterfaceGlobalScope"),
    key("healthCheckPort", "healthCheckPort"),
    key("enableUPNP", "enable_upnp"),
    key("preserveVipOnLeadershipLoss", "preserveVipOnLeadershipLoss"),
    key("loseLeadership", "loseLeadership"),
    key("loseLeadershipTimeoutSeconds", "vip_loseleadership_timeout_seconds"),
    key("allowInterfaceNotUp", "allowInterfaceNotUp"),
    key("skipDAD", "vip_skipdad"),
    key("perServiceElectionOnDemand", "perServiceElectionOnDemand"),
    key("instanceName", "instanceName"),
    key("debounceTime", "debounceTime"),
    nothing("configFile", "a configuration file cannot include another"),
];

static ETCD: &[Key] = &[
    key("caFile", "etcdCACert"),
    key("clientCertFile", "etcdCert"),
    key("clientKeyFile", "etcdKey"),
    key("endpoints", "etcdEndpoints"),
];

static BGP: &[Key] = &[
    key("as", "localAS"),
    key("routerID", "bgpRouterID"),
    key("sourceIP", "sourceIP"),
    key("sourceIF", "sourceIF"),
    key("holdTime", "bgpHoldTimer"),
    key("keepaliveInterval", "bgpKeepAliveInterval"),
    key("mpbgpNexthop", "mpbgpNexthop"),
    key("mpbgpIPv4", "mpbgpIPv4"),
    key("mpbgpIPv6", "mpbgpIPv6"),
    means("peers", Means::Peers),
    means("zebra", Means::Section(ZEBRA)),
];

static ZEBRA: &[Key] = &[
    key("enabled", "zebra"),
    key("url", "zebraUrl"),
    key("version", "zebraVersion"),
    key("softwareName", "zebraSoftwareName"),
];

static HEALTH: &[Key] = &[
    key("address", "controlPlaneHealthCheckAddress"),
    key("periodSeconds", "controlPlaneHealthCheckPeriodSeconds"),
    key("timeoutSeconds", "controlPlaneHealthCheckTimeoutSeconds"),
    key("failureThreshold", "controlPlaneHealthCheckFailureThreshold"),
    key("caPath", "controlPlaneHealthCheckCAPath"),
];

/// The keys of the `--peerAddress` peer.
pub(super) static SINGLE_PEER: &[Key] = &[
    key("address", "peerAddress"),
    key("as", "peerAS"),
    key("password", "peerPass"),
    key("multiHop", "multihop"),
    // Read together with the address.
    part("port"),
];

/// The keys of a listed peer. They are read together to build one peer.
pub(super) static PEER: &[Key] = &[
    part("address"),
    part("port"),
    part("interface"),
    part("as"),
    part("password"),
    part("multiHop"),
    part("mpbgpNexthop"),
    part("mpbgpIPv4"),
    part("mpbgpIPv6"),
    part("bfdEnabled"),
    part("bfdReceiveInterval"),
    part("bfdTransmitInterval"),
    part("bfdDetectMultiplier"),
];

/// The keys of a load balancer.
pub(super) static BALANCER: &[Key] = &[
    part("name"),
    part("type"),
    part("port"),
    part("ports"),
    part("bindToVip"),
    part("backends"),
    part("backendPort"),
    part("forwardingMethod"),
];

/// The keys of a backend. Early releases wrote `rawURL` and `parsedURL` alongside `url`.
pub(super) static BACKEND: &[Key] = &[part("address"), part("port"), part("url"), part("rawURL"), part("parsedURL")];
