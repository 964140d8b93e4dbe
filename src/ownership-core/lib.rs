//! Decides which node serves an address: the elector, placement, failure detection, Paxos and the health gate.
//!
//! Each state machine takes the time and an input, and returns actions and its next deadline. None sends a request or
//! reads a clock. `vipcast-ownership` drives them in the daemon, as do the simulation and the model checks. Pure.

pub mod election;
pub mod health;
pub mod kube_vip;
pub mod liveness;
pub mod paxos;
pub mod placement;
pub mod session;
pub mod shutdown_order;
