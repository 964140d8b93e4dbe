//! Scenarios 58: what routers and nodes notice of vipcast, compared with the program that it replaces.
//!
//! Each program runs with the same configuration through a start, a handover, a power loss and its removal. The
//! differences between the two [`Footprint`]s must equal the table in that program's migration guide.

mod guide;
pub(super) mod kube_vip;
mod lifecycle;
mod messages;
pub(super) mod metallb;
mod node_state;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

/// Everything that was observed of one program.
type Footprint = BTreeSet<Observation>;

/// One thing that a router received or a node had, in the words of the guides' tables.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Observation {
    /// The first column of the table, such as "OPEN".
    subject: String,
    /// What was seen of the subject, such as "hold time 30 s".
    value: String,
}

impl Observation {
    fn new(subject: impl Into<String>, value: impl Into<String>) -> Self {
        Self { subject: subject.into(), value: value.into() }
    }
}

/// How a virtual address attracts traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Arp,
    Bgp,
}

/// Which nodes announce a virtual address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Announcers {
    One,
    All,
}

/// A virtual address that both programs must announce.
#[derive(Debug, Clone, Copy)]
struct Virtual {
    /// Stands for the address in observations.
    name: &'static str,
    address: Ipv4Addr,
    protocol: Protocol,
    announcers: Announcers,
}

/// The name of a virtual address, or else the address itself.
fn name_of(address: IpAddr, virtuals: &[Virtual]) -> String {
    let known = virtuals.iter().find(|known| known.address == address);
    known.map_or_else(|| address.to_string(), |known| known.name.to_owned())
}
