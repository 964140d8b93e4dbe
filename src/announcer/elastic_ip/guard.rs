//! Cancels API requests that this node may no longer make.
//!
//! A round of requests can outlast a lease. A node that went on would take the address away from its successor.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;

use super::api::ApiFailure;
use crate::announcer::backend::Directives;
use crate::announcer::eip::DesiredAssignment;
use crate::base::clock::{now, sleep_until};
use crate::base::publish;
use crate::base::time::Instant;
use crate::base::vip::Vip;

/// Why a round was not finished.
pub(super) enum RoundError {
    /// The desired assignment changed.
    Changed,
    /// A request failed.
    Failed(ApiFailure),
}

/// The desired assignment of each address.
pub(super) type DesiredAssignments = BTreeMap<Vip, DesiredAssignment>;

/// Cancels API requests when the desired assignment changes or ownership expires.
pub(super) struct RequestGuard {
    pub(super) directives: publish::Receiver<Directives>,
    /// The desired assignments at the start of the round.
    pub(super) desired: DesiredAssignments,
    /// The addresses that this process may have assigned.
    pub(super) maybe_assigned: BTreeSet<Vip>,
}

impl RequestGuard {
    /// The current desired assignment, including the latest renewal. Fails if it has changed in any other way since the
    /// round began.
    pub(super) fn current_assignment(&mut self, vip: Vip) -> Result<DesiredAssignment, RoundError> {
        let directives = self.directives.get_and_update();
        let desired = DesiredAssignment::from_directive(
            directives.vips.get(&vip),
            &directives.deadlines,
            now(),
            self.maybe_assigned.contains(&vip),
        );
        if desired.differs_from(self.desired.get(&vip)) { Err(RoundError::Changed) } else { Ok(desired) }
    }

    /// Runs a request that concerns these addresses, and cancels it if the desired assignment of any of them changes.
    pub(super) async fn call<T>(
        &mut self,
        vips: &BTreeSet<Vip>,
        call: impl Future<Output = Result<T, ApiFailure>>,
    ) -> Result<T, RoundError> {
        tokio::pin!(call);
        loop {
            let mut earliest_expiry = None;
            for vip in vips {
                let desired = self.current_assignment(*vip)?;
                earliest_expiry = desired.expiry().into_iter().chain(earliest_expiry).min();
            }

            // After a change or an expiry, the next iteration cancels the request unless the lease was just renewed.
            tokio::select! {
                result = &mut call => return result.map_err(RoundError::Failed),
                Ok(()) = self.directives.changed() => {}
                () = wait_for_expiry(earliest_expiry) => {}
            }
        }
    }
}

async fn wait_for_expiry(until: Option<Instant>) {
    match until {
        Some(until) => sleep_until(until).await,
        None => std::future::pending().await,
    }
}
