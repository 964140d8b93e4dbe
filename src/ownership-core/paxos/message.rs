//! The requests and responses between members. `V` is the type of a register's value.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::voting::Greeting;
use super::{Ballot, Reply, Request, Versioned};

/// How long a member may take to respond, connecting included.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A request between members. The serialized variant names are part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRequest<V = Value> {
    /// Requests the member's state.
    Greet,
    /// Lists the register names.
    Names,
    /// A Paxos request for the named register.
    #[serde(rename = "On")]
    Paxos(String, Request<V>),
    /// Announces a chosen value.
    Learn(String, Ballot, Versioned<V>),
}

/// A response between members. The serialized variant names are part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberResponse<V = Value> {
    /// The member's state, and its wall clock in Unix microseconds.
    Greeting(Greeting, u64),
    /// The names of the registers that the member has.
    Names(BTreeSet<String>),
    /// The acceptor's reply to a Paxos request.
    Reply(Reply<V>),
    /// Acknowledges a chosen value.
    Learned,
    /// The member does not vote yet, or ignores this request.
    #[serde(rename = "Silent")]
    Abstain,
}
