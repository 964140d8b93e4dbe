//! vipcast provides virtual IPs for the control plane and LoadBalancer Services of a bare-metal Kubernetes cluster.
//!
//! Each node runs one vipcast. The leader binds the VIP and announces it by BGP or ARP. It withdraws the VIP on its own
//! if it cannot renew the lease in time. Data flows as follows:
//!
//! ```text
//! inputs                       desired state                                    backends
//! claims ── Claims ───┐                                                          ┌─► Bgp ────────► bgp ─► wire
//!                     ├─► vip::desired(&Facts, now) ─► VipSet ─► announce: bind ─┼─► Arp, Table ─► net
//! election ─ Mandates ┘        (pure)         each with `until`                  └─► ElasticIps ─► provider
//! ```
//!
//! Start reading at `app.rs` and `vip/`. Without the `daemon` feature only the pure modules compile: they use no clock,
//! sockets or async code.

pub mod backoff;
pub mod bfd;
pub mod bgp;
pub mod claims;
pub mod config;
pub mod control;
pub mod election;
pub mod health;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon sends heartbeats"))]
mod liveness;
pub mod paxos;
pub mod provider;
pub mod services;
pub mod status;
mod text;
pub mod time;
pub mod vip;
pub mod wire;

#[cfg(feature = "daemon")]
pub mod announce;
#[cfg(feature = "daemon")]
pub mod app;
#[cfg(feature = "daemon")]
pub mod balance;
#[cfg(feature = "daemon")]
pub mod cli;
#[cfg(feature = "daemon")]
pub mod clock;
#[cfg(feature = "daemon")]
mod cluster;
#[cfg(feature = "daemon")]
pub mod dhcp;
#[cfg(feature = "daemon")]
pub mod dns;
#[cfg(feature = "daemon")]
mod drain;
#[cfg(feature = "daemon")]
mod files;
#[cfg(feature = "daemon")]
mod hooks;
#[cfg(feature = "daemon")]
pub mod http;
#[cfg(feature = "daemon")]
pub mod kube;
#[cfg(feature = "daemon")]
pub mod listen;
#[cfg(feature = "daemon")]
mod memory;
#[cfg(feature = "daemon")]
pub mod names;
#[cfg(feature = "daemon")]
pub mod net;
#[cfg(feature = "daemon")]
mod node_state;
#[cfg(feature = "daemon")]
pub mod preflight;
#[cfg(feature = "daemon")]
pub mod publish;
#[cfg(feature = "daemon")]
pub mod reload;
#[cfg(feature = "daemon")]
mod return_path;
#[cfg(feature = "daemon")]
pub mod shutdown;
#[cfg(feature = "daemon")]
mod sockopt;
#[cfg(feature = "daemon")]
mod tasks;
#[cfg(feature = "daemon")]
pub mod telemetry;
