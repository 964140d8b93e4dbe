//! Measures pings, new connections and established connections during a handover.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::lab::{Lab, VIP, VIP6};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::router::Kind;
use crate::parts::tcp_traffic::{ConnectionChange, PersistentClient, TcpAttempt, TcpProbe, TrafficPattern, serve};
use crate::process::Process;
use crate::scenarios::TIMEOUT;

/// 500 questions a second.
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// 100 new connections a second.
const CONNECT_INTERVAL: Duration = Duration::from_millis(10);
/// So many questions may be lost.
const LOST: usize = 1;

/// The client's pings and connections, in both families, and the servers on the nodes.
pub(super) struct Traffic {
    servers: Vec<Process>,
    sides: [Side; 2],
}

/// One family.
struct Side {
    name: &'static str,
    probe: Probe,
    tcp_probe: TcpProbe,
    persistent_clients: Vec<(TrafficPattern, PersistentClient)>,
}

impl Traffic {
    /// Everybody comes, and is served by this node.
    pub(super) fn start(lab: &Lab, node: u8) -> Result<Self> {
        let servers = lab.nodes.iter().map(|node| serve(node, node.name())).collect::<Result<_>>()?;
        let side = |name, vip: IpAddr| -> Result<Side> {
            let persistent = |pattern| Ok((pattern, PersistentClient::start(&lab.client, vip, pattern)?));
            Ok(Side {
                name,
                probe: Probe::start(&lab.client, vip, PING_INTERVAL)?,
                tcp_probe: TcpProbe::start(&lab.client, vip, CONNECT_INTERVAL)?,
                persistent_clients: [TrafficPattern::Streaming, TrafficPattern::Idle]
                    .into_iter()
                    .map(persistent)
                    .collect::<Result<_>>()?,
            })
        };
        let sides = [side("IPv4", VIP.into())?, side("IPv6", VIP6.into())?];
        let traffic = Self { servers, sides };
        traffic.wait_served(node, Duration::ZERO)?;
        Ok(traffic)
    }

    /// Real-time scheduling for all of them, see [`Process::set_realtime`].
    pub(super) fn set_realtime(&self) -> Result<()> {
        self.servers.iter().try_for_each(Process::set_realtime)?;
        for side in &self.sides {
            side.probe.set_realtime()?;
            side.tcp_probe.set_realtime()?;
            side.persistent_clients.iter().try_for_each(|(_, persistent)| persistent.set_realtime())?;
        }
        Ok(())
    }

    /// Waits until this node serves whoever comes, in both families; when that was so for all.
    pub(super) fn wait_served(&self, node: u8, from: Duration) -> Result<Duration> {
        let name = format!("n{node}");
        let first = self
            .sides
            .iter()
            .map(|side| side.tcp_probe.wait_server(&name, from, TIMEOUT))
            .collect::<Result<Vec<_>>>()?;
        first.into_iter().max().context("there are two sides")
    }

    /// Waits until those who stay are with this node too.
    pub(super) fn wait_persistent(&self, node: u8, from: Duration, within: Duration) -> Result<()> {
        let name = format!("n{node}");
        let mut persistent_clients = self.sides.iter().flat_map(|side| &side.persistent_clients);
        persistent_clients.try_for_each(|(_, persistent)| persistent.wait_connected(&name, from, within).map(drop))
    }

    /// What they felt between these moments.
    pub(super) fn impact(&self, from: Duration, to: Duration) -> Result<Vec<Impact>> {
        self.sides.iter().map(|side| side.impact(from, to)).collect()
    }
}

/// What one family felt.
#[derive(Debug, Clone)]
pub(super) struct Impact {
    pub(super) family: &'static str,
    /// Questions without an answer.
    pub(super) lost: usize,
    /// The longest time without an answer.
    pub(super) outage: Duration,
    /// How many came anew.
    pub(super) attempted: usize,
    /// Those who were not connected.
    pub(super) failed: Vec<TcpAttempt>,
    /// Those who were connected before the move and thrown out by it.
    pub(super) cut: Vec<TcpAttempt>,
    /// The longest anyone took to be connected.
    pub(super) slowest: Duration,
    /// Those who stayed: how long after `from` they were thrown out, and how long after that they were back.
    pub(super) reconnects: Vec<(TrafficPattern, Duration, Duration)>,
}

