//! Connects the placement agent to the Services, this node's state and the announcer.

mod driver;
mod local;
mod log;
pub(crate) mod output;
pub(crate) mod placer;
pub(crate) mod profile;
pub(crate) mod proxy;

pub(super) use driver::Channels;
pub(crate) use driver::PlacementSetup;
