//! Builds the local OPEN and negotiates session parameters and capabilities (RFC 4271 §4.2, §6.2). Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Config, SEND_HOLD_WITHOUT_HOLD};
use vipcast_base::peer::{KEEPALIVES_PER_HOLD_TIME, fallback_hold_time};
use vipcast_wire::bgp::{AS_TRANS, Capability, Family, MULTIPROTOCOL, Notification, Open, Session, error};

/// KEEPALIVEs are never sent more often than this (RFC 4271 §4.4), jitter included.
pub(super) const MIN_KEEPALIVE: Duration = Duration::from_secs(1);

/// The session parameters negotiated in the OPEN exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Negotiated {
    /// The shorter of both hold times; `None` is 0: no KEEPALIVEs and no hold timer.
    pub hold_time: Option<Duration>,
    /// How long this node waits for the peer. Unlike in RFC 4271 §4.2, that can exceed a hold time that nobody has
    /// configured. `None` if the hold time is zero.
    pub patience: Option<Duration>,
    /// The configured hold time, if the peer has rejected it.
    pub rejected_hold_time: Option<Duration>,
    /// The KEEPALIVE interval before jitter, or `None` if the hold time is zero.
    pub keepalive: Option<Duration>,
    /// The negotiated address families.
    pub families: BTreeSet<Family>,
    /// Whether IPv4 routes may have an IPv6 next hop (RFC 8950).
    pub extended_next_hop: bool,
    /// The parameters for encoding and decoding messages.
    pub session: Session,
}

impl Negotiated {
    /// The SendHoldTime: how long writes may stay blocked.
    pub(super) fn send_hold(&self) -> Duration {
        self.patience.unwrap_or(SEND_HOLD_WITHOUT_HOLD)
    }
}

impl Config {
    /// The local OPEN.
    pub(in crate::bgp) fn open(&self) -> Open {
        let mut capabilities: Vec<_> = self.families.iter().copied().map(Capability::Multiprotocol).collect();
        capabilities.push(Capability::RouteRefresh);
        capabilities.push(Capability::FourOctetAs(self.local_as));
        if self.offers_extended_next_hop() {
            capabilities.push(Capability::ExtendedNextHop);
        }
        Open { asn: self.local_as, hold_time: hold_seconds(self.offered_hold_time()), id: self.router_id, capabilities }
    }

    /// Raises the hold time of later OPENs after Unacceptable Hold Time. Returns whether a longer one was left.
    ///
    /// The offer is never lowered again, because each rejection would delay a session: by a minute with BIRD.
    pub(super) fn raise_hold_time(&mut self) -> bool {
        let Some(next) = fallback_hold_time(self.offered_hold_time()) else { return false };
        self.fallback_hold_time = Some(next);
        true
    }

    fn offered_hold_time(&self) -> Duration {
        self.fallback_hold_time.unwrap_or(self.first_hold_time())
    }

    pub(in crate::bgp) fn first_hold_time(&self) -> Duration {
        Duration::from_secs(self.hold_time.into())
    }

    /// Negotiates the session parameters, or returns the NOTIFICATION that rejects the peer's OPEN.
    pub(super) fn negotiate(&self, open: &Open) -> Result<Negotiated, Notification> {
        self.validate_open(open)?;
        // RFC 4271 §4.2: the smaller Hold Time applies, and zero disables the timers.
        let peer_hold_time = Duration::from_secs(open.hold_time.into());
        let hold_time = self.offered_hold_time().min(peer_hold_time);
        let hold_time = if hold_time.is_zero() { None } else { Some(hold_time) };
        let patience = hold_time.map(|hold| self.patience.unwrap_or(hold).clamp(hold, peer_hold_time));
        let is_setting_rejected = self.patience.is_none() && self.fallback_hold_time.is_some();
        let families = families_of(open).intersection(&self.families).copied().collect();
        let four_octet_as = open.capabilities.iter().any(|c| matches!(c, Capability::FourOctetAs(_)));
        // RFC 4271 §4.4: at most a third of the Hold Time.
        let keepalive = hold_time.map(|hold| (hold / KEEPALIVES_PER_HOLD_TIME).min(self.keepalive).max(MIN_KEEPALIVE));
        Ok(Negotiated {
            hold_time,
            patience,
            rejected_hold_time: is_setting_rejected.then_some(self.first_hold_time()),
            keepalive,
            families,
            extended_next_hop: self.offers_extended_next_hop()
                && open.capabilities.contains(&Capability::ExtendedNextHop),
            session: Session { four_octet_as, ibgp: self.is_ibgp() },
        })
    }

    fn validate_open(&self, open: &Open) -> Result<(), Notification> {
        // RFC 4271 §6.2: the AS number must be the configured one.
        let is_expected_as = match self.peer_as {
            Some(asn) => open.asn == asn,
            // Without a configured AS, any external one is accepted. AS_TRANS is only a placeholder (RFC 6793 §9).
            None => open.asn != self.local_as && open.asn != u32::from(AS_TRANS),
        };
        if !is_expected_as {
            return Err(Notification::plain(error::BAD_PEER_AS));
        }

        // RFC 6286 §2.2: a BGP Identifier equal to the local one is an error only for iBGP.
        if open.id.is_unspecified() || (self.is_ibgp() && open.id == self.router_id) {
            return Err(Notification::plain(error::BAD_IDENTIFIER));
        }

        // RFC 4271 §6.2: hold times of one and two seconds must be rejected.
        if matches!(open.hold_time, 1 | 2) {
            return Err(Notification::plain(error::UNACCEPTABLE_HOLD_TIME));
        }
        self.check_families(open)
    }

    /// Rejects a peer that lacks a family, if so configured. The Data field lists what is missing (RFC 5492 §5).
    fn check_families(&self, open: &Open) -> Result<(), Notification> {
        if !self.require_families {
            return Ok(());
        }
        let supported = families_of(open);
        let missing: Vec<_> = self.families.difference(&supported).copied().map(Capability::Multiprotocol).collect();
        if missing.is_empty() { Ok(()) } else { Err(Notification::unsupported_capability(&missing)) }
    }

    fn offers_extended_next_hop(&self) -> bool {
        self.extended_next_hop && self.families.contains(&Family::Ipv4Unicast)
    }
}

/// The Hold Time field of an OPEN.
pub(in crate::bgp) fn hold_seconds(hold_time: Duration) -> u16 {
    u16::try_from(hold_time.as_secs()).unwrap_or(u16::MAX)
}

/// The families that the sender supports: only IPv4 unicast if it sent no Multiprotocol capability (RFC 4760 §8).
pub(in crate::bgp) fn families_of(open: &Open) -> BTreeSet<Family> {
    if !open.capabilities.iter().any(is_multiprotocol) {
        return BTreeSet::from([Family::Ipv4Unicast]);
    }
    let supported = open.capabilities.iter().filter_map(|capability| match capability {
        Capability::Multiprotocol(family) => Some(*family),
        Capability::RouteRefresh
        | Capability::FourOctetAs(_)
        | Capability::ExtendedNextHop
        | Capability::Other { .. } => None,
    });
    supported.collect()
}

/// Whether this is a Multiprotocol capability, for a supported family or not.
fn is_multiprotocol(capability: &Capability) -> bool {
    match capability {
        Capability::Multiprotocol(_) => true,
        Capability::Other { code, .. } => *code == MULTIPROTOCOL,
        Capability::RouteRefresh | Capability::FourOctetAs(_) | Capability::ExtendedNextHop => false,
    }
}
