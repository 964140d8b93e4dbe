//! The DHCP client state machine (RFC 2131 §4.4, RFC 8415 §18.2). It performs no I/O and reads no clock.
//!
//! ```text
//! Init ─► Selecting ─► Probing ─► (Verifying) ─► Requesting ─► Settling ─► Confirming ─► Bound ◄─► Checking
//!  │ ▲                                               │                                   ▲ │ T1
//!  │ └───────────────── Declining ◄── conflict ──────┘                                   │ ▼          T2
//!  └─► Rebooting (known address) ────────────────────────────────────────────────────────┴ Renewing ─► Rebinding
//! ```
//!
//! A refusal leads back to Selecting. Verifying, Settling, Confirming and Checking are not in the RFCs: they are needed
//! because several nodes run this machine with one client identity. Also unlike in the RFCs, an expired address stays
//! in use while no server responds, so that a DHCP outage does not take the control plane down.
//!
//! An *exchange* is one message with its retransmissions. An *attempt* is the sequence of exchanges up to the next
//! [`Action::Report`]. The *occupant* of an offered address is a host that already uses it: either the node that owns
//! this VIP, which is expected, or an unrelated host, which is an address conflict.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use vipcast_base::backoff::Jitter;
use vipcast_base::ip_version::IpVersion;
use vipcast_base::time::Instant;
use vipcast_wire::dhcp::Server;
use vipcast_wire::dhcp::message::{Grant, Reply, ReplyKind, Request};

/// The timeout after each transmission of an exchange, before jitter.
const TIMEOUTS: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4)];
/// The pause after a failed attempt to get an address. RFC 2131 §3.1 asks for at least 10 s after a DHCPDECLINE.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The longest pause between renewal attempts.
const MAX_RENEWAL_PAUSE: Duration = Duration::from_secs(60);
/// How long other servers have to respond after the first offer or refusal.
const COLLECT_TIME_V4: Duration = Duration::from_millis(300);
const COLLECT_TIME_V6: Duration = Duration::from_secs(1);
/// How long the caller probes an address.
pub(super) const PROBE_TIME: Duration = Duration::from_millis(450);
/// The allowance for scheduling delays in [`ClientState::Settling`].
const SETTLE_MARGIN: Duration = Duration::from_millis(700);
/// How many times one attempt may start over.
const MAX_RESTARTS: u8 = 5;
/// The bounds of the renewal time, whatever the server grants.
const MIN_T1: Duration = Duration::from_secs(1);
const MAX_T1: Duration = Duration::from_secs(24 * 3600);
/// A new address is renewed early, so that nodes that disagree about it find out soon.
const MAX_FIRST_T1: Duration = Duration::from_secs(10);

/// The highest value of the DHCPv6 Preference option.
const HIGHEST_PREFERENCE: u8 = u8::MAX;

/// What the caller must do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Send a message. The duration is the time since its exchange began.
    Send(Request, Duration),
    /// Report the result of an attempt. No replies are expected before the next deadline.
    Report(Result<IpAddr, Failure>),
}

/// Why an attempt ended without a confirmed lease.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// No server responded. The current address stays in use.
    Timeout,
    /// A server refused, with this message.
    Refused(String),
    /// Another host uses the address that the server assigned.
    Declined(IpAddr),
    /// The server keeps changing the address.
    Unstable,
}

/// The result of probing an offered address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    /// No host uses the address, or it is known to be this VIP.
    Available,
    /// A host uses it, possibly the node that owns this VIP.
    InUse,
    /// A host uses it, and it is known not to be this VIP.
    Conflict,
}

/// An address, and the server that has offered it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Offer {
    server: Server,
    address: IpAddr,
}

/// Orders offers from best to worst.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RankedOffer {
    preference: Reverse<u8>,
    offer: Offer,
}

/// An acknowledged address, with the times at which it is renewed (T1), rebound (T2) and expires.
#[derive(Clone, Debug)]
struct Lease {
    server: Server,
    address: IpAddr,
    t1: Instant,
    t2: Instant,
    expiry: Instant,
}

