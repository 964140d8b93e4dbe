//! Runs the register of [`vipcast_ownership_core::paxos`] over authenticated connections between the members.

mod connection;
mod link;
mod member;
mod secret;
mod server;

pub(crate) use member::Learned;
pub use member::Member;
