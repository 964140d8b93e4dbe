//! The demo's output: one timestamped line for each change of the lease, the route or the node that answers the client.

use std::net::IpAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{Election, Network, TIMEOUT};
use crate::clock;
use crate::lab::VIP;
use crate::parts::probe::{Probe, Reply};
use crate::parts::router::BgpPath;
use crate::site::PREFIX;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The shortest gap in the client's ping that is reported as an outage.
const MIN_OUTAGE: Duration = Duration::from_millis(100);

/// The lease, the client's router and the client's ping at one poll.
#[derive(Debug, Default)]
struct Observation {
    /// The lease holder. `None` if there is none.
    holder: Option<String>,
    /// The description of the best path. `None` if there is none.
    route: Option<String>,
    /// The next hop of that path.
    next_hop: Option<IpAddr>,
    /// All replies so far.
    replies: Vec<Reply>,
}

impl Observation {
    /// The node that last answered the client.
    fn responder(&self) -> Option<u8> {
        self.replies.iter().rev().find_map(|reply| reply.node)
    }

    /// The actor and the message of each change since `previous`, with causes before their effects.
    fn changes<'a>(&self, previous: &Self, router: &'a str) -> Vec<(&'a str, String)> {
        let mut changes = Vec::new();
        if self.holder != previous.holder {
            let state = self.holder.as_ref().map_or("no holder".to_owned(), |node| format!("held by {node}"));
            changes.push(("lease", state));
        }
        if self.route != previous.route {
            let state = self.route.as_deref().unwrap_or("withdrawn");
            changes.push((router, format!("{PREFIX} {state}")));
        }
        if let Some(node) = self.responder()
            && Some(node) != previous.responder()
        {
            changes.push(("client", format!("ping {VIP}: reply from n{node}")));
        }

        // Start with the pair that ends at the first new reply.
        for pair in self.replies.windows(2).skip(previous.replies.len().saturating_sub(1)) {
            let [earlier, later] = pair else { continue };
            let gap = later.received.saturating_sub(earlier.received);
            if gap >= MIN_OUTAGE {
                changes.push(("client", format!("outage of {:.2} s ended", gap.as_secs_f64())));
            }
        }
        changes
    }
}

/// Prints state changes as it observes them.
///
/// Every line has the time at which it is printed. Only the ping knows the exact time of its events, and with that time
/// they would precede their causes.
pub(super) struct Timeline {
    /// The time from which the printed timestamps count.
    start: Duration,
    pub network: Network,
    /// The client's ping.
    pub probe: Probe,
    /// The state that has been printed.
    observed: Observation,
}

impl Timeline {
    pub(super) fn new(network: Network, probe: Probe) -> Self {
        Self { start: clock::now(), network, probe, observed: Observation::default() }
    }

    pub(super) fn print(&self, actor: &str, message: &str) {
        println!("{:8.2}  {actor:8} {message}", clock::since(self.start).as_secs_f64());
    }

    /// Polls the client's ping, the router's table and the lease once, and prints their changes.
    fn poll(&mut self, election: &Election) -> Result<()> {
        // The lease causes the route, and the route causes the replies. In the reverse order, a poll that sees an
        // effect also sees its cause.
        let replies = self.probe.replies()?;
        let best = self.network.router().best(PREFIX)?;
        let holder = election.holder()?;

        let route = best.as_ref().map(describe_path);
        let next_hop = best.map(|path| path.next_hop);
        let observation = Observation { holder, route, next_hop, replies };
        for (actor, message) in observation.changes(&self.observed, self.network.router().host().name()) {
            self.print(actor, &message);
        }
        self.observed = observation;
        Ok(())
    }

    /// Polls for this long.
    pub(super) fn watch(&mut self, election: &Election, duration: Duration) -> Result<()> {
        let start = clock::now();
        while clock::since(start) < duration {
            self.poll(election)?;
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Polls until the lease, the router and the client agree on a node other than `previous_owner`.
    pub(super) fn watch_until_served(&mut self, election: &Election, previous_owner: Option<u8>) -> Result<u8> {
        let start = clock::now();
        loop {
            self.poll(election)?;
            if let Some(node) = self.observed.responder()
                && Some(node) != previous_owner
            {
                let is_routed = self.observed.next_hop == Some(self.network.next_hop(node));
                if is_routed && self.observed.holder == Some(format!("n{node}")) {
                    return Ok(node);
                }
            }

            ensure!(
                clock::since(start) < TIMEOUT,
                "the VIP is not served after {TIMEOUT:?}; lease {:?}, route {:?}, ping {:?}",
                self.observed.holder,
                self.observed.route,
                self.observed.responder()
            );
            sleep(POLL_INTERVAL);
        }
    }
}

fn describe_path(path: &BgpPath) -> String {
    format!("via {} AS path {:?} MED {:?}", path.next_hop, path.as_path, path.med.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state while `leader` has the lease and the route. Each reply is a time in milliseconds and a node.
    fn observation(leader: u8, replies: &[(u64, u8)]) -> Observation {
        let reply = |&(millis, node): &(u64, u8)| {
            let time = Duration::from_millis(millis);
            Reply { sent: time, received: time, node: Some(node) }
        };
        Observation {
            holder: Some(format!("n{leader}")),
            route: Some(format!("via n{leader}")),
            next_hop: None,
            replies: replies.iter().map(reply).collect(),
        }
    }

    #[test]
    fn a_failover_is_printed_once_from_cause_to_effect() {
        let before = observation(1, &[(0, 1), (2, 1)]);
        let after = observation(2, &[(0, 1), (2, 1), (452, 2)]);
        let expected = [
            ("lease", "held by n2".to_owned()),
            ("bird", "10.88.0.40/32 via n2".to_owned()),
            ("client", "ping 10.88.0.40: reply from n2".to_owned()),
            ("client", "outage of 0.45 s ended".to_owned()),
        ];
        assert_eq!(after.changes(&before, "bird"), expected);

        let later = observation(2, &[(0, 1), (2, 1), (452, 2), (454, 2)]);
        assert_eq!(later.changes(&after, "bird"), []);
    }
}
