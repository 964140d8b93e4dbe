//! Diagnoses connection timeouts caused by TCP-MD5 (RFC 2385), because the kernel drops segments with a wrong key
//! silently. Pure.
//!
//! The *receiving* kernel drops and counts segments with an unexpected signature. The table shows the local symptoms
//! with a Linux router (BIRD, FRR), as verified by the scenario `33-md5-verdicts`:
//!
//! | case | connect | local counters | unsigned SYN |
//! |---|---|---|---|
//! | password mismatch | timeout | none | timeout |
//! | only this node has a password | timeout | none | accepted |
//! | only the peer has a password | timeout | none | (the attempt itself) |
//! | port closed | timeout: Linux ignores the signed SYN | none | refused |
//! | firewall drops | timeout | none | timeout |
//! | firewall resets | timeout: its RST is unsigned | NotFound | refused |
//! | firewall rejects with ICMP | refused, or no route to host | none | – |
//! | peer down, directly connected | no route to host after 3 s (no ARP reply) | none | – |
//! | peer down, behind a router | timeout, or that router's ICMP error | none | timeout |
//! | incoming, password mismatch | (the peer's attempt) | Failure | timeout |
//! | incoming, only this node has a password | (the peer's attempt) | NotFound | accepted |
//! | incoming, only the peer has a password | (the peer's attempt) | Unexpected | – |
//!
//! The three incoming cases are derived from the kernel's rules and are not covered by the scenario.
//!
//! The counters reveal little about outgoing attempts, so an unsigned SYN is sent shortly before an attempt times out.
//! This probe carries no data and is reset as soon as it connects, so it never yields an unauthenticated session.

use std::fmt;

use super::gtsm::tcp_ext_counters;
use super::settings::PeerKey;
use vipcast_base::findings::AuthFailure;

/// The TcpExt counters of received segments that failed the TCP-MD5 check, for the whole network namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// TCPMD5Failure: signed with another key.
    pub(crate) failure: u64,
    /// TCPMD5NotFound: unsigned, although the peer has a key on this node.
    pub(crate) not_found: u64,
    /// TCPMD5Unexpected: signed, although the peer has no key on this node.
    pub(crate) unexpected: u64,
}

impl Counters {
    /// Parses `/proc/net/netstat`. Missing counters are 0. Returns `None` if the TcpExt lines are missing or invalid.
    #[must_use]
    pub(crate) fn parse(netstat: &str) -> Option<Self> {
        let mut counters = Self::default();
        for (name, value) in tcp_ext_counters(netstat)? {
            let counter = match name {
                "TCPMD5Failure" => &mut counters.failure,
                "TCPMD5NotFound" => &mut counters.not_found,
                "TCPMD5Unexpected" => &mut counters.unexpected,
                _ => continue,
            };
            *counter = value.parse().ok()?;
        }
        Some(counters)
    }

    /// The increase since `earlier`.
    #[must_use]
    pub(crate) const fn since(self, earlier: Self) -> Self {
        Self {
            failure: self.failure.saturating_sub(earlier.failure),
            not_found: self.not_found.saturating_sub(earlier.not_found),
            unexpected: self.unexpected.saturating_sub(earlier.unexpected),
        }
    }
}

/// The response to a probe SYN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// A SYN-ACK.
    Accepted,
    /// A RST from the peer or a firewall.
    Refused,
    /// No response before the timeout.
    Silence,
}

/// Diagnostic data for a connection attempt that got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnosis {
    /// Whether there is a password for the peer.
    pub has_password: bool,
    /// The increase of the counters during the attempt.
    pub counters: Counters,
    /// The response to an unsigned SYN, or `None` if none was sent or the result is unknown.
    pub unsigned: Option<ProbeResult>,
    /// Other peers with the same `has_password` that were also unresponsive and may account for the counters.
    pub others: Vec<PeerKey>,
}

/// Formats the diagnosis for the operator.
impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MD5: ")?;
        self.write_counters(f)?;
        f.write_str(match (self.has_password, self.unsigned) {
            (true, Some(ProbeResult::Accepted)) => {
                "only an unsigned SYN was answered: the peer has no password for this node"
            }
            (true, Some(ProbeResult::Refused)) => {
                "an unsigned SYN was refused: the port is closed, or a firewall rejects the connection"
            }
            (true, Some(ProbeResult::Silence)) => {
                "no SYN was answered, signed or not: password mismatch, or the peer is down or filtered"
            }
            (true, None) => "no response: the peer has a different password or none, or is down or filtered",
            (false, _) => "no password is configured: the peer requires one, or is down or filtered",
        })
    }
}

impl Diagnosis {
    pub fn auth_failure(&self) -> Option<AuthFailure> {
        let is_mismatch = self.has_password && self.unsigned == Some(ProbeResult::Silence);
        is_mismatch.then_some(AuthFailure::BgpPassword)
    }

    fn write_counters(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counters { failure, not_found, unexpected } = self.counters;
        // Omit counters that cannot apply to this peer.
        if self.has_password {
            self.write_counter(f, failure, "signed with another password")?;
            self.write_counter(f, not_found, "without a signature")
        } else {
            self.write_counter(f, unexpected, "with a signature")
        }
    }

