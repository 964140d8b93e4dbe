//! Selects the next request to the lease store.

use super::draft::{Author, Origin, later};
use super::types::{Action, Attempt, Kind, Moment, Write};
use super::{Elector, Leaving, OPEN, Past, View};
use crate::base::time::Instant;
use crate::base::vip::Fitness;
use crate::ownership::election::record::{LAST_TERM, Record};

/// The kind of request to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Want {
    Read,
    Claim,
    /// Accept a handover offer.
    Take,
    Renew,
    Release,
}

impl Elector {
    /// The next request and the earliest time to send it.
    pub(super) fn want(&self) -> Option<(Instant, Want)> {
        let at_once = self.not_before;
        match (self.leaving, &self.view) {
            (Leaving::Done, _) => None,
            (Leaving::No | Leaving::HandingOver | Leaving::HandedOver | Leaving::Asked, _) if self.check => {
                Some((at_once, Want::Read))
            }
            (Leaving::Asked, View::Ours(_)) => Some((at_once, Want::Release)),
            (Leaving::Asked, View::Unknown | View::Gone { .. } | View::Theirs { .. }) => {
                (!self.open.is_empty()).then_some((at_once, Want::Read))
            }
            (Leaving::No | Leaving::HandingOver | Leaving::HandedOver, View::Ours(held)) => match held.gives_way {
                Some(at) => Some((at, Want::Release)),
                None => Some((self.session.write_at(self.renew_at(held)), Want::Renew)),
            },
            (Leaving::HandingOver | Leaving::HandedOver, View::Unknown | View::Gone { .. } | View::Theirs { .. }) => {
                None
            }
            (Leaving::No, View::Unknown) => Some((at_once, Want::Read)),
            (Leaving::No, View::Theirs { .. }) if self.is_offered() => Some((at_once, Want::Take)),
            (Leaving::No, View::Gone { free_at, .. } | View::Theirs { free_at, .. }) => match self.store_check_at() {
                Some(at) => Some((at, Want::Read)),
                None => {
                    let (at, want) = self.claim_step(self.claim_at(*free_at)?);
                    Some((at + self.worker_delay(), want))
                }
            },
        }
    }

    pub(super) fn plan(&mut self, at: Moment) {
        if self.flying.is_some() {
            return;
        }
        self.finish_handover(at.now);
        self.give_way(at.now);
        match self.want() {
            Some((_, Want::Release)) if self.leaving == Leaving::Asked && self.is_shared(at.now) => self.leave(false),
            Some((_, Want::Release)) if self.is_shared(at.now) => self.leave_to_sibling(at.now),
            Some((when, want)) if at.now >= when.max(self.not_before) => self.send(at, want),
            Some(_) => {}
            None if self.leaving == Leaving::Asked => self.leave(false),
            None => {}
        }
    }

    fn send(&mut self, at: Moment, want: Want) {
        self.last_attempt = self.last_attempt.saturating_add(1);
        let attempt = Attempt(self.last_attempt);
        self.flying = Some((attempt, at.now));
        self.asked_with = self.known_version();
        let Some((mut record, kind)) = self.draft(at, want).map(|draft| self.note_routes(at.now, draft)) else {
            self.check = false;
            self.session.sending_read(at.now);
            return self.actions.push_back(Action::Get { attempt });
        };
        self.keep_shared_duration(at.now, &mut record);
        self.note_failover(at.now, &mut record, &kind);
        if self.open.len() >= OPEN {
            self.open.remove(0);
        }
        self.open.push(Write { attempt, sent: at.now, record: record.clone(), kind });
        self.actions.push_back(match record.version.0.is_empty() {
            true => Action::Create { attempt, record },
            false => Action::Update { attempt, record },
        });
    }

    /// What to write, if `want` is a write.
    fn draft(&self, at: Moment, want: Want) -> Option<(Record, Kind)> {
        let term = self.next_term(at);
        // Writes are identified by their timestamp, which must differ from that of every unconfirmed write.
        let unanswered = self.open.iter().filter_map(|write| write.record.spec.renew_time).max();
        let at = Moment { wall: later(unanswered.filter(|written| at.wall <= *written), at.wall), ..at };
        match (want, &self.view) {
            (Want::Release, View::Ours(held)) => Some((Author::release(&held.record, at.wall), Kind::Release)),
            (Want::Renew, View::Ours(held)) => {
                let (held, offer) = (held.clone(), self.next_offer(at.now));
                let kind = Kind::Renewal { term: held.term, acknowledges: held.owes_word && held.announced, offer };
                Some((self.author.renewal(&held, &kind, at), kind))
            }
            (Want::Claim, view) => {
                let (known, origin) = match view {
                    View::Theirs { record, past: Past::Predecessor, .. } => (Some(record), Origin::Resumed),
                    View::Theirs { record, past: Past::Sibling, .. } => (Some(record), Origin::Joined),
                    View::Theirs { record, .. } => (Some(record), Origin::Free),
                    View::Unknown | View::Gone { .. } | View::Ours(_) => (None, Origin::Free),
                };
                let term = known.filter(|_| origin == Origin::Joined).and_then(Record::term).unwrap_or(term);
                let record = self.author.claim(known, term, at.wall, &origin);
                Some((record, Kind::Claim { term, origin, is_last_resort: self.fitness == Fitness::Unfit }))
            }
            (Want::Take, View::Theirs { record, .. }) => {
                let origin = Origin::of_offer(record);
                let record = self.author.claim(Some(record), term, at.wall, &origin);
                Some((record, Kind::Claim { term, origin, is_last_resort: false }))
            }
            (Want::Read | Want::Release | Want::Renew | Want::Take, _) => None,
        }
    }

    /// A term higher than any seen so far. The wall clock provides a lower bound that survives deletion of the Lease,
    /// and is ignored if it leaves no room for later terms.
    fn next_term(&self, at: Moment) -> u64 {
        const ROOM: u64 = 1 << 24;
        let floor = Some(at.wall.seconds()).filter(|seconds| *seconds <= LAST_TERM - ROOM);
        self.highest_term.saturating_add(1).max(floor.unwrap_or_default())
    }
}
