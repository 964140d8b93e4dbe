//! The interface to a provider that routes Elastic IPs.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::IpAddr;
use std::time::Duration;

use crate::announcer::eip::Assignee;

/// A failed API request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiFailure {
    /// The operation and cause; follows "failed to ".
    pub(crate) text: String,
    /// When to try again.
    pub(crate) retry_delay: Duration,
    /// Whether the provider requested the delay. Otherwise a leadership change ends it early.
    pub(crate) is_delay_requested: bool,
}

/// The assignment of each address, or the lookup error.
pub(crate) type Assignments = BTreeMap<IpAddr, Result<Assignee, String>>;

/// A provider's Elastic IP API. A cancelled call may still take effect.
pub(crate) trait ElasticIpApi: Send + 'static {
    /// Looks up the assignments of these addresses.
    fn look_up(&mut self, addresses: &[IpAddr]) -> impl Future<Output = Result<Assignments, ApiFailure>> + Send;
    /// Assigns an unassigned address to this device.
    fn assign(&mut self, address: IpAddr) -> impl Future<Output = Result<(), ApiFailure>> + Send;
    /// Removes an assignment. An unknown ID counts as success.
    fn unassign(&mut self, id: &str) -> impl Future<Output = Result<(), ApiFailure>> + Send;
}
