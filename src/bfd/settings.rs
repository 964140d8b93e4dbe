//! BFD session parameters.

use std::time::Duration;

/// Bidirectional Forwarding Detection with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BfdSettings {
    /// The shortest interval of packets we send, once Up: 10 ms to 1 s.
    pub tx: Duration,
    /// The shortest interval of packets we take: 10 ms to 1 s.
    pub rx: Duration,
    /// After so many of our intervals without a packet of ours the peer gives us up: 3 to 255.
    pub multiplier: u8,
    /// Whether there is no BGP session before BFD is Up.
    pub strict: bool,
}

impl Default for BfdSettings {
    /// As kube-vip documents it: 300 ms, three times.
    fn default() -> Self {
        let interval = Duration::from_millis(300);
        Self { tx: interval, rx: interval, multiplier: 3, strict: false }
    }
}
