//! Host name resolution for the whole program.

pub use crate::protocols::dns::Directory;
