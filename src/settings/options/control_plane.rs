//! Options for the control-plane VIP, leader election, health checks, the node and logging.

use super::{Tolerated, options};
use crate::settings::file::ValueType;

/// `leaseDurationSeconds` is an int32 in the API.
const MAX_LEASE_SECONDS: u64 = i32::MAX as u64;
pub(in crate::settings) const MAX_HEARTBEAT_MILLIS: u64 = 10_000;
pub(in crate::settings) const MAX_FAILBACK_SECONDS: u64 = 86_400;

options! { CONTROL_PLANE_ROWS:
    Vip {
        ADDRESS = list("address", &["address"], "IP", "control-plane VIPs: IPv4 or IPv6 addresses, or DNS names")
            .since("v0.1.9").differs("accepts several IPv4 and IPv6 addresses; when a DNS record changes, the old address is served for \
                 another minute")
            .kube_vip_keys(&["address"]);
        VIP = list("vip", &["vip_address"], "IP", "legacy name of --address, used if that is not set")
            .since("v0.1.1").differs("does not require --vipSubnet")
            .kube_vip_keys(&["vip"]);
        DNS_MODE = value("dnsMode", &["dns_mode"], "MODE",
            "which addresses of a DNS name to use: first, ipv4, ipv6 or dual").default("first")
            .since("v0.7.0").differs("first selects the lowest address, IPv4 before IPv6, so that all nodes agree")
            .kube_vip_keys(&["dnsMode", "dnsDualStackMode"]).tolerates(Tolerated::AnyValue);
        DDNS = switch("ddns", &["vip_ddns"],
            "obtain the address of a named VIP by DHCP; the server can register the name in DNS").since("v0.2.2")
            .differs("all nodes share one DHCP lease, so the address survives failover")
            .kube_vip_keys(&["ddns"]);
        DHCP_MODE = value("dhcpMode", &["dhcp_mode"], "MODE",
            "address families that --ddns requests: ipv4, ipv6 or dual; defaults to --dnsMode, with first meaning \
             ipv4")
            .since("v1.0.3")
            .kube_vip_keys(&["dhcpMode", "dhcpDualStackMode"]).tolerates(Tolerated::AnyValue);
        DHCP_ATTEMPTS = value("dhcpBackoffAttempts", &["dhcp_backoff_attempts"], "NUMBER", "number of DHCP attempts")
            .anyway("vipcast retries until a DHCP server responds").since("v1.0.4")
            .kube_vip_keys(&["dhcpBackoffAttempts"]);
        VIP_SUBNET = list("vipSubnet", &["vip_subnet", "vip_cidr"], "MASK",
            "prefix length of the VIPs; BGP always advertises /32 and /128 host routes").alias(&["cidr"])
            .differs("a VIP is always a host address and host route, with a warning for other values; `--cidr` (v0.1.8 to \
                 v0.4.4) and `vip_cidr` (to v0.8.10) still work; `auto` is 32 and 128")
            .kube_vip_keys(&["vipCidr", "vipSubnet"]).tolerates(Tolerated::Values(&["0"]));
        VIP_OPTIONS = list("vipOptions", &["vip_options"], "VIP;KEY=VALUE",
            "per-VIP settings as VIP;key=value;…, with * for all VIPs; community, med, local-pref, prepend, peers, \
             lease")
            .ours();
        INTERFACE = value("interface", &["vip_interface"], "NAME",
            "interface to bind the VIPs to; defaults to that of the default route, or with --arp to the one in the \
             VIPs' subnet")
            .since("v0.1.1").local(&[("service", "i")])
            .differs("need not be up; a VIP takes the scope of the node's address and is never a source address")
            .file_key("interface").kube_vip_keys(&["interface"]).tolerates(Tolerated::Values(&["auto"]));
        PORT = value("port", &["port"], "PORT", "port of the API server").default("6443").since("v0.1.9")
            .number(1..=65535, "a port").file_key("apiPort").kube_vip_keys(&["port"])
            .tolerates(Tolerated::Values(&["0"]));
        CONTROL_PLANE = switch("controlplane", &["cp_enable"],
            "serve the control-plane VIP; implied by `start`, and by --address without --services")
            .alias(&["controlPlane"]).since("v0.3.0")
            .kube_vip_keys(&["enableControlPlane", "enableControlPane"]);
    }
    Election {
        LEADER_ELECTION = switch("leaderElection", &["vip_leaderelection"],
            "announce only from the node that holds the lease; if off, every node announces (anycast)").since("v0.1.6")
            .differs("losing the lease withdraws the routes but keeps the process and its sessions; a leader that is \
                 unhealthy or has no BGP session hands over")
            .file_key("election.enabled").kube_vip_keys(&["enableLeaderElection"]);
        LEASE_NAME = value("leaseName", &["vip_leasename"], "[NAMESPACE/]NAME", "name of the Lease object")
            .default("plndr-cp-lock").since("v0.6.1").differs("kube-vip's default until v0.2.2 was `plunder-lock`")
            .file_key("election.leaseName").kube_vip_keys(&["leaseName"]);
        NAMESPACE = value("namespace", &["cp_namespace"], "NAME",
            "namespace of the Lease; as in kube-vip, the namespace of the pod's service account takes precedence")
            .default("kube-system").short('n').since("v0.3.0")
            .differs("`kube-system`, as in kube-vip's code; its documentation says `kube-vip`")
            .file_key("election.namespace").kube_vip_keys(&["namespace"]);
        LEASE_DURATION = value("leaseDuration", &["vip_leaseduration"], "SECONDS",
            "how long followers wait after the last observed renewal before taking over").default("5").since("v0.1.8")
            .differs("the defaults are 5, 3 and 1 s, as documented (2, 1.6 and 0.4 s for the member election without \
                 BGP); kube-vip uses 15, 10 and 2 s since v1.1.0. If a configured timer conflicts with 5, 3, 1, the \
                 unset ones default to 15, 10, 2")
            .number(1..=MAX_LEASE_SECONDS, "a number of seconds").file_key("election.leaseDurationSeconds")
            .kube_vip_keys(&["leaseDuration"]);
        RENEW_DEADLINE = value("leaseRenewDuration", &["vip_renewdeadline"], "SECONDS",
            "how long the leader retries a renewal, from when it is due, before withdrawing; must be shorter than \
             the lease").default("3").since("v0.1.8")
            .differs("inconsistent timers are reported as an error; kube-vip panics")
            .number(1..=MAX_LEASE_SECONDS, "a number of seconds").file_key("election.renewDeadlineSeconds")
            .kube_vip_keys(&["renewDeadline"]);
        RETRY_PERIOD = value("leaseRetry", &["vip_retryperiod"], "SECONDS",
            "interval between attempts to renew or acquire the lease; the renew deadline must exceed 1.2 times this").default("1").since("v0.1.8")
            .differs("seconds, as in kube-vip's code")
            .number(1..=MAX_LEASE_SECONDS, "a number of seconds").file_key("election.retryPeriodSeconds")
            .kube_vip_keys(&["retryPeriod"]);
        HEARTBEAT_INTERVAL = value("heartbeatInterval", &["vip_heartbeat_interval"], "MILLISECONDS",
            "interval of the heartbeats by which successors monitor the leader; they take over after five; 0 leaves \
             failover to the lease timer; if unset, a fiftieth of the lease duration and at least 100").ours()
            .number(0..=MAX_HEARTBEAT_MILLIS, "a number of milliseconds").file_key("election.heartbeatMilliseconds")
            .restart_if(|old, new| old.heartbeat_interval != new.heartbeat_interval);
        HEARTBEAT_PORT = value("heartbeatPort", &["vip_heartbeat_port"], "PORT",
            "UDP port for heartbeats; if it is in use, one of the next seven").default("7470").ours()
            .number(1..=65535, "a UDP port").file_key("election.heartbeatPort")
            .restart_if(|old, new| old.heartbeat_port != new.heartbeat_port);
        NODE_PRIORITY = list("nodePriority", &["vip_node_priority"], "[NODE=]NUMBER",
            "priority for the control-plane VIP, 1 to 255; among equally healthy nodes the highest takes over; a list \
             such as cp1=200,cp2=150 sets it by node name").default("100").ours()
            .file_key("election.priority").file_type(ValueType::number(1, 255))
            .restart_if(|old, new| old.priority.value != new.priority.value);
        FAILBACK_DELAY = value("failbackDelay", &["vip_failback_delay"], "SECONDS",
            "take the control-plane VIP from a leader with a lower priority, by handover, once this node has been \
             healthy for this long; or off").default("off").ours()
            .file_key("election.failbackDelaySeconds").file_type(ValueType::number_or_off(0, MAX_FAILBACK_SECONDS))
            .restart_if(|old, new| old.priority.failback != new.priority.failback);
        PRESERVE = switch("preserveVipOnLeadershipLoss", &["vip_preserve_on_leadership_loss"],
            "in ARP mode, keep the control-plane VIP while the lease cannot be renewed, until another node announces it")
            .since("v1.0.2").differs("the address still expires if vipcast dies; no effect with --bgp or --table")
            .file_key("election.preserveVIP").kube_vip_keys(&["preserveVipOnLeadershipLoss"])
            .restart_if(|old, new| old.preserves_vip != new.preserves_vip);
        ELECTION_TYPE = value("leaderElectionType", &[], "NAME",
            "lease store: kubernetes, etcd, or members (the nodes in --localPeer and --remotePeers); with etcd or \
             members, the health check is off unless its address is set").default("kubernetes")
            .since("v0.6.4").differs("`members` is specific to vipcast")
            .file_key("election.type").file_type(ValueType::Keyword(&["kubernetes", "etcd", "members"]))
            .kube_vip_keys(&["leaderElectionType"]);
        ETCD_ENDPOINTS = list("etcdEndpoints", &[], "URL", "etcd endpoints as http://HOST:PORT; every renewal is a write, so run a standalone etcd with \
             --auto-compaction-retention=1h").since("v0.6.4")
            .differs("vipcast stores the lease under its own key and also respects kube-vip's election keys")
            .file_key("election.etcdEndpoints").kube_vip_keys(&["etcd.endpoints"]);
        ETCD_CA = value("etcdCACert", &[], "PATH", "CA certificate for etcd").since("v0.6.4")
            .kube_vip_keys(&["etcd.caFile"]);
        ETCD_CERT = value("etcdCert", &[], "PATH", "client certificate for etcd").since("v0.6.4")
            .kube_vip_keys(&["etcd.clientCertFile"]);
        ETCD_KEY = value("etcdKey", &[], "PATH", "client key for etcd").since("v0.6.4")
            .kube_vip_keys(&["etcd.clientKeyFile"]);
        LOCAL_PEER = value("localPeer", &["vip_localpeer"], "ID:HOST:PORT",
            "this node's entry in the member election, which needs neither Kubernetes nor etcd; with --arp and \
             without --leaderElection, it enables that election").lived("v0.1.1", "v0.3.9")
            .differs("not Raft, so vipcast and kube-vip members cannot be mixed; a minority never owns the VIP")
            .file_key("election.localMember");
        REMOTE_PEERS = list("remotePeers", &["vip_peers", "vip_remotepeers"], "ID:HOST:PORT",
            "the other election members; each must be able to reach all others").lived("v0.1.1", "v0.3.9")
            .file_key("election.remoteMembers");
        MEMBER_KEY = value("memberKeyFile", &["member_key_file"], "PATH",
            "file with the members' shared key, at least 32 bytes; enables TLS between them").ours()
            .file_key("election.memberKeyFile").kube_vip_keys(&["memberKeyFile"]);
        START_AS_LEADER = switch("startAsLeader", &["vip_startleader"], "prefer this member as leader when all members start together")
            .local(&[("start", "l")]).lived("v0.1.1", "v0.3.9").differs("a preference only; a leader still needs a quorum")
            .kube_vip_keys(&["startAsLeader"]);
        SINGLE_NODE = switch("singleNode", &["vip_singlenode"],
            "single-node mode: skip leader election, even with --arp, unless --leaderElection is set")
            .local(&[("start", "s")]).lived("v0.1.1", "v0.7.2")
            .kube_vip_keys(&["singleNode"]);
    }
    Health {
        HEALTH_ADDRESS = value("controlPlaneHealthCheckAddress", &["control_plane_health_check_address"], "URL",
            "health check URL, or off; defaults to /readyz on the local API server")
            .since("v1.2.0").differs("on by default, also with leader election: an unhealthy leader hands over")
            .file_key("health.url").kube_vip_keys(&["healthCheck.address"]);
        HEALTH_PERIOD = value("controlPlaneHealthCheckPeriodSeconds", &["control_plane_health_check_period_seconds"],
            "SECONDS", "interval between health checks; defaults to 1, or to 5 with a custom URL").since("v1.2.0")
            .number(1..=3600, "a number of seconds").file_key("health.periodSeconds")
            .kube_vip_keys(&["healthCheck.periodSeconds"]).tolerates(Tolerated::AnyInteger);
        HEALTH_TIMEOUT = value("controlPlaneHealthCheckTimeoutSeconds", &["control_plane_health_check_timeout_seconds"],
            "SECONDS", "health check timeout, at most the period; defaults to 1, or to 3 with a custom URL")
            .since("v1.2.0").differs("at most the period")
            .number(1..=3600, "a number of seconds").file_key("health.timeoutSeconds")
            .kube_vip_keys(&["healthCheck.timeoutSeconds"]).tolerates(Tolerated::AnyInteger);
        HEALTH_FAILURES = value("controlPlaneHealthCheckFailureThreshold",
            &["control_plane_health_check_failure_threshold"], "CHECKS",
            "consecutive failures that mark the node unhealthy (default 3); a refused connection does so immediately").since("v1.2.0")
            .differs("a refused connection fails immediately; recovery takes two successful checks")
            .number(1..=1000, "a number of checks").file_key("health.failureThreshold")
            .kube_vip_keys(&["healthCheck.failureThreshold"]).tolerates(Tolerated::AnyInteger);
        HEALTH_CA = value("controlPlaneHealthCheckCAPath", &["control_plane_health_check_ca_path"], "PATH",
            "CA certificate for the health check; defaults to the cluster CA, or to the system roots with a custom \
             URL").since("v1.2.0")
            .file_key("health.caFile").kube_vip_keys(&["healthCheck.caPath"]);
        HEALTH_SERVER_NAME = value("controlPlaneHealthCheckServerName", &["control_plane_health_check_server_name"],
            "NAME", "TLS server name for the health check; defaults to kubernetes, or to the host of a custom URL")
            .ours()
            .file_key("health.serverName");
        HEALTH_FAIL_OPEN = switch("controlPlaneHealthCheckFailOpen", &["control_plane_health_check_fail_open"],
            "without leader election: keep advertising from an unhealthy node, with the lowest preference").ours()
            .file_key("health.failOpen");
    }
    Node {
        NODE_NAME = value("nodeName", &["vip_nodename"], "NAME",
            "this node's identity in the lease; defaults to the lower-case host name").since("v0.8.0")
            .file_key("node.name").kube_vip_keys(&["nodeName", "leaseNodeName"]);
        KUBECONFIG = value("k8sConfigPath", &["k8s_config_file"], "PATH",
            "kubeconfig path; if the default is missing, vipcast tries k3s, RKE2, ~/.kube/config and the pod's \
             service account").alias(&["kubeConfig"])
            .default("/etc/kubernetes/admin.conf").since("v0.7.0")
            .differs("`--kubeConfig` (v0.1.6 to v0.7.2) is the same")
            .file_key("node.kubeconfig").kube_vip_keys(&["k8sConfigFile"]);
        KUBERNETES_ADDRESS = value("kubernetes_addr", &["kubernetes_addr"], "URL",
            "API server URL or HOST:PORT, tried before the kubeconfig server; set it if the API server has --bind-address")
            .bare()
            .kube_vip_keys(&["kubernetesAddr"]);
        CONFIG_FILE = value("config-file", &["config_file"], "PATH",
            "configuration file (YAML or JSON), in vipcast's or kube-vip's format")
            .local(&[("manager", "c"), ("check", "c"), ("start", "c"), ("manager", "config"), ("check", "config"),
                ("start", "config")]).since("v0.1.1")
            .differs("all keys of all versions take effect, unlike in kube-vip, and so does the variable; `start` used \
                 `-c` and `--config` until v0.7.2");
        CONTROL_SOCKET = value("controlSocket", &["control_socket"], "PATH",
            "Unix socket for `vipcast status`, `drain`, `undrain` and `log`, or off")
            .default("/run/vipcast/vipcast.sock").ours()
            .file_key("control.socket");
        HEALTH_PORT = value("healthCheckPort", &["health_check_port"], "PORT",
            "port of the /healthz liveness endpoint, 1024 to 65535; 0 disables it").default("0").since("v0.8.10")
            .differs("does not prevent shutdown on SIGTERM, as it does in kube-vip")
            .number(1024..=65535, "0 (disabled) or an unprivileged port").kube_vip_keys(&["healthCheckPort"]);
        HTTP = value("prometheusHTTPServer", &["prometheus_server"], "[ADDRESS]:PORT",
            "listen address for metrics, the status page and the JSON status, or off").default(":2112")
            .alias(&["promethuesHTTPServer"]).since("v0.3.2")
            .differs("/ serves the status page; `--promethuesHTTPServer` until v0.4.2")
            .file_key("control.http").kube_vip_keys(&["prometheusHTTPServer"]);
        NODE_LABELING = switch("enableNodeLabeling", &["enable_node_labeling"],
            "label this Node with its VIPs: kube-vip.io/has-ip=ADDRESS, and \
             service-provided.kube-vip.io/NAME.NAMESPACE for Services").since("v0.6.3")
            .differs("several addresses are joined with _, because labels cannot contain commas; a label is removed with \
                 its address")
            .kube_vip_keys(&["enableNodeLabeling"]);
        DRAIN_ON_CORDON = switch("drainOnCordon", &["drain_on_cordon"],
            "drain this node while it is cordoned; requires permission to list and watch nodes").ours()
            .file_key("node.drainOnCordon");
    }
    Metal {
        METAL = switch("metal", &["vip_packet"],
            "use the Equinix Metal API: with --bgp to discover peers, otherwise to assign Elastic IPs to the leader").alias(&["packet"]).lived("v0.1.7", "v0.8.10")
            .file_key("provider.metal.enabled").kube_vip_keys(&["enablePacket", "enableMetal"]);
        METAL_KEY = secret("metalKey", &["metal_key"], "TOKEN",
            "API token; the fallbacks are --metalKeyFile, --provider-config and --metalAuthToken, in that order").alias(&["packetKey"])
            .lived("v0.1.7", "v0.8.10").differs("also available as a variable")
            .file_key("provider.metal.key").kube_vip_keys(&["packetAPIKey", "metalAPIKey"]);
        METAL_KEY_FILE = value("metalKeyFile", &["metal_key_file"], "PATH",
            "file that holds the token; keeps it out of the process list").ours()
            .file_key("provider.metal.keyFile");
        METAL_AUTH_TOKEN = secret("metalAuthToken", &["PACKET_AUTH_TOKEN"], "TOKEN",
            "fallback API token, from the variable that Equinix Metal's own tools use")
            .lived("v0.1.7", "v0.8.10").differs("also available as a flag");
        METAL_PROJECT = value("metalProject", &["vip_packetproject"], "NAME",
            "project name, used if no project ID is set").alias(&["packetProject"]).lived("v0.1.7", "v0.8.10")
            .file_key("provider.metal.project").kube_vip_keys(&["packetProject", "metalProject"]);
        METAL_PROJECT_ID = value("metalProjectID", &["vip_packetprojectid"], "UUID",
            "project ID; defaults to the one in --provider-config").alias(&["metalrojectID", "packetProjectID"])
            .lived("v0.3.0", "v0.8.10").differs("enough for Elastic IPs too")
            .file_key("provider.metal.projectID").kube_vip_keys(&["packetProjectID", "metalProjectID"]);
        PROVIDER_CONFIG = value("provider-config", &["provider_config"], "PATH",
            "JSON file with apiKey and projectId, in the cloud controller manager's format")
            .lived("v0.3.0", "v0.8.10")
            .kube_vip_keys(&["providerConfig"]);
        METAL_DEVICE = value("metalDevice", &["metal_device"], "NAME|UUID",
            "this node's device; defaults to the device with the node name or host name").ours()
            .file_key("provider.metal.device");
        METAL_API = value("metalAPI", &["metal_api"], "URL", "base URL of the API, https only")
            .default("https://api.equinix.com/metal/v1").ours()
            .file_key("provider.metal.url");
        METAL_CA = value("metalCA", &["metal_ca"], "PATH",
            "additional CA certificate for the API, for example a proxy's; public roots are built in")
            .ours()
            .file_key("provider.metal.caFile");
    }
    Log {
        LOG = value("log", &["vip_loglevel"], "LEVEL",
            "log level: -4 debug, 0 info, 4 warn, 8 error").default("0")
            .differs("until v0.8.10 kube-vip's numbers meant other levels (4 was info); 5 and 6 still mean debug")
            .kube_vip_keys(&["logging"]);
        LOG_FORMAT = value("logFormat", &["log_format"], "FORMAT", "log format: text or json")
            .default("text").ours()
            .file_key("log.format").file_type(ValueType::Keyword(&["text", "json"]));
    }
}
