//! Host name resolution for the whole program.
//!
//! Preserves the released `vipcast::dns` by re-exporting `protocols::dns`.

pub use crate::protocols::dns::Directory;
