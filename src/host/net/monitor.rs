//! Reports when another program removes kernel state that vipcast maintains.
//!
//! A socket filter discards vipcast's own changes and unrelated routes, so a full routing table causes no wakeups. The
//! reports are rate limited, so a program that keeps removing the state causes no busy loop.

use std::io;
use std::time::Duration;

use futures::future::select_all;
use libc::{
    RTM_DELADDR, RTM_DELLINK, RTM_DELROUTE, RTM_DELRULE, RTM_NEWLINK, RTM_NEWROUTE, RTNLGRP_IPV4_IFADDR,
    RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV4_RULE, RTNLGRP_IPV6_ROUTE, RTNLGRP_IPV6_RULE, RTNLGRP_LINK,
};
use rtnetlink::packet_core::{NetlinkBuffer, NlasIterator, Parseable as _};
use rtnetlink::packet_route::address::AddressMessage;
use rtnetlink::packet_route::link::{InfoKind, LinkFlags, LinkMessage};
use rtnetlink::packet_route::route::{RouteHeader, RouteType};
use rtnetlink::packet_route::rule::{RuleAttribute, RuleMessage};
use rtnetlink::sys::protocols::{NETLINK_NETFILTER, NETLINK_ROUTE};
use socket2::{SockFilter, SockRef, Socket};
use tokio::io::unix::AsyncFd;

use super::bpf::{ACCEPT, DROP, load_attribute_u8, load_u8, load_u16, load_u32, skip_unless_equal};
use super::egress::{NAME as EGRESS, TUNNEL_ADDRESS};
use super::interface::link_name;
use super::links::kind_of;
use super::mark::{PROTOCOL, address_of};
use super::netlink::{SEQUENCE, skip_message};
use super::packet_socket::register;
use crate::base::clock::{now, sleep_until};
use crate::base::time::{Instant, LogThrottle};

/// Network managers remove objects one by one. This delay lets one restoration cover them all.
const SETTLE_DELAY: Duration = Duration::from_millis(20);
/// nftables packs notifications into datagrams of at most 8 KiB, and a link takes less.
const BUFFER_SIZE: usize = 16 << 10;
const SEQUENCE_NUMBER: u32 = 8;
const ROUTE_PREFIX_LENGTH: u32 = 17;
const ROUTE_PROTOCOL: u32 = 21;
/// The end of a `struct ifaddrmsg` in that place.
const ADDRESS_ATTRIBUTES: u32 = 24;
const IFA_PROTO: u32 = 11;

/// The long-term interval between restorations.
const INTERVAL: Duration = Duration::from_secs(1);
/// The number of restorations that may follow each other without a delay, as when a network manager reconfigures
/// several links.
const BURST: u32 = 8;

const ROUTES: [u32; 2] = [RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV6_ROUTE];
const RULES: [u32; 2] = [RTNLGRP_IPV4_RULE, RTNLGRP_IPV6_RULE];
const NFT_DELTABLE: u16 = 0x0a02;
const NFT_DELCHAIN: u16 = 0x0a05;
const NFT_DELRULE: u16 = 0x0a08;
const NFT_DELSET: u16 = 0x0a0b;
/// The attribute with the table's name, in all these messages.
const NFTA_TABLE: u16 = 1;
/// The length of `struct nfgenmsg`, which precedes the attributes.
const NFT_HEADER_LENGTH: usize = 4;

/// Watches the state of one [`Subject`]. The default watches nothing.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    subject: Option<Subject>,
    listeners: Vec<Listener>,
    /// When to report a change that has been received.
    report_at: Option<Instant>,
    rate_limit: RateLimit,
    log_throttle: LogThrottle,
}

/// A netlink socket that receives the notifications of one subscription.
#[derive(Debug)]
struct Listener {
    socket: AsyncFd<Socket>,
    subscription: Subscription,
}

impl Monitor {
    /// Subscribes to the notifications. A failure is only logged, because callers also verify their state periodically.
    /// Must be called inside a tokio runtime.
    pub(crate) fn open(subject: Subject) -> Self {
        let mut monitor = Self { subject: Some(subject), ..Self::default() };
        for subscription in subject.subscriptions() {
            match Listener::open(subscription) {
                Ok(listener) => monitor.listeners.push(listener),
                Err(error) => log_failure(&error),
            }
        }
        monitor
    }

