//! The Graceful Restart capability (RFC 4724 §3).

use std::time::Duration;

use super::{Capability, Family, Open};

const CODE: u8 = 64;
/// The Restart Time has the 12 bits below the Restart Flags.
const MAX_RESTART_TIME: u16 = 0x0fff;
/// The Restart State bit (R).
const RESTARTED: u16 = 0x8000;
/// The Forwarding State bit (F) of an address family.
const FORWARDING_PRESERVED: u8 = 0x80;

/// Whether the sender of an OPEN has restarted since its last session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartState {
    /// The peer must not wait for the sender's End-of-RIB before it advertises routes.
    Restarted,
    /// Only the session was lost.
    Running,
}

impl Open {
    /// Adds the capability, with the forwarding state preserved for every family in this OPEN.
    pub fn offer_graceful_restart(&mut self, restart_time: Duration, state: RestartState) {
        let seconds = u16::try_from(restart_time.as_secs()).unwrap_or(u16::MAX).min(MAX_RESTART_TIME);
        let flags = if state == RestartState::Restarted { RESTARTED } else { 0 };
        let mut value = (flags | seconds).to_be_bytes().to_vec();
        for capability in &self.capabilities {
            if let Capability::Multiprotocol(family) = capability {
                let (afi, safi) = Family::afi_safi(*family);
                value.extend(afi.to_be_bytes());
                value.extend([safi, FORWARDING_PRESERVED]);
            }
        }
        self.capabilities.push(Capability::Other { code: CODE, value });
    }

    /// Whether the sender retains the routes of a restarting peer. It need not list any family for that.
    pub fn supports_graceful_restart(&self) -> bool {
        self.capabilities.iter().any(|capability| matches!(capability, Capability::Other { code: CODE, .. }))
    }

    /// The Restart State bit. A sender without the capability counts as running.
    pub fn restart_state(&self) -> RestartState {
        for capability in &self.capabilities {
            if let Capability::Other { code: CODE, value } = capability
                && let Some(flags) = value.first_chunk()
                && u16::from_be_bytes(*flags) & RESTARTED != 0
            {
                return RestartState::Restarted;
            }
        }
        RestartState::Running
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_capability_lists_the_families_of_the_open_as_preserved() {
        let offer = |families: &[Family], seconds, state| {
            let capabilities = families.iter().copied().map(Capability::Multiprotocol).collect();
            let mut open = Open { asn: 65000, hold_time: 9, id: [10, 0, 0, 1].into(), capabilities };
            assert!(!open.supports_graceful_restart());
            open.offer_graceful_restart(Duration::from_secs(seconds), state);
            assert!(open.supports_graceful_restart());
            assert_eq!(open.restart_state(), state);
            super::super::capability::encode(open.capabilities.last().unwrap())
        };
        let both = [Family::Ipv4Unicast, Family::Ipv6Unicast];
        assert_eq!(offer(&both, 120, RestartState::Restarted), [64, 10, 0x80, 120, 0, 1, 1, 0x80, 0, 2, 1, 0x80]);
        // An excessive time must not spill into the flags.
        assert_eq!(offer(&both[1..], 70_000, RestartState::Running), [64, 6, 0x0f, 0xff, 0, 2, 1, 0x80]);
    }
}
