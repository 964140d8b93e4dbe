//! Binds and advertises the desired VIPs: bind → verify → advertise, and withdraw → confirm delivery → unbind.

mod arp;
pub(crate) mod backends;
mod bgp;
mod binder;
mod cadence;
mod change_log;
pub(crate) mod eip;
mod job;
mod lans;
mod medium;
mod metal;
mod mover;
mod responders;
pub(crate) mod restart;
pub(crate) mod return_path;
mod schedule;
mod sharing;
pub(crate) mod speaker;
mod table;
mod task;

pub use bgp::Bgp;
pub use binder::Binder;
pub use job::Failure;
pub use lans::Lans;
pub use medium::{Audience, Medium, Order, Orders, Told};
pub use mover::{Assignments, Cloud, ElasticIps, Moved, Mover, Moves, Trouble};
pub use schedule::{Steps, View, orders, steps};
pub use table::{Installer, Table};
pub use task::{Announcer, State};

// The deprecated name of `Cloud`. Rust cannot mark a re-export as deprecated.
#[doc(hidden)]
pub use Cloud as Elastic;

#[cfg(test)]
mod tests;
