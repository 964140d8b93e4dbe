//! Records continuously which nodes answer ARP requests for some addresses.
//!
//! This is ownership as a client sees it, whether a node stops answering by unbinding the address or by other means.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::arp::{Kind, Observer};
use crate::clock;
use crate::site::Site;
use crate::wait::{self, Fatal, TIMEOUT};

/// The observer's number on the data network. It has its own host, so that the replies update no client's ARP cache.
const OBSERVER_HOST: u8 = 74;
/// The interval between two requests for an address.
const INTERVAL: Duration = Duration::from_millis(20);

/// The replies to one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sample {
    /// When the request was sent.
    pub at: Duration,
    /// The requested address.
    pub address: Ipv4Addr,
    /// The nodes that replied.
    pub nodes: BTreeSet<u8>,
}

/// A recording in progress. It ends when this is dropped.
#[derive(Debug)]
pub struct Responders {
    /// The samples in the order of their requests. The thread has only a weak reference, and ends when this is dropped.
    samples: Arc<Mutex<Vec<Sample>>>,
    thread: JoinHandle<()>,
}

impl Responders {
    /// Starts sending ARP requests for these addresses.
    ///
    /// # Errors
    /// If the packet socket cannot be opened.
    pub fn watch(site: &mut Site, addresses: Vec<Ipv4Addr>) -> Result<Self> {
        let observer = Observer::start(&site.host("observer", OBSERVER_HOST)?, OBSERVER_HOST)?;
        let samples = Arc::default();
        let weak_samples = Arc::downgrade(&samples);
        let thread = thread::spawn(move || {
            if let Err(error) = record(&observer, &addresses, &weak_samples) {
                println!("    the ARP observer failed: {error:#}");
            }
        });
        Ok(Self { samples, thread })
    }

    /// The samples since `from`, oldest first. It waits for the next one, so that they cover the present.
    ///
    /// # Errors
    /// If the recording has failed.
    pub fn since(&self, from: Duration) -> Result<Vec<Sample>> {
        let now = clock::now();
        wait::until("the ARP observer's next sample", TIMEOUT, || {
            ensure!(!self.thread.is_finished(), Fatal("the ARP observer has stopped".to_owned()));
            let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
            ensure!(samples.last().is_some_and(|sample| sample.at >= now), "none yet");
            let start = samples.partition_point(|sample| sample.at < from);
            let (_, recent_samples) = samples.split_at(start);
            Ok(recent_samples.to_vec())
        })
    }
}

/// Requests all addresses once per [`INTERVAL`] and appends one sample for each, until `samples` is dropped.
fn record(observer: &Observer, addresses: &[Ipv4Addr], samples: &Weak<Mutex<Vec<Sample>>>) -> Result<()> {
    while let Some(samples) = samples.upgrade() {
        let at = clock::now();
        observer.request(addresses)?;
        sleep(INTERVAL);
        let packets = observer.take_packets()?;

        let mut samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
        for &address in addresses {
            let replies = packets.iter().filter(|packet| packet.kind == Kind::Reply(address));
            let nodes = replies.map(|packet| packet.node).collect();
            samples.push(Sample { at, address, nodes });
        }
    }
    Ok(())
}

/// The longest time from the first to the last of consecutive samples of `address` that all meet `condition`.
#[must_use]
pub fn longest(samples: &[Sample], address: Ipv4Addr, condition: impl Fn(&Sample) -> bool) -> Duration {
    let address_samples: Vec<&Sample> = samples.iter().filter(|sample| sample.address == address).collect();
    let mut longest = Duration::ZERO;
    for run in address_samples.split(|sample| !condition(sample)) {
        if let [first, .., last] = run {
            longest = longest.max(last.at.saturating_sub(first.at));
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_run_ignores_other_addresses() {
        let vip = Ipv4Addr::new(10, 0, 0, 1);
        let other_vip = Ipv4Addr::new(10, 0, 0, 2);
        let replies: [(Ipv4Addr, &[u8]); 6] =
            [(vip, &[1, 2]), (other_vip, &[3]), (vip, &[1, 2]), (vip, &[2]), (vip, &[2, 3]), (other_vip, &[1, 3])];
        let mut samples = Vec::new();
        for (secs, (address, nodes)) in (0..).zip(replies) {
            samples.push(Sample { at: Duration::from_secs(secs), address, nodes: nodes.iter().copied().collect() });
        }

        let dual_ownership_secs = |address| longest(&samples, address, |sample| sample.nodes.len() > 1).as_secs();
        assert_eq!([dual_ownership_secs(vip), dual_ownership_secs(other_vip)], [2, 0]);
    }
}