    fn write_counter(&self, f: &mut fmt::Formatter<'_>, count: u64, kind: &str) -> fmt::Result {
        if count == 0 {
            return Ok(());
        }
        let segments = if count == 1 { "segment" } else { "segments" };
        write!(f, "{count} {segments} {kind} came from ")?;
        self.write_senders(f)?;
        f.write_str("; ")
    }

    /// Lists all possible senders, because the counters cover the whole network namespace.
    fn write_senders(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.others.is_empty() {
            return f.write_str("the peer");
        }
        f.write_str("this peer")?;
        for other in &self.others {
            write!(f, " or {other}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    const NETSTAT: &str = "TcpExt: SyncookiesSent TCPMD5NotFound TCPMD5Unexpected TCPMD5Failure TCPSackShifted\n\
                           TcpExt: 9 3 4 5 6\nIpExt: InNoRoutes InTruncatedPkts\nIpExt: 1 2\n";
    const NONE: Counters = Counters { failure: 0, not_found: 0, unexpected: 0 };

    #[test]
    fn reads_the_counters_by_name() {
        assert_eq!(Counters::parse(NETSTAT), Some(Counters { failure: 5, not_found: 3, unexpected: 4 }));
        assert_eq!(Counters::parse("TcpExt: A B\nTcpExt: 1 2\n"), Some(Counters::default()));
        assert_eq!(Counters::parse("IpExt: A\nIpExt: 1\n"), None);
        assert_eq!(Counters::parse("TcpExt: TCPMD5Failure\n"), None);
        assert_eq!(Counters::parse("TcpExt: TCPMD5Failure\nTcpExt: x\n"), None);
    }

    #[test]
    fn counters_are_subtracted() {
        let before = Counters { failure: 1, not_found: 1, unexpected: 1 };
        let after = Counters { failure: 3, not_found: 2, unexpected: 1 };
        assert_eq!(after.since(before), Counters { failure: 2, not_found: 1, unexpected: 0 });
        assert_eq!(before.since(after), NONE);
    }

    fn diagnose(has_password: bool, counters: Counters, unsigned: Option<ProbeResult>) -> String {
        Diagnosis { has_password, counters, unsigned, others: Vec::new() }.to_string()
    }

    #[test]
    fn without_counters_the_unsigned_probe_decides_the_diagnosis() {
        assert_eq!(
            [Some(ProbeResult::Accepted), Some(ProbeResult::Refused), Some(ProbeResult::Silence), None]
                .map(|a| diagnose(true, NONE, a)),
            [
                "MD5: only an unsigned SYN was answered: the peer has no password for this node",
                "MD5: an unsigned SYN was refused: the port is closed, or a firewall rejects the connection",
                "MD5: no SYN was answered, signed or not: password mismatch, or the peer is down or filtered",
                "MD5: no response: the peer has a different password or none, or is down or filtered",
            ]
        );
        assert_eq!(
            diagnose(false, NONE, None),
            "MD5: no password is configured: the peer requires one, or is down or filtered"
        );
    }

    #[test]
    fn relevant_counters_are_reported_first() {
        let all = Counters { failure: 1, not_found: 2, unexpected: 3 };
        assert_eq!(
            diagnose(true, all, Some(ProbeResult::Silence)),
            "MD5: 1 segment signed with another password came from the peer; 2 segments without a signature came \
             from the peer; no SYN was answered, signed or not: password mismatch, or the peer is down or filtered"
        );
        assert_eq!(
            diagnose(false, all, None),
            "MD5: 3 segments with a signature came from the peer; no password is configured: the peer requires one, \
             or is down or filtered"
        );
    }

    #[test]
    fn several_silent_peers_share_the_counters() {
        let others =
            ["192.0.2.2:179", "[2001:db8::2]:1790"].map(|text| PeerKey::from(text.parse::<SocketAddr>().unwrap()));
        let counters = Counters { not_found: 4, ..NONE };
        let evidence =
            Diagnosis { has_password: true, counters, unsigned: Some(ProbeResult::Refused), others: others.to_vec() };
        assert_eq!(
            evidence.to_string(),
            "MD5: 4 segments without a signature came from this peer or 192.0.2.2:179 or [2001:db8::2]:1790; an \
             unsigned SYN was refused: the port is closed, or a firewall rejects the connection"
        );
        // Other peers are not listed if the counters are zero.
        let silent = Diagnosis { counters: NONE, unsigned: Some(ProbeResult::Silence), ..evidence };
        assert_eq!(silent.to_string(), diagnose(true, NONE, Some(ProbeResult::Silence)));
    }

    #[test]
    fn only_silence_with_and_without_a_signature_suggests_a_wrong_password() {
        use ProbeResult::{Accepted, Refused, Silence};
        let failure = |(has_password, unsigned)| {
            Diagnosis { has_password, counters: NONE, unsigned, others: Vec::new() }.auth_failure()
        };
        assert_eq!(failure((true, Some(Silence))), Some(AuthFailure::BgpPassword));
        assert_eq!(
            [(true, Some(Accepted)), (true, Some(Refused)), (true, None), (false, Some(Silence))].map(failure),
            [None; 4]
        );
    }
}
