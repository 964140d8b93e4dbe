//! The DHCP client for control-plane VIPs and Service addresses.
//!
//! Every node acts as the same client, identified by a MAC address derived from the VIP's name. All nodes therefore
//! share one lease, and a failover does not involve the DHCP server. Messages use packet sockets, so the host's own
//! DHCP client is not affected.

mod machine;
mod transport;

use std::net::IpAddr;
use std::time::Duration;

use ring::digest::{SHA256, digest};

use self::machine::{Action, Failure, Machine, Probe, RETRY_INTERVAL};
use self::transport::Transport;
use crate::dns;
use vipcast_base::ip_version::IpVersion;
use vipcast_host::net::{self, Mac};
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_wire::dhcp::Client;
use vipcast_wire::dhcp::message::Reply;

/// How long the lookup of the VIP's name may delay a lease. It leaves time to try three name servers.
const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// Decides whether the host that uses an offered address is the VIP's owner, or an address conflict.
type ClassifyOccupied<'a> = dyn Fn(IpAddr) -> Probe + Sync + 'a;

/// Why a lease could not be obtained or renewed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The interface lookup failed.
    #[error("failed to {0}")]
    Net(#[from] net::Error),
    /// A socket operation failed on this interface.
    #[error("DHCP socket error on {0}: {1}; check that the interface is up and that vipcast has CAP_NET_RAW")]
    Link(String, std::io::Error),
    /// This interface has no source address for DHCPv6.
    #[error("DHCPv6 requires a link-local address on {0}; enable IPv6 on the interface, or request IPv4 only")]
    NoIpv6(String),
    /// No server responded on this interface.
    #[error("timed out waiting for a DHCP server on {0}; check the server, or select another interface")]
    Silent(String),
    /// The server refused the request, or the client declined the address. Carries the explanation.
    #[error("{0}")]
    Refused(String),
    /// The server on this interface keeps changing the address.
    #[error("the DHCP server on {0} keeps changing the address; configure it to keep one lease per client")]
    Unsettled(String),
}

impl Error {
    /// Whether the caller must stop using the previous address.
    #[must_use]
    pub const fn revokes_address(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::Unsettled(_))
    }

    fn from_failure(failure: Failure, interface: &str) -> Self {
        match failure {
            Failure::Timeout => Self::Silent(interface.to_owned()),
            Failure::Unstable => Self::Unsettled(interface.to_owned()),
            Failure::Refused(text) => {
                let text = if text.is_empty() { "no reason given" } else { &text };
                Self::Refused(format!("the DHCP server on {interface} refused the request ({text}); check its pool"))
            }
            Failure::Declined(address) => Self::Refused(format!(
                "declined {address} because another host on {interface} uses it; exclude it from the DHCP pool"
            )),
        }
    }
}

/// Obtains and renews the lease of one address.
#[derive(Debug)]
pub struct DhcpClient {
    /// `None` selects the interface of the default route.
    interface: Option<String>,
    /// The identity that all nodes present to the server.
    client: Client,
    family: IpVersion,
    machine: Machine,
    /// The delay from the end of the last attempt to the next one.
    pub next_attempt_in: Duration,
    /// The VIP's name: see [`Self::with_dns_name`].
    dns_name: Option<String>,
}

impl DhcpClient {
    /// `name` determines the client identity, and the first label of `host` is sent as the host name. `known` is the
    /// address that the VIP already has or should get.
    #[must_use]
    pub fn new(interface: Option<&str>, name: &str, host: &str, family: IpVersion, known: Option<IpAddr>) -> Self {
        let first_label = host.split('.').next().unwrap_or_default();
        // A host name may contain only letters, digits and hyphens.
        let label = first_label.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '-').collect();

