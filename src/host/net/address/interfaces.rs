//! Looks up interfaces and the addresses that they have.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use futures::TryStreamExt;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::LinkMessage;

use super::Addresses;
use crate::net::dump;
use crate::net::error::{ENODEV, Error};
use crate::net::interface::{link_lookup, list_interfaces, names};
use crate::net::mark::address_of;

impl Addresses {
    /// The interface's index now.
    pub(in crate::net) async fn index(&self) -> Result<u32, Error> {
        if let Some(index) = self.index_of(&self.name).await? {
            return Ok(index);
        }
        Err(Error::NoInterface(self.name.clone(), names(list_interfaces().await?)))
    }

    /// The current index of an interface, or `None` if it does not exist.
    pub(super) async fn index_of(&self, interface: &str) -> Result<Option<u32>, Error> {
        let mut request = self.handle.link().get().match_name(interface);
        *request.message_mut() = link_lookup(interface);
        let mut replies = request.execute();
        match replies.try_next().await {
            Ok(Some(link)) => Ok(Some(link.header.index)),
            // The socket was closed. A missing interface yields ENODEV instead.
            Ok(None) => Err(self.on_rejection("find the interface", interface)(rtnetlink::Error::RequestFailed)),
            Err(rtnetlink::Error::NetlinkError(e)) if e.raw_code() == ENODEV => Ok(None),
            Err(error) => Err(self.on_rejection("find the interface", interface)(error)),
        }
    }

    /// Queries the interface with this index.
    pub(super) async fn link(&self, index: u32) -> Result<Option<LinkMessage>, Error> {
        let mut replies = self.handle.link().get().match_index(index).execute();
        replies.try_next().await.map_err(self.on_rejection("query interface", index))
    }

    /// Every address of the host.
    ///
    /// # Errors
    /// When the kernel refuses the dump.
    pub async fn all(&self) -> Result<BTreeSet<IpAddr>, Error> {
        Ok(dump::addresses(AddressFamily::Unspec).await?.iter().filter_map(address_of).collect())
    }

    /// The first IPv4 address of an interface that is not in `except`.
    ///
    /// # Errors
    /// When the kernel refuses the dump.
    pub async fn ipv4_of(&self, interface: &str, except: &[IpAddr]) -> Result<Option<Ipv4Addr>, Error> {
        let index = self.index_of(interface).await?;
        let dump = dump::addresses(AddressFamily::Inet).await?;
        let on_interface = dump.iter().filter(|message| Some(message.header.index) == index).filter_map(address_of);
        let mut ipv4 = on_interface.filter(|address| !except.contains(address) && !address.is_loopback());
        Ok(ipv4.find_map(|address| match address {
            IpAddr::V4(v4) => Some(v4),
            IpAddr::V6(_) => None,
        }))
    }
}