/// The states in the diagram above.
#[derive(Clone, Debug)]
enum ClientState {
    /// No lease and no exchange. The next attempt starts at the deadline.
    Init,
    /// Asks whether the known address is still leased to this client (INIT-REBOOT).
    Rebooting(IpAddr),
    /// Holds the best offer so far: by preference, then by server identifier, so that all nodes choose the same one.
    Selecting(Option<RankedOffer>),
    /// Waits for the caller's probe. It precedes the request so that Verifying sees the server's earlier state.
    Probing(Offer),
    /// The offered address is in use. The occupant is the VIP's owner if the server has leased it to this client.
    Verifying(Offer, Query),
    /// A conflicting address is requested too, because servers accept a decline only for a lease.
    Requesting {
        offer: Offer,
        /// Whether to decline the address once it is acknowledged.
        is_conflict: bool,
    },
    /// Tells the server that another host uses the address.
    Declining(Offer),
    /// Nodes that start together can be offered different addresses, and the server keeps the one requested last.
    /// Waits until all of them have sent their request.
    Settling(Lease),
    /// Finds out whether the server kept this node's address.
    Confirming(Lease),
    /// Holds the lease until the next check or renewal is due.
    Bound(Lease),
    /// Halfway to T1, finds out whether another node has moved the DHCPv4 lease. A renewal cannot: Kea would move the
    /// lease back, and two nodes would keep different addresses indefinitely.
    Checking(Lease),
    /// From T1 on, asks the lease's server to extend it.
    Renewing(Lease),
    /// From T2 on, asks any server to extend it.
    Rebinding(Lease),
    Releasing(Lease),
}

/// How the client asks whether the server has already leased an address to it.
#[derive(Clone, Copy, Debug)]
enum Query {
    /// A DHCPv4 server acknowledges INIT-REBOOT for a lease, and may ignore it otherwise (RFC 2131 §4.3.2).
    Reboot,
    /// A server that offers a different address the second time has no binding. This is the only query in DHCPv6. In
    /// DHCPv4 it distinguishes an ignored INIT-REBOOT from an outage.
    Discover,
    /// The server is reachable and repeated its offer, so the first replies may have been lost.
    RebootAgain,
}

/// A message with its retransmissions.
#[derive(Debug)]
struct Exchange {
    started: Instant,
    transmissions: usize,
    /// The message of a refusal. It takes effect at the deadline, unless another server responds positively first.
    refusal: Option<String>,
}

/// The DHCP client state machine for one address.
#[derive(Debug)]
pub(super) struct Machine {
    family: IpVersion,
    state: ClientState,
    /// When the current state or transmission times out.
    deadline: Instant,
    /// The current exchange, or the last one in a state that has none.
    exchange: Exchange,
    xid: u32,
    /// The address that the VIP has or last had. It is requested again, and never probed.
    last_address: Option<IpAddr>,
    /// The server's message, if it has refused an address during this attempt.
    revocation: Option<String>,
    /// How often this attempt has started over.
    restarts: u8,
    jitter: Jitter,
    actions: VecDeque<Action>,
}

impl Machine {
    /// `seed` determines the transaction IDs and the jitter.
    pub(super) fn new(family: IpVersion, last_address: Option<IpAddr>, seed: u32, now: Instant) -> Self {
        Self {
            family,
            state: ClientState::Init,
            deadline: now,
            exchange: Exchange { started: now, transmissions: 0, refusal: None },
            xid: seed,
            last_address,
            revocation: None,
            restarts: 0,
            jitter: Jitter::new(seed.into()),
            actions: VecDeque::new(),
        }
    }

    /// When to call [`Self::handle_timeout`]. An earlier call does nothing.
    pub(super) const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// The transaction ID of the current exchange.
    pub(super) const fn xid(&self) -> u32 {
        self.xid
    }

    pub(super) fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// The address for which the machine awaits [`Self::handle_probe`].
    pub(super) const fn address_to_probe(&self) -> Option<IpAddr> {
        if let ClientState::Probing(offer) = &self.state { Some(offer.address) } else { None }
    }

    /// The leased address, if there is nothing to do before the deadline.
    pub(super) fn idle_address(&self, now: Instant) -> Option<IpAddr> {
        let is_idle = matches!(self.state, ClientState::Bound(_)) && now < self.deadline;
        if is_idle { self.last_address } else { None }
    }

