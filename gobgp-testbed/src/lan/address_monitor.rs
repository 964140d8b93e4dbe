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

/// What the nodes' kernels say of their addresses.
#[derive(Debug)]
pub struct AddressMonitor(Vec<Process>);

impl AddressMonitor {
    /// Begins to watch.
    ///
    /// # Errors
    /// When `ip` cannot be started.
    pub fn watch(lab: &Lab) -> Result<Self> {
        lab.nodes.iter().map(watch).collect::<Result<_>>().map(Self)
    }

    /// For how long two kernels had the address since then.
    ///
    /// # Errors
    /// When one of those who watch them has ended.
    pub fn dual_owned(&self, from: Duration) -> Result<Duration> {
        self.dual_owned_for(vip(), from)
    }

    /// The same of another address.
    ///
    /// # Errors
    /// As above.
    pub fn dual_owned_for(&self, address: IpAddr, from: Duration) -> Result<Duration> {
        let spans = |kernel: &Process| -> Result<Vec<Span>> {
            kernel.alive()?;
            spans(&kernel.output(), &address.to_string())
        };
        let all = self.0.iter().map(spans).collect::<Result<Vec<_>>>()?;
        Ok(overlap(&all, from))
    }
}

/// From when to when a kernel had an address; without an end it has it still.
type Span = (Duration, Option<Duration>);

fn watch(node: &Host) -> Result<Process> {
    node.spawn("addresses", Path::new("/sbin/ip"), |command| {
        command.env("TZ", "UTC").args(["-ts", "-o", "monitor", "address"]);
    })
}

/// What `ip -ts -o monitor address` tells of one address.
fn spans(output: &str, address: &str) -> Result<Vec<Span>> {
    let mut spans: Vec<Span> = Vec::new();
    for line in output.lines().filter(|line| line.contains(&format!(" {address}/"))) {
        let (time, what) =
            line.strip_prefix('[').and_then(|line| line.split_once(']')).context("a line without time")?;
        let at = clock::from_text(&format!("{time}Z"))?;
        let is_there = matches!(spans.last(), Some((_, None)));
        match (what.trim_start().starts_with("Deleted"), is_there) {
            (false, false) => spans.push((at, None)),
            (true, true) => spans.last_mut().iter_mut().for_each(|span| span.1 = Some(at)),
            (false, true) | (true, false) => {}
        }
    }
    Ok(spans)
}

/// For how long two of them overlap, after `from`.
fn overlap(all: &[Vec<Span>], from: Duration) -> Duration {
    let mut sum = Duration::ZERO;
    for (number, one) in all.iter().enumerate() {
        for other in all.iter().skip(number + 1) {
            for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (a, b))) {
                let start = a.0.max(b.0).max(from);
                let end = a.1.unwrap_or(Duration::MAX).min(b.1.unwrap_or(Duration::MAX));
                sum += end.min(clock::now()).saturating_sub(start);
            }
        }
    }
    sum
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
        let spans = spans(output, "10.77.0.75").unwrap();
        let [(start, Some(end))] = spans[..] else { panic!("{spans:?}") };
        assert!((end - start).abs_diff(Duration::from_secs(3)) < Duration::from_millis(10));
        let at = Duration::from_secs;
        let all = [vec![(at(1), Some(at(4)))], vec![(at(3), Some(at(5)))], vec![(at(5), Some(at(6)))]];
        assert_eq!([0, 2].map(|from| overlap(&all, at(from))), [at(1), at(1)]);
        assert_eq!(overlap(&all, Duration::from_millis(3500)), Duration::from_millis(500));
    }
}
