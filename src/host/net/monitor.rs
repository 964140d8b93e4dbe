//! Reports when another program removes kernel state that vipcast maintains.
//!
//! A socket filter discards vipcast's own changes and unrelated routes, so a full routing table causes no wakeups. The
//! reports are rate limited, so a program that keeps removing the state causes no busy loop.
//!
//! Each [`Subject`] names the notifications that concern one feature, and [`filter`] compiles them for the kernel.

mod filter;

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
use socket2::{SockRef, Socket};
use tokio::io::unix::AsyncFd;

use self::filter::foreign_change_filter;
pub(super) use self::filter::{Match, filter_accepting, ignoring_bound_vips};
use super::egress::{NAME as EGRESS, TUNNEL_ADDRESS};
use super::interface::link_name;
use super::links::kind_of;
use super::mark::{PROTOCOL, address_of};
use super::netlink::skip_message;
use super::packet_socket::register;
use vipcast_base::time::{Instant, LogThrottle};
use vipcast_runtime::clock::{now, sleep_until};

/// Network managers remove objects one by one. This delay lets one restoration cover them all.
const SETTLE_DELAY: Duration = Duration::from_millis(20);
/// nftables packs notifications into datagrams of at most 8 KiB, and a link takes less.
const BUFFER_SIZE: usize = 16 << 10;

/// The long-term interval between restorations.
const INTERVAL: Duration = Duration::from_secs(1);
/// The number of restorations that may follow each other without a delay, as when a network manager reconfigures
/// several links.
const BURST: u32 = 8;

const ROUTES: [u32; 2] = [RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV6_ROUTE];
const RULES: [u32; 2] = [RTNLGRP_IPV4_RULE, RTNLGRP_IPV6_RULE];

// From linux/netfilter/nfnetlink.h and nf_tables.h. The high byte of a type is the subsystem.
const NFNLGRP_NFTABLES: u32 = 7;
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
pub struct Monitor {
    subject: Option<Subject>,
    listeners: Vec<Listener>,
    /// When to report a change that has been received.
    report_at: Option<Instant>,
    rate_limit: RateLimit,
    log_throttle: LogThrottle,
}

impl Monitor {
    /// Subscribes to the notifications. A failure is only logged, because callers also verify their state periodically.
    /// Must be called inside a tokio runtime.
    pub fn open(subject: Subject) -> Self {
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
    pub fn watch(&mut self, subject: Option<Subject>) {
        if subject != self.subject {
            *self = subject.map(Self::open).unwrap_or_default();
        }
    }

    /// Waits until the state has to be restored. Cancel-safe.
    pub async fn changed(&mut self) {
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

/// A netlink socket that receives the notifications of one subscription.
#[derive(Debug)]
struct Listener {
    socket: AsyncFd<Socket>,
    subscription: Subscription,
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

/// The kernel state of one feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The return path's policy rules and routes, and the default routes that provide its gateways.
    ReturnPath,
    /// The tunnel with its address, routes and policy rules, and the guard table.
    Egress,
    /// VLAN interfaces, including the administrator's, which vipcast has to replace.
    Vlans,
    /// The routes of this protocol number.
    Routes { protocol: u8 },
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{expect, ip, isolate, run};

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

    #[tokio::test]
    #[ignore = "needs root"]
    async fn each_subject_notices_the_changes_of_its_own_state_only() {
        use Subject::{Egress, ReturnPath, Routes, Vlans};
        const TABLE: Subject = Routes { protocol: 248 };
        isolate();
        ip("link add eth0 up type bridge");
        ip("link add vipcast-egress up type bridge");
        run("nft", "add table inet vipcast-egress ; add table inet other");
        let cases: [(&str, &str, &[Subject]); 20] = [
            ("ip", "route add default dev eth0", &[ReturnPath]),
            ("ip", "route del default", &[ReturnPath]),
            ("ip", "rule add table 7", &[]),
            ("ip", "rule del table 7", &[]),
            ("ip", "-6 rule add table 7 proto 118", &[]),
            ("ip", "-6 rule del table 7", &[ReturnPath, Egress]),
            ("ip", "route add 10.0.0.1 dev eth0 proto 248", &[]),
            ("ip", "route del 10.0.0.1", &[TABLE]),
            ("ip", "route add 10.0.0.1 dev eth0 proto 118", &[]),
            ("ip", "route del 10.0.0.1", &[Egress]),
            ("ip", "route add local 10.0.0.1 dev eth0 proto 118", &[]),
            ("ip", "route del local 10.0.0.1", &[]),
            ("ip", "address add 127.118.0.2/32 dev vipcast-egress", &[]),
            ("ip", "address del 127.118.0.2/32 dev vipcast-egress", &[Egress]),
            ("ip", "link set vipcast-egress mtu 1400", &[]),
            ("ip", "link del eth0", &[]),
            ("ip", "link set vipcast-egress down", &[Egress]),
            ("ip", "link del vipcast-egress", &[Egress]),
            ("nft", "delete table inet other", &[]),
            ("nft", "delete table inet vipcast-egress", &[Egress]),
        ];
        // The kernel queues a notification before it acknowledges the change.
        let has_news = |listener: &Listener| {
            std::iter::from_fn(|| listener.read().ok()).any(|datagram| listener.is_relevant(&datagram))
        };
        for (program, change, expected) in cases {
            let monitors = [ReturnPath, Egress, Vlans, TABLE].map(Monitor::open);
            run(program, change);
            let notified = monitors.iter().filter(|monitor| monitor.listeners.iter().any(has_news));
            assert_eq!(Vec::from_iter(notified.filter_map(|monitor| monitor.subject)), expected, "{change}");
        }
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_change_is_reported_once_although_the_subject_is_set_again() {
        isolate();
        let mut monitor = Monitor::default();
        monitor.watch(Some(Subject::ReturnPath));
        ip("route add default dev lo");
        ip("route del default");
        monitor.watch(Some(Subject::ReturnPath));
        expect("the report", monitor.changed()).await;
        assert_eq!((monitor.report_at, monitor.listeners[0].read().ok()), (None, None));
        monitor.watch(None);
        assert_eq!(monitor.listeners.len(), 0);
    }
}
