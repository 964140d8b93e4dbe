//! kube-vip options that have no effect, because the behaviour is either built in or unsupported.

use super::Mode::WireGuard;
use super::options;

options! { IGNORED_ROWS:
    KubeVip {
        WIREGUARD = switch("wireguard", &["vip_wireguard"], "announce through WireGuard")
            .enables_unsupported(WireGuard)
            .kube_vip_since("v0.5.0")
            .kube_vip_keys(&["enableWireguard"]);

        ALLOW_DOWN = switch(
            "allowInterfaceNotUp",
            &["vip_allow_interface_not_up"],
            "start even if the interface is down",
        )
        .built_in("the interface need not be up")
        .kube_vip_since("v1.2.2")
        .kube_vip_keys(&["allowInterfaceNotUp"]);

        DETECT_API = switch("autodetectcp", &["cp_detect"], "find the address of the node's own API server")
            .built_in("the local API server is always tried first, using the name in its certificate")
            .kube_vip_since("v0.7.0")
            .kube_vip_keys(&["detectControlPlane"]);

        SKIP_DAD = switch("vip_skipdad", &["vip_skipdad"], "skip duplicate address detection")
            .no_global_flag()
            .built_in("it is always skipped for VIPs")
            .kube_vip_since("v1.2.3")
            .kube_vip_keys(&["skipDAD"]);

        IN_CLUSTER = switch("inCluster", &[], "use the pod's service account")
            .no_global_flag()
            .subcommand_flags(&[("start", "inCluster")])
            .built_in("the service account is used if there is no kubeconfig")
            .kube_vip_between("v0.1.6", "v0.7.2")
            .differs("`manifest` has a flag of that name, which works");

        LOSE_LEADERSHIP = switch("loseLeadership", &["vip_loseleadership"], "exit when the interface goes down")
            .ignored("a node without connectivity hands over automatically")
            .kube_vip_since("v1.2.2")
            .differs("in kube-vip for ARP mode only")
            .kube_vip_keys(&["loseLeadership"]);

        LOSE_LEADERSHIP_TIMEOUT = value(
            "loseLeadershiptTimeoutSeconds",
            &["vip_loseleadership_timeout_seconds"],
            "SECONDS",
            "how long the interface may be down",
        )
        .alias(&["loseLeadershipTimeoutSeconds"])
        .ignored("a node without connectivity hands over automatically")
        .kube_vip_since("v1.2.2")
        .kube_vip_keys(&["loseLeadershipTimeoutSeconds"]);

        LO_GLOBAL = switch("loInterfaceGlobalScope", &["vip_interfaceloglobal"], "scope global for addresses on lo")
            .ignored("a VIP takes the scope of the node's address and is never a source address")
            .kube_vip_since("v0.8.4")
            .kube_vip_keys(&["loInterfaceGlobalScope"]);

        LEASE_ANNOTATIONS = value(
            "vip_leaseannotations",
            &["vip_leaseannotations"],
            "JSON",
            "annotations of the lease",
        )
        .no_global_flag()
        .ignored("custom Lease annotations are not supported");

        CONFIG_MAP = value("configMap", &["vip_configmap"], "NAME", "ConfigMap that lists Services")
            .subcommand_flags(&[("service", "c")])
            .ignored("kube-vip itself has not read it since v0.3.0")
            .kube_vip_since("v0.1.1");
    }
}