    /// Changes the subject, unless it is the current one.
    pub(crate) fn watch(&mut self, subject: Option<Subject>) {
        if subject != self.subject {
            *self = subject.map(Self::open).unwrap_or_default();
        }
    }

    /// Waits until the state has to be restored. Cancel-safe.
    pub(crate) async fn changed(&mut self) {
        let report_at = match self.report_at {
            Some(report_at) => report_at,
            None => {
                self.receive().await;
                self.schedule_report()
            }
        };
        sleep_until(report_at).await;
        self.report_at = None;
        // The caller's restoration also covers what has arrived in the meantime.
        for listener in &self.listeners {
            listener.discard_queue();
        }
    }

    /// Waits for a notification on any socket. A socket that fails is closed; without any, this never returns.
    async fn receive(&mut self) {
        while !self.listeners.is_empty() {
            let waits = self.listeners.iter().map(|listener| Box::pin(listener.receive()));
            let (result, index, _) = select_all(waits).await;
            let Err(error) = result else { return };
            log_failure(&error);
            self.listeners.remove(index);
        }
        std::future::pending().await
    }

    /// Sets and returns the time of the next report. Warns if the rate limit postpones it.
    fn schedule_report(&mut self) -> Instant {
        let earliest = now() + SETTLE_DELAY;
        let report_at = self.rate_limit.reserve(earliest);
        let should_warn = report_at > earliest && self.log_throttle.should_log(earliest, "contested");
        if should_warn {
            tracing::warn!(
                event = "kernel_state_contested",
                "another program keeps changing routes, policy rules or interfaces that vipcast depends on; restoring \
                 them once a second. For systemd-networkd, set ManageForeignRoutingPolicyRules=no and \
                 ManageForeignRoutes=no"
            );
        }
        self.report_at = Some(report_at);
        report_at
    }
}

impl Listener {
    fn open(subscription: Subscription) -> io::Result<Self> {
        let mut netlink = rtnetlink::sys::Socket::new(subscription.protocol)?;
        netlink.set_non_blocking(true)?;
        SockRef::from(&netlink).attach_filter(&foreign_change_filter(&subscription.matches))?;
        netlink.bind_auto()?;
        for group in &subscription.groups {
            netlink.add_membership(*group)?;
        }
        Ok(Self { socket: register(SockRef::from(&netlink).try_clone()?)?, subscription })
    }

    /// Waits for a relevant notification, or for the loss of some.
    async fn receive(&self) -> io::Result<()> {
        loop {
            let mut ready = self.socket.readable().await?;
            // `try_io` fails only if the read would block.
            if let Ok(result) = ready.try_io(|_| self.read()) {
                match result {
                    Ok(datagram) if self.is_relevant(&datagram) => return Ok(()),
                    Ok(_) => {}
                    Err(error) if is_overrun(&error) => return Ok(()),
                    Err(error) => return Err(error),
                }
            }
            tokio::task::yield_now().await;
        }
    }

    fn read(&self) -> io::Result<Vec<u8>> {
        let mut datagram = vec![0; BUFFER_SIZE];
        let length = io::Read::read(&mut self.socket.get_ref(), &mut datagram)?;
        datagram.truncate(length);
        Ok(datagram)
    }

    /// Whether any message in the datagram concerns the subscription.
    fn is_relevant(&self, mut datagram: &[u8]) -> bool {
        while let Ok(message) = NetlinkBuffer::new_checked(datagram) {
            if (self.subscription.is_relevant)(message.message_type(), message.payload()) {
                return true;
            }
            datagram = skip_message(datagram, message.length());
        }
        false
    }

    fn discard_queue(&self) {
        /// More than a receive buffer holds. The limit ends the loop under a flood.
        const MAX_DATAGRAMS: usize = 1000;
        for _ in 0..MAX_DATAGRAMS {
            // The queue is empty once a read fails. An overrun is reported once, and leaves it filled.
            let result = self.read();
            if result.is_err_and(|error| !is_overrun(&error)) {
                return;
            }
        }
    }
}

fn is_overrun(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ENOBUFS)
}

fn log_failure(error: &io::Error) {
    tracing::warn!(
        reason = %error,
        event = "kernel_watch_failed",
        "failed to watch netlink notifications; removed kernel state returns only at the next periodic check"
    );
}

// Builds the classic BPF programs that select netlink notifications in the kernel.
//
// A program sees only the first message of a datagram. BPF loads big-endian values, and netlink uses host byte order.

