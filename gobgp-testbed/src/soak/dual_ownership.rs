//! Checks the replies of one round of the soak test for dual ownership.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::plan::{Action, Round, Step};
use crate::nodes::Fault;
use crate::parts::responders::{Sample, longest};

/// The limit of dual ownership for a single fault. A handover overlaps by 30 ms, and the rest is a margin for a loaded
/// machine.
const MAX_HANDOVER_OVERLAP: Duration = Duration::from_millis(300);
/// The limit of dual ownership if a process was killed or frozen, or two faults overlapped. Linux can keep an expired
/// address for 1 s, and the nodes of a healed partition need as long to find each other.
const MAX_LATE_OVERLAP: Duration = Duration::from_millis(1300);

/// The longest times of one round, over all addresses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Impact {
    /// The longest time during which no node answered.
    outage: Duration,
    /// The longest time during which two nodes that could reach each other both answered.
    dual_ownership: Duration,
}

impl Impact {
    pub(super) fn worst(self, other: Self) -> Self {
        Self { outage: self.outage.max(other.outage), dual_ownership: self.dual_ownership.max(other.dual_ownership) }
    }
}

impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "outage {} ms, dual ownership {} ms", self.outage.as_millis(), self.dual_ownership.as_millis())
    }
}

/// The result of one round.
#[derive(Debug, Default)]
pub(super) struct RoundResult {
    pub(super) impact: Impact,
    /// One line for each address that had two owners for too long.
    pub(super) findings: Vec<String>,
}

/// Reports a finding if two nodes that could reach each other answered for one address for longer than the round
/// permits.
pub(super) fn check_round(
    round: &Round,
    samples: &[Sample],
    healed_at: Duration,
    addresses: &[Ipv4Addr],
) -> RoundResult {
    let limit = overlap_limit(round);

    let mut result = RoundResult::default();
    for &address in addresses {
        let dual_ownership = longest(samples, address, |sample| is_dual_ownership(sample, round, healed_at));
        if dual_ownership > limit {
            let finding = format!("two nodes answered for {address} for {dual_ownership:.0?}; the limit is {limit:?}");
            result.findings.push(finding);
        }
        let outage = longest(samples, address, |sample| sample.nodes.is_empty());
        result.impact = result.impact.worst(Impact { outage, dual_ownership });
    }

    result
}

/// Whether several nodes answered although they could reach each other.
///
/// A node that answers the observer has a working link, so only a partial partition separates two such nodes.
fn is_dual_ownership(sample: &Sample, round: &Round, healed_at: Duration) -> bool {
    let are_partitioned = sample.at < healed_at && round.steps.iter().any(|step| separates(step, sample));
    sample.nodes.len() > 1 && !are_partitioned
}

/// Whether this step partitions exactly the nodes that answered in this sample.
fn separates(step: &Step, sample: &Sample) -> bool {
    let Action::Node(one, Fault::PartitionedFrom(other)) = step.action else { return false };
    sample.nodes == BTreeSet::from([one, other])
}

/// How long two nodes may answer for one address in this round.
///
/// Two faults can partition the LAN during an API outage, and a dead process leaves its address to the kernel.
fn overlap_limit(round: &Round) -> Duration {
    let stops_process = |step: &Step| matches!(step.action, Action::Node(_, Fault::Killed | Fault::Frozen));
    let may_overlap_longer = round.steps.len() > 1 || round.steps.iter().any(stops_process);
    if may_overlap_longer { MAX_LATE_OVERLAP } else { MAX_HANDOVER_OVERLAP }
}

/// The node that answered every request for `address` in these samples. Fails if none did, or if another answered too.
pub(super) fn sole_owner(samples: &[Sample], address: Ipv4Addr) -> Result<u8> {
    let address_samples: Vec<&Sample> = samples.iter().filter(|sample| sample.address == address).collect();
    let responders: BTreeSet<u8> = address_samples.iter().flat_map(|sample| &sample.nodes).copied().collect();
    let nodes: Vec<u8> = responders.into_iter().collect();
    let [owner] = nodes[..] else { bail!("{nodes:?} answer for {address}") };

    let has_gap = address_samples.iter().any(|sample| sample.nodes.is_empty());
    ensure!(!has_gap, "n{owner} answers for {address} only part of the time");
    Ok(owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 75);

    /// One sample every 100 ms.
    fn samples(replies: &[&[u8]]) -> Vec<Sample> {
        let sample = |(tick, nodes): (u32, &&[u8])| Sample {
            at: Duration::from_millis(100) * tick,
            address: ADDRESS,
            nodes: nodes.iter().copied().collect(),
        };
        (0..).zip(replies).map(sample).collect()
    }

    #[test]
    fn dual_ownership_is_permitted_only_within_the_limit_or_across_a_partition() {
        // n1 and n2 both answer for 900 ms, which lies between the two limits.
        let both = samples(&[&[1_u8, 2][..]; 10]);
        let passes = |fault, healed_at| {
            let round = Round { steps: vec![Step { action: Action::Node(1, fault), duration: Duration::ZERO }] };
            check_round(&round, &both, Duration::from_millis(healed_at), &[ADDRESS]).findings.is_empty()
        };
        assert!(!passes(Fault::CutOff, 1000));
        assert!(passes(Fault::Killed, 1000));
        assert!(passes(Fault::PartitionedFrom(2), 1000));
        assert!(!passes(Fault::PartitionedFrom(3), 1000));
        assert!(!passes(Fault::PartitionedFrom(2), 200));
    }

    #[test]
    fn an_owner_answers_every_request_alone() {
        let owner = |replies: &[&[u8]]| sole_owner(&samples(replies), ADDRESS).ok();
        assert_eq!(owner(&[&[2], &[2]]), Some(2));
        assert_eq!([owner(&[]), owner(&[&[2], &[]]), owner(&[&[1], &[2]])], [None; 3]);
    }
}
