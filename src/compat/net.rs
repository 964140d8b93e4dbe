//! Host networking.

pub use crate::host::net::{
    Addresses, Allowed, Binding, Datagrams, Error, Firewall, Form, Identity, Lan, Link, LinkWatch, Links, Mac, Table,
    failures, gateways, removals, router_id, without_carrier,
};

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
