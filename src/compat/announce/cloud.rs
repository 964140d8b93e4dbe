//! The interface to a provider that routes Elastic IPs.
//!
//! Preserves these parts of the released `vipcast::announce`. The daemon calls [`Cloud`] `ElasticIpApi`, and
//! [`Trouble`] `ApiFailure`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::eip::Assigned;
use crate::announcer::{self, ApiFailure, ElasticIpApi};

/// A failed API request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// The operation and cause; follows "failed to ".
    pub text: String,
    /// When to try again.
    pub wait: Duration,
    /// Whether the provider requested the delay. Otherwise a leadership change ends it early.
    pub is_ordered: bool,
}

impl Trouble {
    fn into_internal(self) -> ApiFailure {
        ApiFailure { text: self.text, retry_delay: self.wait, is_delay_requested: self.is_ordered }
    }
}

/// The assignment of each address, or the lookup error.
pub type Assignments = BTreeMap<IpAddr, Result<Assigned, String>>;

/// A provider's Elastic IP API. A cancelled call may still take effect.
pub trait Cloud: Send + 'static {
    /// Looks up the assignments of these addresses.
    fn look(&mut self, addresses: &[IpAddr]) -> impl Future<Output = Result<Assignments, Trouble>> + Send;
    /// Assigns an unassigned address to this device.
    fn attach(&mut self, address: IpAddr) -> impl Future<Output = Result<(), Trouble>> + Send;
    /// Removes an assignment. An unknown ID counts as success.
    fn detach(&mut self, id: &str) -> impl Future<Output = Result<(), Trouble>> + Send;
}

/// Presents a [`Cloud`] as the daemon's API.
#[derive(Debug)]
pub(super) struct CloudApi<C>(pub(super) C);

impl<C: Cloud> ElasticIpApi for CloudApi<C> {
    async fn look_up(&mut self, addresses: &[IpAddr]) -> Result<announcer::Assignments, ApiFailure> {
        let lookups = self.0.look(addresses).await.map_err(Trouble::into_internal)?;
        Ok(lookups.into_iter().map(|(address, lookup)| (address, lookup.map(Assigned::into_internal))).collect())
    }

    async fn assign(&mut self, address: IpAddr) -> Result<(), ApiFailure> {
        self.0.attach(address).await.map_err(Trouble::into_internal)
    }

    async fn unassign(&mut self, id: &str) -> Result<(), ApiFailure> {
        self.0.detach(id).await.map_err(Trouble::into_internal)
    }
}
