//! Host networking.
//!
//! Preserves the released `vipcast::net`. It re-exports `host::net` under the released names, and forwards each renamed
//! method.

use std::net::IpAddr;
use std::sync::LazyLock;

use tokio::sync::watch;

use super::channel;
use crate::host::net;
pub use crate::host::net::{
    Addresses, Allowed, Binding, Datagrams, Error, Firewall, Form, Identity, Lan, Link, Links, Mac, Table, gateways,
    removals, router_id, without_carrier,
};

/// [`failures`] takes no argument, so everything from [`Addresses::new`] counts here.
static FAILURES: LazyLock<net::FailureCount> = LazyLock::new(net::FailureCount::default);

/// The number of failed netlink requests since startup, over all values from [`Addresses::new`].
#[must_use]
pub fn failures() -> u64 {
    FAILURES.get()
}

impl Addresses {
    /// Opens a netlink socket and selects the interface: the named one, else the one in the subnet of `in_lan`, else
    /// the default route's, else `lo`. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If a netlink socket cannot be opened, or if the interface does not exist.
    pub async fn new(interface: Option<&str>, in_lan: &[IpAddr]) -> Result<Self, Error> {
        Ok(Self::open(interface, in_lan).await?.counting(FAILURES.clone()))
    }
}

/// Watches all links.
#[derive(Debug)]
pub struct LinkWatch(net::LinkWatch);

impl LinkWatch {
    /// Lists the links and returns a receiver that [`Self::run`] keeps current. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If a netlink socket cannot be opened, or if the kernel does not list them.
    pub async fn new() -> Result<(Self, watch::Receiver<Links>), Error> {
        let (inner, links) = net::LinkWatch::new().await?;
        Ok((Self(inner), channel::export(links, Links::clone)))
    }

    /// Publishes changes forever. While listing fails, the last known state is kept.
    pub async fn run(self) {
        self.0.run().await;
    }
}

/// Sends and receives ARP and NDP packets on one link.
pub mod lan {
    use std::collections::BTreeMap;
    use std::io;
    use std::net::IpAddr;
    use std::time::Duration;

    use super::Mac;
    pub use crate::host::net::lan::{ClaimKind as Claim, Lan, ObservedClaim as Heard, describe_host as name_of};

    impl Lan {
        /// Opens sockets on the link with this index and MAC address. Must be called inside a tokio runtime.
        ///
        /// # Errors
        /// Without CAP_NET_RAW, or when the link has gone.
        pub fn open(_name: &str, index: u32, mac: Mac) -> io::Result<Self> {
            Self::on_link(index, mac)
        }

        /// Whether the sockets belong to the link with this index and MAC address.
        #[must_use]
        pub fn is(&self, index: u32, mac: Mac) -> bool {
            self.is_on_link(index, mac)
        }

        /// Retries opening the NDP socket, in case IPv6 has become available.
        pub fn complete(&mut self, _name: &str) {
            self.reopen_ndp();
        }

        /// Sends an ARP probe or a Neighbor Solicitation.
        ///
        /// # Errors
        /// If the packet cannot be sent.
        pub fn ask(&self, address: IpAddr) -> io::Result<()> {
            self.probe(address)
        }

        /// Collects the hosts that claim each address during `time`.
        pub async fn heard_within(&self, time: Duration) -> BTreeMap<IpAddr, Vec<Mac>> {
            self.collect_claims(time).await
        }

        /// Waits for claims by other hosts, which may include unrelated addresses. Cancel-safe.
        ///
        /// # Errors
        /// If the link is gone. The sockets must then be reopened.
        pub async fn heard(&self) -> io::Result<Vec<Heard>> {
            self.receive_claims().await
        }
    }
}
