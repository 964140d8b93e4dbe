//! nftables tables for the Service port filter, unbound addresses, the load balancer's redirect, the return path,
//! egress and the relay.
//!
//! Each table is owned by a netlink socket (`NFT_TABLE_F_OWNER`, Linux 5.12), so the kernel removes it when the process
//! exits and `nft flush ruleset` leaves it alone. Only the guards of egress and of the port filter, and what the relay
//! leaves for the next process, have no owner.

mod batch;
mod egress;
mod expr;
mod keeper;
mod port_filter;
mod relay;
mod return_path;
mod rules;
mod ruleset;
mod sets;
mod tunnel;
mod unbound;

use std::io::{self, ErrorKind};
use std::net::IpAddr;

use batch::Batch;
use netlink_packet_netfilter::{NetfilterMessage, NetfilterProtoFamily};
use rtnetlink::packet_core::{ErrorMessage, NetlinkMessage, NetlinkPayload};
use rustix::buffer::spare_capacity;
use rustix::net::{RecvFlags, recv};
use socket2::{Domain, Protocol, Socket, Type};

pub use self::keeper::Keeper;
pub use self::port_filter::{FilterTables, Guard};
pub use self::ruleset::Ruleset;
pub use self::unbound::{LoopLinks, Pings};
use super::slow_calls::timed;
use super::step::{StepError, ignore_missing};

/// Runs after DNAT, so that route lookups see the same addresses as `rp_filter` and the reply do.
const AFTER_DNAT: i32 = libc::NF_IP_PRI_NAT_DST + 10;

// The names of the chains that several tables have.
const PREROUTING: &str = "prerouting";
const OUTPUT: &str = "output";
const POSTROUTING: &str = "postrouting";

/// A transaction must fit into a single datagram.
const SEND_BUFFER: usize = 16 << 20;
/// An error reply quotes the rejected message, whose attributes are limited to 64 KiB.
const REPLY_BUFFER: usize = 128 << 10;
/// The type of the request that adds a table. The high byte is the subsystem.
const NFT_NEWTABLE: u16 = 0x0a00;

/// A destination that the Service port filter accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Allowed {
    /// Destination address.
    pub address: IpAddr,
    /// IP protocol number of TCP, UDP or SCTP.
    pub protocol: u8,
    /// Destination port.
    pub port: u16,
}

/// One nftables table. Every update replaces its contents atomically, and dropping the value removes the table.
#[derive(Debug)]
pub struct Firewall {
    socket: Socket,
    /// The table's name.
    name: String,
    /// Whether a transaction has created the table.
    exists: bool,
}

impl Firewall {
    /// Picks a unique table name. The first update creates the table.
    ///
    /// # Errors
    /// If the netlink socket cannot be opened.
    pub(crate) fn new() -> io::Result<Self> {
        let protocol = Protocol::from(libc::NETLINK_NETFILTER);
        let socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::RAW, Some(protocol))?;
        // This fails without CAP_NET_ADMIN, which the first update reports.
        let _ = rustix::net::sockopt::set_socket_send_buffer_size_force(&socket, SEND_BUFFER);
        Ok(Self { socket, name: format!("vipcast-{:08x}", rand::random::<u32>()), exists: false })
    }

    /// Why the kernel refuses a table with an owner. The version does not tell, because distributions backport them.
    /// `None` if it accepts one, or if this process may not ask. The transaction is never committed.
    pub fn find_refusal() -> Option<StepError> {
        let result = Self::new().and_then(|firewall| {
            let mut batch = Batch::begin(&firewall.name);
            batch.add_table();
            firewall.socket.send(&batch.dry_run())?;
            firewall.drain_replies()
        });
        let error = result.err().filter(|error| error.raw_os_error() != Some(libc::EPERM))?;
        Some(StepError::of("create an nftables table", "to be Linux 5.12 or later, with the module nf_tables")(error))
    }

    /// Replaces the table's contents with what `fill` adds, in one transaction.
    fn replace(&mut self, fill: impl FnOnce(&mut Batch)) -> io::Result<()> {
        let mut batch = Batch::begin(&self.name);
        if self.exists {
            batch.delete_table();
        }
        batch.add_table();
        fill(&mut batch);
        self.commit(batch)?;
        self.exists = true;
        Ok(())
    }

    /// Replaces a table that outlives the process with what `fill` adds, in one transaction.
    fn replace_persistent(name: &str, fill: impl FnOnce(&mut Batch)) -> io::Result<()> {
        let mut batch = Batch::begin(name);
        // Adding the table first lets the deletion succeed whether or not it exists.
        batch.add_persistent_table();
        batch.delete_table();
        batch.add_persistent_table();
        fill(&mut batch);
        Self::new()?.commit(batch)
    }

    /// Removes a table without an owner, if it exists.
    fn remove_table(family: NetfilterProtoFamily, name: &str) -> io::Result<()> {
        let mut batch = Batch::begin_in(family, name);
        batch.delete_table();
        ignore_missing(Self::new()?.commit(batch))
    }

    fn commit(&self, batch: Batch) -> io::Result<()> {
        let datagram = batch.end();
        timed(|| self.socket.send(&datagram))?;
        self.drain_replies()
    }

    /// Returns the first error. The kernel processes a batch during `send`, and replies only to messages that it
    /// rejects.
    fn drain_replies(&self) -> io::Result<()> {
        // Usually there is no reply, and the pages of the buffer stay untouched.
        let mut reply = Vec::with_capacity(REPLY_BUFFER);
        let mut result = Ok(());
        loop {
            reply.clear();
            match recv(&self.socket, spare_capacity(&mut reply), RecvFlags::DONTWAIT).map_err(io::Error::from) {
                Ok(_) => result = result.and(parse_reply(&reply)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return result,
                // Some replies were dropped. The queued ones must not be mistaken for replies to the next batch.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                    let remaining = self.drain_replies();
                    return result.and(remaining).and(Err(error));
                }
                Err(error) => return result.and(Err(error)),
            }
        }
    }
}

fn parse_reply(reply: &[u8]) -> io::Result<()> {
    match NetlinkMessage::<NetfilterMessage>::deserialize(reply).map_err(io::Error::other)?.payload {
        NetlinkPayload::Error(error) if error.code.is_some() => Err(rejection(&error)),
        _ => Ok(()),
    }
}

/// Before Linux 5.12, a table with an owner is an invalid argument. This reports it as an unsupported operation, like
/// every other feature that the kernel lacks.
fn rejection(reply: &ErrorMessage) -> io::Error {
    // The reply quotes the request, whose type follows its length.
    let is_for_new_table = reply.header.get(4..6) == Some(&NFT_NEWTABLE.to_ne_bytes()[..]);
    if is_for_new_table && reply.raw_code() == -libc::EINVAL {
        return io::Error::from_raw_os_error(libc::EOPNOTSUPP);
    }
    reply.to_io()
}

#[cfg(test)]
mod tests;
