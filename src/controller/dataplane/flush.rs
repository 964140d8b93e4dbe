//! Deletes the conntrack entries of an address once when this node takes it over.
//!
//! Otherwise long-lived UDP flows, such as those of SIP, would keep the path that they had under the previous owner.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use super::effects::{Feature, Problem, RETRY_INTERVAL, Reporter};
use super::locator::{Location, Locator};
use crate::request::annotations::Ports;
use crate::request::flush::Flush;
use crate::request::needs::{FlushNeed, Holder, Needs};
use vipcast_host::net::StepError;
use vipcast_host::net::conntrack::{self, Flow};
use vipcast_runtime::clock::now;

/// Runs until the process exits.
pub(crate) async fn run(mut locator: Locator, mut reporter: Reporter) -> io::Result<()> {
    let mut needs = locator.needs().await;
    // The addresses that have not left this node since they were flushed. A restart is no takeover.
    let mut flushed = owned_addresses(locator.node(), &needs);
    loop {
        let locations = locator.locate(needs.flushes.iter().map(|need| &need.target));
        // An address that is announced nowhere has not moved to another node, so its return is no takeover either.
        flushed.retain(|address| matches!(locations.get(address), Some(Location::Here | Location::Nowhere)));

        let mut pending = needs.flushes.clone();
        pending.retain(|need| locations.get(&need.target.address) == Some(&Location::Here));
        pending.retain(|need| !flushed.contains(&need.target.address));

        let mut problems = Vec::new();
        if !pending.is_empty() {
            match delete_entries(pending.clone()).await? {
                Ok(count) => {
                    flushed.extend(pending.iter().map(|need| need.target.address));
                    reporter.record_flush(count);
                }
                Err(error) => {
                    for FlushNeed { target, .. } in &pending {
                        problems.push(Problem::failure(&target.service, &error));
                    }
                }
            }
        }

        let retry_at = if problems.is_empty() { None } else { Some(now() + RETRY_INTERVAL) };
        reporter.set_problems(Feature::Flush, problems);
        locator.changed(retry_at).await;
        needs = locator.needs().await;
    }
}

/// Deletes the selected entries on a thread that may block, and returns their number.
async fn delete_entries(flushes: Vec<FlushNeed>) -> io::Result<Result<usize, StepError>> {
    let deletion = tokio::task::spawn_blocking(move || conntrack::delete(|flow: &Flow| is_stale(&flushes, flow)));
    Ok(deletion.await?)
}

/// The addresses to flush whose Service names this node as their owner.
fn owned_addresses(node: &str, needs: &Needs) -> BTreeSet<IpAddr> {
    let holder = Holder::Elected(Some(node.to_owned()));
    let owned = needs.flushes.iter().filter(|need| need.target.holder == holder);
    owned.map(|need| need.target.address).collect()
}

/// Whether any of the `flushes` deletes this conntrack entry.
fn is_stale(flushes: &[FlushNeed], flow: &Flow) -> bool {
    flushes.iter().any(|need| need.flush.selects(need.target.address, flow))
}

impl Flush {
    /// Whether `flow` comes from or goes to `address` on a selected port.
    fn selects(&self, address: IpAddr, flow: &Flow) -> bool {
        let port = (flow.protocol, flow.destination.port());
        let is_outbound = flow.source == address && has_port(&self.outbound, port);
        let is_inbound = flow.destination.ip() == address && has_port(&self.inbound, port);
        is_outbound || is_inbound
    }
}

/// An empty list selects all protocols and ports.
fn has_port(ports: &Ports, port: (u8, u16)) -> bool {
    ports.is_empty() || ports.contains(&port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_lists_narrow_each_direction() {
        let flow = |source: &str, destination: &str| {
            let source = source.parse().unwrap();
            let destination = destination.parse().unwrap();
            Flow { protocol: 17, source, destination, final_source: source, final_destination: destination }
        };
        let flows =
            [flow("fd00::80", "[fd00::1]:53"), flow("fd00::1", "[fd00::80]:5060"), flow("fd00::1", "[fd00::2]:53")];
        let selected = |flush: Flush| flows.map(|flow| flush.selects("fd00::80".parse().unwrap(), &flow));
        assert_eq!(selected(Flush::default()), [true, true, false]);
        assert_eq!(
            selected(Flush { outbound: [(6, 53), (17, 53)].into(), inbound: [(17, 53)].into() }),
            [true, false, false]
        );
        assert_eq!(selected(Flush { outbound: [(6, 53)].into(), inbound: [(17, 5060)].into() }), [false, true, false]);
    }
}
