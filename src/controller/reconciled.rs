//! The output of reconciliation.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::DesiredServices;
use super::needs::Needs;
use crate::base::vip::ObjectName;
use crate::ownership::placement::demand::Demand;

/// The complete result of one reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reconciled {
    /// The result if addresses follow leases, and no node yields.
    pub(crate) desired: Arc<DesiredServices>,
    /// Ordered by the age of the Service, oldest first.
    pub(crate) demands: Vec<Demand>,
    /// The Services whose status needs an update, possibly after an address conflict probe.
    pub(crate) outdated: BTreeSet<ObjectName>,
    pub(super) needs: Arc<Needs>,
}
