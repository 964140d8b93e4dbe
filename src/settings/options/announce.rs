//! Options for ARP/NDP mode and routing-table mode.

use super::options;

options! { ANNOUNCE_ROWS:
    Arp {
        ARP = switch("arp", &["vip_arp"],
            "announce the VIPs from the leader with gratuitous ARP and NDP").since("v0.1.1")
            .differs("off unless set; the address expires if vipcast dies or hangs; can be combined with --bgp");
        ARP_RATE = value("vip_arpRate", &["vip_arpRate"], "MILLISECONDS",
            "interval between gratuitous ARP announcements, at least 500").bare().default("3000");
        ARP_TAKE = switch("arpTakeAddress", &["vip_arp_take_address"],
            "in a new cluster, claim a VIP even if another host answers for it").ours();
        ARP_BURST_RATE = value("arpBurstRate", &["vip_arp_burst_rate"], "PACKETS",
            "maximum gratuitous ARP packets per second and interface after a takeover").default("2000").ours();
        RETURN_PATH = switch("symmetricReturnPath", &["vip_symmetric_return_path"],
            "send replies from a VIP through the network on which the request arrived").ours();
        FWMARK_MASK = value("fwmarkMask", &["vip_fwmark_mask"], "MASK",
            "bits of the packet and connection marks for --symmetricReturnPath and egress; at least four")
            .default("0x101e").ours();
    }
    Table {
        TABLE = switch("table", &["vip_routingtable"],
            "install a kernel route for each VIP on every healthy node, for a local BGP daemon to advertise")
            .since("v0.5.0").differs("correct routes are not rewritten; can be combined with --bgp or --arp");
        TABLE_ID = value("tableID", &["vip_routingtableid"], "NUMBER", "routing table ID").default("198")
            .since("v0.5.0");
        TABLE_TYPE = value("tableType", &["vip_routingtabletype"], "NUMBER", "route type: 1 unicast, 2 local")
            .default("1").since("v0.6.4");
        TABLE_PROTOCOL = value("routingProtocol", &["vip_routingprotocol"], "NUMBER",
            "route protocol number, which identifies vipcast's routes").default("248").since("v0.7.1");
        TABLE_CLEAN = switch("cleanRoutingTable", &["vip_cleanroutingtable"],
            "remove every other route of this protocol from the table").since("v0.7.1")
            .differs("runs continuously, and never removes the route of an active VIP");
    }
}