        // BGP mode binds VIPs to the loopback interface, which has no DHCP server.
        let interface = interface.filter(|name| *name != net::LOOPBACK_NAME).map(str::to_owned);
        let machine = Machine::new(family, known, rand::random(), now());
        let client = Client { name: label, mac: derive_mac(name) };
        Self { interface, client, family, machine, next_attempt_in: RETRY_INTERVAL, dns_name: None }
    }

    /// Overrides the MAC address, for example to match a reservation on the server.
    #[must_use]
    pub fn with_mac(mut self, mac: Option<[u8; 6]>) -> Self {
        if let Some(mac) = mac {
            self.client.mac = Mac(mac);
        }
        self
    }

    /// Never declines an address to which `name` resolves: the host that uses it is the VIP's owner, even if the server
    /// has lost the lease.
    pub fn with_dns_name(self, name: &str) -> Self {
        Self { dns_name: Some(name.to_owned()), ..self }
    }

    /// Returns the leased address, after obtaining or renewing the lease if that is due.
    ///
    /// # Errors
    /// If the attempt fails. The previous address stays usable unless [`Error::revokes_address`] is true.
    pub async fn ensure_lease(&mut self) -> Result<IpAddr, Error> {
        // Without a record, only the server can tell whether the host that uses an address is the VIP's owner.
        self.attempt(&|_| Probe::InUse).await
    }

    /// Like [`Self::ensure_lease`], for a VIP whose address is recorded where all nodes can read it. An address that is
    /// in use but is not the recorded one is a conflict, without consulting the server.
    pub async fn ensure_recorded_lease(
        &mut self,
        recorded_address: impl Fn() -> Option<IpAddr> + Sync,
    ) -> Result<IpAddr, Error> {
        let classify =
            |address: IpAddr| if recorded_address() == Some(address) { Probe::Available } else { Probe::Conflict };
        self.attempt(&classify).await
    }

    /// How long to wait before the next call to [`Self::ensure_lease`].
    #[must_use]
    pub const fn next_attempt_in(&self) -> Duration {
        self.next_attempt_in
    }

    /// Releases the lease. If that fails, the lease expires on the server.
    pub async fn release(mut self) {
        let has_lease = self.machine.release(now());
        if has_lease {
            // The attempt runs the exchange that the machine has just begun, which is the release.
            let _ = self.ensure_lease().await;
        }
    }

    /// Runs the exchanges that are due, and schedules the next attempt.
    async fn attempt(&mut self, classify: &ClassifyOccupied<'_>) -> Result<IpAddr, Error> {
        // This value stays if a socket error ends the attempt early.
        self.next_attempt_in = RETRY_INTERVAL;
        let result = match self.machine.idle_address(now()) {
            Some(address) => Ok(address),
            None => {
                let transport = Transport::open(self.interface.as_deref(), self.family).await?;
                let result = self.drive(&transport, classify).await?;
                let interface = transport.interface();
                if let Err(Failure::Declined(address)) = &result {
                    tracing::warn!(
                        %address,
                        interface,
                        event = "dhcp_declined",
                        "address conflict detected; declined the DHCP lease"
                    );
                }
                result.map_err(|failure| Error::from_failure(failure, interface))
            }
        };

        self.next_attempt_in = self.machine.deadline().saturating_since(now());
        result
    }

    /// Runs the state machine until it reports the result of the attempt, which is the inner `Result`. The outer error
    /// is a socket error.
    async fn drive(
        &mut self,
        transport: &Transport,
        classify: &ClassifyOccupied<'_>,
    ) -> Result<Result<IpAddr, Failure>, Error> {
        let Self { machine, client, family, dns_name, .. } = self;
        loop {
            while let Some(action) = machine.next_action() {
                match action {
                    Action::Send(request, elapsed) => {
                        let bytes = request.encode(client, family.is_v6(), machine.xid(), elapsed);
                        transport.send(&request, &bytes).await?;
                    }
                    Action::Report(result) => return Ok(result),
                }
            }

            if let Some(address) = machine.address_to_probe() {
                let probe = probe_address(transport, address, dns_name.as_deref(), classify).await?;
                machine.handle_probe(probe, now());
                continue;
            }

            tokio::select! {
                messages = transport.receive() => for bytes in messages? {
                    if let Some(reply) = Reply::decode(client, family.is_v6(), machine.xid(), &bytes) {
                        machine.handle_reply(reply, now());
                    }
                },
                () = sleep_until(machine.deadline()) => machine.handle_timeout(now()),
            }
        }
    }
}

/// A unicast, locally administered MAC address from the hash of `name`.
fn derive_mac(name: &str) -> Mac {
    const MULTICAST: u8 = 0x01;
    const LOCALLY_ADMINISTERED: u8 = 0x02;

    let mut mac = [0; 6];
    let hash = digest(&SHA256, name.as_bytes());
    for (octet, hashed) in mac.iter_mut().zip(hash.as_ref()) {
        *octet = *hashed;
    }
    mac[0] &= !MULTICAST;
    mac[0] |= LOCALLY_ADMINISTERED;
    Mac(mac)
}

/// Finds out whether an offered address can be used for the VIP.
async fn probe_address(
    transport: &Transport,
    address: IpAddr,
    dns_name: Option<&str>,
    classify: &ClassifyOccupied<'_>,
) -> Result<Probe, Error> {
    let is_in_use = transport.is_in_use(address).await?;
    if !is_in_use {
        return Ok(Probe::Available);
    }
    // If the VIP's name resolves to the address, the host that uses it is the VIP's owner.
    let is_vip = resolves_to(dns_name, address).await;
    Ok(if is_vip { Probe::Available } else { classify(address) })
}

