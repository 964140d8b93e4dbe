//! The Generalized TTL Security Mechanism (RFC 5082): the minimum TTL, and diagnosis of failed connections. Pure.
//!
//! Packets are sent with TTL 255 and accepted only with a TTL of at least 256 - hops, which a more distant sender
//! cannot achieve. ICMP errors may arrive with any TTL (§2.2, §3). Linux applies the limit to the packet quoted in the
//! error, and no ICMP error terminates an established session.

use std::fmt;

/// The TTL or hop limit with which packets are sent.
pub(super) const MAX_TTL: u8 = u8::MAX;

/// The minimum TTL or hop limit for a peer at most `hops` hops away, where 1 means directly connected.
#[must_use]
pub(crate) const fn lowest_ttl(hops: u8) -> u8 {
    // Computes 256 - hops, which is 255 for the smallest valid value, 1.
    MAX_TTL - hops.saturating_sub(1)
}

/// Parses this network namespace's TCPMinTTLDrop counter from `/proc/net/netstat`. Returns `None` if it is missing.
#[must_use]
pub(crate) fn parse_drop_counter(netstat: &str) -> Option<u64> {
    let (_, value) = tcp_ext_counters(netstat)?.find(|(name, _)| *name == "TCPMinTTLDrop")?;
    value.parse().ok()
}

/// The name and value of each TcpExt counter. `/proc/net/netstat` has one line of names, and then one of values.
pub(super) fn tcp_ext_counters(netstat: &str) -> Option<impl Iterator<Item = (&str, &str)>> {
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("TcpExt: "));
    let names = lines.next()?;
    let values = lines.next()?;
    Some(names.split_whitespace().zip(values.split_whitespace()))
}

/// Diagnostic data for a connection attempt that got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Diagnosis {
    /// The configured maximum hop count.
    pub(crate) hops: u8,
    /// The number of segments dropped for a low TTL during the attempt, if known.
    pub(crate) dropped: Option<u64>,
}

/// Formats the diagnosis for the operator.
impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let min_ttl = lowest_ttl(self.hops);
        let distance =
            if self.hops == 1 { "not directly connected".to_owned() } else { format!("over {} hops away", self.hops) };
        match self.dropped {
            Some(0) => write!(f, "ttl-security is on: no segment was received, not even with a TTL below {min_ttl}"),
            Some(count) => {
                let segments = if count == 1 { "segment" } else { "segments" };
                let were = if count == 1 { "was" } else { "were" };
                write!(
                    f,
                    "ttl-security is on: {count} {segments} with a TTL below {min_ttl} {were} dropped: the peer does \
                     not use ttl-security, or is {distance}, or its port is closed (a reset has the default TTL)"
                )
            }
            None => write!(
                f,
                "ttl-security is on: segments with a TTL below {min_ttl} are dropped, which happens if the peer does \
                 not use ttl-security or is {distance}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minimum_ttl_follows_from_the_hop_count() {
        assert_eq!([1, 2, 254, 255].map(lowest_ttl), [255, 254, 2, 1]);
    }

    #[test]
    fn the_kernels_counter_is_found_by_name() {
        let netstat =
            "TcpExt: SyncookiesSent TCPMinTTLDrop TCPMD5Failure\nTcpExt: 1 22 3\nIpExt: InNoRoutes\nIpExt: 0\n";
        assert_eq!(parse_drop_counter(netstat), Some(22));
        assert_eq!(parse_drop_counter("TcpExt: SyncookiesSent\nTcpExt: 1\n"), None);
        assert_eq!(parse_drop_counter(""), None);
    }

    #[test]
    fn the_diagnosis_names_the_likely_causes() {
        let diagnose = |hops, dropped| Diagnosis { hops, dropped }.to_string();
        assert_eq!(diagnose(1, Some(0)), "ttl-security is on: no segment was received, not even with a TTL below 255");
        assert_eq!(
            diagnose(1, Some(1)),
            "ttl-security is on: 1 segment with a TTL below 255 was dropped: the peer does not use ttl-security, or \
             is not directly connected, or its port is closed (a reset has the default TTL)"
        );
        assert_eq!(
            diagnose(2, Some(3)),
            "ttl-security is on: 3 segments with a TTL below 254 were dropped: the peer does not use ttl-security, \
             or is over 2 hops away, or its port is closed (a reset has the default TTL)"
        );
        assert_eq!(
            diagnose(2, None),
            "ttl-security is on: segments with a TTL below 254 are dropped, which happens if the peer does not use \
             ttl-security or is over 2 hops away"
        );
    }
}