    /// Starts to release the lease. Returns false if there is none.
    pub(super) fn release(&mut self, now: Instant) -> bool {
        let (ClientState::Bound(lease)
        | ClientState::Checking(lease)
        | ClientState::Renewing(lease)
        | ClientState::Rebinding(lease)) = &self.state
        else {
            return false;
        };
        self.begin_exchange(ClientState::Releasing(lease.clone()), now);
        true
    }

    pub(super) fn handle_probe(&mut self, probe: Probe, now: Instant) {
        let ClientState::Probing(offer) = self.state.clone() else { return };
        let next = match probe {
            Probe::Available => ClientState::Requesting { offer, is_conflict: false },
            Probe::InUse if self.family.is_v6() => ClientState::Verifying(offer, Query::Discover),
            Probe::InUse => ClientState::Verifying(offer, Query::Reboot),
            Probe::Conflict => ClientState::Requesting { offer, is_conflict: true },
        };
        self.begin_exchange(next, now);
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if now < self.deadline {
            return;
        }

        let refusal = self.exchange.refusal.take();
        match self.state.clone() {
            ClientState::Init => {
                let first_state = self.last_address.map_or(ClientState::Selecting(None), ClientState::Rebooting);
                self.begin_exchange(first_state, now);
            }
            ClientState::Selecting(Some(best)) => self.probe_or_request(best.offer, now),
            // The caller's probe has its own timeout.
            ClientState::Probing(_) => {}
            ClientState::Settling(lease) => self.begin_exchange(ClientState::Confirming(lease), now),
            ClientState::Bound(lease) if now < lease.t1 => self.begin_exchange(ClientState::Checking(lease), now),
            ClientState::Bound(lease) if now < lease.t2 => self.begin_exchange(ClientState::Renewing(lease), now),
            ClientState::Bound(lease) => self.begin_exchange(ClientState::Rebinding(lease), now),
            // The remaining states have an exchange that got no positive reply.
            state => match refusal {
                Some(text) => self.handle_refusal(state, text, now),
                None => self.handle_no_reply(state, now),
            },
        }
    }

    /// Acts on a refusal, after the other servers have had time to respond.
    fn handle_refusal(&mut self, state: ClientState, text: String, now: Instant) {
        match state {
            ClientState::Selecting(_) => self.fail(Failure::Refused(text), now),
            ClientState::Verifying(offer, _) => {
                // Only DHCPv4 asks about this very address, so only its refusal shows a conflict.
                self.begin_exchange(ClientState::Requesting { offer, is_conflict: self.family == IpVersion::V4 }, now)
            }
            // A refused request starts over only if this attempt has not done so yet.
            ClientState::Requesting { .. } if self.restarts > 0 => self.fail(Failure::Refused(text), now),
            // In any other exchange, the server has refused an address, so discover another one.
            _ => {
                self.revocation = Some(text);
                self.restart(None, now);
            }
        }
    }

    /// Retransmits, unless the exchange has run out of time or transmissions.
    fn handle_no_reply(&mut self, state: ClientState, now: Instant) {
        match state {
            // A check is not repeated: the renewal at T1 follows anyway.
            ClientState::Checking(lease) => self.finish_check(lease),
            ClientState::Renewing(lease) if now >= lease.t2 => self.begin_exchange(ClientState::Rebinding(lease), now),
            _ if self.exchange.transmissions < TIMEOUTS.len() => self.transmit(now),

            // In the remaining arms, all transmissions went unanswered.
            //
            // A server may ignore INIT-REBOOT for an address that it has not leased to this client.
            ClientState::Rebooting(_) => self.begin_exchange(ClientState::Selecting(None), now),
            ClientState::Verifying(offer, Query::Reboot) => {
                self.begin_exchange(ClientState::Verifying(offer, Query::Discover), now)
            }
            // The server is reachable and has ignored INIT-REBOOT twice, so it has no lease for this client.
            ClientState::Verifying(offer, Query::RebootAgain) => {
                self.begin_exchange(ClientState::Requesting { offer, is_conflict: true }, now)
            }
            ClientState::Declining(offer) => self.fail(Failure::Declined(offer.address), now),
            // The server has acknowledged this lease, and has not contradicted it since.
            ClientState::Confirming(lease) => self.bind(lease, now),
            ClientState::Rebinding(lease) if now >= lease.expiry => {
                self.begin_exchange(ClientState::Selecting(None), now)
            }
            ClientState::Renewing(lease) => self.pause_renewal(lease.t2, lease, now),
            ClientState::Rebinding(lease) => self.pause_renewal(lease.expiry, lease, now),
            ClientState::Selecting(_)
            | ClientState::Verifying(_, Query::Discover)
            | ClientState::Requesting { .. }
            | ClientState::Releasing(_) => {
                // An earlier refusal in this attempt still applies: the caller must stop using that address.
                let failure = self.revocation.take().map_or(Failure::Timeout, Failure::Refused);
                self.fail(failure, now);
            }

            // These states have no exchange.
            ClientState::Init | ClientState::Probing(_) | ClientState::Settling(_) | ClientState::Bound(_) => {}
        }
    }

