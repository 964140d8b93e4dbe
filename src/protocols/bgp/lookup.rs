//! Selects the router of an unnumbered peer from the neighbours on a link. Pure; early or repeated calls have no
//! effect.
//!
//! Each lookup probes the link again, so that a replaced router is found at its new address. It sends a router
//! solicitation and echo requests to all routers and all nodes. Responses are ranked, and exactly one neighbour must
//! have the highest rank; the lookup never picks a peer arbitrarily.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv6Addr;
use std::time::Duration;

use vipcast_base::time::Instant;

/// How long to wait for further responses after the first router responds.
const SETTLE_TIME: Duration = Duration::from_millis(200);
/// The lookup timeout. A router answers a solicitation within 3.5 s, including rate limiting (RFC 4861 §6.2.6).
pub(crate) const TIMEOUT: Duration = Duration::from_millis(3600);
/// The interval between probes.
const SOLICIT_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of neighbours tracked. Further ones are ignored.
const MAX_NEIGHBOURS: usize = 32;

/// A message received from a neighbour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    /// A router advertisement.
    Advertisement {
        /// The Router Lifetime; zero if the sender is not a default router.
        lifetime: Duration,
    },
    /// It answered an echo request to all routers.
    RouterEcho,
    /// It answered an echo request to all nodes.
    NodeEcho,
}

/// The rank of a neighbour, in increasing order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// It answered only the echo request to all nodes.
    Node,
    /// It answered the echo request to all routers, or advertised a Router Lifetime of zero.
    Router,
    /// It advertised a Router Lifetime that has not ended.
    DefaultRouter,
}

/// Why no router was selected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LookupError {
    /// No neighbour responded.
    Nobody,
    /// These neighbours share the highest rank.
    Several(Vec<Ipv6Addr>),
}

impl fmt::Display for LookupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nobody => {
                f.write_str("no router answered: no router advertisement (RFC 4861) and no echo reply from ff02::2")
            }
            Self::Several(addresses) => {
                f.write_str("several neighbours could be the router: ")?;
                for (index, address) in addresses.iter().enumerate() {
                    let separator = if index == 0 { "" } else { ", " };
                    write!(f, "{separator}{address}")?;
                }
                f.write_str(
                    "; unnumbered peering needs a point-to-point link, so configure the router's address instead",
                )
            }
        }
    }
}

/// The neighbours of one interface, and the lookup under way.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lookup {
    /// The advertised default routers and their expiry times. They are kept between lookups, because a router
    /// rate-limits its advertisements and may answer only the echo request.
    default_routers: BTreeMap<Ipv6Addr, Instant>,
    search: Option<Search>,
}

/// One lookup in progress.
#[derive(Clone, Debug)]
struct Search {
    /// When the next round of probes is due.
    probe_at: Instant,
    /// When a sole candidate is selected. `None` until a router has responded.
    settled_at: Option<Instant>,
    /// When the lookup times out.
    timeout_at: Instant,
    /// The highest rank that each neighbour has shown.
    responses: BTreeMap<Ipv6Addr, Rank>,
}

impl Lookup {
    /// Starts a lookup, cancelling any in progress.
    pub(crate) fn begin(&mut self, now: Instant) {
        self.default_routers.retain(|_, until| *until > now);
        self.search =
            Some(Search { probe_at: now, settled_at: None, timeout_at: now + TIMEOUT, responses: BTreeMap::new() });
    }

    /// Records a message. Returns true for a new default router, which may not have discovered this node yet.
    pub(crate) fn handle_response(&mut self, now: Instant, from: Ipv6Addr, response: Response) -> bool {
        let is_new_default_router = match response {
            Response::Advertisement { lifetime } => self.record_advertisement(now, from, lifetime),
            Response::RouterEcho | Response::NodeEcho => false,
        };

        let is_default_router = self.default_routers.get(&from).is_some_and(|until| *until > now);
        let rank = match response {
            _ if is_default_router => Rank::DefaultRouter,
            Response::Advertisement { .. } | Response::RouterEcho => Rank::Router,
            Response::NodeEcho => Rank::Node,
        };

        if let Some(search) = &mut self.search {
            search.handle_response(now, from, rank);
        }
        is_new_default_router
    }

    /// Updates the default routers. Returns whether `from` has just become one.
    fn record_advertisement(&mut self, now: Instant, from: Ipv6Addr, lifetime: Duration) -> bool {
        // RFC 4861 §6.3.4: a lifetime of zero withdraws the default router.
        if lifetime.is_zero() {
            self.default_routers.remove(&from);
            return false;
        }
        // If the table is full, only expired entries make room.
        if self.default_routers.len() >= MAX_NEIGHBOURS && !self.default_routers.contains_key(&from) {
            self.default_routers.retain(|_, until| *until > now);
            if self.default_routers.len() >= MAX_NEIGHBOURS {
                return false;
            }
        }

        let previous_expiry = self.default_routers.insert(from, now + lifetime);
        previous_expiry.is_none_or(|until| until <= now)
    }

