//! Announces VIPs on one interface with gratuitous ARP and unsolicited Neighbor Advertisements.
//!
//! This file sends and receives packets. [`Announcements`] decides what is due, and [`sockets`] opens the sockets. A
//! VIP is *relocated* if it is bound on `lo` or as a local route instead of on the interface; [`Responders`] answers
//! for those, and for the VIPs of L2Advertisements, which are not bound at all.

mod sockets;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

pub(super) use self::sockets::log_socket_failure;
use self::sockets::{LinkError, SenderFilter};
use super::cadence::{Reason, Turn};
use super::responders::Responders;
use super::{Announcements, ArpSettings, LinkFault};
use vipcast_base::keyed::Set;
use vipcast_base::observed::BackendStatus;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Announcement, Deadlines, Vip};
use vipcast_host::net::Lan;
use vipcast_host::net::lan::{LanPacket, ObservedClaim, describe_host};
use vipcast_runtime::clock::{Timer, now};

/// How often the progress of a long burst is reported. Each report wakes every reader of the announcer's state.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// Which interface an announcer runs on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InterfaceKind {
    /// The default interface, whose carrier the node's health check covers.
    Default,
    /// One that is opened when a Service needs it.
    OnDemand,
}

/// The ARP and NDP announcer for one interface.
#[derive(Debug)]
pub(super) struct LinkAnnouncer {
    interface: String,
    /// The primary name, if `interface` is an altname.
    link_name: String,
    kind: InterfaceKind,
    settings: ArpSettings,
    /// The sockets, or the reason why they are unavailable.
    lan: Result<Lan, LinkError>,
    /// When to reopen the sockets after a failure.
    retry_at: Option<Instant>,
    /// The filter that the ARP socket has.
    filter: Option<SenderFilter>,
    /// Decides which VIP is announced when, and holds the reported status.
    announcements: Announcements,
    /// When the packet budget allows the next announcement, if it has run out.
    resume_at: Option<Instant>,
    /// The first announcements that have not been logged yet.
    burst: Option<Burst>,
    /// The send errors that have been logged since announcements last worked.
    logged_errors: BTreeSet<String>,
    /// The relocated VIPs as last read.
    relocated: Set<IpAddr>,
    responders: Responders,
    timer: Timer,
}

/// A series of first announcements, which the packet budget spreads over time.
#[derive(Clone, Copy, Debug)]
struct Burst {
    /// The number of VIPs announced so far.
    count: usize,
    reported_at: Instant,
}

