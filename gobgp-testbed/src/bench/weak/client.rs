//! What a client of the address notices: unanswered pings, moves and reset connections.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::Result;

use crate::host::Host;
use crate::parts::probe::Reply;

pub(super) const PING_INTERVAL: Duration = Duration::from_millis(20);
/// A shorter gap between answered pings is no outage.
const MIN_OUTAGE: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The sum of all outages in an interval, and the number of times that another node answered.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Impact {
    pub(super) outage: Duration,
    pub(super) moves: usize,
}

impl Impact {
    /// A ping counts at the time when it was sent, so a late reply is no outage.
    pub(super) fn of(mut replies: Vec<Reply>, from: Duration, to: Duration) -> Self {
        replies.retain(|reply| (from..=to).contains(&reply.sent));
        replies.sort_by_key(|reply| reply.sent);

        let mut outage = Duration::ZERO;
        let mut previous = from;
        for sent in replies.iter().map(|reply| reply.sent).chain([to]) {
            let gap = sent.saturating_sub(previous);
            if gap >= MIN_OUTAGE {
                outage += gap;
            }
            previous = sent;
        }
        replies.dedup_by_key(|reply| reply.node);
        Self { outage, moves: replies.len().saturating_sub(1) }
    }
}

/// Keeps one connection open until it is dropped, and counts how often that ends.
pub(super) struct Connection(Arc<AtomicUsize>);

impl Connection {
    /// Sends `payload` ten times a second.
    pub(super) fn keep_open(client: &Host, target: SocketAddr, payload: &'static [u8]) -> Result<Self> {
        let resets = Arc::<AtomicUsize>::default();
        let counter = Arc::downgrade(&resets);
        // A thread inherits the network namespace.
        client.in_namespace(|| Ok(thread::spawn(move || count_resets(target, payload, &counter))))?;
        Ok(Self(resets))
    }

    pub(super) fn resets(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

fn count_resets(target: SocketAddr, payload: &[u8], counter: &Weak<AtomicUsize>) {
    let mut stream = None;
    while let Some(counter) = counter.upgrade() {
        match &stream {
            // Without an owner, the connection cannot be opened. The pings measure that.
            None => stream = TcpStream::connect_timeout(&target, CONNECT_TIMEOUT).ok(),
            Some(open) if has_ended(open, payload) => {
                counter.fetch_add(1, Ordering::Relaxed);
                stream = None;
            }
            Some(_) => {}
        }
        sleep(POLL_INTERVAL);
    }
}

fn has_ended(mut stream: &TcpStream, payload: &[u8]) -> bool {
    if stream.set_nonblocking(true).is_err() || stream.write_all(payload).is_err() {
        return true;
    }
    match stream.read(&mut [0; 1024]) {
        Ok(length) => length == 0,
        Err(error) => error.kind() != ErrorKind::WouldBlock,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outages_add_up_and_a_late_reply_is_none() {
        let millis = Duration::from_millis;
        let reply = |(sent, node)| Reply { sent: millis(sent), received: millis(sent + 600), node: Some(node) };
        let replies = [(0, 3), (100, 1), (140, 1), (120, 1), (440, 2), (460, 1)].map(reply);
        assert_eq!(Impact::of(replies.into(), millis(90), millis(660)), Impact { outage: millis(500), moves: 2 });
        assert_eq!(Impact::of(Vec::new(), millis(0), millis(900)), Impact { outage: millis(900), moves: 0 });
    }
}