    /// Handles a reply with the current transaction ID.
    pub(super) fn handle_reply(&mut self, Reply { server, kind }: Reply, now: Instant) {
        // The address that the current exchange is about, and its server if one has been chosen.
        let (address, chosen_server) = match &self.state {
            ClientState::Init | ClientState::Probing(_) | ClientState::Settling(_) | ClientState::Bound(_) => return,
            ClientState::Declining(_) | ClientState::Releasing(_) => return self.finish_decline_or_release(now),
            ClientState::Selecting(_) => (None, None),
            ClientState::Rebooting(address) | ClientState::Rebinding(Lease { address, .. }) => (Some(*address), None),
            ClientState::Verifying(offer, _) | ClientState::Requesting { offer, .. } => {
                (Some(offer.address), Some(&offer.server))
            }
            ClientState::Confirming(lease) | ClientState::Checking(lease) | ClientState::Renewing(lease) => {
                (Some(lease.address), Some(&lease.server))
            }
        };

        // Any server may confirm the address, as a failover partner does. Only the chosen one may refuse or replace it.
        if let ReplyKind::Ack(grants) = &kind
            && let Some(grant) = grants.iter().find(|grant| Some(grant.address) == address)
        {
            return self.handle_ack(server, *grant, now);
        }

        // A DHCPNAK may lack the server identifier.
        if !server.is_empty() && chosen_server.is_some_and(|chosen| *chosen != server) {
            return;
        }

        match (kind, address) {
            (ReplyKind::Offer { address, preference }, _) => {
                self.handle_offer(Offer { server, address }, preference, now)
            }
            // The server has granted another address than the one in question.
            (ReplyKind::Ack(grants), Some(_)) => {
                let replacement = grants.last().map(|grant| Offer { server, address: grant.address });
                self.restart(replacement, now);
            }
            // RFC 8415 §18.2.10.1: a Request restores the binding. After a Rebind, another server may still have it.
            (ReplyKind::NoBinding(_), Some(address)) if chosen_server.is_some() => {
                self.restart(Some(Offer { server, address }), now);
            }
            (ReplyKind::Nak(text) | ReplyKind::NoBinding(text), _) => self.record_refusal(text, now),
            // These replies neither grant nor refuse an address that was asked for.
            (ReplyKind::Ack(_), None) | (ReplyKind::Empty(_), _) => {}
        }
    }

    /// Records a refusal. It takes effect only after the other servers have had time to respond.
    fn record_refusal(&mut self, text: String, now: Instant) {
        let is_first_refusal = self.exchange.refusal.is_none();
        self.exchange.refusal = Some(text);
        if is_first_refusal {
            self.deadline = self.deadline.min(now + self.collect_time());
            self.query_renewal(now);
        }
    }

    fn handle_offer(&mut self, offer: Offer, preference: u8, now: Instant) {
        match self.state.clone() {
            ClientState::Selecting(best) => {
                let candidate = RankedOffer { preference: Reverse(preference), offer };
                let best = match best {
                    Some(best) => best.min(candidate),
                    None => candidate,
                };
                self.state = ClientState::Selecting(Some(best));
                // RFC 8415 §18.2.1: the highest preference ends the wait.
                self.deadline =
                    if preference == HIGHEST_PREFERENCE { now } else { self.deadline.min(now + self.collect_time()) };
            }
            ClientState::Verifying(first_offer, Query::Discover)
                if self.family == IpVersion::V4 && first_offer == offer =>
            {
                self.begin_exchange(ClientState::Verifying(first_offer, Query::RebootAgain), now);
            }
            // A different second offer shows that the server has no lease for this client, so there is a conflict.
            ClientState::Verifying(first_offer, Query::Discover) => {
                self.begin_exchange(
                    ClientState::Requesting { is_conflict: first_offer != offer, offer: first_offer },
                    now,
                );
            }
            // No other exchange asks for an offer.
            _ => {}
        }
    }

