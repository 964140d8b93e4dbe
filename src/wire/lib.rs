//! Converts between bytes and the messages of BGP, BFD, ARP, NDP and DHCP.
//!
//! It knows nothing of sockets, sessions or policy. Pure.

pub mod arp;
pub mod bfd;
pub mod bgp;
pub mod dhcp;
mod hex;
pub mod ndp;
mod reader;
pub mod udp;
