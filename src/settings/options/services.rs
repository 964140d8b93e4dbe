//! Options for LoadBalancer Services.

use super::{options, reload};
use crate::file::ValueType;

options! { SERVICE_ROWS:
    Services {
        SERVICES = switch("services", &["svc_enable"], "announce the addresses of Services of type LoadBalancer")
            .kube_vip_since("v0.3.0")
            .differs("changes to a Service, its endpoints or its class are applied live and affect no other Service")
            .file_key("services.enabled")
            .kube_vip_keys(&["enableServices"])
            .restart_with(reload::SERVICES);

        SERVICES_INTERFACE = value(
            "serviceInterface",
            &["vip_servicesinterface"],
            "NAME",
            "interface for Service addresses, or auto to choose it by subnet; defaults to --interface",
        )
        .alias(&["servicesInterface"])
        .kube_vip_since("v0.3.9")
        .file_key("services.interface")
        .kube_vip_keys(&["servicesInterface"])
        .restart_with(reload::SERVICES);

        SERVICES_ELECTION = switch(
            "servicesElection",
            &["svc_election"],
            "spread Services evenly over the nodes, with one node per Service; by default --arp uses as few nodes as \
             possible, and --bgp all of them",
        )
        .kube_vip_since("v0.5.0")
        .file_key("services.spread")
        .kube_vip_keys(&["enableServicesElection"])
        .restart_with(reload::SERVICES);

        ON_DEMAND_ELECTION = switch(
            "perServiceElectionOnDemand",
            &["per_service_election_on_demand"],
            "elect a node only for Services with the kube-vip.io/forcePerServiceElection annotation",
        )
        .kube_vip_since("v1.2.2")
        .differs("if off, annotated Services are still served")
        .kube_vip_keys(&["perServiceElectionOnDemand"])
        .restart_with(reload::SERVICES);

        SERVICES_LEASE = value(
            "servicesLeaseName",
            &["svc_leasename"],
            "[NAMESPACE/]NAME",
            "name of the Lease that elects the node that places Services and allocates addresses",
        )
        .default("plndr-svcs-lock")
        .kube_vip_since("v0.6.3")
        .file_key("services.leaseName")
        .kube_vip_keys(&["servicesLeaseName"])
        .restart_with(reload::SERVICES);

        SERVICES_NAMESPACE = value(
            "svc_namespace",
            &["svc_namespace"],
            "NAME",
            "namespace to watch for Services; defaults to all namespaces",
        )
        .no_global_flag()
        .file_key("services.namespace")
        .kube_vip_keys(&["serviceNamespace"])
        .restart_with(reload::SERVICES);

        SERVICES_POOL = value(
            "servicesPool",
            &["svc_pool"],
            "[NAMESPACE/]NAME",
            "ConfigMap with address pools, in kube-vip-cloud-provider's format (kubevip); if unset, vipcast allocates \
             no addresses",
        )
        .extension()
        .file_key("services.pool")
        .restart_with(reload::SERVICES);

        METALLB_NAMESPACE = value(
            "metallbNamespace",
            &["metallb_namespace"],
            "NAME",
            "namespace with MetalLB's pools, advertisements and peers; serves Services from them without another mode \
             flag",
        )
        .extension()
        .file_key("services.metallbNamespace")
        .restart_if(|old, new| old.metallb_namespace != new.metallb_namespace);

        EXCLUDE_LABEL = switch(
            "servicesHonorExcludeLabel",
            &["svc_honor_exclude_label"],
            "avoid nodes with the label node.kubernetes.io/exclude-from-external-load-balancers; on by default with \
             --metallbNamespace",
        )
        .extension()
        .file_key("services.honorExcludeLabel")
        .restart_if(|old, new| old.honors_exclude_label != new.honors_exclude_label);

        PREFER_WORKERS = switch(
            "servicesPreferWorkers",
            &["svc_prefer_workers"],
            "keep the process idle on a control-plane node that has served no Service yet, while the cluster has workers",
        )
        .extension()
        .file_key("services.preferWorkers")
        .restart_if(|old, new| old.prefers_workers != new.prefers_workers);

        SHARE_CONTROL_PLANE_VIP = switch(
            "servicesShareControlPlaneVIP",
            &["svc_share_control_plane_vip"],
            "allow a Service to use the control-plane VIP on another port",
        )
        .extension()
        .file_key("services.shareControlPlaneVIP")
        .restart_if(|old, new| old.shares_control_plane_vip != new.shares_control_plane_vip);

        ANSWER_PING = switch(
            "servicesAnswerPing",
            &["svc_answer_ping"],
            "answer pings of Service addresses that are not bound, from the clients in loadBalancerSourceRanges",
        )
        .extension()
        .file_key("services.answerPing")
        .restart_if(|old, new| old.answers_ping != new.answers_ping);

        SERVICES_HOLDOVER = switch(
            "servicesHoldover",
            &["svc_holdover"],
            "keep serving elected Services while their lease cannot be renewed",
        )
        .default("true")
        .extension()
        .file_key("services.holdover")
        .restart_if(|old, new| old.services_holdover != new.services_holdover);

        KEEP_CONNECTIONS = value(
            "servicesKeepConnections",
            &["svc_keep_connections"],
            "SECONDS",
            "how long open TCP connections outlast a planned move of their Service; 0 resets them, unless the Service \
             has vipcast.io/keep-connections. The network must not filter the nodes' packets by source address, or \
             the connections hang",
        )
        .default("0")
        .extension()
        .number(0..=crate::KeepConnectionsConfig::MAX_SECONDS, "a number of seconds")
        .file_key("services.keepConnectionsSeconds")
        .restart_if(|old, new| old.keep_connections.limit != new.keep_connections.limit);

        KEEP_CONNECTIONS_PORT = value(
            "servicesKeepConnectionsPort",
            &["svc_keep_connections_port"],
            "PORT",
            "UDP port on which nodes forward these connections, the same on all nodes; 0 forbids it for every Service",
        )
        .default("7481")
        .extension()
        .number(0..=65535, "a UDP port")
        .file_key("services.keepConnectionsPort")
        .restart_if(|old, new| old.keep_connections.port != new.keep_connections.port);

        KUBE_PROXY_HEALTH = value(
            "kubeProxyHealthAddress",
            &["svc_kube_proxy_health"],
            "IP:PORT",
            "health endpoint of kube-proxy, or off; a node on which it fails yields its Services",
        )
        .default("127.0.0.1:10256")
        .extension()
        .file_key("services.kubeProxyHealthAddress")
        .restart_if(|old, new| old.kube_proxy_health != new.kube_proxy_health);

        LB_CLASS_ONLY = switch(
            "lbClassOnly",
            &["lb_class_only"],
            "serve only Services whose loadBalancerClass matches",
        )
        .file_key("services.classOnly")
        .kube_vip_keys(&["loadBalancerClassOnly", "lbClassOnly"])
        .restart_with(reload::SERVICES);

        LB_CLASS_NAME = value("lbClassName", &["lb_class_name"], "NAME", "loadBalancerClass to serve")
            .default("kube-vip.io/kube-vip-class")
            .file_key("services.className")
            .kube_vip_keys(&["loadBalancerClassName", "lbClassName"])
            .restart_with(reload::SERVICES);

        LB_CLASS_LEGACY = switch(
            "lbClassNameLegacyHandling",
            &["lb_class_legacy_handling"],
            "also serve Services without a loadBalancerClass",
        )
        .default("true")
        .kube_vip_since("v0.8.1")
        .kube_vip_keys(&["loadBalancerClassLegacyHandling", "lbClassNameLegacyHandling"])
        .restart_with(reload::SERVICES);

        DISABLE_SERVICE_UPDATES = switch(
            "disableServiceUpdates",
            &["disable_service_updates"],
            "do not update the status of Services",
        )
        .kube_vip_since("v0.7.0")
        .file_key("services.leaveStatus")
        .kube_vip_keys(&["disableServiceUpdates"])
        .restart_with(reload::SERVICES);

        ENDPOINTS = switch("enableEndpoints", &["enable_endpoints"], "watch Endpoints instead of EndpointSlices")
            .kube_vip_since("v1.0.0")
            .kube_vip_keys(&["enableEndpoints"])
            .restart_with(reload::SERVICES);

        ONLY_SERVICE_PORTS = switch(
            "onlyAllowTrafficServicePorts",
            &["enable_service_security"],
            "drop traffic to bound Service addresses except on Service ports, ICMP and replies",
        )
        .default("true")
        .differs("on by default; uses nftables")
        .kube_vip_keys(&["enableServiceSecurity"])
        .restart_with(reload::SERVICES);

        BIND_SERVICE_ADDRESSES = switch(
            "bgpAttachIPToInterface",
            &["bgp_attach_ip_to_interface"],
            "with --bgp: also bind Service addresses on the node, instead of relying on kube-proxy alone",
        )
        .kube_vip_since("v1.2.2")
        .file_key("services.bindInBGP")
        .kube_vip_keys(&["bgpAttachIPToInterface"])
        .restart_with(reload::SERVICES);

        ENDPOINT_SLICES = switch(
            "enableEndpointSlices",
            &["enable_endpointslices"],
            "EndpointSlices instead of Endpoints",
        )
        .built_in("they are read unless --enableEndpoints is on")
        .kube_vip_between("v0.7.0", "v0.9.2")
        .kube_vip_keys(&["enableEndpointSlices"]);

        SERVICE_DEBOUNCE = value("debounceTime", &["debounce_time"], "DURATION", "debounce Service changes")
            .built_in("simultaneous changes are always batched")
            .kube_vip_since("v1.2.2")
            .kube_vip_keys(&["debounceTime"]);

        MIRROR = value(
            "mirrorDestInterface",
            &["mirror_dest_interface"],
            "NAME",
            "interface to mirror Service traffic to",
        )
        .ignored("traffic mirroring is not supported")
        .kube_vip_since("v0.8.0")
        .kube_vip_keys(&["mirrorDestInterface"]);

        UPNP = switch("enable_upnp", &["enable_upnp", "enableUPNP"], "forward ports with UPnP")
            .no_global_flag()
            .ignored("UPnP is not supported")
            .differs("`enableUPNP` until v0.9")
            .kube_vip_keys(&["enableUPNP"]);

        EGRESS_NFTABLES = switch("egressWithNftables", &["egress_withnftables"], "use nftables for egress")
            .built_in("vipcast always uses nftables")
            .kube_vip_since("v1.2.2")
            .kube_vip_keys(&["egressWithNftables"]);

        EGRESS_POD_NETWORKS = list(
            "egress_podcidr",
            &["egress_podcidr"],
            "CIDR",
            "pod networks that egress does not translate, besides the podCIDRs of the Nodes",
        )
        .no_global_flag()
        .differs("all entries count, and there is no default")
        .file_key("services.egress.podNetworks")
        .file_type(ValueType::TEXTS)
        .kube_vip_keys(&["egressPodCidr"])
        .restart_if(|old, new| old.egress.pod_networks != new.egress.pod_networks);

        EGRESS_SERVICE_NETWORKS = list(
            "egress_servicecidr",
            &["egress_servicecidr"],
            "CIDR",
            "Service networks that egress does not translate, besides what kube-proxy redirects",
        )
        .no_global_flag()
        .differs("all entries count, and there is no default")
        .file_key("services.egress.serviceNetworks")
        .file_type(ValueType::TEXTS)
        .kube_vip_keys(&["egressServiceCidr"])
        .restart_if(|old, new| old.egress.service_networks != new.egress.service_networks);

        EGRESS_EXCLUDE_CLUSTER = switch(
            "egress_enableinternalsnat",
            &["egress_enableinternalsnat"],
            "never translate connections to pods and Services, whatever the annotations say",
        )
        .no_global_flag()
        .file_key("services.egress.alwaysExcludeCluster")
        .kube_vip_keys(&["enableInternalSNAT"])
        .restart_if(|old, new| old.egress.always_excludes_cluster != new.egress.always_excludes_cluster);

        EGRESS_CLEAN = switch(
            "egress_clean",
            &["egress_clean", "EGRESS_CLEAN"],
            "remove kube-vip's nftables egress tables at startup",
        )
        .no_global_flag()
        .file_key("services.egress.removeKubeVipTables")
        .kube_vip_keys(&["egressClean"])
        .restart_if(|old, new| old.egress.removes_kube_vip_tables != new.egress.removes_kube_vip_tables);

        EGRESS_TUNNEL_PORT = value(
            "egressTunnelPort",
            &["egress_tunnel_port"],
            "PORT",
            "UDP port on which nodes forward egress traffic to the owner; the same on all nodes",
        )
        .default("7480")
        .extension()
        .number(1..=65535, "a UDP port")
        .file_key("services.egress.tunnelPort")
        .restart_if(|old, new| old.egress.tunnel_port != new.egress.tunnel_port);

        INSTANCE_NAME = value(
            "instanceName",
            &["instance_name", "INSTANCE_NAME"],
            "NAME",
            "instance name in the kube-vip tables that egress_clean removes",
        )
        .kube_vip_since("v1.2.2")
        .file_key("services.egress.kubeVipInstance")
        .kube_vip_keys(&["instanceName"])
        .restart_if(|old, new| old.egress.kube_vip_instance != new.egress.kube_vip_instance);

        IPTABLES_BACKEND = value("iptables_backend", &["iptables_backend"], "NAME", "nft or legacy")
            .no_global_flag()
            .built_in("vipcast always uses nftables")
            .kube_vip_keys(&["iptablesBackend"]);

        OUTSIDE_CLUSTER = switch("OutSideCluster", &[], "watch Services using a kubeconfig")
            .built_in("a kubeconfig is always used if present")
            .kube_vip_between("v0.1.1", "v0.2.2");
    }
}