    fn handle_ack(&mut self, server: Server, grant: Grant, now: Instant) {
        let lease = self.lease_from(server, grant, now);
        match self.state.clone() {
            // The server has already leased the address to this client, so its occupant is the VIP's owner.
            ClientState::Verifying(offer, _) => {
                self.begin_exchange(ClientState::Requesting { offer, is_conflict: false }, now)
            }
            ClientState::Requesting { offer, is_conflict: true } => {
                self.begin_exchange(ClientState::Declining(offer), now)
            }
            // A node that started at the same time needs this long to collect offers, probe and send its request.
            ClientState::Requesting { is_conflict: false, .. } => {
                self.state = ClientState::Settling(lease);
                self.deadline = now + self.collect_time() + PROBE_TIME + SETTLE_MARGIN;
            }
            // A check must not postpone the renewal.
            ClientState::Checking(current) => self.finish_check(Lease { t1: current.t1.min(lease.t1), ..lease }),
            // The server has confirmed or extended a lease that this node already had.
            _ => self.bind(lease, now),
        }
    }

    /// Converts the timers of a grant to deadlines, none of which is less than [`MIN_T1`] away.
    fn lease_from(&self, server: Server, grant: Grant, now: Instant) -> Lease {
        // RFC 2131 §4.4.1: the lease counts from the time the request was sent.
        let deadline_of = |timer: Duration| (self.exchange.started + timer).max(now + MIN_T1);
        let max_t1 = if self.last_address == Some(grant.address) { MAX_T1 } else { MAX_FIRST_T1 };
        let t1 = grant.t1.min(max_t1);
        Lease {
            server,
            address: grant.address,
            t1: deadline_of(t1),
            t2: deadline_of(grant.t2),
            expiry: deadline_of(grant.lifetime),
        }
    }

    /// Probes an offered address first, unless it is the VIP's own, for which its owner would answer.
    fn probe_or_request(&mut self, offer: Offer, now: Instant) {
        if self.last_address == Some(offer.address) {
            self.begin_exchange(ClientState::Requesting { offer, is_conflict: false }, now);
        } else {
            self.state = ClientState::Probing(offer);
        }
    }

    /// Starts over with an address that the server named, or with discovery.
    fn restart(&mut self, offer: Option<Offer>, now: Instant) {
        self.restarts += 1;
        if self.restarts > MAX_RESTARTS {
            return self.fail(Failure::Unstable, now);
        }
        match offer {
            Some(offer) => self.probe_or_request(offer, now),
            None => self.begin_exchange(ClientState::Selecting(None), now),
        }
    }

    /// Enters a state and sends its message.
    fn begin_exchange(&mut self, state: ClientState, now: Instant) {
        // RFC 2131, table 5: a DHCPREQUEST continues the transaction of the offer.
        let follows_offer =
            matches!(self.state, ClientState::Selecting(_) | ClientState::Probing(_) | ClientState::Verifying(..));
        if self.family.is_v6() || !follows_offer {
            self.xid = self.xid.wrapping_add(1);
        }
        self.state = state;
        self.exchange = Exchange { started: now, transmissions: 0, refusal: None };
        self.transmit(now);

        // DHCPv4 servers do not answer a decline or a release, so sending it completes the exchange.
        if self.family == IpVersion::V4 {
            self.finish_decline_or_release(now);
        }
    }

