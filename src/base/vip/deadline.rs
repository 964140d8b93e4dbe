//! Deadlines belong to grants, not to addresses. An advertisement only refers to one, so a renewal changes one value.

use std::time::Duration;

use super::{ObjectName, Role};
use crate::keyed::Map;
use crate::time::{Instant, Until};

/// Identifies a grant by the group of claims that it covers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GrantKey {
    /// The claims that the holder of this lease serves.
    Lease(ObjectName),
    /// The claims that every node with a healthy API server serves.
    Healthy,
    /// The claims that every node serves unless it is drained.
    All,
    /// The placed addresses in which this node has this role.
    Role(Role),
}

/// When an advertisement expires.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Deadline {
    /// At this time, which no renewal extends.
    Fixed(Until),
    /// Together with this grant.
    Shared(GrantKey),
}

/// The current expiry of each grant that allows advertising. It is published together with the advertisements.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deadlines(Map<GrantKey, Until>);

impl Deadlines {
    /// Sets or removes the expiry of a grant, and returns whether it changed.
    pub fn put(&mut self, key: GrantKey, until: Option<Until>) -> bool {
        self.0.put(key, until)
    }

    /// The time of a deadline. If its grant is gone, the result is the boot time, so that callers see it as expired
    /// without a special case.
    pub fn resolve(&self, deadline: &Deadline) -> Until {
        const PASSED: Until = Until::At(Instant::from_boot(Duration::ZERO));

        match deadline {
            Deadline::Fixed(until) => *until,
            Deadline::Shared(key) => self.0.get(key).copied().unwrap_or(PASSED),
        }
    }
}

impl FromIterator<(GrantKey, Until)> for Deadlines {
    fn from_iter<I: IntoIterator<Item = (GrantKey, Until)>>(entries: I) -> Self {
        Self(entries.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertisement_has_expired_once_its_grant_is_gone() {
        let deadline = Deadline::Shared(GrantKey::All);
        let mut deadlines =
            Deadlines::from_iter([(GrantKey::All, Until::Forever), (GrantKey::Healthy, Until::Forever)]);
        assert_eq!(deadlines.resolve(&deadline), Until::Forever);
        deadlines.put(GrantKey::All, None);
        assert!(deadlines.resolve(&deadline).is_over(Instant::from_boot(Duration::ZERO)));
    }
}
