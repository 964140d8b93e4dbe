//! What this node knows about one DNS name, and which of its addresses a Service gets.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Adoption, Lookup, MAX_NAMES};
use crate::settings::is_valid_vip;

/// The result of all lookups of a name so far. A failure keeps the earlier addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Answer {
    /// The last known addresses of each family, in ascending order.
    pub(super) addresses: BTreeSet<IpAddr>,
    pub(super) state: LookupState,
}

/// The result of the last lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum LookupState {
    #[default]
    Pending,
    Resolved,
    Failed(String),
}

impl Answer {
    /// Stands for a name that is not resolved, because there are too many.
    pub(super) fn beyond_limit() -> Self {
        let state = LookupState::Failed(format!("more than {MAX_NAMES} names are in use"));
        Self { state, ..Self::default() }
    }

    /// The address of one family for this name. `in_status` are the addresses in the status that are not used yet.
    pub(super) fn choose(&self, is_v6: bool, in_status: &[IpAddr], adoption: Adoption) -> Option<IpAddr> {
        let mut in_status = in_status.iter().copied().filter(|address| address.is_ipv6() == is_v6);
        if let Some(address) = in_status.clone().find(|address| self.addresses.contains(address)) {
            return Some(address);
        }

        // The node that wrote the status may have a newer answer than this one.
        let follows_status = adoption != Adoption::None || self.state != LookupState::Resolved;
        if follows_status && let Some(address) = in_status.next() {
            return Some(address);
        }
        self.addresses.iter().copied().find(|address| address.is_ipv6() == is_v6)
    }

    /// Returns whether anything changed. A lookup succeeds if one of its two queries does, so a missing family keeps
    /// its addresses.
    pub(super) fn update(&mut self, lookup: Lookup) -> bool {
        let before = self.clone();
        match lookup {
            Ok(mut resolved) => {
                resolved.retain(|address| is_valid_vip(*address));
                self.addresses.retain(|earlier| resolved.iter().all(|address| address.is_ipv6() != earlier.is_ipv6()));
                self.addresses.extend(resolved);
                self.state = LookupState::Resolved;
            }
            Err(error) => self.state = LookupState::Failed(error.to_string()),
        }
        *self != before
    }
}
