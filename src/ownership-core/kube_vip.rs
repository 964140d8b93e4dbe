//! What lets vipcast share a cluster with kube-vip.

pub mod holder;

pub use holder::Holder;
