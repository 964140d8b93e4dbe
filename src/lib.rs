//! vipcast provides virtual IPs for the control plane and LoadBalancer Services of a bare-metal Kubernetes cluster.
//!
//! Each node runs one vipcast. The leader binds the VIP and announces it by BGP or ARP. It withdraws the VIP on its own
//! if it cannot renew the lease in time. Data flows as follows:
//!
//! ```text
//! inputs                     desired state                                  backends
//! claims ─── Claims ─┐                                                       ┌─► BGP
//!                    ├─► Facts ─► VipSet (pure) ──── ─► announcer: bind ─────┼─► ARP, routing table
//! ownership ─ Grants ┘            each with a deadline                       └─► Elastic IP
//! ```
//!
//! Start reading at `daemon/app.rs` and `base/vip.rs`; docs/architecture.md follows a Service and a failover through the
//! areas. Without the `daemon` feature only the pure modules compile: they use no clock, sockets or async code.
//!
//! The areas are private. The released paths are in `compat`, apart from those of [`wire`].

#[cfg(feature = "daemon")]
mod announcer;
mod base;
#[cfg(feature = "daemon")]
mod commands;
mod compat;
mod controller;
mod daemon;
#[cfg(feature = "daemon")]
mod host;
mod integrations;
mod ownership;
mod protocols;
mod settings;
#[cfg(test)]
#[cfg(feature = "daemon")]
mod simulation;
pub mod wire;

pub use compat::*;