    /// Returns whether probes are due, and if so schedules the next round.
    pub(crate) fn poll_probe(&mut self, now: Instant) -> bool {
        let Some(search) = &mut self.search else { return false };
        if now < search.probe_at {
            return false;
        }
        search.probe_at = now + SOLICIT_INTERVAL;
        true
    }

    /// Returns the result once it is available, and ends the lookup.
    pub(crate) fn outcome(&mut self, now: Instant) -> Option<Result<Ipv6Addr, LookupError>> {
        let outcome = self.search.as_ref()?.outcome(now)?;
        self.search = None;
        Some(outcome)
    }

    /// When the next probe or the result is due.
    #[must_use]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let search = self.search.as_ref()?;
        // With several candidates, the lookup runs until its timeout.
        let settled_at = if search.candidates().len() == 1 { search.settled_at } else { None };
        [Some(search.probe_at), settled_at, Some(search.timeout_at)].into_iter().flatten().min()
    }
}

impl Search {
    fn handle_response(&mut self, now: Instant, from: Ipv6Addr, rank: Rank) {
        if self.responses.len() >= MAX_NEIGHBOURS && !self.responses.contains_key(&from) {
            return;
        }
        let best_rank = self.responses.entry(from).or_insert(rank);
        *best_rank = rank.max(*best_rank);
        // A plain node is selected only at the timeout, because a router may still respond.
        if rank > Rank::Node {
            self.settled_at.get_or_insert(now + SETTLE_TIME);
        }
    }

    /// The neighbours that have the highest rank.
    fn candidates(&self) -> Vec<Ipv6Addr> {
        let highest_rank = self.responses.values().max();
        let candidates = self.responses.iter().filter(|(_, rank)| Some(*rank) == highest_rank);
        candidates.map(|(&from, _)| from).collect()
    }

