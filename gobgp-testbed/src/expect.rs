//! Assertions and set-up steps that many scenarios share.
//!
//! Throughout the scenarios, `wait_*` polls until a condition holds, and `expect_*` fails if it does not hold.

mod figures;
mod log;
mod network;
mod objects;
mod routers;
mod routes;
mod undo;
mod volume;

pub(crate) use figures::{print_timing, timed};
pub(crate) use log::{DEBUG_LEVEL, SessionWatch, expect_not_denied, expect_not_logged, wait_candidates};
pub(crate) use network::{
    LO, NEIGHBOR, STATUS_PORT, VIP_ADDRESS, counted_packets, hosts_with, neighbor_host, peer_name, wait_first_reply,
};
pub(crate) use objects::{MAIN_SLICE, dual_stack, policy_local, register_node, wait_warning};
pub(crate) use routers::{Peering, start_md5_router, start_multipath_router};
pub(crate) use routes::{
    DEFAULT_LOCAL_PREF, Fence, GRACEFUL_SHUTDOWN, PREFIX6, RESTING_MED, external, fence, host_prefix,
    wait_current_leader_route, wait_equal, wait_leader_route, wait_only_route, wait_paths,
};
pub(crate) use undo::NetworkChange;
pub(crate) use volume::MountedFile;
