//! Measures pings, new connections and established connections during a handover.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::clock::as_millis;
use crate::lab::{Lab, VIP, VIP6};
use crate::parts::probe::Probe;
use crate::parts::router::RouterKind;
use crate::parts::tcp_traffic::{ConnectionChange, PersistentClient, TcpAttempt, TcpProbe, TrafficPattern, serve};
use crate::process::Process;
use crate::wait::TIMEOUT;

/// 500 pings per second.
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// 100 new connections per second.
const CONNECT_INTERVAL: Duration = Duration::from_millis(10);
/// How many pings a handover may lose.
const MAX_LOST_PINGS: usize = 1;

/// An address family, which is displayed as in the reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IpFamily {
    V4,
    V6,
}

impl IpFamily {
    pub(super) const ALL: [Self; 2] = [Self::V4, Self::V6];

    pub(super) const fn vip(self) -> IpAddr {
        match self {
            Self::V4 => IpAddr::V4(VIP),
            Self::V6 => IpAddr::V6(VIP6),
        }
    }

    pub(super) const fn version(self) -> u8 {
        match self {
            Self::V4 => 4,
            Self::V6 => 6,
        }
    }
}

impl fmt::Display for IpFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IPv{}", self.version())
    }
}

/// The client's pings and connections, in both families, and the servers on the nodes.
pub(super) struct Traffic {
    servers: Vec<Process>,
    families: [FamilyTraffic; 2],
}

/// The traffic of one address family.
struct FamilyTraffic {
    family: IpFamily,
    probe: Probe,
    /// Opens new connections at [`CONNECT_INTERVAL`].
    tcp_probe: TcpProbe,
    /// One long-lived connection for each traffic pattern.
    persistent_clients: Vec<(TrafficPattern, PersistentClient)>,
}

impl Traffic {
    /// Starts the servers and clients, and waits until `node` serves them.
    pub(super) fn start(lab: &Lab, node: u8) -> Result<Self> {
        let servers = lab.nodes.iter().map(|node| serve(node, node.name())).collect::<Result<_>>()?;
        let families = [FamilyTraffic::start(lab, IpFamily::V4)?, FamilyTraffic::start(lab, IpFamily::V6)?];
        let traffic = Self { servers, families };
        traffic.wait_served(node, Duration::ZERO)?;
        Ok(traffic)
    }

    /// Enables real-time scheduling for all servers and clients. See [`Process::set_realtime`].
    pub(super) fn set_realtime(&self) -> Result<()> {
        for server in &self.servers {
            server.set_realtime()?;
        }
        for family in &self.families {
            family.probe.set_realtime()?;
            family.tcp_probe.set_realtime()?;
            for (_, client) in &family.persistent_clients {
                client.set_realtime()?;
            }
        }
        Ok(())
    }

    /// Waits until `node` serves new connections in both families, and returns when that was first the case.
    pub(super) fn wait_served(&self, node: u8, from: Duration) -> Result<Duration> {
        let name = format!("n{node}");
        let mut served_at = Duration::ZERO;
        for family in &self.families {
            let first_reply = family.tcp_probe.wait_server(&name, from, TIMEOUT)?;
            served_at = served_at.max(first_reply);
        }
        Ok(served_at)
    }

    /// Waits until the persistent connections have also moved to `node`.
    pub(super) fn wait_reconnected(&self, node: u8, from: Duration, within: Duration) -> Result<()> {
        let name = format!("n{node}");
        for (_, client) in self.families.iter().flat_map(|family| &family.persistent_clients) {
            client.wait_connected(&name, from, within)?;
        }
        Ok(())
    }

    /// Returns the impact on each address family between `from` and `to`.
    pub(super) fn impact(&self, from: Duration, to: Duration) -> Result<Vec<Impact>> {
        self.families.iter().map(|family| family.impact(from, to)).collect()
    }
}

/// The impact of a handover on one address family.
#[derive(Debug, Clone)]
pub(super) struct Impact {
    pub(super) family: IpFamily,
    pub(super) lost_pings: usize,
    /// The longest time without a reply.
    pub(super) outage: Duration,
    /// The number of new connections attempted.
    pub(super) attempt_count: usize,
    /// The attempts that did not connect.
    pub(super) failures: Vec<TcpAttempt>,
    /// The attempts that connected before the move and were reset by it.
    pub(super) resets: Vec<TcpAttempt>,
    pub(super) longest_connect_time: Duration,
    /// How each persistent connection recovered.
    pub(super) reconnects: Vec<(TrafficPattern, Reconnect)>,
}

/// The reset and recovery of a persistent connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Reconnect {
    /// The time from the trigger to the first reset.
    pub(super) reset_after: Duration,
    /// The time from the first reset to the last reconnection.
    pub(super) back_after: Duration,
}

impl FamilyTraffic {
    fn start(lab: &Lab, family: IpFamily) -> Result<Self> {
        let vip = family.vip();
        let probe = Probe::start(&lab.client, vip, PING_INTERVAL)?;
        let tcp_probe = TcpProbe::start(&lab.client, vip, CONNECT_INTERVAL)?;
        let mut persistent_clients = Vec::new();
        for pattern in [TrafficPattern::Streaming, TrafficPattern::Idle] {
            persistent_clients.push((pattern, PersistentClient::start(&lab.client, vip, pattern)?));
        }
        Ok(Self { family, probe, tcp_probe, persistent_clients })
    }