    fn outcome(&self, now: Instant) -> Option<Result<Ipv6Addr, LookupError>> {
        let is_settled = self.settled_at.is_some_and(|at| now >= at);
        let is_timed_out = now >= self.timeout_at;
        if !is_settled && !is_timed_out {
            return None;
        }
        match self.candidates().as_slice() {
            [router] => Some(Ok(*router)),
            // An advertisement may still break the tie by identifying the default router.
            _ if !is_timed_out => None,
            [] => Some(Err(LookupError::Nobody)),
            several => Some(Err(LookupError::Several(several.to_vec()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Response::{NodeEcho, RouterEcho};
    use super::*;

    const START: Instant = Instant::from_boot(Duration::from_secs(1000));

    fn at(millis: u64) -> Instant {
        START + Duration::from_millis(millis)
    }

    fn ip(last: u16) -> Ipv6Addr {
        Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, last)
    }

    const TIMEOUT_MS: u64 = 3600;
    const SETTLE_MS: u64 = 200;

    #[derive(Clone, Copy, Debug)]
    struct TimedResponse {
        /// The time since the start of the lookup.
        delay: Duration,
        from: Ipv6Addr,
        response: Response,
    }

    fn after(millis: u64, from: Ipv6Addr, response: Response) -> TimedResponse {
        TimedResponse { delay: Duration::from_millis(millis), from, response }
    }

    const ROUTER: Response = Response::Advertisement { lifetime: Duration::from_secs(30) };
    const NO_DEFAULT_ROUTER: Response = Response::Advertisement { lifetime: Duration::ZERO };

    /// Runs a lookup with these responses. Returns its duration in milliseconds and its result.
    fn run(lookup: &mut Lookup, start: Instant, responses: &[TimedResponse]) -> (u64, Result<Ipv6Addr, LookupError>) {
        lookup.begin(start);
        let mut responses = responses.iter().peekable();
        loop {
            let mut now = lookup.next_deadline().unwrap();
            if let Some(next) = responses.next_if(|next| start + next.delay <= now) {
                now = start + next.delay;
                lookup.handle_response(now, next.from, next.response);
            }
            lookup.poll_probe(now);
            if let Some(outcome) = lookup.outcome(now) {
                return (u64::try_from((now - start).as_millis()).unwrap(), outcome);
            }
        }
    }

    fn outcome(responses: &[TimedResponse]) -> (u64, Result<Ipv6Addr, LookupError>) {
        run(&mut Lookup::default(), START, responses)
    }

    #[test]
    fn the_highest_ranked_neighbour_is_selected() {
        let several = |addresses: &[u16]| Err(LookupError::Several(addresses.iter().map(|last| ip(*last)).collect()));
        let cases: [(&[TimedResponse], _); 9] = [
            (&[], (TIMEOUT_MS, Err(LookupError::Nobody))),
            (&[after(1, ip(1), RouterEcho)], (1 + SETTLE_MS, Ok(ip(1)))),
            (
                &[after(1, ip(1), NodeEcho), after(1, ip(2), NodeEcho), after(2, ip(1), RouterEcho)],
                (2 + SETTLE_MS, Ok(ip(1))),
            ),
            (&[after(1, ip(1), RouterEcho), after(9, ip(2), RouterEcho)], (TIMEOUT_MS, several(&[1, 2]))),
            (&[after(1, ip(1), RouterEcho), after(1, ip(2), RouterEcho), after(900, ip(2), ROUTER)], (900, Ok(ip(2)))),
            (
                &[after(5, ip(1), NO_DEFAULT_ROUTER), after(6, ip(2), RouterEcho), after(7, ip(3), ROUTER)],
                (5 + SETTLE_MS, Ok(ip(3))),
            ),
            (&[after(5, ip(1), ROUTER), after(6, ip(2), ROUTER)], (TIMEOUT_MS, several(&[1, 2]))),
            // If no router responds, a single other neighbour is selected.
            (&[after(1, ip(7), NodeEcho)], (TIMEOUT_MS, Ok(ip(7)))),
            (&[after(1, ip(7), NodeEcho), after(2, ip(8), NodeEcho)], (TIMEOUT_MS, several(&[7, 8]))),
        ];
        for (responses, expected) in cases {
            assert_eq!(outcome(responses), expected, "{responses:?}");
        }
    }

    #[test]
    fn a_responding_default_router_is_preferred_for_its_lifetime() {
        let mut lookup = Lookup::default();
        assert!(lookup.handle_response(START, ip(1), ROUTER));
        assert!(!lookup.handle_response(at(10), ip(1), ROUTER));
        assert!(!lookup.handle_response(at(10), ip(2), NO_DEFAULT_ROUTER));
        let both = [after(1, ip(1), RouterEcho), after(1, ip(2), RouterEcho)];
        assert_eq!(run(&mut lookup, at(1000), &both), (1 + SETTLE_MS, Ok(ip(1))));
        // The router was replaced, so the old one does not respond.
        assert_eq!(run(&mut lookup, at(9000), &both[1..]), (1 + SETTLE_MS, Ok(ip(2))));
        // The lifetime has ended, so both routers have the same rank.
        let several = Err(LookupError::Several(vec![ip(1), ip(2)]));
        assert_eq!(run(&mut lookup, at(40_000), &both), (TIMEOUT_MS, several.clone()));
        // A lifetime of zero ends the preference early.
        assert!(lookup.handle_response(at(50_000), ip(1), ROUTER));
        assert!(!lookup.handle_response(at(51_000), ip(1), NO_DEFAULT_ROUTER));
        assert_eq!(run(&mut lookup, at(52_000), &both), (TIMEOUT_MS, several));
    }

    #[test]
    fn probes_are_sent_every_second_and_early_calls_do_nothing() {
        let mut lookup = Lookup::default();
        assert_eq!((lookup.poll_probe(START), lookup.outcome(START), lookup.next_deadline()), (false, None, None));
        lookup.begin(START);
        assert_eq!(lookup.next_deadline(), Some(START));
        let probed: Vec<u64> = (0..TIMEOUT_MS).filter(|millis| lookup.poll_probe(at(*millis))).collect();
        assert_eq!(probed, [0, 1000, 2000, 3000]);
        assert_eq!(lookup.outcome(at(TIMEOUT_MS - 1)), None);
        assert_eq!(lookup.next_deadline(), Some(at(TIMEOUT_MS)));
        assert_eq!(lookup.outcome(at(TIMEOUT_MS)), Some(Err(LookupError::Nobody)));
        assert_eq!((lookup.outcome(at(TIMEOUT_MS + 1)), lookup.next_deadline()), (None, None));
    }

    #[test]
    fn the_number_of_tracked_neighbours_is_bounded() {
        let mut lookup = Lookup::default();
        lookup.begin(START);
        for last in 0..1000 {
            lookup.handle_response(START, ip(last), ROUTER);
        }
        assert_eq!(
            (lookup.default_routers.len(), lookup.search.unwrap().responses.len()),
            (MAX_NEIGHBOURS, MAX_NEIGHBOURS)
        );
    }

    #[test]
    fn errors_list_the_candidates() {
        assert_eq!(
            LookupError::Several(vec![ip(1), ip(2)]).to_string(),
            "several neighbours could be the router: fe80::1, fe80::2; unnumbered peering needs a point-to-point \
             link, so configure the router's address instead"
        );
        assert_eq!(
            LookupError::Nobody.to_string(),
            "no router answered: no router advertisement (RFC 4861) and no echo reply from ff02::2"
        );
    }
}
