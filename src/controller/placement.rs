//! Connects the placement agent to the Services, this node's state and the announcer.

mod driver;
mod log;
mod output;
mod profile;
mod proxy;

pub(super) use driver::Channels;
pub(crate) use driver::PlacementSetup;