// Offsets in `struct nlmsghdr`, and in the `struct rtmsg` that follows it.
const TYPE: u32 = 4;

/// A kind of notification.
#[derive(Clone, Copy, Debug)]
pub(super) struct Match {
    message_type: u16,
    field: Option<Field>,
}

/// A byte that must have a certain value.
#[derive(Clone, Copy, Debug)]
struct Field {
    offset: u32,
    value: u8,
}

impl Match {
    pub(super) const fn any(message_type: u16) -> Self {
        Self { message_type, field: None }
    }

    pub(super) const fn removed_route(protocol: u8) -> Self {
        Self::route(RTM_DELROUTE, protocol)
    }

    pub(super) const fn route(message_type: u16, protocol: u8) -> Self {
        Self { message_type, field: Some(Field { offset: ROUTE_PROTOCOL, value: protocol }) }
    }

    const fn default_route(message_type: u16) -> Self {
        Self { message_type, field: Some(Field { offset: ROUTE_PREFIX_LENGTH, value: 0 }) }
    }

    /// Accepts a matching message, and otherwise continues after the last instruction.
    fn instructions(self) -> Vec<SockFilter> {
        let load_type = load_u16(TYPE);
        let message_type = self.message_type.to_be().into();
        // Each failed comparison skips the remaining instructions.
        match self.field {
            None => vec![load_type, skip_unless_equal(message_type, 1), ACCEPT],
            Some(Field { offset, value }) => vec![
                load_type,
                skip_unless_equal(message_type, 3),
                load_u8(offset),
                skip_unless_equal(value.into(), 1),
                ACCEPT,
            ],
        }
    }
}

/// Accepts the notifications that fit one of `matches`.
pub(super) fn filter_accepting(matches: &[Match]) -> Vec<SockFilter> {
    matches.iter().flat_map(|kind| kind.instructions()).chain([DROP]).collect()
}

/// Like [`filter_accepting`], but drops the notifications that a vipcast process has caused, which repeat its [`SEQUENCE`].
fn foreign_change_filter(matches: &[Match]) -> Vec<SockFilter> {
    let mut program = vec![load_u32(SEQUENCE_NUMBER), skip_unless_equal(SEQUENCE.to_be(), 1), DROP];
    program.extend(filter_accepting(matches));
    program
}

/// A token bucket.
#[derive(Debug, Default)]
struct RateLimit {
    /// When the bucket is full again.
    full_at: Option<Instant>,
}

impl RateLimit {
    /// Takes a token and returns when it may be used, which is `earliest` or later.
    fn reserve(&mut self, earliest: Instant) -> Instant {
        let full_at = self.full_at.map_or(earliest, |full_at| full_at.max(earliest)) + INTERVAL;
        self.full_at = Some(full_at);
        earliest.max(full_at.saturating_sub(INTERVAL * BURST))
    }
}

// From linux/netfilter/nfnetlink.h and nf_tables.h. The high byte of a type is the subsystem.
const NFNLGRP_NFTABLES: u32 = 7;

/// The kernel state of one feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The return path's policy rules and routes, and the default routes that provide its gateways.
    ReturnPath,
    /// The tunnel with its address, routes and policy rules, and the guard table.
    Egress,
    /// VLAN interfaces, including the administrator's, which vipcast has to replace.
    Vlans,
    /// The routes of this protocol number.
    Routes { protocol: u8 },
}

/// The notifications that one socket receives.
#[derive(Debug)]
struct Subscription {
    /// The netlink family.
    protocol: isize,
    /// The multicast groups to join.
    groups: Vec<u32>,
    /// The notifications that the socket filter passes.
    matches: Vec<Match>,
    /// Decides from the type and payload of a message that has passed the filter whether it needs a report.
    is_relevant: fn(u16, &[u8]) -> bool,
}

impl Subject {
    fn subscriptions(self) -> Vec<Subscription> {
        match self {
            Self::ReturnPath => vec![Subscription::return_path()],
            Self::Egress => vec![Subscription::egress_tunnel(), Subscription::egress_guard()],
            Self::Vlans => vec![Subscription::vlans()],
            Self::Routes { protocol } => vec![Subscription::routes(protocol)],
        }
    }
}

impl Subscription {
    fn return_path() -> Self {
        Self {
            protocol: NETLINK_ROUTE,
            groups: [ROUTES, RULES].concat(),
            matches: vec![
                Match::default_route(RTM_NEWROUTE),
                Match::default_route(RTM_DELROUTE),
                Match::any(RTM_DELRULE),
            ],
            is_relevant: concerns_return_path,
        }
    }

