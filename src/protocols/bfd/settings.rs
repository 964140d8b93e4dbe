//! BFD session parameters.

use std::time::Duration;

/// Bidirectional Forwarding Detection with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BfdSettings {
    /// Desired Min TX Interval while Up: 10 ms to 1 s.
    pub tx: Duration,
    /// Required Min RX Interval: 10 ms to 1 s.
    pub rx: Duration,
    /// Detect Mult, the number of missed packets after which the peer declares the session down: 3 to 255.
    pub multiplier: u8,
    /// Strict mode: BGP is not established until BFD is Up.
    pub strict: bool,
}

impl Default for BfdSettings {
    /// The defaults that kube-vip documents: 300 ms with a multiplier of 3.
    fn default() -> Self {
        let interval = Duration::from_millis(300);
        Self { tx: interval, rx: interval, multiplier: 3, strict: false }
    }
}
