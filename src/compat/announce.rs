//! Binds and advertises the desired VIPs.

mod deprecated;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::Stream;
use tokio::sync::watch;

use crate::announcer::{self, ArpSettings, Backend};
use crate::base::publish;
use crate::base::time::Instant;
use crate::base::vip::{Facts, Vip};
use crate::host::net::Links;

pub use crate::announcer::{
    ApiFailure as Trouble, ArpBackend as Lans, Assignments, BgpBackend as Bgp, Binder, BoundAddresses as View,
    Directive as Order, Directives as Orders, ElasticIpApi as Cloud, ElasticIpBackend as ElasticIps,
    ElasticIpStatus as Moved, ElasticIpStatuses as Moves, ElasticIpSync as Mover, RouteInstaller as Installer, Steps,
    TableBackend as Table, plan_directives as orders, steps,
};
pub use crate::base::observed::BindFailure as Failure;

// The deprecated name of `Cloud`. Rust cannot mark a re-export as deprecated.
#[doc(hidden)]
pub use Cloud as Elastic;

#[doc(hidden)]
#[allow(deprecated, reason = "re-exports deprecated items")]
pub use self::deprecated::{Held, Keep, attributes, routes};

/// Decides when to assign or release an Elastic IP, which a provider routes to a single device.
pub mod eip {
    #[doc(hidden)]
    #[allow(deprecated, reason = "re-exports deprecated items")]
    pub use super::deprecated::due;
    pub use crate::announcer::eip::{
        Assignee as Assigned, AssignmentHistory as Keeper, AssignmentStep as Step, DesiredAssignment as Stand,
    };

    impl Stand {
        /// Whether this differs from `before` by more than a renewal.
        #[must_use]
        pub fn is_other(self, before: Option<&Self>) -> bool {
            self.differs_from(before)
        }
    }

    impl Keeper {
        /// Records that the address was assigned to this device.
        pub const fn attached(&mut self, stand: Stand) {
            self.record_assigned(stand);
        }
    }
}

impl Lans {
    /// Creates the backend with an announcer for the default interface.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub fn new(usual: &str, every: Duration, lease: Duration, links: watch::Receiver<Links>) -> io::Result<Self> {
        let (_, facts) = watch::channel(Facts::default());
        Self::open(usual, ArpSettings::new(every, lease, links), facts)
    }
}

/// A LAN or routing table to which a VIP is advertised. BGP peers are reported in their own status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audience {
    /// Its display name.
    pub whom: String,
    /// When the advertisement began.
    pub since: Instant,
}

/// The advertisement state that a backend reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// VIPs that may still attract traffic: advertised, or withdrawn without confirmation.
    pub outstanding: BTreeSet<Vip>,
    /// VIPs advertised to all reachable recipients, with the term of the advertisement.
    pub out: BTreeMap<Vip, u64>,
    /// VIPs that another host has claimed since this node last announced them.
    pub heard: BTreeSet<Vip>,
    /// Where each VIP is advertised.
    pub audience: BTreeMap<Vip, Vec<Audience>>,
    /// VIPs that this node cannot announce on the LAN although another node might, with the reason.
    pub untold: BTreeMap<Vip, String>,
    /// Problems to show in the status.
    pub remarks: BTreeMap<Vip, String>,
}

impl Told {
    fn from_status(status: crate::base::observed::BackendStatus) -> Self {
        let convert =
            |recipient: crate::base::observed::Recipient| Audience { whom: recipient.name, since: recipient.since };
        Self {
            outstanding: status.outstanding,
            out: status.advertised,
            heard: status.contested,
            audience: map_lists(status.recipients, convert),
            untold: status.lan_errors,
            remarks: status.warnings,
        }
    }

    fn into_status(self) -> crate::base::observed::BackendStatus {
        let convert =
            |audience: Audience| crate::base::observed::Recipient { name: audience.whom, since: audience.since };
        crate::base::observed::BackendStatus {
            outstanding: self.outstanding,
            advertised: self.out,
            contested: self.heard,
            recipients: map_lists(self.audience, convert),
            lan_errors: self.untold,
            warnings: self.remarks,
        }
    }
}

