//! Measures dual ownership from the kernels' address notifications.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::vip;
use crate::clock;
use crate::host::Host;
use crate::lab::Lab;
use crate::process::Process;

/// Runs `ip monitor address` on every node.
#[derive(Debug)]
pub struct AddressMonitor {
    processes: Vec<Process>,
}

impl AddressMonitor {
    /// Starts the monitors.
    ///
    /// # Errors
    /// If `ip` cannot be started.
    pub fn watch(lab: &Lab) -> Result<Self> {
        let processes = lab.nodes.iter().map(start_monitor).collect::<Result<_>>()?;
        Ok(Self { processes })
    }

    /// How long two nodes had the VIP at the same time, since `from`.
    ///
    /// # Errors
    /// If a monitor has exited.
    pub fn dual_owned(&self, from: Duration) -> Result<Duration> {
        self.dual_owned_for(vip(), from)
    }

    /// Like [`AddressMonitor::dual_owned`], for any address.
    ///
    /// # Errors
    /// If a monitor has exited.
    pub fn dual_owned_for(&self, address: IpAddr, from: Duration) -> Result<Duration> {
        let mut spans_by_node = Vec::new();
        for monitor in &self.processes {
            monitor.alive()?;
            spans_by_node.push(parse_spans(&monitor.output(), &address.to_string())?);
        }
        Ok(total_overlap(&spans_by_node, from))
    }
}

/// A period during which a node had an address.
#[derive(Debug, Clone, Copy)]
struct Span {
    start: Duration,
    /// `None` if the node still has the address.
    end: Option<Duration>,
}

impl Span {
    /// How long both spans were open between `from` and `now`.
    fn overlap(self, other: Self, from: Duration, now: Duration) -> Duration {
        let start = self.start.max(other.start).max(from);
        let own_end = self.end.unwrap_or(now);
        let other_end = other.end.unwrap_or(now);
        let end = own_end.min(other_end).min(now);
        end.saturating_sub(start)
    }
}

fn start_monitor(node: &Host) -> Result<Process> {
    node.spawn("addresses", Path::new("/sbin/ip"), |command| {
        // One line per change, with a timestamp. That has no time zone, so it must be in UTC for `parse_spans`.
        command.env("TZ", "UTC").args(["-ts", "-o", "monitor", "address"]);
    })
}

/// Extracts the spans of one address from the output of `ip -ts -o monitor address`.
fn parse_spans(output: &str, address: &str) -> Result<Vec<Span>> {
    let mut spans: Vec<Span> = Vec::new();
    for line in output.lines().filter(|line| line.contains(&format!(" {address}/"))) {
        let parts = line.strip_prefix('[').and_then(|line| line.split_once(']'));
        let (time, change) = parts.context("a line has no timestamp")?;
        let at = clock::from_text(&format!("{time}Z"))?;
        let is_deleted = change.trim_start().starts_with("Deleted");

        // The kernel also reports each refresh of the address's lifetime, which does not start a new span.
        let open_span = spans.last_mut().filter(|span| span.end.is_none());
        match open_span {
            Some(span) if is_deleted => span.end = Some(at),
            None if !is_deleted => spans.push(Span { start: at, end: None }),
            Some(_) | None => {}
        }
    }
    Ok(spans)
}

/// The total overlap between the spans of every pair of nodes, after `from`.
fn total_overlap(spans_by_node: &[Vec<Span>], from: Duration) -> Duration {
    let mut total = Duration::ZERO;
    for (index, spans) in spans_by_node.iter().enumerate() {
        // Only the later nodes are compared, so that each pair counts once.
        let later_spans = spans_by_node.iter().skip(index + 1).flatten();
        for other in later_spans {
            for span in spans {
                total += span.overlap(*other, from, clock::now());
            }
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_spans_are_dual_ownership() {
        let output = "[2126-12-17T13:02:30.000000] 4: data0    inet 10.77.0.75/32 scope host data0\\       valid_lft 4sec\n\
                    [2126-12-17T13:02:31.000000] 4: data0    inet 10.77.0.75/32 scope host data0\\       valid_lft 4sec\n\
                    [2126-12-17T13:02:31.500000] 4: data0    inet 10.77.0.7/32 scope host data0\n\
                    [2126-12-17T13:02:33.000000] Deleted 4: data0    inet 10.77.0.75/32 scope host data0\n";
        let spans = parse_spans(output, "10.77.0.75").unwrap();
        let [Span { start, end: Some(end) }] = spans[..] else { panic!("{spans:?}") };
        assert!((end - start).abs_diff(Duration::from_secs(3)) < Duration::from_millis(10));

        let at = Duration::from_secs;
        let all = [(1, 4), (3, 5), (5, 6)].map(|(start, end)| vec![Span { start: at(start), end: Some(at(end)) }]);
        assert_eq!([0, 2].map(|from| total_overlap(&all, at(from))), [at(1), at(1)]);
        assert_eq!(total_overlap(&all, Duration::from_millis(3500)), Duration::from_millis(500));
    }
}
