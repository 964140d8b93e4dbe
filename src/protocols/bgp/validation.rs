//! Validates the speaker's configuration, and derives each peer's socket and state machine parameters from it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::error::Error;
use super::settings::{Hops, LocalEnd, PeerSettings, SpeakerConfig};
use super::socket::Target;
use super::{fsm, gtsm};
use crate::base::vip::PeerHost;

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
            peer.check(self)?;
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
}

impl PeerSettings {
    /// Fails if the source address is a VIP, or if the kernel rejects the peer's TCP-MD5 key.
    fn check(&self, config: &SpeakerConfig) -> Result<(), Error> {
        if let LocalEnd::Address(address) = self.source
            && self.avoid_source.contains(&address)
        {
            return Err(Error::SourceIsVip(self.key(), address));
        }
        self.target(config).probe()
    }

    /// Where and how to connect to this peer.
    pub(super) fn target(&self, config: &SpeakerConfig) -> Target {
        let address = match self.host {
            PeerHost::Address(address) => address,
            PeerHost::Interface(_) => IpAddr::V6(LINK_LOCAL_PLACEHOLDER),
        };

        let ttl = match self.hops {
            Hops::Default if self.asn == Some(config.local_as) => TTL_IBGP,
            Hops::Default => TTL_EBGP,
            Hops::Multihop => TTL_MULTIHOP,
            Hops::Security(_) => gtsm::MAX_TTL,
        };

        let peer = SocketAddr::new(address, self.port);
        let lowest_ttl = match self.hops {
            Hops::Security(hops) => Some(gtsm::lowest_ttl(hops)),
            Hops::Default | Hops::Multihop => None,
        };
        Target {
            peer,
            password: self.password.clone(),
            ttl,
            lowest_ttl,
            source: self.source.clone(),
            vrf: self.vrf.clone(),
        }
    }

    /// The state machine's parameters for this peer. `config` must have been checked, so that its hold time fits.
    pub(super) fn fsm_config(&self, config: &SpeakerConfig, seed: u64) -> fsm::Config {
        fsm::Config {
            local_as: config.local_as,
            router_id: config.router_id,
            peer_as: self.asn,
            hold_time: u16::try_from(config.hold_time.as_secs()).unwrap_or(u16::MAX),
            keepalive: config.keepalive,
            families: self.families.clone(),
            require_families: self.require_families,
            extended_next_hop: self.extended_next_hop,
            seed,
        }
    }
}
