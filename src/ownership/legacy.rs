//! What lets vipcast share a cluster with kube-vip.
//!
//! kube-vip does not place Service addresses. It elects one node for all Services, or one per Service, and with etcd it
//! holds an election of its own. While it runs, vipcast follows the same rules.
//!
//! - `releases` recognizes a lease holder that does not place addresses.
//! - `spread` and `service_lease` decide which node should hold a per-Service lease.
//! - `etcd_interlock` keeps the control-plane Lease and kube-vip's etcd election from having two leaders.

mod etcd_interlock;
pub(crate) mod releases;
mod service_lease;
mod spread;

pub(super) use etcd_interlock::Interlock;
pub(crate) use releases::Holder;
pub(super) use service_lease::ServiceLease;
pub(crate) use spread::LeaseSpread;