    fn egress_tunnel() -> Self {
        let mut matches = Vec::from([RTM_DELRULE, RTM_NEWLINK, RTM_DELLINK, RTM_DELADDR].map(Match::any));
        matches.push(Match::removed_route(PROTOCOL));
        Self {
            protocol: NETLINK_ROUTE,
            groups: [ROUTES, RULES, [RTNLGRP_LINK, RTNLGRP_IPV4_IFADDR]].concat(),
            matches,
            is_relevant: concerns_tunnel,
        }
    }

    fn egress_guard() -> Self {
        Self {
            protocol: NETLINK_NETFILTER,
            groups: vec![NFNLGRP_NFTABLES],
            matches: [NFT_DELTABLE, NFT_DELCHAIN, NFT_DELRULE, NFT_DELSET].map(Match::any).into(),
            is_relevant: concerns_guard,
        }
    }

    fn vlans() -> Self {
        Self {
            protocol: NETLINK_ROUTE,
            groups: vec![RTNLGRP_LINK],
            matches: vec![Match::any(RTM_DELLINK)],
            is_relevant: concerns_vlan,
        }
    }

    fn routes(route_protocol: u8) -> Self {
        Self {
            protocol: NETLINK_ROUTE,
            groups: ROUTES.into(),
            matches: vec![Match::removed_route(route_protocol)],
            // The socket filter passes only these routes.
            is_relevant: |_, _| true,
        }
    }
}

fn concerns_return_path(message_type: u16, payload: &[u8]) -> bool {
    message_type != RTM_DELRULE || is_own_rule(payload)
}

fn concerns_tunnel(message_type: u16, payload: &[u8]) -> bool {
    match message_type {
        RTM_DELRULE => is_own_rule(payload),
        // The local routes of VIPs have the same protocol number.
        RTM_DELROUTE => RouteHeader::parse(payload).is_ok_and(|route| route.kind == RouteType::Unicast),
        RTM_DELLINK => parse_tunnel(payload).is_some(),
        // The kernel removes the IPv4 routes of an interface that goes down, without a notification.
        RTM_NEWLINK => parse_tunnel(payload).is_some_and(|link| !link.header.flags.contains(LinkFlags::Up)),
        RTM_DELADDR => {
            AddressMessage::parse(payload).is_ok_and(|message| address_of(&message) == Some(TUNNEL_ADDRESS.into()))
        }
        _ => false,
    }
}

/// The link in `payload`, if it is the egress tunnel.
fn parse_tunnel(payload: &[u8]) -> Option<LinkMessage> {
    let link = LinkMessage::parse(payload).ok()?;
    let is_tunnel = link_name(&link)? == EGRESS;
    if is_tunnel { Some(link) } else { None }
}

fn concerns_guard(message_type: u16, payload: &[u8]) -> bool {
    if !matches!(message_type, NFT_DELTABLE | NFT_DELCHAIN | NFT_DELRULE | NFT_DELSET) {
        return false;
    }
    let mut attributes = NlasIterator::new(payload.get(NFT_HEADER_LENGTH..).unwrap_or_default()).map_while(Result::ok);
    attributes.any(|attribute| {
        let name = attribute.value().strip_suffix(&[0]);
        attribute.kind() == NFTA_TABLE && name == Some(EGRESS.as_bytes())
    })
}

fn concerns_vlan(_: u16, payload: &[u8]) -> bool {
    LinkMessage::parse(payload).is_ok_and(|link| kind_of(&link) == Some(&InfoKind::Vlan))
}

fn is_own_rule(payload: &[u8]) -> bool {
    RuleMessage::parse(payload).is_ok_and(|rule| rule.attributes.contains(&RuleAttribute::Protocol(PROTOCOL.into())))
}

