//! Reads MetalLB's configuration objects and writes its status objects. See docs/design/metallb.md.
//!
//! ```text
//! watch ─► store ─► translate ─┬─► Model ─► allocator, reconciler ─► status
//!                              └─► declared peers ─► speaker
//! ```

pub(crate) mod access;
mod advertisements;
mod bfd;
mod communities;
mod crds;
pub(crate) mod forecast;
mod object;
mod parent;
mod peers;
mod pools;
mod report;
mod schema;
mod specs;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod translate;
mod watch;

pub(crate) use crds::definitions;
pub(crate) use object::{Kind, Object};
pub(crate) use status::StatusWriter;
pub(crate) use store::Store;
pub(crate) use translate::{NodeView, Translator};
pub(crate) use watch::{Inputs, start};
