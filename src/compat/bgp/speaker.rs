//! The speaker and its handle.
//!
//! Preserves these parts of the released `vipcast::bgp` by wrapping those of `protocols::bgp`.
//!
//! The released API passes routes and peer status on `watch` channels, so both are copied. It also promises that a
//! route is listed as outstanding before a peer can advertise it, which `StatusMirror` maintains across the copy.

mod mirror;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use secrecy::SecretString;
use tokio::sync::watch;

use self::mirror::StatusMirror;
use super::{Changes, Error, HostAddresses, PeerKey, PeerStatus, RouteSet, SpeakerConfig};
use crate::base::publish;
use crate::base::time::Instant;
use crate::compat::channel;
use crate::compat::convert::Released as _;
use crate::protocols::bgp;

/// A configured BGP speaker, ready to run.
#[derive(Debug)]
pub struct Speaker {
    inner: bgp::Speaker,
    /// Passes the caller's routes to `inner`.
    routes: publish::Sender<bgp::RouteSet>,
    mirror: StatusMirror,
}

/// A handle to a running speaker. The speaker stops when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct SpeakerHandle {
    inner: bgp::SpeakerHandle,
    mirror: StatusMirror,
}

impl Speaker {
    /// Validates the timers, source addresses and TCP-MD5 keys, and starts the watchdog thread. Also binds the listener
    /// and starts the BFD thread if any peer needs them.
    ///
    /// # Errors
    /// Returns the first validation or setup error.
    pub fn new(config: SpeakerConfig) -> Result<(Self, SpeakerHandle), Error> {
        let (speaker, handle) = bgp::Speaker::new(config.to_internal())?;
        let routes = publish::Sender::default();
        let mirror = StatusMirror::new(routes.subscribe(), handle.status());
        mirror.refresh();
        Ok((Self { inner: speaker, routes, mirror: mirror.clone() }, SpeakerHandle { inner: handle, mirror }))
    }

    /// Runs all peers and advertises `routes` until stopped. If the sender of `routes` is dropped, the routes are no
    /// longer maintained and are withdrawn. Next hops track the host's `addresses` without session resets.
    ///
    /// # Errors
    /// Fails, before connecting to any peer, if a timer cannot be created or a socket cannot be registered.
    pub async fn run(
        self,
        mut routes: watch::Receiver<RouteSet>,
        addresses: watch::Receiver<HostAddresses>,
    ) -> Result<(), Error> {
        let Self { inner, routes: sink, mirror } = self;
        mirror.pass_routes(&mut routes, &sink);
        let speaker = inner.run(sink.subscribe(), channel::import(addresses, Clone::clone));
        // Only the speaker completes. The mirror runs for as long as it does.
        let result = tokio::select! {
            result = speaker => result,
            () = mirror.follow_routes(routes, sink) => Ok(()),
            () = mirror.follow_status() => Ok(()),
        };
        mirror.refresh();
        result
    }
}

