//! Addresses by DHCP, for the names of virtual IPs and for Services.
//!
//! Every node asks as one and the same client, which servers know by an Ethernet address that is made of the name. So all nodes
//! have the same lease, and it need not move when another one serves the address. Questions and answers go to everybody on the
//! link; the host's own DHCP client has nothing to do with them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use ring::digest::{SHA256, digest};
use tokio::time::{sleep, timeout};

use crate::clock::now;
use crate::net::{Addresses, Datagrams, LinkWatch, Mac};
use crate::time::Instant;
use crate::wire::dhcp::{Answer, Client, Lease, Question, decode, encode, ports};
use crate::wire::udp::Datagram;

/// How long answers are waited for, each time the same is asked.
const PATIENCE: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4)];
/// And how much longer for those of other servers, where one refuses or offers something.
const OTHERS: Duration = Duration::from_millis(300);
/// When servers are asked again that gave nothing. After a new address it is the latest.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Nodes that ask at the same time may be offered different addresses, and only the last one stays: after so long it is known
/// which. At most so many addresses are tried.
const SETTLED: Duration = Duration::from_secs(1);
const ROUNDS: usize = 5;
/// A lease is asked for again after a second at the soonest, and once a day in any case.
const RESTS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(24 * 3600));
/// All DHCP servers of a link.
const SERVERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 1, 2);
/// The longest label that DNS takes.
const LONGEST_NAME: usize = 63;

/// Why there is no lease; a clause.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The link cannot be found.
    #[error("failed to {0}")]
    Net(#[from] crate::net::Error),
    /// It cannot be used.
    #[error("failed to speak DHCP on {0}: {1} (vipcast needs CAP_NET_RAW for it)")]
    Link(String, std::io::Error),
    /// It has no address to ask from.
    #[error("{0} has no link-local IPv6 address, which DHCPv6 needs; turn IPv6 on there, or ask for IPv4 alone")]
    NoIpv6(String),
    /// Nobody answers: nobody gives the address to another client either.
    #[error("no DHCP server answers on {0}; start one in that LAN, or name the interface to another one")]
    Silent(String),
    /// A server has none for us, not the one that we had either; its words.
    #[error("the DHCP server refuses: {0:?}")]
    Refused(String),
    /// What it gave never was ours a second later.
    #[error("the DHCP server on {0} gives one client several addresses; have it keep one lease for each client")]
    Unsettled(String),
}

impl Error {
    /// Whether the address that we had is not ours any more.
    #[must_use]
    pub const fn takes_away(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::Unsettled(_))
    }
}

/// Keeps an address for a name.
#[derive(Debug)]
pub struct Keeper {
    /// Where servers are asked; `None`: where the default route leads.
    interface: Option<String>,
    client: Client,
    is_v6: bool,
    /// What it had before, or would like to have.
    known: Option<IpAddr>,
    /// The lease, and when it ends.
    lease: Option<(Lease, Instant)>,
    rest: Duration,
}

impl Keeper {
    /// For a name of which `host` is what DNS may be told. It has no lease yet; `known`: it had this address.
    #[must_use]
    pub fn new(interface: Option<&str>, name: &str, host: &str, is_v6: bool, known: Option<IpAddr>) -> Self {
        let mut mac = [0; 6];
        mac.iter_mut().zip(digest(&SHA256, name.as_bytes()).as_ref()).for_each(|(octet, hashed)| *octet = *hashed);
        // One machine's, and no manufacturer's.
        mac[0] = mac[0] & 0xfc | 2;
        let label = host.split('.').next().unwrap_or_default().chars();
        let label = label.filter(|c| c.is_ascii_alphanumeric() || *c == '-').take(LONGEST_NAME).collect();
        // A virtual IP is bound on `lo` where routers are told of it; nobody answers there.
        let interface = interface.filter(|name| *name != "lo").map(str::to_owned);
        let client = Client { name: label, mac: Mac(mac) };
        Self { interface, client, is_v6, known, lease: None, rest: RETRY_INTERVAL }
    }

    /// The same under another Ethernet address, for which a server may have an address set aside.
    #[must_use]
    pub fn with_mac(mut self, mac: Option<[u8; 6]>) -> Self {
        self.client.mac = mac.map_or(self.client.mac, Mac);
        self
    }

    /// Asks for the address: for the same as before, if there was one.
    ///
    /// # Errors
    /// Why there is none now. What there was may be used on, but where that [takes it away](Error::takes_away).
    pub async fn ask(&mut self) -> Result<IpAddr, Error> {
        self.rest = RETRY_INTERVAL;
        let kept = match self.known {
            Some(address) => Some(Way::open(self).await?.ask(&Question::Keep(address)).await),
            None => None,
        };
        let is_valid = self.lease.as_ref().is_some_and(|(_, end)| now() < *end);
        let lease = match kept {
            Some(Ok(Answer::Lease(lease))) => lease,
            // Another server may answer, and would give another address.
            Some(Err(silent)) if is_valid => return Err(silent),
            Some(Ok(_)) => self.settle().await.map_err(|error| match error {
                Error::Silent(_) => Error::Refused("it is another client's".to_owned()),
                error => error,
            })?,
            Some(Err(_)) | None => self.settle().await?,
        };
        self.rest =
            lease.again.clamp(RESTS.0, if self.known == Some(lease.address) { RESTS.1 } else { RETRY_INTERVAL });
        let (address, end) = (lease.address, now() + lease.lasts);
        (self.known, self.lease) = (Some(address), Some((lease, end)));
        Ok(address)
    }

