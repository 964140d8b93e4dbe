//! Opens and closes the ARP and NDP sockets of an interface as its link changes.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use super::LinkAnnouncer;
use crate::announcer::cadence::Cadence;
use crate::announcer::responders::Responders;
use crate::base::clock::now;
use crate::base::time::Instant;
use crate::base::vip::Vip;
use crate::host::net::{Lan, Links, Mac, without_carrier};

/// When a socket that failed is opened again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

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

impl LinkAnnouncer {
    /// Applies link changes and announces all VIPs again when the link recovers. Returns whether the state changed.
    pub(super) fn update_link(&mut self) -> bool {
        let link = find_link(&self.settings.links.borrow_and_update(), &self.interface, &mut self.link_name);
        match (link, &self.lan) {
            (Ok((index, mac)), Ok(lan)) if lan.is_on_link(index, mac) => return false,
            (Err(error), Err(known)) if error == *known => return false,
            (Ok((index, mac)), _) => {
                self.open(index, mac);
                self.update_filter();

                // Neighbors may have learned another owner while the link was down.
                let now = now();
                for announced in self.announced.values_mut() {
                    announced.cadence = Cadence::new(now);
                }
                self.send_due();
            }
            (Err(error), _) => self.close(error, None),
        }

        // The responders' sockets belong to the previous link.
        self.responders = Responders::default();
        self.update_relocated();
        true
    }

    /// Answers for those of the announced VIPs that are relocated.
    pub(super) fn update_relocated(&mut self) {
        let is_announced = |address: &IpAddr| self.announced.contains_key(&Vip::new(*address));
        let targets = self.settings.relocated.borrow_and_update().iter().copied().filter(is_announced).collect();
        if let Ok(lan) = &self.lan
            && let Err(error) = self.responders.set_targets(lan, targets)
        {
            self.fail(&error);
        }
        self.update_arp_responder();
    }

    pub(super) fn update_arp_responder(&mut self) {
        if let Ok(lan) = &self.lan
            && let Err(error) = self.responders.update_arp(lan, &self.link_name)
        {
            self.fail(&error);
        }
    }

    /// Restricts the received claims to the announced VIPs.
    pub(super) fn update_filter(&self) {
        let addresses: Vec<IpAddr> = self.announced.keys().map(|vip| vip.address()).collect();
        if let Ok(lan) = &self.lan
            && let Err(error) = lan.listen_for(&addresses)
        {
            tracing::warn!(reason = %error, event = "conflict_detection_failed", "failed to enable address conflict detection");
        }
    }

    fn open(&mut self, index: u32, mac: Mac) {
        match Lan::on_link(index, mac) {
            Ok(lan) => {
                self.lan = Ok(lan);
                self.retry_at = None;
            }
            Err(error) => self.fail(&error),
        }
    }

    /// Closes all sockets after an error on one of them, and schedules a retry.
    pub(super) fn fail(&mut self, error: &io::Error) {
        self.responders = Responders::default();

        let hint = if error.kind() == io::ErrorKind::PermissionDenied { " (add the NET_RAW capability)" } else { "" };
        let error = LinkError::Socket(format!("{error}{hint}"));
        if self.lan.as_ref().err() != Some(&error) {
            tracing::warn!(
                interface = self.interface,
                reason = error.to_string(),
                event = "lan_socket_failed",
                "ARP/NDP socket failed; retrying"
            );
        }
        self.close(error, Some(now() + RETRY_INTERVAL));
    }

    fn close(&mut self, error: LinkError, retry_at: Option<Instant>) {
        if self.lan.is_ok() {
            self.lost_at = Some(now());
        }
        self.lan = Err(error);
        self.retry_at = retry_at;
    }
}
