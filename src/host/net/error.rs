//! Errors of address, link and route operations. Each message follows "failed to ".

use std::net::IpAddr;
use std::num::NonZeroI32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rtnetlink::packet_core::ErrorMessage;

use super::lan;
use vipcast_base::message::Message;
use vipcast_wire::arp::Mac;

/// EPERM: a capability is missing. Like the codes below, it is negated, as in a netlink reply.
const EPERM: i32 = -libc::EPERM;
/// ESRCH: there is no such route.
pub(super) const ESRCH: i32 = -libc::ESRCH;
/// EACCES: IPv6 is disabled.
const EACCES: i32 = -libc::EACCES;
/// EEXIST: the object already exists.
const EEXIST: i32 = -libc::EEXIST;
/// ENODEV: no such interface.
pub(super) const ENODEV: i32 = -libc::ENODEV;
/// EADDRNOTAVAIL: the address does not exist.
pub(super) const EADDRNOTAVAIL: i32 = -libc::EADDRNOTAVAIL;

/// A failed address, link or route operation.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.message())]
pub enum Error {
    /// A netlink socket could not be opened.
    Socket(#[from] std::io::Error),
    /// The kernel rejected a request.
    Kernel {
        /// The operation.
        what: &'static str,
        /// The address or link.
        object: String,
        /// The kernel's answer.
        source: rtnetlink::Error,
    },
    /// The request timed out.
    Silent(Duration),
    /// There is no such link.
    NoInterface(String, Vec<String>),
    /// A VIP is the node's own address.
    OwnAddress {
        /// The address.
        address: IpAddr,
        /// Its prefix length.
        length: u8,
        /// The interface that has the address.
        interface: String,
    },
    /// Another host answers for the address.
    Taken(IpAddr, Mac),
    /// Another vipcast on this host has the address.
    Anothers(IpAddr),
    /// Ownership expires before the minimum address lifetime.
    TooLate(IpAddr),
    /// The kernel accepted the address, but does not list it.
    NotThere(IpAddr),
}

impl Error {
    /// Whether the kernel has refused to create an object because it exists.
    pub fn is_duplicate(&self) -> bool {
        matches!(self, Self::Kernel { source: rtnetlink::Error::NetlinkError(reply), .. } if reply.raw_code() == EEXIST)
    }

    pub fn message(&self) -> Message {
        match self {
            Self::Socket(error) => Message::plain(format!("open a netlink socket: {error}"))
                .with_remedy(error.raw_os_error().and_then(descriptor_remedy)),
            Self::Kernel { what, object, source } => describe_reply(source).prefixed(format!("{what} {object}: ")),
            Self::Silent(limit) => format!("list network interfaces: timed out after {} s", limit.as_secs()).into(),
            Self::NoInterface(name, all) => Message::new(
                format!("find the interface {name:?}"),
                format!("available interfaces: {}", all.join(", ")),
            ),
            Self::OwnAddress { address, length, interface } => Message::new(
                format!(
                    "use the VIP {address}: it is bound on {interface} as /{length}, so it is the node's own address"
                ),
                format!(
                    "choose an unused address. Only if kube-vip left it behind with that prefix length, remove it from \
                     {interface}"
                ),
            ),
            Self::Taken(address, mac) => Message::new(
                format!("bind {address}: address already in use by {}", lan::describe_host(*mac, *address)),
                "choose another address, or remove it from that host. If that host runs vipcast for the same control \
                 plane, give both the same lease name. With --arpTakeAddress, both hosts would answer",
            ),
            Self::Anothers(address) => Message::new(
                format!("bind {address}: address already in use by another vipcast on this node"),
                "choose another VIP",
            ),
            Self::TooLate(address) => format!("bind {address}: the lease expires in less than one second").into(),
            Self::NotThere(address) => Message::new(
                format!("bind {address}: the address was removed immediately"),
                "check for a network manager that removes foreign addresses",
            ),
        }
    }
}

/// The kernel's answer, with a hint for common error codes.
fn describe_reply(error: &rtnetlink::Error) -> Message {
    let rtnetlink::Error::NetlinkError(reply) = error else { return Message::plain(error.to_string()) };
    match reply.raw_code() {
        EPERM => Message::plain(format!("{error} (vipcast needs CAP_NET_ADMIN)")),
        EACCES => {
            Message::new(format!("{error} (IPv6 may be disabled)"), "check net.ipv6.conf.<interface>.disable_ipv6")
        }
        EEXIST => Message::new(format!("{error} (created by another program)"), "remove it first"),
        code => Message::plain(error.to_string()).with_remedy(descriptor_remedy(code.saturating_neg())),
    }
}

/// The remedy if `errno` shows a lack of file descriptors.
fn descriptor_remedy(errno: i32) -> Option<String> {
    match errno {
        libc::EMFILE => Some("raise vipcast's limit on open files".to_owned()),
        libc::ENFILE => Some("raise the sysctl fs.file-max".to_owned()),
        _ => None,
    }
}

/// Returns the conversion for `map_err`. `what` is the operation, and `object` its address or link.
pub(super) fn kernel(what: &'static str, object: impl ToString) -> impl FnOnce(rtnetlink::Error) -> Error {
    let object = object.to_string();
    move |source| Error::Kernel { what, object, source }
}

/// Converts the error of a request on a blocking socket to the form that `rtnetlink` reports.
pub(super) fn refused(what: &'static str, object: impl ToString, error: &std::io::Error) -> Error {
    // An error that vipcast has raised itself, such as an unparsable reply, has no errno.
    let fallback = if error.kind() == std::io::ErrorKind::TimedOut { libc::ETIMEDOUT } else { libc::EBADMSG };
    let mut message = ErrorMessage::default();
    message.code = NonZeroI32::new(-error.raw_os_error().unwrap_or(fallback));
    kernel(what, object)(rtnetlink::Error::NetlinkError(message))
}

/// The number of failed requests for addresses and routes. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct FailureCount(Arc<AtomicU64>);

impl FailureCount {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts the error if the kernel has rejected a request, and passes it on.
    pub(super) fn record(&self, error: Error) -> Error {
        if matches!(error, Error::Kernel { .. }) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_an_error_code_is_the_remedy() {
        let remedy = |code| refused("add", "fd00::1", &std::io::Error::from_raw_os_error(code)).message().remedy;
        assert_eq!(remedy(libc::EACCES).unwrap(), "check net.ipv6.conf.<interface>.disable_ipv6");
        assert_eq!(remedy(libc::EEXIST).unwrap(), "remove it first");
        assert_eq!(remedy(libc::ENFILE).unwrap(), "raise the sysctl fs.file-max");
        assert_eq!(remedy(libc::ENOBUFS), None);
        let no_socket = Error::Socket(std::io::Error::from_raw_os_error(libc::EMFILE));
        assert_eq!(no_socket.message().remedy.unwrap(), "raise vipcast's limit on open files");
    }
}
