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
//! This crate has the subcommands, and wires the other crates into the daemon. Start reading at `daemon/app.rs` and
//! `base/vip.rs`; docs/architecture.md follows a Service and a failover through the crates. No item of any crate is a
//! stable interface.

mod commands;
mod daemon;

pub use commands::cli::main;