impl Side {
    fn impact(&self, from: Duration, to: Duration) -> Result<Impact> {
        let attempts = self.tcp_probe.between(from, to)?;
        let connected = attempts.iter().filter_map(|attempt| attempt.connected);
        let reconnects = self
            .persistent_clients
            .iter()
            .filter_map(|(pattern, persistent)| Some((*pattern, persistent.changes().ok()?)));
        Ok(Impact {
            family: self.name,
            lost: self.probe.lost(from)?,
            outage: self.probe.longest_gap(from, to)?,
            attempted: attempts.len(),
            failed: attempts.iter().filter(|attempt| !was_connected(attempt)).cloned().collect(),
            cut: attempts.iter().filter(|attempt| was_connected(attempt) && attempt.server.is_err()).cloned().collect(),
            slowest: connected.max().unwrap_or_default(),
            reconnects: reconnects
                .filter_map(|(pattern, changes)| downtime(&changes, from).map(|(out, back)| (pattern, out, back)))
                .collect(),
        })
    }
}

/// Whether the server answered. Where the move comes between that and the client's look, the client hears of a reset: who
/// comes where nobody listens is refused.
fn was_connected(attempt: &TcpAttempt) -> bool {
    attempt.connected.is_some() || matches!(&attempt.server, Err(wrong) if wrong == "connect: reset")
}

/// When a guest was thrown out first after `from`, and how long it was before it was back for good.
fn downtime(changes: &[ConnectionChange], from: Duration) -> Option<(Duration, Duration)> {
    let out = changes.iter().find_map(|change| match change {
        ConnectionChange::Lost(at, _) if *at >= from => Some(*at),
        ConnectionChange::Lost(..) | ConnectionChange::Connected(..) => None,
    })?;
    let Some(ConnectionChange::Connected(back, _)) = changes.last() else { return None };
    Some((out.saturating_sub(from), back.saturating_sub(out)))
}

impl Impact {
    /// Fails where anyone who came was not served, or more than one question was lost. FRR takes an IPv6 route out of its
    /// kernel before it puts another in its place (`42-control` shows it): who comes in between finds no route, and that
    /// is not held against vipcast.
    pub(super) fn expect_none(&self, router: Kind) -> Result<()> {
        let excused = router == Kind::Frr && self.family == "IPv6";
        let failed: Vec<&TcpAttempt> =
            self.failed.iter().filter(|attempt| !(excused && is_unreachable(attempt))).collect();
        ensure!(failed.is_empty(), "{}: new connections failed: {failed:?}", self.family);
        timing!(self.lost <= LOST, "{}: {} pings lost at 500 per second", self.family, self.lost);
        Ok(())
    }
}

/// Whether the router had no route at that moment.
pub(super) fn is_unreachable(attempt: &TcpAttempt) -> bool {
    attempt.server.as_ref().is_err_and(|wrong| wrong.contains("nreachable"))
}

impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = |time: Duration| time.as_secs_f64() * 1000.0;
        let Self { family, lost, attempted, .. } = self;
        write!(f, "{family}: {lost} pings lost at 500/s, longest outage {:.0} ms; ", millis(self.outage))?;
        let (failed, cut) = (self.failed.len(), self.cut.len());
        write!(f, "{attempted} new connections: {failed} failed, {cut} reset, slowest {:.1} ms", millis(self.slowest))?;
        for (pattern, out, back) in &self.reconnects {
            let pattern = if *pattern == TrafficPattern::Idle { "silent" } else { "busy" };
            write!(
                f,
                "; kept-alive ({pattern}) reset after {:.0} ms, back {:.1} ms later",
                millis(*out),
                millis(*back)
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
        let with = |millis, name: &str| ConnectionChange::Connected(at(millis), name.to_owned());
        let lost = |millis| ConnectionChange::Lost(at(millis), "reset".to_owned());
        let changes = [with(10, "n1"), lost(110), with(111, "n1"), lost(112), with(115, "n2")];
        assert_eq!(downtime(&changes, at(100)), Some((at(10), at(5))));
        assert_eq!(downtime(&changes, at(112)), Some((at(0), at(3))));
        assert_eq!(downtime(&changes, at(120)), None);
        assert_eq!(downtime(&changes[..4], at(100)), None);
    }
}
