//! Load balancer options, including kube-vip's legacy ones.

use super::{Tolerated, options, reload};

options! { BALANCER_ROWS:
    Balancer {
        LOAD_BALANCERS = list(
            "loadBalancers",
            &["load_balancers"],
            "PORT;KEY=VALUE",
            "TCP load balancers: PORT;backends=HOST:PORT …;vip. The backends default to the cluster's API servers; \
             with vip, listen only on the VIPs",
        )
        .extension()
        .restart_with(reload::BALANCERS);

        LOAD_BALANCER = switch(
            "enableLoadBalancer",
            &["lb_enable"],
            "balance connections to the VIPs on --lbPort across all API servers",
        )
        .alias(&["lbEnable"])
        .kube_vip_since("v0.1.7")
        .differs(
            "a TCP proxy instead of IPVS, which retries a failed connection on another backend; `--lbEnable` until \
             v0.3.9; implied by `--lbType` or `--lbBackends`, as in v0.1.5",
        )
        .kube_vip_keys(&["enableLoadBalancer"])
        .restart_with(reload::BALANCERS);

        LB_PORT = value("lbPort", &["lb_port"], "PORT", "load balancer port; may equal the API server port")
            .default("6443")
            .kube_vip_since("v0.1.5")
            .number(1..=65535, "a port")
            .kube_vip_keys(&["loadBalancerPort", "lbPort"])
            .tolerates(Tolerated::Values(&["0"]))
            .restart_with(reload::BALANCERS);

        LB_BIND = switch("lbBindToVip", &["lb_bindtovip"], "with --lbBackends: listen only on the VIPs")
            .kube_vip_between("v0.1.5", "v0.3.9")
            .restart_with(reload::BALANCERS);

        LB_TYPE = value("lbType", &["lb_type"], "NAME", "type of the backend health check: tcp or http")
            .default("tcp")
            .choices(&["tcp", "http"])
            .kube_vip_between("v0.1.5", "v0.3.9")
            .restart_with(reload::BALANCERS);

        LB_BACKENDS = list(
            "lbBackends",
            &["lb_backends"],
            "HOST:PORT",
            "load balancer backends, instead of the cluster's API servers",
        )
        .kube_vip_between("v0.1.5", "v0.3.9")
        .restart_with(reload::BALANCERS);

        LB_BACKEND_PORT = value(
            "lbBackEndPort",
            &["lb_backendport"],
            "PORT",
            "with --addPeersToLB: the API servers' port",
        )
        .default("6443")
        .kube_vip_between("v0.1.5", "v0.3.9")
        .number(1..=65535, "a port")
        .restart_with(reload::BALANCERS);

        ADD_PEERS = switch(
            "addPeersToLB",
            &["vip_addpeerstolb"],
            "use the members in --localPeer and --remotePeers as default backends",
        )
        .kube_vip_between("v0.1.5", "v0.3.9")
        .kube_vip_keys(&["addPeersAsBackends"])
        .restart_with(reload::BALANCERS);
    }

    KubeVip {
        LB_NAME = value("lbName", &["lb_name"], "NAME", "name of the load balancer")
            .kube_vip_between("v0.1.5", "v0.3.9")
            .built_in("load balancers are identified by port");

        LB_METHOD = value("lbForwardingMethod", &["lb_fwdmethod"], "NAME", "IPVS forwarding method")
            .built_in("vipcast proxies each connection, which is equivalent to masquerade")
            .kube_vip_since("v0.4.0")
            .kube_vip_keys(&["loadBalancerForwardingMethod", "lbForwardingMethod"]);

        BACKEND_INTERVAL = value(
            "backend_health_check_interval",
            &["backend_health_check_interval"],
            "SECONDS",
            "interval between backend health checks",
        )
        .no_global_flag()
        .built_in("each backend is checked every second")
        .kube_vip_since("v0.9.0")
        .kube_vip_keys(&["backendHealthCheckInterval"]);

        NO_VIP = switch("disableVIP", &[], "run the load balancer without a VIP")
            .subcommand_flags(&[("start", "d")])
            .ignored("a load balancer does not need a VIP, and a configured VIP is always served")
            .kube_vip_between("v0.1.1", "v0.7.2");
    }
}
