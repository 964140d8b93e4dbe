//! Reads MetalLB's configuration objects and writes its status objects. See docs/design/metallb.md.
//!
//! ```text
//! watch ─► store ─► translate ─┬─► Model ─► allocator, reconciler ─► status
//!                              └─► declared peers ─► speaker
//! ```

pub mod access;
mod advertisements;
mod bfd;
mod communities;
mod crds;
pub mod forecast;
mod object;
mod parent;
mod peers;
mod pools;
mod references;
mod report;
mod schema;
mod specs;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod translate;
mod watch;

pub use crds::definitions;
pub use object::{Kind, Object};
pub(crate) use status::StatusWriter;
pub use store::Store;
pub use translate::{NodeView, Translator};
pub(crate) use watch::{Inputs, start};
