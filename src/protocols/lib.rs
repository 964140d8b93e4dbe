//! The network protocols that vipcast speaks, each as a state machine and its driver. Their codecs are in
//! [`vipcast_wire`].
//!
//! It knows nothing of options, leases or Kubernetes. Callers pass the peers and the routes.

pub mod bfd;
pub mod bgp;
pub mod dhcp;
pub mod dns;
