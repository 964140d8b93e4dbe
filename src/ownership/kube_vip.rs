//! What lets vipcast share etcd with kube-vip, which holds an election of its own there.

mod etcd_interlock;

pub(super) use etcd_interlock::Interlock;
