//! The member's roles as Paxos acceptor and learner: it responds to the requests of proposers.
//!
//! Each Lease is one *register*. A value is *chosen* once a majority has accepted it, and the proposer then tells all
//! members, which *learn* it.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{Member, is_far_ahead};
use crate::ownership::paxos::message::{MemberRequest, MemberResponse, wall_micros};
use crate::ownership::paxos::voting::VotingState;
use crate::ownership::paxos::{Acceptor, Ballot, Reply, Request, Versioned};

// These limits bound the memory that other members can make this one use.
const MAX_REGISTERS: usize = 1000;
const MAX_NAME_BYTES: usize = 512;

impl Member {
    /// Responds to a request from any member, including this one.
    pub(super) fn handle(&self, request: MemberRequest) -> MemberResponse {
        // The lock is held throughout, so that a reset after a clock step cannot interleave.
        let mut acceptors = self.acceptors();
        if is_out_of_bounds(&request, &acceptors) {
            return MemberResponse::Abstain;
        }

        match request {
            MemberRequest::Greet => MemberResponse::Greeting(self.greeting(), wall_micros()),
            // Learning a chosen value is safe even without a vote.
            MemberRequest::Learn(name, ballot, value) => {
                acceptors.entry(name.clone()).or_default().learn(ballot, value.clone());
                self.publish_chosen(name, ballot, value);
                MemberResponse::Learned
            }
            // A member that has restarted has lost its promises and values, so it must not be part of a majority yet.
            MemberRequest::Names | MemberRequest::Paxos(..) if !self.votes() => MemberResponse::Abstain,
            MemberRequest::Names => MemberResponse::Names(acceptors.keys().cloned().collect()),
            // A read creates no register.
            MemberRequest::Paxos(name, Request::Read) if !acceptors.contains_key(&name) => {
                MemberResponse::Reply(Reply::Current(None))
            }
            MemberRequest::Paxos(name, request) => {
                let reply = acceptors.entry(name.clone()).or_default().handle(request.clone());
                if let (Request::Accept(ballot, value), Reply::Accepted) = (request, &reply) {
                    // The proposer may fail before it announces the value as chosen.
                    tokio::spawn(self.clone().complete_abandoned_write(name, ballot, value));
                }
                MemberResponse::Reply(reply)
            }
        }
    }

    /// Once a value exists a lease may depend on it, so this member is no longer new.
    pub(super) fn mark_not_new(&self) {
        self.0.state.update_if(|state| {
            let is_new = *state == VotingState::New;
            if is_new {
                *state = VotingState::Waiting;
            }
            is_new
        });
    }

    /// Publishes a chosen value, unless a newer one is known.
    fn publish_chosen(&self, name: String, ballot: Ballot, value: Versioned<Value>) {
        self.mark_not_new();
        self.0.learned.update_if(|learned| {
            let is_newer = learned.get(&name).is_none_or(|(learned_ballot, _)| *learned_ballot < ballot);
            if is_newer {
                learned.insert(name, (ballot, value));
            }
            is_newer
        });
    }
}

/// Whether a request has a ballot from the far future, or would create a register that no election needs.
fn is_out_of_bounds(request: &MemberRequest, acceptors: &BTreeMap<String, Acceptor<Value>>) -> bool {
    let (name, ballot) = match request {
        MemberRequest::Greet | MemberRequest::Names => return false,
        MemberRequest::Paxos(name, Request::Read) => (name, None),
        MemberRequest::Paxos(name, Request::Prepare(ballot) | Request::Accept(ballot, _))
        | MemberRequest::Learn(name, ballot, _) => (name, Some(ballot)),
    };
    if ballot.is_some_and(|ballot| is_far_ahead(ballot.round)) {
        return true;
    }
    let is_new = !acceptors.contains_key(name);
    is_new && (acceptors.len() >= MAX_REGISTERS || name.len() > MAX_NAME_BYTES)
}
