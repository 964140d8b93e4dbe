//! Validates the speaker's configuration, and derives each peer's socket and state machine parameters from it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::error::Error;
use super::settings::{Hops, LocalEnd, PeerSettings, SpeakerConfig};
use super::socket::Target;
use super::{fsm, gtsm};
use vipcast_base::vip::PeerHost;

/// Default TTLs: an eBGP peer is one hop away (RFC 4271 §5.1.3), while an iBGP peer may be at any distance.
const TTL_EBGP: u8 = 1;
pub(super) const TTL_IBGP: u8 = 64;
/// The multihop TTL, as in kube-vip.
pub(super) const TTL_MULTIHOP: u8 = 50;

/// An unnumbered peer's address until discovery, with the right family and scope for validation.
const LINK_LOCAL_PLACEHOLDER: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0);

impl SpeakerConfig {
    /// Fills in derived settings and validates the configuration locally.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        // RFC 4271 §4.2: the Hold Time is two octets, and either zero or at least three seconds.
        let seconds = self.hold_time.as_secs();
        if matches!(seconds, 1 | 2) || seconds > u16::MAX.into() || self.hold_time.subsec_nanos() != 0 {
            return Err(Error::HoldTime(seconds));
        }

        for peer in &mut self.peers {
            // An unnumbered peer's interface is also the source interface.
            if let PeerHost::Interface(name) = &peer.host {
                peer.source = LocalEnd::Interface(name.clone());
            }
        }

        let mut keys = BTreeSet::new();
        for peer in &self.peers {
            self.check_peer(peer)?;
            self.check_bfd(peer)?;
            let is_new = keys.insert(peer.key());
            if !is_new {
                return Err(Error::Duplicate(peer.key()));
            }
        }
        Ok(())
    }

    /// BFD identifies a peer by its address alone (RFC 5881 §3), so only the first peer at an address may use it.
    pub(super) fn check_bfd(&self, peer: &PeerSettings) -> Result<(), Error> {
        if peer.bfd.is_some()
            && let Some(first) = self.peers.iter().find(|other| other.bfd.is_some() && other.host == peer.host)
            && first.key() != peer.key()
        {
            return Err(Error::SameHostBfd(first.key(), peer.key()));
        }
        Ok(())
    }

    /// Fails if the source address is a VIP, or if the kernel rejects the peer's TCP-MD5 key.
    fn check_peer(&self, peer: &PeerSettings) -> Result<(), Error> {
        if let LocalEnd::Address(address) = peer.source
            && peer.avoid_source.contains(&address)
        {
            return Err(Error::SourceIsVip(peer.key(), address));
        }
        self.target(peer).probe()
    }

    /// Where and how to connect to `peer`.
    pub(super) fn target(&self, peer: &PeerSettings) -> Target {
        let address = match peer.host {
            PeerHost::Address(address) => address,
            PeerHost::Interface(_) => IpAddr::V6(LINK_LOCAL_PLACEHOLDER),
        };

        let ttl = match peer.hops {
            Hops::Default if peer.asn == Some(self.local_as) => TTL_IBGP,
            Hops::Default => TTL_EBGP,
            Hops::Multihop => TTL_MULTIHOP,
            Hops::Security(_) => gtsm::MAX_TTL,
        };

        let address = SocketAddr::new(address, peer.port);
        let lowest_ttl = match peer.hops {
            Hops::Security(hops) => Some(gtsm::lowest_ttl(hops)),
            Hops::Default | Hops::Multihop => None,
        };
        Target {
            peer: address,
            password: peer.password.clone(),
            ttl,
            lowest_ttl,
            source: peer.source.clone(),
            vrf: peer.vrf.clone(),
        }
    }

    /// The state machine's parameters for `peer`. The settings must have been checked, so that the hold time fits.
    pub(super) fn fsm_config(&self, peer: &PeerSettings, seed: u64) -> fsm::Config {
        fsm::Config {
            local_as: self.local_as,
            router_id: self.router_id,
            peer_as: peer.asn,
            hold_time: fsm::hold_seconds(self.hold_time),
            keepalive: self.keepalive,
            patience: self.patience,
            fallback_hold_time: None,
            families: peer.families.clone(),
            require_families: peer.require_families,
            extended_next_hop: peer.extended_next_hop,
            seed,
        }
    }
}
