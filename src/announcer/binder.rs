//! The announcer's interface to the kernel.
//!
//! In ARP mode an address has a *lifetime*, after which the kernel removes it. Many addresses can share the lifetime of
//! one *anchor* address; see [`super::reconciler::shared_lifetime`].

use std::future::Future;
use std::net::IpAddr;

use crate::base::message::Message;
use crate::base::time::Until;
use crate::host::net::{self, Addresses, Binding};

/// One result per address, or an error that affects all of them. Each method defines what `true` means.
pub type Outcomes<E> = Result<Vec<Result<bool, E>>, E>;

/// Binds addresses. Implemented by [`Addresses`] and by test doubles.
pub trait Binder: Send + Sync + 'static {
    /// The error type.
    type Error: Send;
    /// The cause of an error, and its remedy.
    fn message(error: &Self::Error) -> Message;
    /// Whether every node would get the same error, so that a failover would not help.
    fn is_everywhere(error: &Self::Error) -> bool;
    /// Binds and verifies addresses. Each result is `true` if the address was added.
    fn bind(&self, bindings: &[Binding]) -> impl Future<Output = Outcomes<Self::Error>> + Send;
    /// Like [`Self::bind`], but lets the addresses share one lifetime, which ends by `until`. Renewing the anchor
    /// address extends it.
    fn bind_shared(&self, bindings: &[Binding], _until: Until) -> impl Future<Output = Outcomes<Self::Error>> + Send {
        self.bind(bindings)
    }
    /// Whether a bound address has the shared lifetime.
    fn is_shared(&self, _address: IpAddr) -> bool {
        false
    }
    /// The maximum number of addresses in one call that may need a conflict probe.
    fn max_probes(&self) -> usize {
        usize::MAX
    }
    /// Extends the lifetime of bound addresses. Results are as for [`Self::bind`].
    fn renew(&self, bindings: &[Binding]) -> impl Future<Output = Outcomes<Self::Error>> + Send {
        self.bind(bindings)
    }
    /// Reports for each address whether it is already bound, for example by a previous run.
    fn left(&self, addresses: &[IpAddr]) -> impl Future<Output = Outcomes<Self::Error>> + Send {
        std::future::ready(Ok(addresses.iter().map(|_| Ok(false)).collect()))
    }
    /// Unbinds addresses. Each result is `false` if the address was not bound.
    fn unbind(&self, addresses: &[IpAddr]) -> impl Future<Output = Outcomes<Self::Error>> + Send;
}

impl Binder for Addresses {
    type Error = net::Error;

    fn message(error: &Self::Error) -> Message {
        error.message()
    }

    fn is_everywhere(error: &Self::Error) -> bool {
        // Both are address conflicts: with another host, or with another vipcast on this one.
        matches!(error, net::Error::Taken(..) | net::Error::Anothers(_))
    }

    async fn bind(&self, bindings: &[Binding]) -> Outcomes<Self::Error> {
        self.reopened()?.bind(bindings).await
    }

    async fn bind_shared(&self, bindings: &[Binding], until: Until) -> Outcomes<Self::Error> {
        self.reopened()?.bind_shared(bindings, until).await
    }

    fn is_shared(&self, address: IpAddr) -> bool {
        Self::is_shared(self, address)
    }

    fn max_probes(&self) -> usize {
        Self::max_probes(self)
    }

    async fn renew(&self, bindings: &[Binding]) -> Outcomes<Self::Error> {
        Self::renew(self, bindings).await
    }

    async fn left(&self, addresses: &[IpAddr]) -> Outcomes<Self::Error> {
        let candidates = addresses.iter().copied().collect();
        let leftovers = self.leftovers_among(&candidates).await?;
        Ok(addresses.iter().map(|address| Ok(leftovers.contains(address))).collect())
    }

    async fn unbind(&self, addresses: &[IpAddr]) -> Outcomes<Self::Error> {
        // The socket that is already open serves a process that has run out of file descriptors.
        let reopened = self.reopened().ok();
        Self::unbind(reopened.as_ref().unwrap_or(self), addresses).await
    }
}
