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

/// Prints state changes as they occur.
pub(super) struct Timeline {
    /// The time from which the printed timestamps count.
    start: Duration,
    pub network: Network,
    /// The client's ping.
    pub probe: Probe,
    /// The lease holder that was printed last. `None` if there is none.
    holder: Option<String>,
    /// The description of the best path that was printed last. `None` if there is none.
    route: Option<String>,
    /// The next hop of that path.
    next_hop: Option<IpAddr>,
    /// The node that last answered the client.
    responder: Option<u8>,
    /// The number of replies processed so far.
    replies_seen: usize,
}

impl Timeline {
    pub(super) fn new(network: Network, probe: Probe) -> Self {
        Self {
            start: clock::now(),
            network,
            probe,
            holder: None,
            route: None,
            next_hop: None,
            responder: None,
            replies_seen: 0,
        }
    }

    pub(super) fn print(&self, actor: &str, message: &str) {
        self.print_at(clock::now(), actor, message);
    }

    fn print_at(&self, when: Duration, actor: &str, message: &str) {
        println!("{:8.2}  {actor:8} {message}", when.saturating_sub(self.start).as_secs_f64());
    }

    /// Polls the lease, the router's table and the client's ping once.
    fn poll(&mut self, election: &Election) -> Result<()> {
        self.poll_lease(election)?;
        self.poll_route()?;
        self.poll_ping()
    }

    fn poll_lease(&mut self, election: &Election) -> Result<()> {
        let holder = election.holder()?;
        if holder != self.holder {
            match &holder {
                Some(node) => self.print("lease", &format!("held by {node}")),
                None => self.print("lease", "no holder"),
            }
            self.holder = holder;
        }
        Ok(())
    }

    fn poll_route(&mut self) -> Result<()> {
        let best = self.network.router().best(PREFIX)?;
        self.next_hop = best.as_ref().map(|path| path.next_hop);

        let route = best.as_ref().map(describe_path);
        if route != self.route {
            let change = route.as_deref().unwrap_or("withdrawn");
            self.print(self.network.router().host().name(), &format!("{PREFIX} {change}"));
            self.route = route;
        }
        Ok(())
    }

    fn poll_ping(&mut self) -> Result<()> {
        let replies = self.probe.replies()?;
        self.print_outages(&replies);
        self.print_new_responder(&replies);
        Ok(())
    }

    /// Prints each long gap that ends at a reply which has not been seen yet.
    fn print_outages(&mut self, replies: &[Reply]) {
        // Start with the pair that ends at the first new reply.
        for pair in replies.windows(2).skip(self.replies_seen.saturating_sub(1)) {
            let [earlier, later] = pair else { continue };
            let gap = later.received.saturating_sub(earlier.received);
            if gap >= MIN_OUTAGE {
                self.print_at(later.received, "client", &format!("outage of {:.2} s ended", gap.as_secs_f64()));
            }
        }
        self.replies_seen = replies.len();
    }

    /// Prints a line if the latest reply came from another node than before.
    fn print_new_responder(&mut self, replies: &[Reply]) {
        let Some(last) = replies.last() else { return };
        if let Some(node) = last.node
            && last.node != self.responder
        {
            // Report the time of the new node's first reply, not the time of this poll.
            let replies_of_node = replies.iter().rev().take_while(|reply| reply.node == last.node);
            let first = replies_of_node.last().unwrap_or(last);
            self.print_at(first.received, "client", &format!("ping {VIP}: reply from n{node}"));
            self.responder = last.node;
        }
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
            if let Some(node) = self.responder
                && Some(node) != previous_owner
            {
                let is_routed = self.next_hop == Some(self.network.next_hop(node));
                if is_routed && self.holder == Some(format!("n{node}")) {
                    return Ok(node);
                }
            }

            ensure!(
                clock::since(start) < TIMEOUT,
                "the VIP is not served after {TIMEOUT:?}; lease {:?}, route {:?}, ping {:?}",
                self.holder,
                self.route,
                self.responder
            );
            sleep(POLL_INTERVAL);
        }
    }
}

fn describe_path(path: &BgpPath) -> String {
    format!("via {} AS path {:?} MED {:?}", path.next_hop, path.as_path, path.med.unwrap_or(0))
}
