//! Options for leader election and its lease stores.

use super::{options, reload};
use crate::file::ValueType;

/// `leaseDurationSeconds` is an int32 in the API.
const MAX_LEASE_SECONDS: u64 = i32::MAX as u64;
pub(crate) const MAX_HEARTBEAT_MILLIS: u64 = 10_000;
pub(crate) const MAX_FAILBACK_SECONDS: u64 = 86_400;

options! { ELECTION_ROWS:
    Election {
        LEADER_ELECTION = switch(
            "leaderElection",
            &["vip_leaderelection"],
            "announce only from the node that holds the lease; if off, every node announces (anycast)",
        )
        .kube_vip_since("v0.1.6")
        .differs(
            "losing the lease withdraws the routes but keeps the process and its sessions; a leader that is unhealthy \
             or has no BGP session hands over",
        )
        .file_key("election.enabled")
        .kube_vip_keys(&["enableLeaderElection"])
        .restart_with(reload::ELECTION);

        LEASE_NAME = value("leaseName", &["vip_leasename"], "[NAMESPACE/]NAME", "name of the Lease object")
            .default("plndr-cp-lock")
            .kube_vip_since("v0.6.1")
            .differs("kube-vip's default until v0.2.2 was `plunder-lock`")
            .file_key("election.leaseName")
            .kube_vip_keys(&["leaseName"])
            .restart_with(reload::ELECTION);

        NAMESPACE = value(
            "namespace",
            &["cp_namespace"],
            "NAME",
            "namespace of the Lease; as in kube-vip, the namespace of the pod's service account takes precedence",
        )
        .default("kube-system")
        .short('n')
        .kube_vip_since("v0.3.0")
        .differs("`kube-system`, as in kube-vip's code; its documentation says `kube-vip`")
        .file_key("election.namespace")
        .kube_vip_keys(&["namespace"])
        .restart_with(reload::ELECTION);

        LEASE_DURATION = value(
            "leaseDuration",
            &["vip_leaseduration"],
            "SECONDS",
            "how long followers wait after the last observed renewal before taking over",
        )
        .default("5")
        .kube_vip_since("v0.1.8")
        .differs(
            "the defaults are 5, 3 and 1 s, as documented (2, 1.6 and 0.4 s for the member election without BGP); \
             kube-vip uses 15, 10 and 2 s since v1.1.0. If a configured timer conflicts with 5, 3, 1, the unset ones \
             default to 15, 10, 2",
        )
        .number(1..=MAX_LEASE_SECONDS, "a number of seconds")
        .file_key("election.leaseDurationSeconds")
        .kube_vip_keys(&["leaseDuration"])
        .restart_with(reload::ELECTION);

        RENEW_DEADLINE = value(
            "leaseRenewDuration",
            &["vip_renewdeadline"],
            "SECONDS",
            "how long the leader retries a renewal, from when it is due, before withdrawing; must be shorter than the \
             lease",
        )
        .default("3")
        .kube_vip_since("v0.1.8")
        .differs("inconsistent timers are reported as an error; kube-vip panics")
        .number(1..=MAX_LEASE_SECONDS, "a number of seconds")
        .file_key("election.renewDeadlineSeconds")
        .kube_vip_keys(&["renewDeadline"])
        .restart_with(reload::ELECTION);

        RETRY_PERIOD = value(
            "leaseRetry",
            &["vip_retryperiod"],
            "SECONDS",
            "interval between attempts to renew or acquire the lease; the renew deadline must exceed 1.2 times this",
        )
        .default("1")
        .kube_vip_since("v0.1.8")
        .differs("seconds, as in kube-vip's code")
        .number(1..=MAX_LEASE_SECONDS, "a number of seconds")
        .file_key("election.retryPeriodSeconds")
        .kube_vip_keys(&["retryPeriod"])
        .restart_with(reload::ELECTION);

        HEARTBEAT_INTERVAL = value(
            "heartbeatInterval",
            &["vip_heartbeat_interval"],
            "MILLISECONDS",
            "interval of the heartbeats by which successors monitor the leader; they take over after five; 0 leaves \
             failover to the lease timer; if unset, a fiftieth of the lease duration and at least 100",
        )
        .extension()
        .number(0..=MAX_HEARTBEAT_MILLIS, "a number of milliseconds")
        .file_key("election.heartbeatMilliseconds")
        .restart_if(|old, new| old.heartbeat_interval != new.heartbeat_interval);

        HEARTBEAT_PORT = value(
            "heartbeatPort",
            &["vip_heartbeat_port"],
            "PORT",
            "UDP port for heartbeats; if it is in use, one of the next seven",
        )
        .default("7470")
        .extension()
        .number(1..=65535, "a UDP port")
        .file_key("election.heartbeatPort")
        .restart_if(|old, new| old.heartbeat_port != new.heartbeat_port);

        NODE_PRIORITY = list(
            "nodePriority",
            &["vip_node_priority"],
            "[NODE=]NUMBER",
            "priority for the control-plane VIP, 1 to 255; among equally healthy nodes the highest takes over; a list \
             such as cp1=200,cp2=150 sets it by node name",
        )
        .default("100")
        .extension()
        .file_key("election.priority")
        .file_type(ValueType::number(1, 255))
        .restart_if(|old, new| old.priority.value != new.priority.value);

        FAILBACK_DELAY = value(
            "failbackDelay",
            &["vip_failback_delay"],
            "SECONDS",
            "take the control-plane VIP from a leader with a lower priority, by handover, once this node has been \
             healthy for this long; or off",
        )
        .default("off")
        .extension()
        .file_key("election.failbackDelaySeconds")
        .file_type(ValueType::number_or_off(0, MAX_FAILBACK_SECONDS))
        .restart_if(|old, new| old.priority.failback != new.priority.failback);

        PRESERVE_VIP = switch(
            "preserveVipOnLeadershipLoss",
            &["vip_preserve_on_leadership_loss"],
            "in ARP mode, keep the control-plane VIP while the lease cannot be renewed, until another node announces \
             it",
        )
        .kube_vip_since("v1.0.2")
        .differs("the address still expires if vipcast dies; no effect with --bgp or --table")
        .file_key("election.preserveVIP")
        .kube_vip_keys(&["preserveVipOnLeadershipLoss"])
        .restart_if(|old, new| old.preserves_vip != new.preserves_vip);

        ELECTION_TYPE = value(
            "leaderElectionType",
            &[],
            "NAME",
            "lease store: kubernetes, etcd, or members (the nodes in --localPeer and --remotePeers); with etcd or \
             members, the health check is off unless its address or command is set",
        )
        .default("kubernetes")
        .kube_vip_since("v0.6.4")
        .file_key("election.type")
        .file_type(ValueType::Keyword(&["kubernetes", "etcd", "members"]))
        .kube_vip_keys(&["leaderElectionType"])
        .restart_with(reload::ELECTION);

        ETCD_ENDPOINTS = list(
            "etcdEndpoints",
            &[],
            "URL",
            "etcd endpoints as http://HOST:PORT; every renewal is a write, so run a standalone etcd with \
             --auto-compaction-retention=1h",
        )
        .kube_vip_since("v0.6.4")
        .file_key("election.etcdEndpoints")
        .kube_vip_keys(&["etcd.endpoints"])
        .restart_with(reload::ELECTION);

        ETCD_CA = value("etcdCACert", &[], "PATH", "CA certificate for etcd")
            .kube_vip_since("v0.6.4")
            .kube_vip_keys(&["etcd.caFile"])
            .restart_with(reload::ELECTION);

        ETCD_CERT = value("etcdCert", &[], "PATH", "client certificate for etcd")
            .kube_vip_since("v0.6.4")
            .kube_vip_keys(&["etcd.clientCertFile"])
            .restart_with(reload::ELECTION);

        ETCD_KEY = value("etcdKey", &[], "PATH", "client key for etcd")
            .kube_vip_since("v0.6.4")
            .kube_vip_keys(&["etcd.clientKeyFile"])
            .restart_with(reload::ELECTION);

        LOCAL_PEER = value(
            "localPeer",
            &["vip_localpeer"],
            "ID:HOST:PORT",
            "this node's entry in the member election, which needs neither Kubernetes nor etcd; with --arp and without \
             --leaderElection, it enables that election",
        )
        .kube_vip_between("v0.1.1", "v0.3.9")
        .differs("not Raft, so vipcast and kube-vip members cannot be mixed; a minority needs --startAsLeader to own the VIP")
        .file_key("election.localMember")
        .restart_with(reload::ELECTION);

        REMOTE_PEERS = list(
            "remotePeers",
            &["vip_peers", "vip_remotepeers"],
            "ID:HOST:PORT",
            "the other election members; each must be able to reach all others",
        )
        .kube_vip_between("v0.1.1", "v0.3.9")
        .file_key("election.remoteMembers")
        .restart_with(reload::ELECTION);

        MEMBER_KEY = value(
            "memberKeyFile",
            &["member_key_file"],
            "PATH",
            "file with the members' shared key, at least 32 bytes; enables TLS between them",
        )
        .extension()
        .file_key("election.memberKeyFile")
        .kube_vip_keys(&["memberKeyFile"])
        .restart_with(reload::ELECTION);

        START_AS_LEADER = switch(
            "startAsLeader",
            &["vip_startleader"],
            "prefer this member as the first leader; in ARP mode it serves until the first quorum",
        )
        .subcommand_flags(&[("start", "l")])
        .kube_vip_between("v0.1.1", "v0.3.9")
        .differs("it serves alone only if the other members' hosts refuse the member port and the VIP is unused")
        .kube_vip_keys(&["startAsLeader"])
        .restart_with(reload::ELECTION);

        SINGLE_NODE = switch(
            "singleNode",
            &["vip_singlenode"],
            "single-node mode: skip leader election, even with --arp, unless --leaderElection is set",
        )
        .subcommand_flags(&[("start", "s")])
        .kube_vip_between("v0.1.1", "v0.7.2")
        .kube_vip_keys(&["singleNode"])
        .restart_with(reload::ELECTION);
    }
}
