//! BGP options.

use super::Mode::Zebra;
use super::{Tolerated, options, reload};
use crate::file::ValueType;

/// The restart time has 12 bits (RFC 4724 §3).
const MAX_RESTART_SECONDS: u64 = 4095;
/// The most prepends that one takeover removes from the AS path.
pub(crate) const MAX_FENCE_STEP: u64 = 10;

options! { BGP_ROWS:
    Bgp {
        BGP = switch("bgp", &["bgp_enable"], "advertise the VIPs over BGP")
            .kube_vip_since("v0.1.8")
            .file_key("bgp.enabled")
            .kube_vip_keys(&["enableBGP"])
            .restart_with(reload::MODES);

        LOCAL_AS = value("localAS", &["bgp_as"], "AS", "local AS number, 1 to 4294967295")
            .default("65000")
            .kube_vip_since("v0.1.8")
            .file_key("bgp.localAS")
            .file_type(ValueType::AS_NUMBER)
            .kube_vip_keys(&["bgpConfig.as"])
            .reloads(reload::bgp)
            .restart_with(reload::ELECTED_AS);

        ROUTER_ID = value(
            "bgpRouterID",
            &["bgp_routerid"],
            "IPV4",
            "BGP router ID; defaults to the node's IPv4 address, or is derived from its IPv6 address",
        )
        .kube_vip_since("v0.1.8")
        .differs("optional, even on IPv6-only nodes")
        .file_key("bgp.routerID")
        .kube_vip_keys(&["bgpConfig.routerID"])
        .reloads(reload::bgp);

        ROUTER_INTERFACE = value(
            "bgp_routerinterface",
            &["bgp_routerinterface"],
            "NAME",
            "interface whose IPv4 address is the default router ID",
        )
        .no_global_flag()
        .reloads(reload::bgp);

        BGP_PEERS = secret_list(
            "bgppeers",
            &["bgp_peers"],
            "PEER",
            "peers as host:AS[:password[:multihop[:port[:mpbgp[:bfd]]]]], IPv6 hosts in brackets, or \
             unnumbered:interface",
        )
        .kube_vip_since("v0.3.0")
        .differs(
            "the daemon reads the flag too; the port field is honoured; BFD timers are in milliseconds, as kube-vip \
             documents; the older syntax with a slash is accepted",
        )
        .kube_vip_keys(&["bgpPeers"])
        .reloads(reload::bgp);

        PEER_ADDRESS = value(
            "peerAddress",
            &["bgp_peeraddress"],
            "IP",
            "address of an additional peer: IP, IPv4:port or [IPv6]:port",
        )
        .kube_vip_since("v0.1.8")
        .differs("the flag adds the peer too")
        .kube_vip_keys(&["bgpPeerConfig.address"])
        .reloads(reload::bgp);

        PEER_AS = value("peerAS", &["bgp_peeras"], "AS", "AS number of the --peerAddress peer")
            .default("65000")
            .kube_vip_since("v0.1.8")
            .kube_vip_keys(&["bgpPeerConfig.as"])
            .reloads(reload::bgp);

        PEER_PASS = secret(
            "peerPass",
            &["bgp_peerpass"],
            "PASSWORD",
            "TCP-MD5 password of the --peerAddress peer only, 1 to 80 bytes",
        )
        .kube_vip_since("v0.3.0")
        .kube_vip_keys(&["bgpPeerConfig.password"])
        .reloads(reload::bgp);

        PEER_PASS_FILE = value(
            "peerPassFile",
            &["bgp_peerpass_file"],
            "PATH",
            "file that holds the TCP-MD5 password of the --peerAddress peer; keeps it out of the process list",
        )
        .extension()
        .reloads(reload::bgp);

        MULTIHOP = switch("multihop", &["bgp_multihop"], "enable eBGP multihop for the --peerAddress peer")
            .alias(&["multiHop"])
            .kube_vip_since("v0.3.0")
            .kube_vip_keys(&["bgpPeerConfig.multiHop"])
            .reloads(reload::bgp);

        BGP_PEER_OPTIONS = list(
            "bgpPeerOptions",
            &["bgp_peer_options"],
            "PEER;KEY=VALUE",
            "per-peer settings as PEER;key=value;…, with * for all peers; community, med, local-pref, prepend, \
             multihop, ttl-security, next-hop, families, require-families, extended-next-hop, connect, description, \
             shutdown-text, graceful-shutdown, password-file, bfd, bfd-rx, bfd-tx, bfd-multiplier, bfd-strict",
        )
        .extension()
        .reloads(reload::bgp);

        MPBGP_NEXTHOP = value(
            "mpbgpNexthop",
            &["mpbgp_nexthop"],
            "MODE",
            "next hop mode: fixed, auto_sourceip or auto_sourceif; defaults to the node's addresses",
        )
        .choices(&["fixed", "auto_sourceip", "auto_sourceif"])
        .kube_vip_since("v0.8.10")
        .differs("also available as a flag; not needed for VIPs of the other address family")
        .kube_vip_keys(&["mpbgpNexthop", "bgpConfig.mpbgpNexthop"])
        .reloads(reload::bgp);

        MPBGP_IPV4 = value("mpbgpIPv4", &["mpbgp_ipv4"], "IPV4", "next hop for IPv4 routes in fixed mode")
            .kube_vip_since("v0.8.10")
            .kube_vip_keys(&["mpbgpIPv4", "bgpConfig.mpbgpIPv4"])
            .reloads(reload::bgp);

        MPBGP_IPV6 = value("mpbgpIPv6", &["mpbgp_ipv6"], "IPV6", "next hop for IPv6 routes in fixed mode")
            .kube_vip_since("v0.8.10")
            .kube_vip_keys(&["mpbgpIPv6", "bgpConfig.mpbgpIPv6"])
            .reloads(reload::bgp);

        ANNOTATIONS = value(
            "annotations",
            &["annotation", "annotations"],
            "PREFIX",
            "read the local AS, source address and peers from Node annotations such as PREFIX/node-asn and \
             PREFIX/peer-ip",
        )
        .kube_vip_since("v0.3.1")
        .differs(
            "changes are applied live and reset only the affected sessions; SIGTERM interrupts the wait for \
             annotations",
        )
        .file_key("provider.annotations")
        .kube_vip_keys(&["annotations"])
        .restart_with(reload::PROVIDERS);

        SOURCE_IP = value(
            "sourceIP",
            &["bgp_sourceip", "bgp_source_ip"],
            "IP",
            "source address for sessions with peers of the same address family",
        )
        .alias(&["sourceip"])
        .kube_vip_since("v0.3.8")
        .file_key("bgp.sourceAddress")
        .kube_vip_keys(&["bgpConfig.sourceIP"])
        .tolerates(Tolerated::Values(&["0.0.0.0", "::"]))
        .reloads(reload::bgp);

        SOURCE_IF = value(
            "sourceIF",
            &["bgp_sourceif", "bgp_source_if"],
            "NAME",
            "source interface for BGP sessions; conflicts with --sourceIP",
        )
        .alias(&["sourceif"])
        .kube_vip_since("v0.3.8")
        .file_key("bgp.sourceInterface")
        .kube_vip_keys(&["bgpConfig.sourceIF"])
        .reloads(reload::bgp);

        LISTEN_PORT = value(
            "bgpListenPort",
            &["bgp_listen_port"],
            "PORT",
            "listen port for peers with connect=passive or connect=both",
        )
        .default("179")
        .extension()
        .number(1..=65535, "a TCP port")
        .file_key("bgp.listenPort")
        .reloads(reload::bgp);

        HOLD_TIME = value(
            "bgpHoldTimer",
            &["bgp_hold_time"],
            "SECONDS",
            "BGP hold time: 0, or 3 to 65535; 30 if only the keepalive interval is set",
        )
        .default("12")
        .kube_vip_since("v0.7.0")
        .differs("12 instead of 30 if no timer is set; 30 and then 90 are offered to a router that rejects it")
        .file_key("bgp.holdTimeSeconds")
        .file_type(ValueType::number(0, 65535))
        .kube_vip_keys(&["bgpConfig.holdTime"])
        .reloads(reload::bgp);

        KEEPALIVE = value(
            "bgpKeepAliveInterval",
            &["bgp_keepalive_interval"],
            "SECONDS",
            "BGP keepalive interval; if only the hold time is set, a third of that and at most 10",
        )
        .default("1")
        .kube_vip_since("v0.7.0")
        .differs("1 instead of 10 if no timer is set")
        .number(0..=65535, "a number of seconds")
        .file_key("bgp.keepaliveSeconds")
        .kube_vip_keys(&["bgpConfig.keepaliveInterval"])
        .tolerates(Tolerated::AnyInteger)
        .reloads(reload::bgp);

        STANDBY = switch(
            "bgpStandby",
            &["bgp_standby"],
            "advertise backup routes with a lower preference from nodes that are not the leader",
        )
        .extension()
        .file_key("bgp.standby")
        .restart_if(|old, new| old.bgp.standby != new.bgp.standby);

        GRACEFUL_RESTART = value(
            "bgpGracefulRestart",
            &["bgp_graceful_restart"],
            "SECONDS",
            "time for which routers keep Service routes while vipcast restarts (RFC 4724); 0 disables it",
        )
        .default("0")
        .extension()
        .number(0..=MAX_RESTART_SECONDS, "a number of seconds")
        .file_key("bgp.gracefulRestartSeconds")
        .restart_if(|old, new| old.graceful_restart != new.graceful_restart);

        FENCE = value(
            "bgpFence",
            &["bgp_fence"],
            "FENCE",
            "how a new owner's route beats a failed node's: med (a small MED and LOCAL_PREF), origin (also ORIGIN, for \
             fabrics without BFD) or none (kube-vip's attributes)",
        )
        .default("med")
        .extension()
        .file_key("bgp.fence")
        .file_type(ValueType::Keyword(&["med", "origin", "none"]))
        .restart_if(|old, new| old.bgp_fence != new.bgp_fence);

        AS_PATH_FENCE = value(
            "bgpASPathFence",
            &["bgp_as_path_fence"],
            "STEP",
            "prepend the local AS four times this often, and this many times less after a takeover, so that a failed \
             node's own rack fails over at once too: 1 to 10, or off; nothing is prepended if unset",
        )
        .extension()
        .file_key("bgp.asPathFence")
        .file_type(ValueType::number_or_off(1, MAX_FENCE_STEP))
        .restart_if(|old, new| old.bgp.as_path_fence != new.bgp.as_path_fence);

        ORIGIN = value(
            "bgpOrigin",
            &["bgp_origin"],
            "ORIGIN",
            "ORIGIN of all routes: igp, egp or incomplete; auto turns the ORIGIN fence on if routers cannot compare the \
             nodes' MED; --bgpFence decides if unset",
        )
        .extension()
        .file_key("bgp.origin")
        .file_type(ValueType::Keyword(&["auto", "igp", "egp", "incomplete"]))
        .restart_if(|old, new| old.bgp_origin != new.bgp_origin);
    }

    KubeVip {
        ZEBRA = switch("zebra", &["zebra_enable"], "send routes to FRR's zebra")
            .enables_unsupported(Zebra)
            .kube_vip_since("v1.0.0")
            .kube_vip_keys(&["zebra.enabled"]);

        ZEBRA_URL = value("zebraUrl", &["zebra_url"], "URL", "zebra socket URL")
            .configures_unsupported(Zebra)
            .kube_vip_since("v1.0.0")
            .kube_vip_keys(&["zebra.url"]);

        ZEBRA_VERSION = value("zebraVersion", &["zebra_version"], "NUMBER", "zebra API version")
            .configures_unsupported(Zebra)
            .kube_vip_since("v1.0.0")
            .kube_vip_keys(&["zebra.version"]);

        ZEBRA_SOFTWARE = value("zebraSoftwareName", &["zebra_software_name"], "NAME", "name and version of FRR")
            .configures_unsupported(Zebra)
            .kube_vip_since("v1.0.0")
            .kube_vip_keys(&["zebra.softwareName"]);
    }
}
