//! Options for ARP/NDP mode and routing-table mode.
//!
//! Several file keys have a narrower range than their flags, which must accept the values of kube-vip manifests.

use super::{Tolerated, options, reload};
use crate::file::ValueType;

/// The shortest interval between two announcements of an address.
pub(crate) const MIN_ARP_INTERVAL_MILLIS: u64 = 500;
const MAX_ARP_INTERVAL_MILLIS: u64 = 60 * 60 * 1000;
const MAX_TABLE_ID: u64 = u32::MAX as u64;

options! { ANNOUNCE_ROWS:
    Arp {
        ARP = switch("arp", &["vip_arp"], "announce the VIPs from the leader with gratuitous ARP and NDP")
            .kube_vip_since("v0.1.1")
            .differs("off unless set; the address expires if vipcast dies or hangs; can be combined with --bgp")
            .file_key("arp.enabled")
            .kube_vip_keys(&["gratuitousARP", "enableARP"])
            .restart_with(reload::MODES);

        ARP_INTERVAL = value(
            "vip_arpRate",
            &["vip_arpRate"],
            "MILLISECONDS",
            "interval between gratuitous ARP announcements, at least 500",
        )
        .no_global_flag()
        .default("3000")
        .number(0..=MAX_ARP_INTERVAL_MILLIS, "a number of milliseconds")
        .file_key("arp.everyMilliseconds")
        .file_type(ValueType::number(MIN_ARP_INTERVAL_MILLIS, MAX_ARP_INTERVAL_MILLIS))
        .kube_vip_keys(&["arpBroadcastRate"])
        .tolerates(Tolerated::AnyInteger)
        .restart_with(reload::MODES);

        ARP_TAKE = switch(
            "arpTakeAddress",
            &["vip_arp_take_address"],
            "in a new cluster, claim a VIP even if another host answers for it",
        )
        .extension()
        .file_key("arp.takeAddress")
        .restart_with(reload::MODES);

        ARP_BURST_RATE = value(
            "arpBurstRate",
            &["vip_arp_burst_rate"],
            "PACKETS",
            "maximum gratuitous ARP packets per second and interface after a takeover",
        )
        .default("2000")
        .extension()
        .number(1..=100_000, "a number of packets per second")
        .file_key("arp.burstRate")
        .restart_if(|old, new| old.arp_burst_rate != new.arp_burst_rate);

        RETURN_PATH = switch(
            "symmetricReturnPath",
            &["vip_symmetric_return_path"],
            "send replies from a VIP through the network on which the request arrived",
        )
        .extension()
        .file_key("symmetricReturnPath")
        .restart_if(|old, new| old.symmetric_return_path != new.symmetric_return_path);

        FWMARK_MASK = value(
            "fwmarkMask",
            &["vip_fwmark_mask"],
            "MASK",
            "bits of the packet and connection marks for --symmetricReturnPath and egress; at least four",
        )
        .default("0x101e")
        .extension()
        .file_key("fwmarkMask")
        .restart_if(|old, new| old.egress.fwmark_mask != new.egress.fwmark_mask);
    }

    Table {
        TABLE = switch(
            "table",
            &["vip_routingtable"],
            "install a kernel route for each VIP on every healthy node, for a local BGP daemon to advertise",
        )
        .kube_vip_since("v0.5.0")
        .differs("correct routes are not rewritten; can be combined with --bgp or --arp")
        .file_key("table.enabled")
        .kube_vip_keys(&["enableRoutingTable"])
        .restart_with(reload::MODES);

        TABLE_ID = value("tableID", &["vip_routingtableid"], "NUMBER", "routing table ID")
            .default("198")
            .kube_vip_since("v0.5.0")
            .number(0..=MAX_TABLE_ID, "a routing table ID")
            .file_key("table.id")
            .file_type(ValueType::number(1, MAX_TABLE_ID))
            .kube_vip_keys(&["routingTableID"])
            .restart_with(reload::MODES);

        TABLE_TYPE = value("tableType", &["vip_routingtabletype"], "NUMBER", "route type: 1 unicast, 2 local")
            .default("1")
            .kube_vip_since("v0.6.4")
            .number(0..=2, "a route type")
            .file_key("table.type")
            .file_type(ValueType::number(1, 2))
            .kube_vip_keys(&["routingTableType"])
            .tolerates(Tolerated::AnyInteger)
            .restart_with(reload::MODES);

        TABLE_PROTOCOL = value(
            "routingProtocol",
            &["vip_routingprotocol"],
            "NUMBER",
            "route protocol number, which identifies vipcast's routes",
        )
        .default("248")
        .kube_vip_since("v0.7.1")
        .number(0..=255, "a routing protocol number")
        .file_key("table.protocol")
        .file_type(ValueType::number(1, 255))
        .kube_vip_keys(&["routingProtocol"])
        .restart_with(reload::MODES);

        TABLE_CLEAN = switch(
            "cleanRoutingTable",
            &["vip_cleanroutingtable"],
            "remove stale routes of this protocol from the table",
        )
        .kube_vip_since("v0.7.1")
        .differs("spares the routes of a running vipcast, and also removes those of one that dies later")
        .file_key("table.clean")
        .kube_vip_keys(&["cleanRoutingTable"])
        .restart_with(reload::MODES);
    }
}
