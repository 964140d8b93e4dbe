//! Deprecated access to the member election through a Kubernetes client. The daemon does not use it.
//!
//! Preserves the released `vipcast::election::members` by presenting the daemon's `MemberStore` as an API server.

use std::time::Duration;

use crate::compat::kube::adapter::endpoint;
use crate::compat::paxos::Member;
use crate::integrations::kube::Endpoints;
use crate::ownership::election::store::members::{ENDPOINT, MemberStore};

/// Wraps the member election in a Kubernetes client. `limit` is the timeout of each request.
#[doc(hidden)]
#[deprecated(note = "set `Config::register` instead; elections use the lease store directly")]
#[must_use]
pub fn endpoints(member: Member, limit: Duration) -> Endpoints {
    Endpoints::fixed(vec![endpoint(ENDPOINT, MemberStore::new(member.0), limit)])
}
