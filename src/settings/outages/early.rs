//! Adjusts the outage estimates for two mechanisms that do not wait for the lease timer.
//!
//! In an early takeover, a successor replaces a leader whose heartbeats have stopped. In holdover, an owner keeps its
//! VIPs although it cannot renew its lease.

use super::bgp::{describe_racks, describe_unelected_services, is_fenced, wait_across_racks};
use super::{
    Failure, Outage, OutageEstimate, ROUTER_SWITCH_TIME, TAKEOVER_TIME, governing_lease, outage_table, outages, seconds,
};
use crate::{Config, Election, FenceMode};
use vipcast_base::time::PROMISE_INTERVALS;

/// The outage table of `vipcast check`. Empty if the outages depend on another system, such as a provider.
pub fn describe_outages(config: &Config) -> String {
    let mut estimates = outages(config);
    if estimates.is_empty() {
        return String::new();
    }
    let has_routers = !config.bgp.peers.is_empty();
    let services = describe_unelected_services(config).unwrap_or_default();
    // Both mechanisms need an election.
    if governing_lease(config).is_none() {
        return outage_table(&estimates, has_routers) + &services;
    }

    let has_holdover = if config.has_control_plane() { config.preserves_vip } else { config.services_holdover };
    for estimate in &mut estimates {
        // Only in ARP mode does the owner see its successor's announcement.
        if estimate.failure == Failure::ApiLost && has_holdover && !config.has_routes() {
            let how = "it keeps the VIP until a new leader announces it".to_owned();
            *estimate = OutageEstimate { worst: Outage::AtMost(ROUTER_SWITCH_TIME), how, ..*estimate };
        }

        apply_early_takeover(config, estimate);
        note_racks(config, estimate);
    }

    let table = outage_table(&estimates, has_routers && config.bgp_fence != FenceMode::None);
    let heartbeats = heartbeat_note(config);
    let unfenced_peer = unfenced_peer_note(config).unwrap_or_default();
    let racks = describe_racks(config).unwrap_or_default();
    format!("{table}{racks}{services}{heartbeats}{unfenced_peer}\n{}\n", store_outage_note(config))
}

/// Adds the time for a fabric to a failure that leaves a stale route. The configuration does not show the topology.
fn note_racks(config: &Config, estimate: &mut OutageEstimate) {
    let leaves_stale_route = match estimate.failure {
        Failure::Frozen | Failure::CutOff | Failure::NoCarrier | Failure::UplinkSilent => true,
        Failure::Stopped | Failure::Killed | Failure::ApiLost | Failure::ServerDead => false,
    };
    let Some(wait) = wait_across_racks(config) else { return };
    if leaves_stale_route && wait > estimate.worst {
        estimate.how += &format!("; {wait} across racks");
    }
}

/// Lowers the estimate if early takeover is faster than the lease timer.
fn apply_early_takeover(config: &Config, estimate: &mut OutageEstimate) {
    let Some(interval) = config.heartbeat_interval else { return };
    if !has_early_takeover(config, estimate.failure) {
        return;
    }

    let worst = Outage::AtMost(interval * PROMISE_INTERVALS + TAKEOVER_TIME);
    if worst < estimate.worst {
        let how = format!(
            "a successor takes over after {PROMISE_INTERVALS} x {}; {} without heartbeats",
            seconds(interval),
            estimate.worst
        );
        *estimate = OutageEstimate { worst, how, ..*estimate };
    }
}

/// What early takeover requires, or that it is off.
fn heartbeat_note(config: &Config) -> String {
    match config.heartbeat_interval {
        Some(_) => format!(
            "Early takeover needs a writable lease store and {} open between the nodes;\n\
             `vipcast status` shows whether it is active.",
            heartbeat_ports(config)
        ),
        None => "Heartbeats are off, so failover waits for the lease timer.".to_owned(),
    }
}

/// All ports that heartbeats may use. Which one a process gets depends on the others on its node.
fn heartbeat_ports(config: &Config) -> String {
    format!("UDP ports {} to {}", config.heartbeat_port, Config::last_heartbeat_port(config.heartbeat_port))
}

/// Names the first peer at which early takeover has no effect.
fn unfenced_peer_note(config: &Config) -> Option<String> {
    let peer = config.bgp.peers.iter().find(|peer| !is_fenced(config, peer))?;
    Some(format!(" It does not shorten an outage at {}, which gets no lower MED from a successor.", peer.name()))
}

/// Whether successors take over early after this failure, and traffic follows them.
fn has_early_takeover(config: &Config, failure: Failure) -> bool {
    let all_peers_fenced = config.bgp.peers.iter().all(|peer| is_fenced(config, peer));
    match failure {
        // In ARP mode, the kernel keeps answering for the VIP of a dead or frozen process until the address expires.
        // The sessions of a killed process close, so routers need no fencing to drop its route.
        Failure::Killed => config.arp.is_none(),
        Failure::Frozen => config.arp.is_none() && all_peers_fenced,
        // These leave a stale route, so the takeover helps only if all routers prefer the new one.
        Failure::CutOff | Failure::UplinkSilent => all_peers_fenced,
        // The leader still runs, and gives up the VIP itself.
        Failure::Stopped | Failure::NoCarrier | Failure::ApiLost | Failure::ServerDead => false,
    }
}

