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
//! areas.
//!
//! No item is a stable interface. The library exports only what `main.rs`, the model checks and the fuzz targets use.

mod announcer;
mod base;
mod commands;
mod controller;
mod daemon;
mod host;
mod integrations;
mod ownership;
mod protocols;
mod settings;
#[cfg(test)]
mod simulation;
pub mod wire;

pub use commands::cli::main;

/// The leader election, for its model check.
pub mod election {
    pub use crate::base::time::Instant;
    pub use crate::base::vip::NodeHealth;
    pub use crate::ownership::election::elector::{
        Action, Attempt, Elector, ElectorPolicy, Input, Moment, ReadFailed, Situation, WriteError,
    };
    pub use crate::ownership::election::fence::Fence;
    pub use crate::ownership::election::record::{INSTANCE, MicroTime, OFFER, Record, Spec, Version};
    pub use crate::ownership::election::{Candidate, Leadership, OtherCandidates, instance};
    pub use crate::settings::LeaseConfig;
}

/// The register of the member election, for its model check.
pub mod paxos {
    pub use crate::ownership::paxos::{Acceptor, Ballot, Operation, Proposer, Request, Step, Versioned};
}

/// The validation of options, for its fuzz target.
pub mod options {
    pub use crate::settings::options::OPTIONS;
    pub use crate::settings::{Command, HostFacts, RawConfig, check};
}