/// Whether `name` resolves to `address`. A lookup that fails or times out counts as no.
async fn resolves_to(name: Option<&str>, address: IpAddr) -> bool {
    let Some(name) = name else { return false };
    let Ok(Ok(addresses)) = tokio::time::timeout(DNS_TIMEOUT, dns::lookup(name)).await else { return false };
    addresses.contains(&address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_host::namespace::{Neighbor, TIMEOUT, ip, isolate};
    use vipcast_wire::dhcp::message::Request;

    /// Existing leases and reservations depend on these values.
    #[test]
    fn the_client_identity_is_stable() {
        let Client { name, mac } =
            DhcpClient::new(None, "api.cluster.example", "api.cluster.example", IpVersion::V4, None).client;
        assert_eq!((&*name, &*mac.to_string()), ("api", "46:77:d0:65:7e:48"));
    }

    #[test]
    fn the_client_has_a_valid_host_name_the_given_mac_address_and_no_loopback_interface() {
        let new = |interface| DhcpClient::new(Some(interface), "a", "my_api-1.example", IpVersion::V4, None);
        assert_eq!((new("lo").interface, new("eth0").interface.as_deref()), (None, Some("eth0")));
        assert_eq!(new("eth0").client.name, "myapi-1");
        let macs = [Some([2, 0, 0, 0, 0, 1]), None].map(|mac| new("eth0").with_mac(mac).client.mac);
        assert_eq!(macs, [Mac([2, 0, 0, 0, 0, 1]), derive_mac("a")]);
        // Each is unicast and locally administered.
        assert!((0..64).all(|number| derive_mac(&number.to_string()).0[0] & 3 == 2));
    }

    #[test]
    fn only_an_answer_of_the_server_revokes_the_address() {
        let failures = [
            Failure::Timeout,
            Failure::Unstable,
            Failure::Refused(String::new()),
            Failure::Declined([10, 0, 0, 9].into()),
        ];
        assert_eq!(
            failures.map(|failure| Error::from_failure(failure, "eth0").revokes_address()),
            [false, true, true, true]
        );
        assert!(!Error::NoIpv6("eth0".to_owned()).revokes_address());
    }

    /// The node is 10.0.0.1 on eth0 and has the VIP 10.0.0.40. The server is 10.0.0.2.
    async fn lan() -> Neighbor {
        isolate();
        let server = Neighbor::new();
        server.cable("eth0").await;
        server.ip("address add 10.0.0.2/24 dev eth0");
        ip("address add 10.0.0.1/24 dev eth0");
        ip("address add 10.0.0.40/32 dev eth0 preferred_lft 0");
        server
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn an_address_of_the_node_or_of_another_host_is_a_conflict_unless_the_name_of_the_vip_has_it() {
        let _server = lan().await;
        let transport = Transport::open(Some("eth0"), IpVersion::V4).await.unwrap();
        for (host, name, expected) in [
            (1, None, Probe::Conflict),
            (2, None, Probe::Conflict),
            (2, Some("10.0.0.3"), Probe::Conflict),
            (2, Some("10.0.0.2"), Probe::Available),
            (3, None, Probe::Available),
        ] {
            let probe = probe_address(&transport, [10, 0, 0, host].into(), name, &|_| Probe::Conflict).await;
            assert_eq!(probe.unwrap(), expected, "{host} {name:?}");
        }
        ip("address del fe80::1/64 dev eth0");
        assert!(matches!(Transport::open(Some("eth0"), IpVersion::V6).await, Err(Error::NoIpv6(_))));
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn only_the_node_that_has_the_vip_renews_from_it_and_by_unicast() {
        let server = lan().await;
        let [unicast, broadcast] = ["10.0.0.2:67", "255.255.255.255:67"].map(|address| {
            let socket = server.enter(|| std::net::UdpSocket::bind(address)).unwrap();
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            socket
        });
        let transport = Transport::open(Some("eth0"), IpVersion::V4).await.unwrap();
        let [bound, elsewhere] = [40, 41].map(|host| IpAddr::from([10, 0, 0, host]));
        for (request, receiver, source) in [
            (Request::Renew(bound, vec![10, 0, 0, 2]), &unicast, "10.0.0.40:68"),
            (Request::Renew(elsewhere, vec![10, 0, 0, 2]), &broadcast, "0.0.0.0:68"),
            (Request::Rebind(bound), &broadcast, "10.0.0.40:68"),
            (Request::Reboot(bound), &broadcast, "0.0.0.0:68"),
        ] {
            transport.send(&request, b"x").await.unwrap();
            assert_eq!(receiver.recv_from(&mut [0]).unwrap().1.to_string(), source, "{request:?}");
        }
    }
}
