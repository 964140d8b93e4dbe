//! The former path of [`crate::dns::Directory`].
#![doc(hidden)]

#[deprecated(note = "use vipcast::dns::Directory")]
pub type Directory = crate::dns::Directory;