fn map_lists<T, U>(lists: BTreeMap<Vip, Vec<T>>, convert: impl Fn(T) -> U) -> BTreeMap<Vip, Vec<U>> {
    lists.into_iter().map(|(vip, list)| (vip, list.into_iter().map(&convert).collect())).collect()
}

/// The current state of this node's VIPs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The bound VIPs.
    pub bound: BTreeSet<Vip>,
    /// The last bind or unbind error of each VIP.
    pub failures: BTreeMap<Vip, Failure>,
    /// The advertisement state.
    pub told: Told,
}

impl State {
    fn from_current(state: crate::base::observed::AnnouncerState) -> Self {
        Self { bound: state.bound, failures: state.failures, told: Told::from_status(state.backend) }
    }
}

/// A backend that advertises VIPs.
pub trait Medium: Send + 'static {
    /// Applies orders. On return, [`Medium::told`] covers every advertisement that they may cause.
    fn tell(&mut self, orders: &Orders);
    /// The advertisement state, or `None` if the backend is disabled.
    fn told(&mut self) -> Option<Told>;
    /// Waits until the state may have changed. Returns `false` if the backend has stopped.
    fn changed(&mut self) -> impl Future<Output = bool> + Send;
}

macro_rules! impl_medium {
    ($($backend:ty),*) => {$(
        impl Medium for $backend {
            fn tell(&mut self, orders: &Orders) {
                self.apply(orders);
            }

            fn told(&mut self) -> Option<Told> {
                self.status().map(Told::from_status)
            }

            fn changed(&mut self) -> impl Future<Output = bool> + Send {
                Backend::changed(self)
            }
        }
    )*};
}

impl_medium!(Bgp, ElasticIps, Lans, Table);

impl<M: Medium> Medium for Option<M> {
    fn tell(&mut self, orders: &Orders) {
        if let Some(medium) = self {
            medium.tell(orders);
        }
    }

    fn told(&mut self) -> Option<Told> {
        self.as_mut().and_then(Medium::told)
    }

    async fn changed(&mut self) -> bool {
        match self {
            Some(medium) => medium.changed().await,
            None => std::future::pending().await,
        }
    }
}

/// Combines two backends.
impl<A: Medium, B: Medium> Medium for (A, B) {
    fn tell(&mut self, orders: &Orders) {
        self.0.tell(orders);
        self.1.tell(orders);
    }

    fn told(&mut self) -> Option<Told> {
        let first = self.0.told().map(Told::into_status);
        let second = self.1.told().map(Told::into_status);
        crate::base::observed::BackendStatus::combine(first, second).map(Told::from_status)
    }

    async fn changed(&mut self) -> bool {
        tokio::select! {
            is_running = self.0.changed() => is_running,
            is_running = self.1.changed() => is_running,
        }
    }
}

/// Presents a [`Medium`] as a backend.
#[derive(Debug)]
struct MediumBackend<M>(M);

impl<M: Medium> Backend for MediumBackend<M> {
    fn apply(&mut self, orders: &Orders) {
        self.0.tell(orders);
    }

    fn status(&mut self) -> Option<crate::base::observed::BackendStatus> {
        self.0.told().map(Told::into_status)
    }

    fn changed(&mut self) -> impl Future<Output = bool> + Send {
        self.0.changed()
    }
}

/// The task that reconciles VIPs with [`Facts`] and publishes their [`State`].
#[derive(Debug)]
pub struct Announcer<B, M, R> {
    inner: announcer::Announcer<B, MediumBackend<M>, R>,
    current: watch::Receiver<crate::base::observed::AnnouncerState>,
    converted: watch::Sender<State>,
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
        let (inner, current) = announcer::Announcer::new(binder, leftover, gives_way, facts, backend, removals);
        let (converted, state) = watch::channel(State::from_current(publish::get(&current)));
        (Self { inner, current, converted }, state)
    }

    /// Runs until the facts' sender is gone.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(self) -> io::Result<()> {
        let Self { inner, mut current, converted } = self;
        // Ends with the announcer, after its last state is passed on.
        let forward = async {
            while current.changed().await.is_ok() {
                publish::set(&converted, State::from_current(publish::get(&current)));
            }
        };
        let (result, ()) = tokio::join!(inner.run(), forward);
        result
    }
}
