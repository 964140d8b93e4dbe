//! Derives the listen addresses and their TCP-MD5 keys from the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use secrecy::SecretString;

use crate::base::vip::PeerHost;
use crate::host::net::IpVersion;
use crate::protocols::bgp::error::Error;
use crate::protocols::bgp::settings::{Connect, LocalEnd, PeerSettings, SpeakerConfig};
use crate::protocols::bgp::socket::check_password_length;

/// The listen addresses and the peers that each serves.
pub(super) type Bindings<'a> = BTreeMap<SocketAddr, Vec<&'a PeerSettings>>;

impl PeerSettings {
    /// Whether incoming connections from this peer are accepted.
    pub(in crate::protocols::bgp) const fn accepts_incoming(&self) -> bool {
        match self.connect {
            Connect::Active => false,
            Connect::Passive | Connect::Both => true,
        }
    }
}

/// Validates the peers that accept incoming connections, and assigns each to all listen addresses of its IP version.
pub(super) fn bindings(config: &SpeakerConfig) -> Result<Bindings<'_>, Error> {
    let peers: Vec<_> = config.peers.iter().filter(|peer| peer.accepts_incoming()).collect();
    for (index, peer) in peers.iter().enumerate() {
        // An incoming connection is matched to its peer by address, because its source port is arbitrary.
        let duplicate = peers.iter().take(index).find(|other| other.host == peer.host);
        if let Some(duplicate) = duplicate {
            return Err(Error::SameHost(duplicate.key(), peer.key()));
        }
        // Validate before modifying any socket.
        validated_key(peer)?;
    }

    let mut bindings = Bindings::new();
    for version in IpVersion::ALL {
        let version_peers: Vec<_> = peers.iter().copied().filter(|peer| ip_version(peer) == version).collect();
        for address in listen_ips(&version_peers, version) {
            bindings.insert(SocketAddr::new(address, config.listen_port), version_peers.clone());
        }
    }
    Ok(bindings)
}

/// The IP version over which the peer connects. Unnumbered peers use IPv6.
const fn ip_version(peer: &PeerSettings) -> IpVersion {
    match peer.host {
        PeerHost::Address(address) => IpVersion::of(address),
        PeerHost::Interface(_) => IpVersion::V6,
    }
}

/// The listen addresses for these peers: their source addresses if all have one, otherwise the wildcard address.
fn listen_ips(peers: &[&PeerSettings], version: IpVersion) -> BTreeSet<IpAddr> {
    let wildcard = version.unspecified();
    let mut sources = BTreeSet::new();
    for peer in peers {
        match peer.source {
            LocalEnd::Address(address) => sources.insert(address),
            LocalEnd::Any | LocalEnd::Interface(_) => return BTreeSet::from([wildcard]),
        };
    }
    sources
}

/// The address and TCP-MD5 key of a peer that has a password. Fails if the listener cannot install that key.
pub(super) fn validated_key(peer: &PeerSettings) -> Result<Option<(IpAddr, &SecretString)>, Error> {
    let Some(password) = &peer.password else { return Ok(None) };
    let key = peer.key();
    // A key is installed for an address, which is not known in advance for an unnumbered peer.
    let PeerHost::Address(address) = peer.host else { return Err(Error::AwaitedUnnumbered(key)) };
    check_password_length(key, password)?;
    Ok(Some((address, password)))
}

/// The peer addresses that have a TCP-MD5 key on the listener.
pub(super) fn md5_addresses(config: &SpeakerConfig) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for peer in &config.peers {
        let has_key = peer.accepts_incoming() && peer.password.is_some();
        if has_key && let PeerHost::Address(address) = peer.host {
            addresses.insert(address);
        }
    }
    addresses
}

/// Whether two listen addresses conflict. Port 0 never does, as each bind allocates a new port.
pub(super) fn addresses_overlap(first: &SocketAddr, second: &SocketAddr) -> bool {
    let is_same_port = first.port() == second.port() && first.port() != 0 && first.is_ipv4() == second.is_ipv4();
    is_same_port && (first.ip().is_unspecified() || second.ip().is_unspecified())
}
