//! Adds a guest's routes to those of a host's session, and separates their delivery again.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use crate::bgp::adj_out::{Advertised, Path, Unsendable};
use crate::bgp::{PeerStatus, RouteSet};
use vipcast_base::keyed::{Map, Set};
use vipcast_base::time::Until;
use vipcast_base::vip::{Announcement, GrantKey};
use vipcast_runtime::publish;

/// The routes of a guest. No key of their deadlines is one of the host's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::bgp::peer) struct GuestRoutes {
    pub(super) set: RouteSet,
    pub(super) deadlines: BTreeMap<GrantKey, Until>,
}

/// The fields of the same names in [`PeerStatus`], for a guest's routes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::bgp::peer) struct Delivery {
    pub(super) outstanding: Set<IpNetwork>,
    pub(super) announced: Map<IpNetwork, Advertised>,
    pub(super) paths: Map<IpNetwork, Arc<Path>>,
    pub(super) unsendable: Map<IpNetwork, Unsendable>,
}

/// The session's end of the channels to its [`Host`](super::Host). It has no effect until a guest has had a route.
#[derive(Debug)]
pub(in crate::bgp::peer) struct Merger {
    pub(in crate::bgp::peer) routes: publish::Receiver<GuestRoutes>,
    pub(in crate::bgp::peer) delivery: publish::Sender<Delivery>,
    /// The inputs of the last merge.
    merged: Option<Inputs>,
}

#[derive(Debug)]
struct Inputs {
    own: Map<IpNetwork, Arc<Announcement>>,
    guest: Map<IpNetwork, Arc<Announcement>>,
}

impl Default for Merger {
    fn default() -> Self {
        Self { routes: publish::constant(GuestRoutes::default()), delivery: publish::Sender::default(), merged: None }
    }
}

impl Merger {
    /// The routes of both processes. The host's route for a prefix takes precedence.
    ///
    /// The result shares the storage of the guest's routes, because a control plane has only a few.
    pub(in crate::bgp::peer) fn merge(&mut self, own: &RouteSet, guest: &GuestRoutes) -> RouteSet {
        if self.merged.is_none() && guest.set.routes.is_empty() {
            return own.clone();
        }
        self.merged = Some(Inputs { own: own.routes.clone(), guest: guest.set.routes.clone() });

        let mut all = RouteSet { routes: guest.set.routes.clone(), deadlines: own.deadlines.clone() };
        all.routes.extend(own.routes.clone());
        for (key, until) in &guest.deadlines {
            all.deadlines.put(key.clone(), Some(*until));
        }
        all
    }

    /// Moves the guest's routes out of `status`. `was_outstanding` has the host's routes that it listed before.
    pub(in crate::bgp::peer) fn separate(
        &self,
        status: &mut PeerStatus,
        was_outstanding: &Set<IpNetwork>,
    ) -> Option<Delivery> {
        let Inputs { own, guest } = self.merged.as_ref()?;
        let mut delivery = Delivery {
            outstanding: std::mem::take(&mut status.outstanding),
            announced: std::mem::take(&mut status.announced),
            paths: std::mem::take(&mut status.paths),
            unsendable: std::mem::take(&mut status.unsendable),
        };

        let being_withdrawn = was_outstanding.iter().filter(|prefix| !guest.contains_key(*prefix));
        let own_prefixes: Set<IpNetwork> = own.keys().chain(being_withdrawn).copied().collect();
        for prefix in &own_prefixes {
            status.outstanding.put(*prefix, delivery.outstanding.contains(prefix));
            status.announced.put(*prefix, delivery.announced.get(prefix).copied());
            status.unsendable.put(*prefix, delivery.unsendable.get(prefix).copied());
            status.paths.put(*prefix, delivery.paths.get(prefix).cloned());
            if !guest.contains_key(prefix) {
                delivery.outstanding.remove(prefix);
                delivery.announced.put(*prefix, None);
                delivery.paths.put(*prefix, None);
                delivery.unsendable.put(*prefix, None);
            }
        }
        Some(delivery)
    }
}