/// What happens while no node can reach the lease store.
fn store_outage_note(config: &Config) -> String {
    let mut outcomes = Vec::new();
    if config.election.is_some() && config.has_control_plane() {
        outcomes.push(format!("the control-plane VIP is {}", describe_holdover(config.preserves_vip)));
    }

    if config.services.as_ref().is_some_and(|services| services.election != Election::None) {
        // Nodes cannot see each other's routes, so only heartbeats can confirm that nobody else has taken over.
        let is_confirmable = config.heartbeat_interval.is_some() && config.places_services();
        let are_kept = config.services_holdover && (!config.has_routes() || is_confirmable);
        let mut text = format!("elected Services are {}", describe_holdover(are_kept));
        if are_kept && config.has_routes() {
            text += &format!(" unless {} are blocked between the nodes", heartbeat_ports(config));
        }
        outcomes.push(text);
    }
    format!("If the lease store is down for all nodes, {}.", outcomes.join(", and "))
}

const fn describe_holdover(is_kept: bool) -> &'static str {
    if is_kept { "kept (holdover)" } else { "withdrawn" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::config;

    #[test]
    fn the_failed_nodes_own_rack_gets_its_own_figure_and_the_remedies() {
        let racks = |more: &[(&str, &str)]| {
            let peer = [("leaderElection", "true"), ("bgpHoldTimer", "9"), ("bgppeers", "10.0.0.1:65001")];
            let flags: std::collections::BTreeMap<_, _> = peer.iter().chain(more).copied().collect();
            let flags: Vec<_> = flags.into_iter().collect();
            describe_racks(&config(&flags, &[])).unwrap().replace('\n', " ")
        };
        let cases = [
            (
                &[][..],
                "clients wait up to 18.1 s (twice the hold time of 9 s); BFD or --bgpFence origin shortens that. ",
            ),
            (&[("bgpASPathFence", "off")], "BFD or --bgpFence origin shortens that. "),
            (&[("bgpPeerOptions", "*;bfd")], "); --bgpFence origin shortens that. "),
            (
                &[("bgpFence", "origin")],
                "own rack waits up to 18.1 s (twice the hold time of 9 s); BFD or --bgpASPathFence 3 shortens that. ",
            ),
            (&[("bgpOrigin", "auto"), ("bgpPeerOptions", "*;bfd")], "; --bgpASPathFence 3 shortens that. "),
            (&[("bgpASPathFence", "3")], "hold in every rack, if the routers accept its long paths. "),
            (
                &[("bgpOrigin", "igp")],
                "clients wait up to 18.1 s (twice the hold time of 9 s); BFD or --bgpASPathFence 3 shortens that. ",
            ),
            (&[("bgpFence", "none")], "); BFD shortens that. "),
            (
                &[("bgppeers", "127.0.0.1:65001")],
                "routing daemon and its leaf; BFD or --bgpFence origin shortens that. ",
            ),
        ];
        for (flags, end) in cases {
            assert!(racks(flags).ends_with(end), "{flags:?}: {}", racks(flags));
        }
    }

    #[test]
    fn only_holdover_with_routes_depends_on_the_heartbeat_port() {
        let outage = |more: &[(&str, &str)]| {
            let flags =
                [&[("leaderElection", "true"), ("services", "true"), ("servicesElection", "true")], more].concat();
            store_outage_note(&config(&flags, &[]))
        };
        let start =
            "If the lease store is down for all nodes, the control-plane VIP is withdrawn, and elected Services are";
        assert_eq!(
            outage(&[]),
            format!("{start} kept (holdover) unless UDP ports 7470 to 7477 are blocked between the nodes.")
        );
        assert_eq!(outage(&[("bgp", "false"), ("arp", "true")]), format!("{start} kept (holdover)."));
        assert_eq!(outage(&[("heartbeatInterval", "0")]), format!("{start} withdrawn."));
    }

    fn table(more: &[(&str, &str)]) -> String {
        describe_outages(&config(&[&[("leaderElection", "true"), ("bgpHoldTimer", "9")], more].concat(), &[]))
    }

    #[test]
    fn a_power_loss_has_the_time_across_racks_unless_a_fence_reaches_them() {
        let cases = [
            (&[][..], "; 18.1 s across racks"),
            (&[("bgpPeerOptions", "*;bfd")], "; 1 s across racks"),
            (&[("bgpFence", "origin")], "without heartbeats"),
            (&[("bgpASPathFence", "3")], "without heartbeats"),
        ];
        for (flags, end) in cases {
            let text = table(flags);
            let row = text.lines().find(|line| line.contains("powered off")).unwrap();
            assert!(row.ends_with(end), "{flags:?}: {row}");
        }
    }

    #[test]
    fn unelected_services_have_their_own_time_beside_an_elected_vip() {
        let services = ("services", "true");
        let wait = "clients wait\nup to 18.1 s (twice the hold time of 9 s); BFD shortens that.";
        assert!(table(&[services]).contains(wait));
        assert!(table(&[services, ("bgpPeerOptions", "*;bfd")]).contains("clients wait\nup to 1 s (BFD (3 x 0.3 s))."));
        assert!(!table(&[services, ("servicesElection", "true")]).contains("BGP Services"));
        assert!(!table(&[]).contains("BGP Services"));
    }
}
