//! Options for the node's identity, its Kubernetes API access and its local endpoints.

use super::options;

options! { NODE_ROWS:
    Node {
        NODE_NAME = value(
            "nodeName",
            &["vip_nodename"],
            "NAME",
            "this node's identity in the lease; defaults to the lower-case host name",
        )
        .kube_vip_since("v0.8.0")
        .file_key("node.name")
        .kube_vip_keys(&["nodeName", "leaseNodeName"])
        .restart_if(|old, new| old.node_name != new.node_name);

        KUBECONFIG = value(
            "k8sConfigPath",
            &["k8s_config_file"],
            "PATH",
            "kubeconfig path; if the default is missing, vipcast tries k3s, RKE2, ~/.kube/config and the pod's service \
             account",
        )
        .alias(&["kubeConfig"])
        .default("/etc/kubernetes/admin.conf")
        .kube_vip_since("v0.7.0")
        .file_key("node.kubeconfig")
        .kube_vip_keys(&["k8sConfigFile"])
        .restart_if(|old, new| old.kubeconfig != new.kubeconfig);

        KUBERNETES_ADDRESS = value(
            "kubernetes_addr",
            &["kubernetes_addr"],
            "URL",
            "API server URL or HOST:PORT, tried before the kubeconfig server; set it if the API server has \
             --bind-address",
        )
        .no_global_flag()
        .kube_vip_keys(&["kubernetesAddr"])
        .restart_if(|old, new| old.kubernetes_addr != new.kubernetes_addr);

        CONFIG_FILE = value(
            "config-file",
            &["config_file"],
            "PATH",
            "configuration file (YAML or JSON), in vipcast's or kube-vip's format",
        )
        .subcommand_flags(
            &[
                ("manager", "c"),
                ("check", "c"),
                ("start", "c"),
                ("manager", "config"),
                ("check", "config"),
                ("start", "config"),
            ],
        )
        .kube_vip_since("v0.1.1")
        .differs(
            "all keys of all versions take effect, unlike in kube-vip, and so does the variable; `start` used `-c` and \
             `--config` until v0.7.2",
        )
        .constant();

        CONTROL_SOCKET = value(
            "controlSocket",
            &["control_socket"],
            "PATH",
            "Unix socket for `vipcast status`, `drain`, `undrain` and `log`, or off",
        )
        .default("/run/vipcast/vipcast.sock")
        .extension()
        .file_key("control.socket")
        .restart_if(|old, new| old.control_socket != new.control_socket);

        HEALTH_PORT = value(
            "healthCheckPort",
            &["health_check_port"],
            "PORT",
            "port of the /healthz liveness endpoint, 1024 to 65535; 0 disables it",
        )
        .default("0")
        .kube_vip_since("v0.8.10")
        .number(1024..=65535, "0 (disabled) or an unprivileged port")
        .kube_vip_keys(&["healthCheckPort"])
        .restart_if(|old, new| old.health_port != new.health_port);

        HTTP = value(
            "prometheusHTTPServer",
            &["prometheus_server"],
            "[ADDRESS]:PORT",
            "listen address for metrics, the status page and the JSON status, or off",
        )
        .default(":2112")
        .alias(&["promethuesHTTPServer"])
        .kube_vip_since("v0.3.2")
        .differs("/ serves the status page; `--promethuesHTTPServer` until v0.4.2")
        .file_key("control.http")
        .kube_vip_keys(&["prometheusHTTPServer"])
        .restart_if(|old, new| old.http != new.http);

        PUBLIC_STATUS = switch(
            "publicStatus",
            &["public_status"],
            "show the names of Services, namespaces and pools in the status and the metrics to clients without the key",
        )
        .extension()
        .file_key("control.publicStatus")
        .restart_if(|old, new| old.has_public_status != new.has_public_status);

        NODE_LABELING = switch(
            "enableNodeLabeling",
            &["enable_node_labeling"],
            "label this Node with its VIPs: kube-vip.io/has-ip=ADDRESS, and \
             service-provided.kube-vip.io/NAME.NAMESPACE for Services",
        )
        .kube_vip_since("v0.6.3")
        .differs(
            "several addresses are joined with _, because labels cannot contain commas; a label is removed with its \
             address",
        )
        .kube_vip_keys(&["enableNodeLabeling"])
        .restart_if(|old, new| old.labels_node != new.labels_node);

        DRAIN_ON_CORDON = switch(
            "drainOnCordon",
            &["drain_on_cordon"],
            "drain this node while it is cordoned; requires permission to list and watch nodes",
        )
        .extension()
        .file_key("node.drainOnCordon")
        .restart_if(|old, new| old.drain_on_cordon != new.drain_on_cordon);
    }
}
