//! Addresses and peers from other systems: DHCP, DNS, Node annotations, Equinix Metal and hooks.

mod annotations;
mod dhcp;
mod dns_names;
mod hooks;
mod metal;
mod resolver;

use super::{Run, Scenario, Tags};

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "53-annotations-awaited",
        description: "a missing Node or missing annotations appear in the log and status; SIGTERM ends the wait; the \
             election starts afterwards",
        tags: Tags::full(),
        run: Run::Cluster(annotations::waits_for_annotations),
    },
    Scenario {
        name: "53-annotations-followed",
        description: "three indexed peers with passwords: a change restarts one session, an invalid change none, and a \
             removed peer is closed",
        tags: Tags::gate(),
        run: Run::Cluster(annotations::follows_changes),
    },
    Scenario {
        name: "53-annotations-ipv6",
        description: "an IPv6 src-ip with a derived BGP Identifier; the Node is found by its hostname label",
        tags: Tags::full(),
        run: Run::Cluster(annotations::ipv6),
    },
    Scenario {
        name: "53-annotations-multihop",
        description: "without a multihop key, as Equinix Metal writes them, the peer option reaches a router two hops away",
        tags: Tags::gate(),
        run: Run::Cluster(annotations::multihop_option),
    },
    Scenario {
        name: "53-annotations-api-late",
        description: "the API server starts after vipcast",
        tags: Tags::full(),
        run: Run::Cluster(annotations::api_late),
    },
    Scenario {
        name: "54-metal-bgp",
        description: "peers from the Equinix Metal API: a two-hop MD5 session advertises the /32 to gobgpd",
        tags: Tags::gate(),
        run: Run::Site(metal::bgp::discovered),
    },
    Scenario {
        name: "54-metal-faults",
        description: "each API, token or project error is logged on one line, without the token",
        tags: Tags::full(),
        run: Run::Site(metal::faults::errors_are_reported),
    },
    Scenario {
        name: "54-metal-eip",
        description: "an Elastic IP follows the lease and is bound before it is assigned; the last node to exit \
             unassigns it",
        tags: Tags::gate(),
        run: Run::Cluster(metal::eip::follows_the_lease),
    },
    Scenario {
        name: "54-metal-eip-late",
        description: "a slow or frozen former leader never reclaims the Elastic IP; a removed assignment is restored",
        tags: Tags::full(),
        run: Run::Cluster(metal::eip::stale_leaders),
    },
    Scenario {
        name: "54-metal-eip-yields",
        description: "a leader without a device or with refused assignments yields and backs off; a failure of the API \
             for all nodes moves nothing",
        tags: Tags::full(),
        run: Run::Cluster(metal::health::run),
    },
    Scenario {
        name: "54-metal-lookups",
        description: "check finds the device and the Elastic IP, but no server in another domain; slow lists load",
        tags: Tags::full(),
        run: Run::Site(metal::lookups::run),
    },
    Scenario {
        name: "61-names",
        description: "IPv4 and IPv6 VIPs by DNS name, with BGP and ARP: a new address is advertised before the old one is \
             withdrawn",
        tags: Tags::full(),
        run: Run::Site(dns_names::run),
    },
    Scenario {
        name: "61-resolver",
        description: "a VIP name resolves through a search domain, a CNAME and a link-local name server although the first \
             one drops packets, and a changed record takes effect when its TTL expires",
        tags: Tags::gate(),
        run: Run::Site(resolver::run),
    },
    Scenario {
        name: "62-dhcp",
        description: "--ddns with dnsmasq and Kea, IPv4 and IPv6: nodes share one DHCP lease across an address change, \
             a simultaneous start and a failover",
        tags: Tags::full(),
        run: Run::Site(dhcp::ddns),
    },
    Scenario {
        name: "62-dhcp-conflict",
        description: "occupied IPv4 and IPv6 addresses are declined, the VIP's owner is not a conflict, and renewals \
             restore the leases on a restarted non-authoritative Kea",
        tags: Tags::full(),
        run: Run::Site(dhcp::conflict::run),
    },
    Scenario {
        name: "62-dhcp-service",
        description: "a Service requesting 0.0.0.0 gets one DHCP lease, which survives failover and is released on \
             deletion",
        tags: Tags::gate(),
        run: Run::Cluster(dhcp::service::run),
    },
    Scenario {
        name: "75-hooks",
        description: "an HTTPS hook is retried until it assigns a floating IP, and no output has its token; a hanging \
             command times out, delays no handover and is killed on loss; the lease timer respects priorities",
        // In ARP mode, a renewal of the member election has a margin of only 0.2 s.
        tags: Tags::gate().one_per_cpu(),
        run: Run::Site(hooks::run),
    },
];