impl LinkAnnouncer {
    /// Creates the announcer for an interface. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(super) fn new(interface: &str, kind: InterfaceKind, settings: ArpSettings) -> std::io::Result<Self> {
        let announcements = Announcements::new(now(), interface, settings.interval, settings.lease);
        let mut announcer = Self {
            interface: interface.to_owned(),
            link_name: interface.to_owned(),
            kind,
            settings,
            lan: Err(LinkError::Unopened),
            retry_at: None,
            filter: None,
            announcements,
            resume_at: None,
            burst: None,
            logged_errors: BTreeSet::new(),
            relocated: Set::new(),
            responders: Responders::default(),
            timer: Timer::new()?,
        };
        announcer.update_link();
        Ok(announcer)
    }

    /// Starts to announce a VIP, or follows a change of its ownership. [`Self::flush`] must follow.
    pub(super) fn insert(&mut self, vip: Vip, announcement: &Announcement, is_service: bool) {
        self.announcements.insert(now(), vip, announcement, is_service);
        self.update_target(vip.address());
    }

    /// Stops announcing a VIP. [`Self::flush`] must follow.
    pub(super) fn remove(&mut self, vip: Vip) {
        self.announcements.remove(now(), vip);
        self.update_target(vip.address());
    }

    /// Completes a series of changes, and sends what is due.
    pub(super) fn flush(&mut self, deadlines: &Deadlines) {
        self.announcements.set_deadlines(deadlines);
        self.update_filter();
        self.update_relocated();
        self.send_due();
    }

    pub(super) fn status(&self) -> BackendStatus {
        self.announcements.status().clone()
    }

    /// Whether no VIP is announced or in its handover grace period.
    pub(super) fn is_idle(&self) -> bool {
        self.announcements.is_idle()
    }

    /// Sends the announcements that are due, as far as the packet budget allows. Returns whether the reported state
    /// changed.
    fn send_due(&mut self) -> bool {
        // This time only selects and paces the turns, so that the loop ends on a slow node too.
        let start = now();
        let was_failing = self.announcements.is_failing();
        let Ok(lan) = &mut self.lan else { return false };
        if was_failing {
            // Sending may have failed because IPv6 was not available yet.
            lan.reopen_ndp();
        } else {
            // An error that returns after a recovery is logged again.
            self.logged_errors.clear();
        }
        let index = lan.index();

        let mut is_changed = false;
        let mut burst_continues = false;
        self.resume_at = None;
        while let Some(turn) = self.announcements.due(start) {
            if let Some(delay) = self.settings.pacer.delay(index, start) {
                self.resume_at = Some(start + delay);
                // Turns are sorted by urgency, so no first announcement waits behind another kind.
                burst_continues = turn.reason == Reason::First;
                break;
            }
            is_changed |= self.send(turn, start);
        }

        if was_failing && !self.announcements.is_failing() {
            tracing::info!(interface = self.interface, event = "garp_recovered", "ARP/NDP announcements recovered");
        }
        let has_progress = self.report_burst(burst_continues, start);
        has_progress || is_changed
    }

    /// Sends one announcement. Returns whether the reported state changed in a way that cannot wait for
    /// [`Self::report_burst`].
    fn send(&mut self, turn: Turn, start: Instant) -> bool {
        let Ok(lan) = &self.lan else { return false };
        let packets = self.announcements.packets(turn);
        let count = u32::try_from(packets.len()).unwrap_or(u32::MAX);
        self.settings.pacer.charge(lan.index(), count, start);

        for packet in packets {
            // The process can be paused between any two packets.
            if !self.announcements.confirm_ownership(now(), turn.vip) {
                return false;
            }
            // The announcement counts even if its probe fails. The next periodic turn probes again.
            if let Err(error) = lan.send(packet)
                && !matches!(packet, LanPacket::Probe(_))
            {
                let reason = error.to_string();
                self.log_send_error(turn.vip, &reason);
                return self.announcements.failed(start, turn, count, reason);
            }
        }

        let effects = self.announcements.sent(start, turn, count);
        if effects.is_first {
            let burst = self.burst.get_or_insert(Burst { count: 0, reported_at: start });
            burst.count += 1;
        }
        // Services are reported in batches, but a control-plane VIP at once.
        let is_new_control_plane_vip = effects.is_first && !turn.is_service;
        effects.ends_problem || is_new_control_plane_vip
    }

    fn log_send_error(&mut self, vip: Vip, reason: &str) {
        let is_new_error = self.logged_errors.insert(reason.to_owned());
        if is_new_error {
            tracing::warn!(
                interface = self.interface,
                %vip,
                reason,
                event = "garp_failed",
                "failed to send gratuitous ARP or Neighbor Advertisement; retrying"
            );
        }
    }

    /// Logs a burst of first announcements when it ends. Returns whether its progress should be reported now.
    fn report_burst(&mut self, continues: bool, now: Instant) -> bool {
        let Some(burst) = &mut self.burst else { return false };
        if continues {
            if now < burst.reported_at + REPORT_INTERVAL {
                return false;
            }
            burst.reported_at = now;
            return true;
        }

        tracing::info!(
            interface = self.interface,
            vips = burst.count,
            event = "garp_sent",
            "sent gratuitous ARP or Neighbor Advertisement"
        );
        self.burst = None;
        true
    }

    /// Handles other hosts' claims to the VIPs. Returns whether the reported state changed.
    fn handle_claims(&mut self, claims: &[ObservedClaim]) -> bool {
        let mut is_changed = false;
        let links = self.settings.links.get();
        for observed in claims {
            let vip = Vip::new(observed.address);
            if !self.announcements.contains(&vip) {
                continue;
            }
            // This host may have other interfaces on the same LAN.
            let mut own_senders = links.values().filter(|link| link.mac == Some(observed.mac)).peekable();
            if own_senders.peek().is_some() {
                self.announcements.handle_own_claim(now(), vip, |name| own_senders.any(|link| link.is_named(name)));
            } else {
                is_changed |= self.handle_claim(observed);
            }
        }
        is_changed
    }

    /// Schedules a defense and records the conflict. Returns whether the VIP is newly contested.
    fn handle_claim(&mut self, observed: &ObservedClaim) -> bool {
        let ObservedClaim { address, mac, claim } = *observed;
        tracing::debug!(vip = %address, %mac, ?claim, event = "address_seen", "another host claimed the VIP");

        let now = now();
        let is_newly_contested = self.announcements.contest(now, Vip::new(address));
        let conflict = self.announcements.record_conflict(now, observed, || describe_host(mac, address));
        // A conflict with the previous or the next leader is part of a leader change, and needs no warning.
        if let Some(conflict) = conflict
            && !conflict.is_expected
        {
            tracing::warn!(vip = %address, event = "address_conflict", "address conflict: {}", conflict.text);
        }
        is_newly_contested
    }

    fn next_deadline(&self) -> Option<Instant> {
        // An announcement that is due still waits for the packet budget.
        let send_at = match (self.announcements.next_turn(), self.resume_at) {
            (Some(due), Some(resume_at)) => Some(resume_at.max(due)),
            (due, _) => due,
        };
        [send_at, self.retry_at, self.announcements.next_timeout()].into_iter().flatten().min()
    }

    /// Ends the timers, and then reopens the sockets or sends what is due. Returns whether the reported state changed.
    fn handle_timeout(&mut self) -> bool {
        let has_timed_out = self.announcements.handle_timeout(now());
        let is_changed = match self.retry_at {
            Some(retry_at) if retry_at <= now() => self.update_link(),
            // The sockets are closed until the retry, so nothing can be sent.
            Some(_) => false,
            None => self.send_due(),
        };
        has_timed_out || is_changed
    }

    /// Sends and receives until the state may have changed. Returns `false` if the link watch has stopped.
    pub(super) async fn changed(&mut self) -> bool {
        loop {
            let next = self.next_deadline();
            let is_changed = tokio::select! {
                claims = receive_claims(&self.lan) => match claims {
                    Ok(claims) => self.handle_claims(&claims),
                    Err(error) => {
                        self.fail(&error);
                        true
                    }
                },
                // Nothing is answered after the ownership has expired.
                error = self.responders.serve(|target| self.announcements.is_owned(&Vip::new(target), now())) => {
                    self.fail(&error);
                    true
                }
                Ok(()) = self.settings.relocated.changed() => {
                    // The status changes only if a responder fails, which closes all sockets.
                    let was_open = self.lan.is_ok();
                    self.update_relocated();
                    was_open && self.lan.is_err()
                }
                result = self.settings.links.changed() => match result {
                    Ok(()) => self.update_link(),
                    Err(_) => return false,
                },
                () = self.timer.until(next) => {
                    let is_changed = self.handle_timeout();
                    // On a slow node the next packets of a burst are always due, and the announcer must see renewals.
                    if !is_changed {
                        tokio::task::yield_now().await;
                    }
                    is_changed
                }
            };
            if is_changed {
                return true;
            }
        }
    }
}

/// Waits forever while the sockets are closed.
async fn receive_claims(lan: &Result<Lan, LinkError>) -> std::io::Result<Vec<ObservedClaim>> {
    match lan {
        Ok(lan) => lan.receive_claims().await,
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
