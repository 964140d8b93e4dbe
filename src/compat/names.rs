//! Preserves `vipcast::names`, the former path of [`crate::protocols::dns::Directory`].
#![doc(hidden)]

#[deprecated(note = "use vipcast::dns::Directory")]
pub type Directory = crate::protocols::dns::Directory;
