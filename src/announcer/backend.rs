//! The interface of advertisement backends. The announcer calls them directly, so it always knows which VIPs may still
//! attract traffic.
//!
//! Most VIPs *follow the flags*: every backend that the configuration enables advertises them. MetalLB's advertisements
//! instead choose a mechanism for each Service, so [`Directives`] has separate maps for those.

use std::future::Future;
use std::sync::Arc;

use vipcast_base::keyed::Map;
use vipcast_base::observed::{Agreement, BackendStatus, CombinedStatus};
use vipcast_base::vip::{Announcement, Claim, Deadlines, Vip};

/// The instruction for one VIP. A VIP without a directive is withdrawn completely.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Directive {
    /// Advertise the VIP.
    Announce(Arc<Announcement>),
    /// Withdraw this process's advertisement. One from a previous run may stay, because no other owner is known.
    KeepLeftover,
    /// Do not advertise the VIP, and leave persistent state unchanged: the VIP is about to be bound, is bound only for
    /// bootstrap, or belongs to another process.
    HandsOff,
}

/// The instructions for all VIPs. A backend keeps a copy, which is cheap, and acts on the differences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directives {
    /// For the backends that the flags enable.
    pub vips: Map<Vip, Directive>,
    /// The announcements of the VIPs that use ARP and NDP alone.
    pub(crate) lan: Map<Vip, Directive>,
    /// The claims that yield BGP routes alone. They do not depend on the other directives for their address.
    pub(crate) routed: Map<Vip, Arc<[Claim]>>,
    /// When the announcements expire. A renewal changes nothing else.
    pub deadlines: Deadlines,
}

impl Directives {
    /// Sets or removes the directive of a VIP, for the backends that it is meant for.
    pub(super) fn put(&mut self, vip: Vip, directive: Option<Directive>) {
        let is_lan_only = matches!(&directive, Some(Directive::Announce(announcement)) if announcement.via.is_lan());
        if is_lan_only {
            self.lan.put(vip, directive);
            self.vips.put(vip, None);
        } else {
            self.vips.put(vip, directive);
            self.lan.put(vip, None);
        }
    }

    /// How the VIP is to be advertised, if it is.
    pub fn announcement(&self, vip: &Vip) -> Option<&Announcement> {
        match self.vips.get(vip)? {
            Directive::Announce(announcement) => Some(announcement),
            Directive::KeepLeftover | Directive::HandsOff => None,
        }
    }
}

/// A backend that advertises VIPs.
pub trait Backend: Send + 'static {
    /// Applies directives. On return, [`Backend::status`] covers every advertisement that they may cause.
    fn apply(&mut self, directives: &Directives);
    /// The advertisement state, or `None` if the backend is disabled.
    fn status(&mut self) -> Option<BackendStatus>;
    /// Waits until the state may have changed. Returns `false` if the backend has stopped.
    fn changed(&mut self) -> impl Future<Output = bool> + Send;
}

impl<M: Backend> Backend for Option<M> {
    fn apply(&mut self, directives: &Directives) {
        if let Some(backend) = self {
            backend.apply(directives);
        }
    }

    fn status(&mut self) -> Option<BackendStatus> {
        self.as_mut().and_then(Backend::status)
    }

    async fn changed(&mut self) -> bool {
        match self {
            Some(backend) => backend.changed().await,
            None => std::future::pending().await,
        }
    }
}

/// Two backends that act as one.
#[derive(Debug)]
pub(super) struct Pair<A, B> {
    first: A,
    second: B,
    status: CombinedStatus,
}

impl<A, B> Pair<A, B> {
    /// Both backends handle every VIP.
    pub(super) fn new(first: A, second: B) -> Self {
        Self { first, second, status: CombinedStatus::new(Agreement::All) }
    }

    /// Each VIP is handled by one of the backends.
    pub(super) fn disjoint(first: A, second: B) -> Self {
        Self { first, second, status: CombinedStatus::new(Agreement::Any) }
    }
}

impl<A: Backend, B: Backend> Backend for Pair<A, B> {
    fn apply(&mut self, directives: &Directives) {
        self.first.apply(directives);
        self.second.apply(directives);
    }

    fn status(&mut self) -> Option<BackendStatus> {
        self.status.update(self.first.status().into_iter().chain(self.second.status()))
    }

    async fn changed(&mut self) -> bool {
        tokio::select! {
            is_running = self.first.changed() => is_running,
            is_running = self.second.changed() => is_running,
        }
    }
}
