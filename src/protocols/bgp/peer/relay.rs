//! Lets two processes on one node use one session, because a router accepts only one per address.
//!
//! ```text
//! guest: RouteSet ─► Guest ── updates ─► Host ─► Merger ─► Peer ─► router      host: the control-plane process
//!        PeerStatus ◄──┘ ◄─── reports ────┘ ◄──────┘
//! ```
//!
//! The host listens on one abstract Unix socket per router. Such a socket belongs to the network namespace, as the
//! session does, so the two pods need no common volume. It has no permissions, so each side checks the other's user.

mod guest;
mod host;
mod merge;
mod messages;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ring::digest::{SHA256, digest};
use rustix::process::geteuid;
use secrecy::ExposeSecret as _;
use tokio::net::UnixStream;
use tokio::time::timeout;

pub(in crate::bgp) use self::guest::Guest;
pub(in crate::bgp) use self::host::Host;
pub(super) use self::merge::Merger;
use self::messages::{Offer, Reader, Writer};
use crate::bgp::connected_speaker;
use crate::bgp::settings::{Connect, Passwords, PeerKey, PeerSettings, SpeakerConfig};

/// How long either side waits for a message. A frozen guest's routes last as long as with the default hold time.
const SILENCE_LIMIT: Duration = vipcast_base::peer::DEFAULT_HOLD_TIME;
/// How long a guest waits for the host's first message.
const OFFER_TIMEOUT: Duration = Duration::from_secs(2);

/// A speaker's part in sharing the sessions of the flags.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Relay {
    #[default]
    Off,
    /// It also advertises a guest's routes.
    Host,
    /// It never connects to these peers, and passes their routes to a host.
    Guest(BTreeSet<PeerKey>),
}

impl Relay {
    pub(in crate::bgp) fn is_guest_at(&self, peer: &PeerSettings) -> bool {
        matches!(self, Self::Guest(peers) if !peer.is_declared() && peers.contains(&peer.key()))
    }

    /// Keeps a guest from taking the port on which the host listens.
    pub(in crate::bgp) fn restrict(&self, config: &mut SpeakerConfig) {
        for peer in config.peers.iter_mut().filter(|peer| self.is_guest_at(peer)) {
            peer.connect = Connect::Active;
        }
    }
}

/// Finds out what other processes on this node do with a session that this one is configured for.
#[derive(Clone, Copy, Debug)]
pub struct SessionProbe<'a> {
    pub peer: &'a PeerSettings,
    pub config: &'a SpeakerConfig,
}

impl SessionProbe<'_> {
    /// Whether the host for this router has this very session. `None` if no host answers.
    pub async fn is_hosted(self) -> Option<bool> {
        let (offer, ..) = connect(&self.peer.key()).await.ok()?;
        Some(offer.source.is_none_or(|source| self.is_from(source)))
    }

    /// Whether the session would have this local address. If that is unknown, it might.
    pub fn is_from(self, address: IpAddr) -> bool {
        source_address(self.peer, self.config).is_none_or(|own| own == address.to_canonical())
    }

    /// Whether another process has the session, and is no routing daemon. It may be kube-vip.
    pub fn has_other_announcer(self) -> bool {
        matches!(connected_speaker(self.peer, self.config), Ok(Some(other)) if !other.is_routing_daemon)
    }
}

/// The address from which a session with `peer` would connect. `None` without a route, and for an unnumbered peer.
fn source_address(peer: &PeerSettings, config: &SpeakerConfig) -> Option<IpAddr> {
    peer.host.address()?;
    let (local, _) = config.target(peer).ends(&|address| peer.avoid_source.contains(&address)).ok()?;
    Some(local.ip())
}

/// The number is the version of [`messages`].
fn socket_name(peer: &PeerKey) -> String {
    format!("\0vipcast/relay/1/{peer}")
}

async fn connect(peer: &PeerKey) -> io::Result<(Offer, Reader, Writer)> {
    let stream = UnixStream::connect(socket_name(peer)).await?;
    let (mut reader, writer) = open(stream)?;
    let offer = timeout(OFFER_TIMEOUT, reader.next()).await??;
    Ok((offer, reader, writer))
}

/// Accepts the other side if it runs as root or as this process's user.
fn open(stream: UnixStream) -> io::Result<(Reader, Writer)> {
    let user = stream.peer_cred()?.uid();
    if user != 0 && user != geteuid().as_raw() {
        return Err(io::Error::other(format!("the other process runs as user {user}")));
    }
    Ok(messages::split(stream))
}

/// Shows that a process knows the session's current password. Other pods in the host's network run as root too.
fn password_digest(peer: &PeerSettings, passwords: &Passwords) -> Option<Vec<u8>> {
    let configured = peer.password.as_ref()?;
    let password = passwords.get(&peer.key()).unwrap_or(configured);
    let text = format!("vipcast relay {}", password.expose_secret());
    Some(digest(&SHA256, text.as_bytes()).as_ref().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bgp::PeerHost;

    pub(super) fn peer(port: u16) -> PeerSettings {
        PeerSettings::new(PeerHost::Address([127, 0, 0, 1].into()), port, Some(65000))
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn only_a_process_of_root_or_of_the_same_user_is_accepted() {
        for (user, expected) in [(0, None), (1000, Some("the other process runs as user 1000"))] {
            // A socket has the credentials of the thread that has created it.
            let thread = std::thread::spawn(move || {
                rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(user)).unwrap();
                std::os::unix::net::UnixStream::pair().unwrap()
            });
            let (stream, _other) = thread.join().unwrap();
            stream.set_nonblocking(true).unwrap();
            let error = open(UnixStream::from_std(stream).unwrap()).err();
            assert_eq!(error.map(|error| error.to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn the_digest_hides_the_password_and_follows_its_rotation() {
        let with = |password: &str| PeerSettings { password: Some(password.into()), ..peer(179) };
        let rotated = Passwords::from([(peer(179).key(), "new".into())]);
        let of_new = digest(&SHA256, b"vipcast relay new").as_ref().to_vec();
        assert_eq!(password_digest(&with("new"), &Passwords::new()), Some(of_new.clone()));
        assert_eq!(password_digest(&with("old"), &rotated), Some(of_new));
        assert_eq!(password_digest(&peer(179), &rotated), None);
    }

    #[test]
    fn a_guest_listens_only_for_the_peers_that_it_does_not_share() {
        let mut config = SpeakerConfig {
            local_as: 65001,
            router_id: [10, 0, 0, 1].into(),
            hold_time: Duration::ZERO,
            keepalive: Duration::ZERO,
            patience: None,
            listen_port: 179,
            peers: [1, 2].map(|port| PeerSettings { connect: Connect::Passive, ..peer(port) }).into(),
        };
        Relay::Guest([peer(1).key()].into()).restrict(&mut config);
        assert_eq!([0, 1].map(|index| config.peers[index].connect), [Connect::Active, Connect::Passive]);
    }
}