/// Drops the additions and renewals of addresses with vipcast's mark, and runs `program` for other notifications.
pub(super) fn ignoring_bound_vips(program: Vec<SockFilter>) -> Vec<SockFilter> {
    let if_new_address = [load_u16(TYPE), skip_unless_equal(libc::RTM_NEWADDR.to_be().into(), 8)];
    let load_protocol = load_attribute_u8(ADDRESS_ATTRIBUTES, IFA_PROTO);
    let drop_if_marked = [skip_unless_equal(PROTOCOL.into(), 1), DROP];
    if_new_address.into_iter().chain(load_protocol).chain(drop_if_marked).chain(program).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use rtnetlink::packet_core::NetlinkMessage;
    use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
    use rtnetlink::packet_route::route::RouteMessage;
    use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
    use socket2::SockRef;

    use super::*;

    /// The sequence number of another program's request.
    const FOREIGN: u32 = 1;
    /// `RTPROT_BGP`, the protocol number of a routing daemon's routes.
    const BGP: u8 = 186;

    /// Encodes a route notification without attributes.
    fn notification(message_type: u16, sequence: u32, prefix_length: u8, protocol: u8) -> Vec<u8> {
        let mut route = RouteMessage::default();
        route.header.address_family = AddressFamily::Inet;
        route.header.destination_prefix_length = prefix_length;
        route.header.protocol = protocol.into();
        let mut message = NetlinkMessage::from(RouteNetlinkMessage::NewRoute(route));
        message.finalize();
        message.header.message_type = message_type;
        message.header.sequence_number = sequence;

        let mut bytes = vec![0; message.buffer_len()];
        message.serialize(&mut bytes);
        bytes
    }

    /// Runs the program in the kernel.
    fn accepts(program: &[SockFilter], datagram: &[u8]) -> bool {
        let (sender, receiver) = UnixDatagram::pair().unwrap();
        SockRef::from(&receiver).attach_filter(program).unwrap();
        receiver.set_nonblocking(true).unwrap();
        sender.send(datagram).unwrap();
        receiver.recv(&mut [0; 64]).is_ok()
    }

    #[test]
    fn the_renewal_of_a_vip_is_dropped_and_its_removal_passes() {
        use RouteNetlinkMessage::{DelAddress, NewAddress};
        let address = |protocol: Option<u8>| {
            let mut address = AddressMessage::default();
            address.attributes.push(AddressAttribute::Local([192, 0, 2, 1].into()));
            address.attributes.extend(protocol.map(|protocol| AddressAttribute::Protocol(protocol.into())));
            address
        };
        for (change, expected) in [
            (NewAddress(address(Some(PROTOCOL))), false),
            (NewAddress(address(Some(BGP))), true),
            (NewAddress(address(None)), true),
            (DelAddress(address(Some(PROTOCOL))), true),
        ] {
            let mut message = NetlinkMessage::from(change);
            message.finalize();
            let mut bytes = vec![0; message.buffer_len()];
            message.serialize(&mut bytes);
            assert_eq!(accepts(&ignoring_bound_vips(vec![ACCEPT]), &bytes), expected, "{message:?}");
        }
    }

    #[test]
    fn only_foreign_changes_of_the_selected_routes_pass() {
        use libc::{RTM_DELROUTE, RTM_DELRULE, RTM_NEWROUTE, RTM_NEWRULE};
        let matches = [Match::removed_route(PROTOCOL), Match::default_route(RTM_NEWROUTE), Match::any(RTM_DELRULE)];
        let program = foreign_change_filter(&matches);
        for (message_type, sequence, prefix_length, protocol, expected) in [
            (RTM_DELROUTE, FOREIGN, 32, PROTOCOL, true),
            (RTM_DELROUTE, SEQUENCE, 32, PROTOCOL, false),
            (RTM_DELROUTE, FOREIGN, 24, BGP, false),
            (RTM_NEWROUTE, FOREIGN, 0, BGP, true),
            (RTM_NEWROUTE, FOREIGN, 24, PROTOCOL, false),
            (RTM_DELRULE, FOREIGN, 0, libc::RTPROT_UNSPEC, true),
            (RTM_NEWRULE, FOREIGN, 0, PROTOCOL, false),
        ] {
            let is_accepted = accepts(&program, &notification(message_type, sequence, prefix_length, protocol));
            assert_eq!(is_accepted, expected, "{message_type} {sequence} /{prefix_length} {protocol}");
        }
    }

    #[test]
    fn a_burst_is_immediate_and_a_contest_is_slowed_until_it_ends() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let mut limit = RateLimit::default();
        let mut now = at(100);
        let mut times = Vec::new();
        for _ in 0..11 {
            now = limit.reserve(now);
            times.push(now);
        }
        assert_eq!(times, [100, 100, 100, 100, 100, 100, 100, 100, 101, 102, 103].map(at));
        assert_eq!([0; 8].map(|_| limit.reserve(at(111))), [at(111); 8]);
    }
}
