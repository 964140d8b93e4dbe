//! Keeps the published [`Links`] current, from netlink notifications and a periodic full listing.

use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc::UnboundedReceiver;
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::address::AddressMessage;
use rtnetlink::packet_route::link::LinkMessage;
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::sys::SocketAddr;
use rtnetlink::{Handle, MulticastGroup};
use tokio::time::{sleep, timeout};

use super::parse::{network, parse_address, parse_link};
use super::{Link, Links};
use crate::base::clock::now;
use crate::base::publish;
use crate::base::time::LogThrottle;
use crate::host::net::mark::address_of;
use crate::host::net::{Error, drive, dump};

/// The interval of full resyncs, in case a notification was lost.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);
/// The timeout for listing links and addresses.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before a failed listing is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Watches all links.
#[derive(Debug)]
pub(crate) struct LinkWatch {
    subscription: Subscription,
    links: publish::Sender<Links>,
}

/// A netlink socket subscribed to link and address changes. It closes when both fields are dropped.
#[derive(Debug)]
struct Subscription {
    /// The library's queue is unbounded, but is drained at once.
    messages: UnboundedReceiver<(NetlinkMessage<RouteNetlinkMessage>, SocketAddr)>,
    // Must be dropped after `messages`: dropping it wakes the driver thread, which then exits.
    _handle: Handle,
}

impl LinkWatch {
    /// Lists the links and returns a receiver that [`Self::run`] keeps current. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If a netlink socket cannot be opened, or if the kernel does not list them.
    pub(crate) async fn new() -> Result<(Self, publish::Receiver<Links>), Error> {
        let (subscription, links) = Subscription::open().await?;
        let (tx, rx) = publish::channel(links);
        Ok((Self { subscription, links: tx }, rx))
    }

    /// Publishes changes forever. While listing fails, the last known state is kept.
    pub(crate) async fn run(mut self) {
        let mut log_throttle = LogThrottle::default();
        let mut resync_in = RESYNC_INTERVAL;
        loop {
            // Returns early if notifications were lost.
            let _ = timeout(resync_in, self.subscription.follow(&self.links)).await;

            // Use a new socket for each resync, in case the old one is broken.
            match Subscription::open().await {
                Ok((subscription, links)) => {
                    self.subscription = subscription;
                    self.links.set(links);
                    resync_in = RESYNC_INTERVAL;
                }
                Err(error) => {
                    log_list_failure(&mut log_throttle, &error);
                    sleep(RETRY_INTERVAL).await;
                    // The retry is due, so the next iteration does not wait for notifications on the old socket.
                    resync_in = Duration::ZERO;
                }
            }
        }
    }
}

fn log_list_failure(log_throttle: &mut LogThrottle, error: &Error) {
    let reason = error.to_string();
    if log_throttle.should_log(now(), &reason) {
        tracing::warn!(reason, event = "link_watch_failed", "failed to list network interfaces; retrying every second");
    }
}

impl Subscription {
    /// Subscribes and then lists, so that no change is missed.
    async fn open() -> Result<(Self, Links), Error> {
        let groups = [MulticastGroup::Link, MulticastGroup::Ipv4Ifaddr, MulticastGroup::Ipv6Ifaddr];
        let (connection, handle, messages) = rtnetlink::new_multicast_connection(&groups)?;
        drive(connection);
        let subscription = Self { messages, _handle: handle };
        let Ok(links) = timeout(LIST_TIMEOUT, list()).await else { return Err(Error::Silent(LIST_TIMEOUT)) };
        Ok((subscription, links?))
    }

    /// Applies notifications until the socket overruns or closes.
    async fn follow(&mut self, links: &publish::Sender<Links>) {
        while let Some((message, _)) = futures::StreamExt::next(&mut self.messages).await {
            match message.payload {
                // An update copies all links, which the renewal or removal of a VIP must not cause.
                NetlinkPayload::InnerMessage(message) if is_relevant(links, &message) => {
                    links.update(|links| apply_notification(links, &message));
                }
                NetlinkPayload::Overrun(_) => return,
                // Control messages carry no change, and an irrelevant notification is skipped.
                _ => {}
            }
        }
    }
}

async fn list() -> Result<Links, Error> {
    let mut links: Links = dump::links(parse_link).await?.into_iter().collect();
    let addresses = dump::addresses(AddressFamily::Unspec).await?;
    // The kernel lists the oldest IPv4 address first, and the newest IPv6 one.
    let (v4, v6): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|message| message.header.family == AddressFamily::Inet);
    for message in v4.into_iter().chain(v6.into_iter().rev()) {
        apply_notification(&mut links, &RouteNetlinkMessage::NewAddress(message));
    }
    Ok(links)
}

/// Applies a notification. AF_BRIDGE messages are ignored: a port that leaves a bridge is still a link of the host.
pub(super) fn apply_notification(links: &mut Links, message: &RouteNetlinkMessage) {
    match message {
        RouteNetlinkMessage::NewLink(link) if is_link_message(link) => {
            let Some((index, link)) = parse_link(link) else { return };
            // A link message carries no addresses, so the link keeps those that it had.
            let addresses = links.remove(&index).map(|before| before.addresses).unwrap_or_default();
            links.insert(index, Link { addresses, ..link });
        }
        RouteNetlinkMessage::DelLink(link) if is_link_message(link) => {
            links.remove(&link.header.index);
        }
        RouteNetlinkMessage::NewAddress(address) => {
            let Some(link) = links.get_mut(&address.header.index) else { return };
            let Some(address) = parse_address(address) else { return };
            let addresses = Arc::make_mut(&mut link.addresses);
            match addresses.iter_mut().find(|tracked| tracked.network == address.network) {
                Some(tracked) => *tracked = address,
                None => addresses.push(address),
            }
        }
        RouteNetlinkMessage::DelAddress(address) => {
            let Some(link) = links.get_mut(&address.header.index) else { return };
            let Some(removed) = network(address) else { return };
            Arc::make_mut(&mut link.addresses).retain(|tracked| tracked.network != removed);
        }
        _ => {}
    }
}

/// Returns `false` for a notification about an address that is not tracked.
fn is_relevant(links: &publish::Sender<Links>, message: &RouteNetlinkMessage) -> bool {
    match message {
        RouteNetlinkMessage::NewAddress(added) => parse_address(added).is_some(),
        RouteNetlinkMessage::DelAddress(removed) => is_tracked(&links.get(), removed),
        // Changes of links are always applied.
        _ => true,
    }
}

fn is_tracked(links: &Links, message: &AddressMessage) -> bool {
    let Some(link) = links.get(&message.header.index) else { return false };
    address_of(message).is_some_and(|address| link.has(address))
}

fn is_link_message(message: &LinkMessage) -> bool {
    message.header.interface_family == AddressFamily::Unspec
}