    /// Sends or retransmits the current state's message and sets its timeout, which ends at T1 at the latest for a
    /// check, and at T2 for a renewal.
    fn transmit(&mut self, now: Instant) {
        let (request, limit) = match self.state.clone() {
            ClientState::Init | ClientState::Probing(_) | ClientState::Settling(_) | ClientState::Bound(_) => return,
            ClientState::Rebooting(address) => (Request::Reboot(address), None),
            ClientState::Selecting(_) => (Request::Discover(self.last_address), None),
            ClientState::Verifying(_, Query::Discover) => (Request::Discover(self.last_address), None),
            ClientState::Verifying(offer, Query::Reboot | Query::RebootAgain) => (Request::Reboot(offer.address), None),
            ClientState::Requesting { offer, .. } => (Request::Select(offer.address, offer.server), None),
            ClientState::Declining(offer) => (Request::Decline(offer.address, offer.server), None),
            ClientState::Confirming(lease) => (Request::Reboot(lease.address), None),
            ClientState::Checking(lease) => (Request::Reboot(lease.address), Some(lease.t1)),
            ClientState::Renewing(lease) => (Request::Renew(lease.address, lease.server), Some(lease.t2)),
            ClientState::Rebinding(lease) => (Request::Rebind(lease.address), None),
            ClientState::Releasing(lease) => (Request::Release(lease.address, lease.server), None),
        };

        self.actions.push_back(Action::Send(request, now.saturating_since(self.exchange.started)));
        // A renewal without a reply may have succeeded all the same.
        if self.exchange.transmissions > 0 {
            self.query_renewal(now);
        }

        let deadline = now + self.retransmission_timeout();
        self.deadline = limit.map_or(deadline, |limit| deadline.min(limit));
        self.exchange.transmissions += 1;
    }

    /// The timeout of the current transmission, with jitter in both directions.
    fn retransmission_timeout(&mut self) -> Duration {
        let timeout = TIMEOUTS.get(self.exchange.transmissions).copied().unwrap_or_default();
        // The jitter only shortens a duration, by up to a quarter. Adding an eighth centres the result on `timeout`.
        self.jitter.of(timeout) + timeout / 8
    }

    /// A DHCPv4 server unicasts the reply to a renewal to the VIP, which may be on another node. The reply to
    /// INIT-REBOOT is broadcast, so this node can learn from it that the renewal succeeded.
    fn query_renewal(&mut self, now: Instant) {
        if self.family == IpVersion::V4
            && let ClientState::Renewing(lease) | ClientState::Rebinding(lease) = &self.state
        {
            let elapsed = now.saturating_since(self.exchange.started);
            self.actions.push_back(Action::Send(Request::Reboot(lease.address), elapsed));
        }
    }

    /// Ends a decline or a release, which only DHCPv6 servers acknowledge.
    fn finish_decline_or_release(&mut self, now: Instant) {
        if let ClientState::Declining(offer) = &self.state {
            self.fail(Failure::Declined(offer.address), now);
        } else if let ClientState::Releasing(lease) = &self.state {
            self.report(Ok(lease.address), now + RETRY_INTERVAL, ClientState::Init);
        }
    }

    /// Ends the attempt with a confirmed lease.
    fn bind(&mut self, lease: Lease, now: Instant) {
        self.last_address = Some(lease.address);
        // DHCPv4 wakes up halfway to T1 for `ClientState::Checking`.
        let deadline = if self.family.is_v6() { lease.t1 } else { now + lease.t1.saturating_since(now) / 2 };
        self.report(Ok(lease.address), deadline, ClientState::Bound(lease));
    }

    /// Ends a check, and waits for the renewal at T1.
    fn finish_check(&mut self, lease: Lease) {
        self.report(Ok(lease.address), lease.t1, ClientState::Bound(lease));
    }

    /// Backs off exponentially, but not beyond `limit`. RFC 2131 §4.4.5 suggests half of the remaining time, which
    /// could leave the VIP unprotected for hours on a server that comes back without its leases.
    fn pause_renewal(&mut self, limit: Instant, lease: Lease, now: Instant) {
        let pause = now.saturating_since(lease.t1).clamp(RETRY_INTERVAL, MAX_RENEWAL_PAUSE);
        self.report(Err(Failure::Timeout), limit.min(now + pause), ClientState::Bound(lease));
    }

    fn fail(&mut self, failure: Failure, now: Instant) {
        self.report(Err(failure), now + RETRY_INTERVAL, ClientState::Init);
    }

    /// Ends the attempt and waits in `state` until `deadline`.
    fn report(&mut self, result: Result<IpAddr, Failure>, deadline: Instant, state: ClientState) {
        self.state = state;
        self.deadline = deadline;
        self.revocation = None;
        self.restarts = 0;
        self.actions.push_back(Action::Report(result));
    }

    const fn collect_time(&self) -> Duration {
        if self.family.is_v6() { COLLECT_TIME_V6 } else { COLLECT_TIME_V4 }
    }
}

#[cfg(test)]
mod tests;
