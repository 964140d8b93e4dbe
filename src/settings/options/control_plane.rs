//! Options for the control-plane VIP.

use super::{Tolerated, options, reload};

options! { CONTROL_PLANE_ROWS:
    Vip {
        ADDRESS = list("address", &["address"], "IP", "control-plane VIPs: IPv4 or IPv6 addresses, or DNS names")
            .kube_vip_since("v0.1.9")
            .differs(
                "accepts several IPv4 and IPv6 addresses; when a DNS record changes, the old address is served for \
                 another minute",
            )
            .kube_vip_keys(&["address"])
            .reloads(reload::vips)
            // Elastic IPs are fixed at startup.
            .restart_if(|old, new| old.eip.is_some() && old.vips != new.vips);

        VIP = list("vip", &["vip_address"], "IP", "legacy name of --address, used if that is not set")
            .kube_vip_since("v0.1.1")
            .kube_vip_keys(&["vip"])
            .reloads(reload::vips);

        DNS_MODE = value(
            "dnsMode",
            &["dns_mode"],
            "MODE",
            "which addresses of a DNS name to use: first, ipv4, ipv6 or dual",
        )
        .default("first")
        .choices(&["first", "ipv4", "ipv6", "dual"])
        .kube_vip_since("v0.7.0")
        .differs("first selects the lowest address, IPv4 before IPv6, so that all nodes agree")
        .kube_vip_keys(&["dnsMode", "dnsDualStackMode"])
        .tolerates(Tolerated::AnyValue)
        .restart_with(reload::PROVIDERS);

        DDNS = switch(
            "ddns",
            &["vip_ddns"],
            "obtain the address of a named VIP by DHCP; the server can register the name in DNS",
        )
        .kube_vip_since("v0.2.2")
        .differs("all nodes share one DHCP lease, so the address survives failover")
        .kube_vip_keys(&["ddns"])
        .restart_with(reload::PROVIDERS);

        DHCP_MODE = value(
            "dhcpMode",
            &["dhcp_mode"],
            "MODE",
            "address families that --ddns requests: ipv4, ipv6 or dual; defaults to --dnsMode, with first meaning ipv4",
        )
        .choices(&["ipv4", "ipv6", "dual"])
        .kube_vip_since("v1.0.3")
        .kube_vip_keys(&["dhcpMode", "dhcpDualStackMode"])
        .tolerates(Tolerated::AnyValue)
        .restart_with(reload::PROVIDERS);

        DHCP_ATTEMPTS = value("dhcpBackoffAttempts", &["dhcp_backoff_attempts"], "NUMBER", "number of DHCP attempts")
            .built_in("vipcast retries until a DHCP server responds")
            .kube_vip_since("v1.0.4")
            .kube_vip_keys(&["dhcpBackoffAttempts"]);

        VIP_SUBNET = list(
            "vipSubnet",
            &["vip_subnet", "vip_cidr"],
            "MASK",
            "prefix length of the VIPs; BGP always advertises /32 and /128 host routes",
        )
        .alias(&["cidr"])
        .differs(
            "BGP advertises only host routes; ARP needs a node address in an IPv4 subnet; `--cidr` (v0.1.8 to \
             v0.4.4) and `vip_cidr` (to v0.8.10) still work; `auto` is 32 and 128",
        )
        .kube_vip_keys(&["vipCidr", "vipSubnet"])
        .tolerates(Tolerated::Values(&["0"]))
        .restart_with(reload::MODES);

        VIP_OPTIONS = list(
            "vipOptions",
            &["vip_options"],
            "VIP;KEY=VALUE",
            "per-VIP settings as VIP;key=value;…, with * for all VIPs; community, med, local-pref, prepend, peers, \
             lease",
        )
        .extension()
        .reloads(|running, new| running.vip_attributes.clone_from(&new.vip_attributes))
        .restart_with(reload::VIP_LEASES);

        INTERFACE = value(
            "interface",
            &["vip_interface"],
            "NAME",
            "interface to bind the VIPs to; defaults to that of the default route, or with --arp to the one in the \
             VIPs' subnet",
        )
        .kube_vip_since("v0.1.1")
        .subcommand_flags(&[("service", "i")])
        .differs("need not be up; a VIP takes the scope of the node's address and is never a source address")
        .file_key("interface")
        .kube_vip_keys(&["interface"])
        .tolerates(Tolerated::Values(&["auto"]))
        .restart_if(|old, new| old.interface != new.interface);

        PORT = value("port", &["port"], "PORT", "port of the API server")
            .default("6443")
            .kube_vip_since("v0.1.9")
            .number(1..=65535, "a port")
            .file_key("apiPort")
            .kube_vip_keys(&["port"])
            .tolerates(Tolerated::Values(&["0"]))
            .restart_if(|old, new| old.api_port != new.api_port);

        CONTROL_PLANE = switch(
            "controlplane",
            &["cp_enable"],
            "serve the control-plane VIP; implied by `start`, and by --address without --services",
        )
        .alias(&["controlPlane"])
        .kube_vip_since("v0.3.0")
        .kube_vip_keys(&["enableControlPlane", "enableControlPane"])
        .reloads(reload::vips)
        .restart_with(reload::ELECTION);
    }
}
