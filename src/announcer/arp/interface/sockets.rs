//! Opens and closes the ARP and NDP sockets of an interface as its link changes.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::{Announcements, InterfaceKind, LinkAnnouncer, LinkFault};
use crate::arp::responders::Responders;
use vipcast_base::keyed::Set;
use vipcast_base::time::Instant;
use vipcast_base::vip::Vip;
use vipcast_host::net::{ArpResponder, Lan, Links, Mac, without_carrier};
use vipcast_runtime::clock::now;

/// When a socket that failed is opened again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// With more IPv4 VIPs than this, the socket filter tests their range, so that a change does not compile a long
/// program.
const MAX_LISTED_SENDERS: usize = 128;

/// The senders whose ARP packets are received.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SenderFilter {
    /// Exactly these addresses.
    Listed(Vec<IpAddr>),
    /// All addresses in this inclusive range.
    Between(Ipv4Addr, Ipv4Addr),
}

impl SenderFilter {
    fn new(announcements: &Announcements) -> Self {
        // IPv6 addresses sort after IPv4 addresses.
        let last_ipv4 = Vip::new(Ipv4Addr::BROADCAST.into());
        let mut addresses = announcements.vips(..=last_ipv4).map(Vip::address);
        let listed: Vec<IpAddr> = addresses.by_ref().take(MAX_LISTED_SENDERS).collect();

        // An address remains only if there are too many to list.
        if let (Some(IpAddr::V4(first)), Some(IpAddr::V4(last))) = (listed.first(), addresses.next_back()) {
            return Self::Between(*first, last);
        }
        Self::Listed(listed)
    }
}

/// Why an interface has no sockets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum LinkError {
    #[error("sockets are not open yet")]
    Unopened,
    #[error("interface {0} not found")]
    NotFound(String),
    /// Names the interface itself, or the one below it that is down.
    #[error("no carrier on {0}")]
    NoCarrier(String),
    #[error("{0} is not an Ethernet interface")]
    NotEthernet(String),
    /// The text of an I/O error, which cannot be compared itself.
    #[error("{0}")]
    Socket(String),
}

/// Finds the index and MAC address of a usable interface. Updates `primary_name` even if it is unusable.
fn find_link(links: &Links, interface: &str, primary_name: &mut String) -> Result<(u32, Mac), LinkError> {
    let Some((&index, link)) = links.iter().find(|(_, link)| link.is_named(interface)) else {
        return Err(LinkError::NotFound(interface.to_owned()));
    };
    primary_name.clone_from(&link.name);

    if let Some(down) = without_carrier(links, index) {
        return Err(LinkError::NoCarrier(down));
    }
    let mac = link.mac.ok_or_else(|| LinkError::NotEthernet(interface.to_owned()))?;
    Ok((index, mac))
}

pub(in crate::arp) fn log_socket_failure(interface: &str, reason: &str) {
    tracing::warn!(interface, reason, event = "lan_socket_failed", "ARP/NDP socket failed; retrying");
}

impl LinkAnnouncer {
    /// Applies link changes and announces all VIPs again when the link recovers. Returns whether the state changed.
    pub(super) fn update_link(&mut self) -> bool {
        let link = find_link(&self.settings.links.get_and_update(), &self.interface, &mut self.link_name);
        match (link, &self.lan) {
            // Most notifications concern other links. Reopening for those would announce all VIPs again.
            (Ok((index, mac)), Ok(lan)) if lan.is_on_link(index, mac) => return false,
            (Err(error), Err(current_error)) if error == *current_error => return false,
            (Ok((index, mac)), _) => self.open(index, mac),
            (Err(error), _) => self.close(error, None),
        }
        true
    }

    /// Follows the relocated VIPs, and the `arp_ignore` setting.
    pub(super) fn update_relocated(&mut self) {
        let relocated = Set::clone(&self.settings.relocated.get_and_update());
        let previous = std::mem::replace(&mut self.relocated, relocated.clone());
        for address in relocated.changed_keys(&previous) {
            self.update_target(*address);
        }

        let is_kernel_silent = || self.settings.is_unbound || ArpResponder::is_needed(&self.link_name);
        if let Ok(lan) = &self.lan
            && let Err(error) = self.responders.update_arp(lan, is_kernel_silent)
        {
            self.fail(&error);
        }
    }

    /// Answers for an address if it is announced, and not bound on the interface.
    pub(super) fn update_target(&mut self, address: IpAddr) {
        let is_elsewhere = self.settings.is_unbound || self.relocated.contains(&address);
        let is_target = is_elsewhere && self.announcements.contains(&Vip::new(address));
        if let Ok(lan) = &self.lan
            && let Err(error) = self.responders.set_target(lan, address, is_target)
        {
            self.fail(&error);
        }
    }

    /// Restricts the received claims to the announced VIPs.
    pub(super) fn update_filter(&mut self) {
        let Ok(lan) = &self.lan else { return };
        let filter = SenderFilter::new(&self.announcements);
        if self.filter.as_ref() == Some(&filter) {
            return;
        }
        let result = match &filter {
            SenderFilter::Listed(addresses) => lan.listen_for(addresses),
            SenderFilter::Between(first, last) => lan.listen_between(*first, *last),
        };
        if let Err(error) = result {
            tracing::warn!(
                reason = %error,
                event = "conflict_detection_failed",
                "failed to enable address conflict detection"
            );
        }
        self.filter = Some(filter);
    }

    /// Opens the sockets, announces all VIPs again, and restarts the responders.
    fn open(&mut self, index: u32, mac: Mac) {
        match Lan::on_link(index, mac) {
            Ok(lan) => self.lan = Ok(lan),
            Err(error) => return self.fail(&error),
        }
        self.retry_at = None;
        self.filter = None;
        self.update_filter();
        self.announcements.link_up(now());
        self.send_due();

        // The responders' sockets belong to the previous link.
        self.responders = Responders::default();
        let vips: Vec<Vip> = self.announcements.vips(..).collect();
        for vip in vips {
            self.update_target(vip.address());
        }
        self.update_relocated();
    }

    /// Closes all sockets after an error on one of them, and schedules a retry.
    pub(super) fn fail(&mut self, error: &io::Error) {
        let hint = if error.kind() == io::ErrorKind::PermissionDenied { " (add the NET_RAW capability)" } else { "" };
        let error = LinkError::Socket(format!("{error}{hint}"));
        if self.lan.as_ref().err() != Some(&error) {
            log_socket_failure(&self.interface, &error.to_string());
        }
        self.close(error, Some(now() + RETRY_INTERVAL));
    }

    /// Closes all sockets. Without `retry_at` the link itself is unusable, and they are reopened when it changes.
    fn close(&mut self, error: LinkError, retry_at: Option<Instant>) {
        // The health check already reports carrier loss on the default interface.
        let is_covered_by_health = self.kind == InterfaceKind::Default && retry_at.is_none();
        self.announcements.link_down(now(), LinkFault { reason: error.to_string(), is_covered_by_health });
        self.responders = Responders::default();
        self.lan = Err(error);
        self.retry_at = retry_at;
    }
}
