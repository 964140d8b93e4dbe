//! How long either end of a BGP session needs to notice that the other one has gone silent.

use std::time::Duration;

use super::{Outage, ROUTER_SLACK, seconds};
use crate::{BgpConfig, PeerSettings};

/// This node ends a silent session after exactly the hold time, if that is configured.
const LOCAL_SLACK: u32 = 1;

/// The time and mechanism for detecting a failed path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Detection {
    /// The time from the failure until it is detected.
    pub(crate) time: Outage,
    /// The mechanism, as a phrase that follows "by".
    pub(crate) mechanism: String,
}

/// How a router detects the failure of this node.
pub(crate) fn router_detection(peer: &PeerSettings, hold: Duration) -> Detection {
    // The router counts the packets that this node transmits.
    let bfd = peer.bfd.map(|bfd| bfd_detection(bfd.tx, bfd.multiplier));
    fastest(bfd, hold_detection(hold, ROUTER_SLACK))
}

/// How this node detects a failed path, assuming that the router's BFD uses the local receive interval and multiplier.
pub(crate) fn node_detection(peer: &PeerSettings, bgp: &BgpConfig) -> Detection {
    let bfd = peer.bfd.map(|bfd| bfd_detection(bfd.rx, bfd.multiplier));
    let Some(patience) = bgp.patience else { return fastest(bfd, hold_detection(bgp.hold_time, LOCAL_SLACK)) };
    let mechanism = format!("its own hold timer of {}", seconds(patience));
    fastest(bfd, Detection { time: Outage::AtMost(patience), mechanism })
}

fn bfd_detection(interval: Duration, multiplier: u8) -> Detection {
    let mechanism = format!("BFD ({multiplier} x {})", seconds(interval));
    Detection { time: Outage::AtMost(interval * u32::from(multiplier)), mechanism }
}

/// `slack` is the number of hold times after which the session ends.
fn hold_detection(hold: Duration, slack: u32) -> Detection {
    if hold.is_zero() {
        return Detection { time: Outage::Unbounded, mechanism: "nothing (hold time 0, no BFD)".to_owned() };
    }
    let multiple = if slack == LOCAL_SLACK { "" } else { "twice " };
    Detection { time: Outage::AtMost(hold * slack), mechanism: format!("{multiple}the hold time of {}", seconds(hold)) }
}

fn fastest(bfd: Option<Detection>, hold_timer: Detection) -> Detection {
    match bfd {
        Some(bfd) if bfd.time < hold_timer.time => bfd,
        Some(_) | None => hold_timer,
    }
}
