//! What lets vipcast share a cluster with kube-vip.
//!
//! kube-vip does not place Service addresses. It elects one node for all Services, or one per Service, and with etcd it
//! holds an election of its own. While it runs, vipcast follows the same rules.
//!
//! - `releases` recognizes a lease holder that does not place addresses.
//! - `spread` and `service_lease` decide which node should hold a per-Service lease.
//! - `etcd_interlock` keeps the control-plane Lease and kube-vip's etcd election from having two leaders.

#[cfg(feature = "daemon")]
mod etcd_interlock;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon places Services"))]
pub(crate) mod releases;
#[cfg(feature = "daemon")]
mod service_lease;
mod spread;

#[cfg(feature = "daemon")]
pub(super) use etcd_interlock::Interlock;
#[cfg(feature = "daemon")]
pub(crate) use releases::Holder;
#[cfg(feature = "daemon")]
pub(super) use service_lease::ServiceLease;
pub(crate) use spread::LeaseSpread;
