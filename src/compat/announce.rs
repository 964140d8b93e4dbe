//! Binds and advertises the desired VIPs.
//!
//! Preserves the released `vipcast::announce`. [`Announcer`] wraps the daemon's `announcer::Announcer`, and converts
//! its channels and its backend.
//!
//! The released names cannot change. A *medium* is an advertisement backend, an *order* is its instruction for one VIP,
//! and `Told` is the status that it reports.

mod backends;
mod cloud;
mod deprecated;
pub mod eip;
mod medium;
mod orders;
mod state;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use futures::Stream;
use tokio::sync::watch;

use self::medium::MediumBackend;
use super::channel;
use super::convert::Released;
use super::vip::{Facts, Vip};
use crate::announcer;

pub use self::backends::{ElasticIps, Installer, Lans, Mover, Table};
pub use self::cloud::{Assignments, Cloud, Trouble};
pub use self::medium::Medium;
pub use self::orders::{Order, Orders, View, orders, steps};
pub use self::state::{Audience, Failure, State, Told};
pub use super::bgp::backend::Bgp;
pub use crate::announcer::{Binder, ElasticIpStatus as Moved, ElasticIpStatuses as Moves, Steps};

// The deprecated name of `Cloud`. Rust cannot mark a re-export as deprecated.
#[doc(hidden)]
pub use Cloud as Elastic;

#[doc(hidden)]
#[allow(deprecated, reason = "re-exports deprecated items")]
pub use self::deprecated::{Held, Keep, attributes, routes};

/// The task that reconciles VIPs with [`Facts`] and publishes their [`State`].
#[derive(Debug)]
pub struct Announcer<B, M, R> {
    inner: announcer::Announcer<B, MediumBackend<M>, R>,
}

impl<B: Binder, M: Medium, R: Stream<Item = Option<IpAddr>> + Unpin> Announcer<B, M, R> {
    /// Creates the announcer. `leftover` holds the VIPs that a previous run left bound. With `gives_way`, a VIP that
    /// the cluster has never owned is not bound while another host answers for it.
    pub fn new(
        binder: B,
        (leftover, gives_way): (BTreeSet<Vip>, bool),
        facts: watch::Receiver<Facts>,
        medium: M,
        removals: R,
    ) -> (Self, watch::Receiver<State>) {
        let backend = MediumBackend(medium);
        let facts = channel::import(facts, Facts::to_internal);
        let (inner, state) = announcer::Announcer::new(binder, leftover, gives_way, facts, backend, removals);
        (Self { inner }, channel::export(state, State::from_internal))
    }

    /// Runs until the facts' sender is gone.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(self) -> io::Result<()> {
        self.inner.run().await
    }
}
