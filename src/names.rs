//! The former path of [`crate::dns::Directory`].

pub use crate::dns::Directory;