    fn impact(&self, from: Duration, to: Duration) -> Result<Impact> {
        let attempts = self.tcp_probe.between(from, to)?;
        let connect_times = attempts.iter().filter_map(|attempt| attempt.connected);
        let lost_pings = self.probe.lost(from)?;
        let outage = self.probe.longest_gap(from, to)?;

        let mut reconnects = Vec::new();
        for (pattern, client) in &self.persistent_clients {
            // A client that has exited has no recovery to measure.
            let Ok(changes) = client.changes() else { continue };
            if let Some(reconnect) = measure_reconnect(&changes, from) {
                reconnects.push((*pattern, reconnect));
            }
        }

        Ok(Impact {
            family: self.family,
            lost_pings,
            outage,
            attempt_count: attempts.len(),
            failures: attempts.iter().filter(|attempt| !was_connected(attempt)).cloned().collect(),
            resets: attempts.iter().filter(|attempt| was_reset(attempt)).cloned().collect(),
            longest_connect_time: connect_times.max().unwrap_or_default(),
            reconnects,
        })
    }
}

/// Whether the server accepted the connection.
///
/// If the VIP moves before the client has checked the result, `connect` reports a reset. A connection that no server
/// accepted is reported as refused instead.
fn was_connected(attempt: &TcpAttempt) -> bool {
    attempt.connected.is_some() || matches!(&attempt.server, Err(error) if error == "connect: reset")
}

fn was_reset(attempt: &TcpAttempt) -> bool {
    was_connected(attempt) && attempt.server.is_err()
}

/// Measures the first reset of a persistent connection after `from`, and its final recovery.
fn measure_reconnect(changes: &[ConnectionChange], from: Duration) -> Option<Reconnect> {
    let reset_at = changes.iter().find_map(|change| match change {
        ConnectionChange::Lost(at, _) if *at >= from => Some(*at),
        ConnectionChange::Lost(..) | ConnectionChange::Connected(..) => None,
    })?;
    let Some(ConnectionChange::Connected(reconnected_at, _)) = changes.last() else { return None };
    Some(Reconnect { reset_after: reset_at.saturating_sub(from), back_after: reconnected_at.saturating_sub(reset_at) })
}

impl Impact {
    /// Fails if a new connection failed or more than one ping was lost.
    ///
    /// FRR deletes an IPv6 kernel route before it adds the replacement (see `42-control`). Connections that find no
    /// route in between are not counted against vipcast.
    pub(super) fn expect_lossless(&self, router: RouterKind) -> Result<()> {
        let is_known_gap = router == RouterKind::Frr && self.family == IpFamily::V6;
        let mut failures = self.failures.clone();
        if is_known_gap {
            failures.retain(|attempt| !is_unreachable(attempt));
        }
        ensure!(failures.is_empty(), "{}: new connections failed: {failures:?}", self.family);
        ensure!(self.lost_pings <= MAX_LOST_PINGS, "{}: {} pings lost at 500 per second", self.family, self.lost_pings);
        Ok(())
    }
}

/// Whether the router had no route at that moment. The probe runs in a process of its own and reports errors only as
/// text. The pattern omits the first letter of "unreachable", whose case varies.
pub(super) fn is_unreachable(attempt: &TcpAttempt) -> bool {
    attempt.server.as_ref().is_err_and(|error| error.contains("nreachable"))
}

impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { family, lost_pings, attempt_count, .. } = self;
        write!(f, "{family}: {lost_pings} pings lost at 500/s, longest outage {:.0} ms; ", as_millis(self.outage))?;

        let failed = self.failures.len();
        let reset = self.resets.len();
        write!(
            f,
            "{attempt_count} new connections: {failed} failed, {reset} reset, slowest {:.1} ms",
            as_millis(self.longest_connect_time)
        )?;

        for (pattern, Reconnect { reset_after, back_after }) in &self.reconnects {
            let pattern = if *pattern == TrafficPattern::Idle { "silent" } else { "busy" };
            write!(
                f,
                "; kept-alive ({pattern}) reset after {:.0} ms, back {:.1} ms later",
                as_millis(*reset_after),
                as_millis(*back_after)
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downtime_lasts_until_last_reconnect() {
        let at = Duration::from_millis;
        let connected = |millis, name: &str| ConnectionChange::Connected(at(millis), name.to_owned());
        let lost = |millis| ConnectionChange::Lost(at(millis), "reset".to_owned());
        let changes = [connected(10, "n1"), lost(110), connected(111, "n1"), lost(112), connected(115, "n2")];
        assert_eq!(measure_reconnect(&changes, at(100)), Some(Reconnect { reset_after: at(10), back_after: at(5) }));
        assert_eq!(measure_reconnect(&changes, at(112)), Some(Reconnect { reset_after: at(0), back_after: at(3) }));
        assert_eq!(measure_reconnect(&changes, at(120)), None);
        assert_eq!(measure_reconnect(&changes[..4], at(100)), None);
    }
}
