//! What lets vipcast share a cluster with kube-vip.

mod etcd_interlock;
pub(crate) mod holder;

pub(super) use etcd_interlock::Interlock;
pub(crate) use holder::Holder;