    /// A new address, once all nodes have the same.
    async fn settle(&self) -> Result<Lease, Error> {
        for _ in 0..ROUNDS {
            let lease = Way::open(self).await?.take_new(self.known).await?;
            sleep(SETTLED).await;
            match Way::open(self).await?.ask(&Question::Keep(lease.address)).await {
                Ok(Answer::Lease(lease)) => return Ok(lease),
                // It has nothing to say against it.
                Err(Error::Silent(_)) => return Ok(lease),
                Ok(_) => {}
                Err(error) => return Err(error),
            }
        }
        Err(Error::Unsettled(Way::open(self).await?.interface))
    }

    /// After how long that is to be done again.
    #[must_use]
    pub const fn rest(&self) -> Duration {
        self.rest
    }

    /// Gives the address back. Nobody answers that, and where it gets lost the lease runs out.
    pub async fn release(self) {
        if let Some((lease, _)) = &self.lease
            && let Ok(way) = Way::open(&self).await
        {
            let _ = way.say(&Question::Release(lease.address, lease.server.clone()));
        }
    }
}

/// The way to the servers of a link, for one transaction.
struct Way {
    client: Client,
    is_v6: bool,
    interface: String,
    datagrams: Datagrams,
    from: SocketAddr,
    transaction: u32,
}

impl Way {
    async fn open(Keeper { interface, client, is_v6, .. }: &Keeper) -> Result<Self, Error> {
        let interface = Addresses::new(interface.as_deref(), &[]).await?.interface().to_owned();
        let links = LinkWatch::new().await?.1;
        let found = links.borrow().iter().find(|(_, link)| link.name == interface).map(|(index, link)| {
            let own = link.addresses().into_iter().map(|network| network.ip());
            (*index, own.into_iter().find(|own| matches!(own, IpAddr::V6(v6) if v6.is_unicast_link_local())))
        });
        let (index, link_local) = found.unwrap_or_default();
        let from = match link_local {
            _ if !is_v6 => Ipv4Addr::UNSPECIFIED.into(),
            Some(own) => own,
            None => return Err(Error::NoIpv6(interface)),
        };
        let (port, _) = ports(*is_v6);
        let datagrams = Datagrams::open(index, *is_v6, port).map_err(|error| Error::Link(interface.clone(), error))?;
        let (client, transaction) = (client.clone(), rand::random());
        Ok(Self { client, is_v6: *is_v6, interface, datagrams, from: (from, port).into(), transaction })
    }

    /// Takes what a server offers.
    async fn take_new(&self, wish: Option<IpAddr>) -> Result<Lease, Error> {
        let taken = match self.ask(&Question::Discover(wish)).await? {
            Answer::Offer(server, address) => self.ask(&Question::Take(address, server)).await?,
            other => other,
        };
        match taken {
            Answer::Lease(lease) => Ok(lease),
            Answer::Refused(words) => Err(Error::Refused(words)),
            Answer::Offer(..) => Err(Error::Silent(self.interface.clone())),
        }
    }

    /// The best answer: a lease at once; of offers that of the first server, the same for every node; else a refusal.
    async fn ask(&self, question: &Question) -> Result<Answer, Error> {
        let (is_open, mut best) = (matches!(question, Question::Discover(_)), None);
        for patience in PATIENCE {
            self.say(question)?;
            let mut end = now() + patience;
            while let Ok(answers) = timeout(end.saturating_since(now()), self.answers()).await {
                for answer in answers? {
                    match answer {
                        Answer::Lease(_) if !is_open => return Ok(answer),
                        Answer::Lease(_) => {}
                        Answer::Offer(..) if !is_open => {}
                        Answer::Offer(..) | Answer::Refused(_) => {
                            end = end.min(now() + OTHERS);
                            best = best.into_iter().chain([answer]).min();
                        }
                    }
                }
            }
            if let Some(best) = best {
                return Ok(best);
            }
        }
        Err(Error::Silent(self.interface.clone()))
    }

    fn say(&self, question: &Question) -> Result<(), Error> {
        let servers = if self.is_v6 { IpAddr::from(SERVERS) } else { Ipv4Addr::BROADCAST.into() };
        let payload = encode(&self.client, self.is_v6, self.transaction, question);
        let datagram = Datagram { from: self.from, to: (servers, ports(self.is_v6).1).into(), payload: &payload };
        self.datagrams.send(&datagram).map_err(|error| self.broken(error))
    }

    async fn answers(&self) -> Result<Vec<Answer>, Error> {
        let payloads = self.datagrams.received().await.map_err(|error| self.broken(error))?;
        let answer = |bytes: &Vec<u8>| decode(&self.client, self.is_v6, self.transaction, bytes);
        Ok(payloads.iter().filter_map(answer).collect())
    }

    fn broken(&self, error: std::io::Error) -> Error {
        Error::Link(self.interface.clone(), error)
    }
}