impl SpeakerHandle {
    /// Subscribes to the status of all peers, including removed ones that are still shutting down. Do not hold a borrow
    /// while publishing routes: the status is written while the routes are borrowed, so this could deadlock.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<BTreeMap<PeerKey, PeerStatus>> {
        self.mirror.subscribe()
    }

    /// Subscribes to the active configuration.
    #[must_use]
    pub fn config(&self) -> watch::Receiver<SpeakerConfig> {
        channel::export(self.inner.config(), SpeakerConfig::from_internal)
    }

    /// The longest graceful shutdown period of any peer, which adds to the shutdown time.
    #[must_use]
    pub fn graceful_shutdown(&self) -> Duration {
        self.inner.graceful_shutdown()
    }

    /// The listen addresses. Empty if no peer accepts incoming connections.
    #[must_use]
    pub fn listens_at(&self) -> Vec<SocketAddr> {
        self.inner.listen_addresses()
    }

    /// Changes a peer's password (1 to 80 bytes). A connection attempt is restarted with it. An existing session
    /// continues until a TCP probe shows that the peer accepts the new password, and is then reset (Cease 6/6). Has no
    /// effect on a peer without a password.
    pub fn change_password(&self, peer: &PeerKey, password: SecretString) {
        self.inner.change_password(peer, password);
    }

    /// Copies the passwords set by [`SpeakerHandle::change_password`] into `config`, so that applying it keeps them.
    #[must_use]
    pub fn with_passwords_of_now(&self, config: SpeakerConfig) -> SpeakerConfig {
        SpeakerConfig::from_internal(&self.inner.with_current_passwords(config.to_internal()))
    }

    /// Applies `config` to the running speaker and returns the changes, which complete asynchronously. Peers are
    /// matched by key. Unchanged peers keep their BGP and BFD sessions. Removed peers receive withdrawals and Cease
    /// 6/3, after any graceful shutdown period. Changing the local AS, router ID, hold time or keepalive interval
    /// resets all sessions.
    ///
    /// # Errors
    /// Fails if the configuration cannot be applied, in which case nothing changes.
    pub async fn set_peers(&self, config: SpeakerConfig) -> Result<Changes, Error> {
        let changes = self.inner.set_peers(config.to_internal()).await?;
        self.mirror.refresh();
        Ok(changes)
    }

    /// Sets whether routes carry GRACEFUL_SHUTDOWN (RFC 8326) for peers that have it enabled. The sessions stay up.
    pub fn mark_about_to_go(&self, marked: bool) {
        self.inner.set_draining(marked);
    }

    /// Shuts down all sessions: delivers withdrawals, sends Cease 6/2 with `text` (RFC 9003) and closes. Connections
    /// still open at `deadline` are dropped, and [`Speaker::run`] returns. A peer's
    /// [`graceful_shutdown`](super::PeerSettings::graceful_shutdown) period runs first and extends its deadline.
    pub fn stop(&self, text: impl Into<String>, deadline: Instant) {
        self.inner.stop(text, deadline);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::base::clock::now;
    use crate::base::peer::BGP_PORT;
    use crate::base::time::Until;
    use crate::compat::announce::{Bgp, Medium, Order, Orders, Told};
    use crate::compat::bgp::{Connect, LocalEnd, PeerHost, PeerSettings};
    use crate::compat::vip::{Announcement, Vip};

    const TIMEOUT: Duration = Duration::from_secs(20);
    const ROUTER_AS: u32 = 1;
    const NODE_AS: u32 = 2;
    const TERM: u64 = 7;

    fn vip() -> Vip {
        Vip::new([192, 0, 2, 1].into())
    }

    fn peer(port: u16, asn: u32) -> PeerSettings {
        PeerSettings::new(PeerHost::Address(Ipv4Addr::LOCALHOST.into()), port, Some(asn))
    }

    fn speaker(local_as: u32, peer: PeerSettings) -> (Speaker, SpeakerHandle) {
        let config = SpeakerConfig {
            local_as,
            router_id: Ipv4Addr::new(10, 0, 0, local_as.try_into().unwrap()),
            hold_time: Duration::from_secs(90),
            keepalive: Duration::from_secs(30),
            listen_port: 0,
            peers: vec![peer],
        };
        Speaker::new(config).unwrap()
    }

    async fn wait_for(backend: &mut Bgp, is_reached: impl Fn(&Told) -> bool) {
        while !is_reached(&backend.told().unwrap()) {
            assert!(tokio::time::timeout(TIMEOUT, backend.changed()).await.unwrap());
        }
    }

    #[tokio::test]
    async fn the_released_backend_advertises_and_withdraws_through_the_released_speaker() {
        let (_, addresses) = watch::channel(HostAddresses::new());
        let source = LocalEnd::Address(Ipv4Addr::LOCALHOST.into());
        let (router, router_handle) =
            speaker(ROUTER_AS, PeerSettings { connect: Connect::Passive, source, ..peer(BGP_PORT, NODE_AS) });
        tokio::spawn(router.run(watch::channel(RouteSet::new()).1, addresses.clone()));

        let (node, handle) = speaker(NODE_AS, peer(router_handle.listens_at()[0].port(), ROUTER_AS));
        let (mut backend, routes) = Bgp::new(handle.status());
        let running = tokio::spawn(node.run(routes, addresses));

        let announcement = Announcement { term: Some(TERM), ..Announcement::new(Until::Forever) };
        backend.tell(&Orders::from([(vip(), Order::Announce(announcement))]));
        wait_for(&mut backend, |told| told.out.get(&vip()) == Some(&TERM)).await;
        backend.tell(&Orders::new());
        assert_eq!(backend.told().unwrap().outstanding, [vip()].into());
        wait_for(&mut backend, |told| told.outstanding.is_empty()).await;

        handle.stop("", now() + TIMEOUT);
        running.await.unwrap().unwrap();
        assert!(handle.status().borrow().values().all(|peer| !peer.established()));
    }
}
