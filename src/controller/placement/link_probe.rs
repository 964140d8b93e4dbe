//! Carries out the link monitor's probes through the kernel's neighbor table, by ARP or NDP.

use futures::future::OptionFuture;
use tokio::task::{JoinHandle, spawn_blocking};

use vipcast_host::net::neighbors::{self, NextHop};
use vipcast_ownership_core::placement::link_monitor::{LinkProbe, LinkProbeResult, PROBE_TIMEOUT};

/// Runs one probe at a time, on a blocking thread.
#[derive(Default)]
pub(super) struct LinkProber {
    running: Option<JoinHandle<LinkProbeResult>>,
    result: Option<LinkProbeResult>,
}

impl LinkProber {
    pub(super) fn start(&mut self, probe: LinkProbe) {
        self.running = Some(spawn_blocking(move || run(&probe)));
    }

    /// Waits until [`Self::take_result`] has a result, or forever if no probe is running. Cancel-safe.
    pub(super) async fn wait(&mut self) {
        let Some(outcome) = OptionFuture::from(self.running.as_mut()).await else {
            return std::future::pending().await;
        };
        self.running = None;
        self.result = Some(outcome.unwrap_or_default());
    }

    pub(super) const fn take_result(&mut self) -> Option<LinkProbeResult> {
        self.result.take()
    }
}

fn run(probe: &LinkProbe) -> LinkProbeResult {
    let targets = probe.neighbors.iter().map(|address| NextHop { link: probe.link, address: *address }).collect();
    // A probe that cannot be sent has no answers, which says nothing against the link.
    let answers = neighbors::probe(targets, PROBE_TIMEOUT, probe.is_urgent).unwrap_or_default();
    let is_answered = answers.values().any(|has_answered| *has_answered);
    let known = if is_answered { Vec::new() } else { neighbors::known(probe.link).unwrap_or_default() };
    LinkProbeResult { answers: answers.into_iter().map(|(hop, answer)| (hop.address, answer)).collect(), known }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_host::namespace::{Neighbor, expect, ip, isolate};

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_probe_reports_the_answer_of_a_neighbor_once() {
        isolate();
        let neighbor = Neighbor::new();
        neighbor.cable("eth0").await;
        ip("address add 10.0.0.1/24 dev eth0");
        neighbor.ip("address add 10.0.0.2/24 dev eth0");
        let link = ip("link show eth0").split(':').next().unwrap().parse().unwrap();
        let address = [10, 0, 0, 2].into();

        let mut prober = LinkProber::default();
        prober.start(LinkProbe { link, neighbors: vec![address], is_urgent: true });
        expect("the probe", prober.wait()).await;
        assert_eq!(
            prober.take_result(),
            Some(LinkProbeResult { answers: [(address, true)].into(), known: Vec::new() })
        );
        assert_eq!(prober.take_result(), None);
    }
}
