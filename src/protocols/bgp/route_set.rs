//! The routes that the speaker advertises. Pure.

use std::sync::Arc;

use ipnetwork::IpNetwork;

use vipcast_base::keyed::Map;
use vipcast_base::vip::{Announcement, Deadlines};

/// The complete set of routes to advertise. A copy is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteSet {
    pub routes: Map<IpNetwork, Arc<Announcement>>,
    /// The deadlines to which the routes refer.
    pub deadlines: Deadlines,
}

impl RouteSet {
    /// Sets or removes a route. It shares its announcement with an adjacent route if they are equal, as most are.
    pub fn put(&mut self, prefix: IpNetwork, announcement: Option<&Announcement>) {
        let shared = announcement.map(|announcement| self.share_announcement(prefix, announcement));
        self.routes.put(prefix, shared);
    }

    fn share_announcement(&self, prefix: IpNetwork, announcement: &Announcement) -> Arc<Announcement> {
        let mut adjacent = self.routes.get_prev(&prefix).into_iter().chain(self.routes.get_next(&prefix));
        match adjacent.find(|(_, existing)| existing.as_ref() == announcement) {
            Some((_, existing)) => existing.clone(),
            None => Arc::new(announcement.clone()),
        }
    }
}

/// Collects routes that have deadlines of their own.
impl FromIterator<(IpNetwork, Announcement)> for RouteSet {
    fn from_iter<I: IntoIterator<Item = (IpNetwork, Announcement)>>(routes: I) -> Self {
        let mut set = Self::default();
        for (prefix, announcement) in routes {
            set.put(prefix, Some(&announcement));
        }
        set
    }
}
