//! Host networking.

pub use crate::host::net::{
    Addresses, Allowed, Binding, Datagrams, Error, Firewall, Form, Identity, Lan, Link, LinkWatch, Links, Mac, Table,
    failures, gateways, removals, router_id, without_carrier,
};

/// Sends and receives ARP and NDP packets on one link.
pub mod lan {
    pub use crate::host::net::lan::{Claim, Heard, Lan, name_of};
}
