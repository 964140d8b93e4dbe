//! The announcer's interface to the kernel.
//!
//! In ARP mode an address has a *lifetime*, after which the kernel removes it. Many addresses can share the lifetime of
//! one *anchor* address; see [`super::reconciler::shared_lifetime`].

use std::future::Future;
use std::net::IpAddr;

use vipcast_base::observed::BindFailure;
use vipcast_base::time::{Instant, Until};
use vipcast_host::net::{self, Addresses, Binding};
use vipcast_runtime::publish;

/// One result per address, or a failure that affects all of them. Each method defines what `true` means.
pub(crate) type Outcomes = Result<Vec<Result<bool, BindFailure>>, BindFailure>;

/// Binds addresses. Implemented by [`Addresses`] and by test doubles.
pub trait Binder: Send + Sync + 'static {
    /// Binds and verifies addresses. Each result is `true` if the address was added.
    fn bind(&self, bindings: &[Binding]) -> impl Future<Output = Outcomes> + Send;
    /// Like [`Self::bind`], but lets the addresses share one lifetime, which ends by `until`. Renewing the anchor
    /// address extends it.
    fn bind_shared(&self, bindings: &[Binding], until: Until) -> impl Future<Output = Outcomes> + Send;
    /// Whether a bound address has the shared lifetime.
    fn is_shared(&self, address: IpAddr) -> bool;
    /// Passes renewals of the shared lifetime to the calls that are already running.
    fn shared_deadline(&self) -> publish::Sender<Option<Instant>>;
    /// The maximum number of addresses in one call that may need a conflict probe.
    fn max_probes(&self) -> usize;
    /// Probes for other hosts, and binds nothing. Each address has consecutive `bindings`, one per interface.
    fn probe(&self, bindings: &[Binding]) -> impl Future<Output = Outcomes> + Send;
    /// Extends the lifetime of bound addresses. Results are as for [`Self::bind`].
    fn renew(&self, bindings: &[Binding]) -> impl Future<Output = Outcomes> + Send;
    /// Gives bound addresses a lifetime until they are bound again. Each result is `false` if this process has not
    /// bound the address.
    fn limit_lifetimes(&self, bindings: &[Binding]) -> impl Future<Output = Outcomes> + Send;
    /// Reports for each address whether it is already bound, for example by a previous run.
    fn left(&self, addresses: &[IpAddr]) -> impl Future<Output = Outcomes> + Send;
    /// Unbinds addresses. Each result is `false` if the address was not bound.
    fn unbind(&self, addresses: &[IpAddr]) -> impl Future<Output = Outcomes> + Send;
}

impl Binder for Addresses {
    async fn bind(&self, bindings: &[Binding]) -> Outcomes {
        let reopened = self.reopened().map_err(bind_failure)?;
        outcomes(reopened.bind(bindings).await)
    }

    async fn bind_shared(&self, bindings: &[Binding], until: Until) -> Outcomes {
        let reopened = self.reopened().map_err(bind_failure)?;
        outcomes(reopened.bind_shared(bindings, until).await)
    }

    fn is_shared(&self, address: IpAddr) -> bool {
        Self::is_shared(self, address)
    }

    fn shared_deadline(&self) -> publish::Sender<Option<Instant>> {
        Self::shared_deadline(self)
    }

    fn max_probes(&self) -> usize {
        Self::max_probes(self)
    }

    async fn probe(&self, bindings: &[Binding]) -> Outcomes {
        outcomes(Self::probe(self, bindings).await)
    }

    async fn renew(&self, bindings: &[Binding]) -> Outcomes {
        outcomes(Self::renew(self, bindings).await)
    }

    async fn limit_lifetimes(&self, bindings: &[Binding]) -> Outcomes {
        outcomes(Ok(Self::limit_lifetimes(self, bindings).await))
    }

    async fn left(&self, addresses: &[IpAddr]) -> Outcomes {
        let candidates = addresses.iter().copied().collect();
        let leftovers = self.leftovers_among(&candidates).await.map_err(bind_failure)?;
        Ok(addresses.iter().map(|address| Ok(leftovers.contains(address))).collect())
    }

    async fn unbind(&self, addresses: &[IpAddr]) -> Outcomes {
        // The socket that is already open serves a process that has run out of file descriptors.
        let reopened = self.reopened().ok();
        outcomes(Self::unbind(reopened.as_ref().unwrap_or(self), addresses).await)
    }
}

fn outcomes(results: Result<Vec<Result<bool, net::Error>>, net::Error>) -> Outcomes {
    let results = results.map_err(bind_failure)?;
    Ok(results.into_iter().map(|result| result.map_err(bind_failure)).collect())
}

fn bind_failure(error: net::Error) -> BindFailure {
    // Both are address conflicts: with another host, or with another vipcast on this one. A failover would not help.
    let is_everywhere = matches!(error, net::Error::Taken(..) | net::Error::Anothers(_));
    if is_everywhere { BindFailure::everywhere(error.message()) } else { BindFailure::local(error.message()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::observed::BindCause;
    use vipcast_host::namespace::{ip, isolate};
    use vipcast_settings::testing::config;

    #[test]
    fn a_kernel_error_keeps_its_remedy_and_a_foreign_text_gets_none() {
        let conflict = bind_failure(net::Error::Anothers([192, 0, 2, 1].into()));
        let cause = "bind 192.0.2.1: address already in use by another vipcast on this node";
        assert_eq!(conflict, BindFailure::everywhere((cause, "choose another VIP")));
        let foreign = bind_failure(std::io::Error::other("a; b").into());
        assert_eq!(foreign, BindFailure::local("open a netlink socket: a; b"));
    }

    #[test]
    fn only_an_address_conflict_would_fail_on_every_node() {
        use BindCause::{Everywhere, Local};
        let address = [192, 0, 2, 1].into();
        let errors = [
            net::Error::Taken(address, net::Mac::UNKNOWN),
            net::Error::TooLate(address),
            net::Error::NotThere(address),
        ];
        assert_eq!(errors.map(|error| bind_failure(error).cause), [Everywhere, Local, Local]);
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_probe_binds_nothing_and_the_flags_decide_which_addresses_are_leftovers() {
        isolate();
        ip("link add eth0 up type bridge");
        for address in ["10.0.0.1/24", "10.0.0.40/24 preferred_lft 0"] {
            ip(&format!("address add dev eth0 {address}"));
        }
        let mut config = config(&[("interface", "eth0")], &[]);
        config.kube_vip_masks.lengths = [24].into();
        let binder = crate::backends::addresses(&config).await.unwrap();
        let [left, free] = [40, 41].map(|host| IpAddr::from([10, 0, 0, host]));
        let binding = Binding { address: free, interface: None, until: Until::Forever, gives_way: true };
        assert_eq!(Binder::probe(&binder, &[binding]).await, Ok(vec![Ok(false)]));
        assert_eq!(binder.left(&[left, free]).await, Ok(vec![Ok(true), Ok(false)]));
    }
}
