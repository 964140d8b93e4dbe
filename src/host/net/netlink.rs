//! Blocking netlink requests and streaming dumps.
//!
//! Dumps bypass `rtnetlink`, which queues a whole dump in memory and hides the flag that marks it as interrupted.

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use rtnetlink::packet_core::{
    DoneBuffer, ErrorBuffer, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_EXCL, NLM_F_REPLACE,
    NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer, NetlinkHeader, NetlinkMessage, NetlinkPayload,
    NetlinkSerializable, Parseable,
};
use rtnetlink::packet_route::AddressFamily;
use socket2::SockRef;

use super::error::{Error, refused};
use super::slow_calls::timed;
use vipcast_base::ip_version::IpVersion;

/// The kernel sends dumps in datagrams of up to 32 KiB, unless a single message is larger.
const BUFFER_SIZE: usize = 1 << 16;
/// How long a read waits for the kernel's reply. It then fails with `WouldBlock`.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a dump is run while the kernel marks it as interrupted.
const MAX_DUMP_ATTEMPTS: usize = 10;
/// The alignment of the messages in a datagram, from linux/netlink.h.
const NLMSG_ALIGNTO: usize = 4;
/// The sequence number of all requests. Notifications repeat it, which tells vipcast's changes from other programs'.
pub(super) const SEQUENCE: u32 = u32::from_be_bytes(*b"vipc");

/// A netlink socket with one request in flight at a time.
pub(super) struct Socket {
    socket: rtnetlink::sys::Socket,
    buffer: Vec<u8>,
}

/// The state of a reply that may span several datagrams.
#[derive(Debug, Default)]
struct Reply {
    is_complete: bool,
    /// The kernel's list changed during the dump, so entries may be missing or repeated.
    is_interrupted: bool,
}

impl Socket {
    pub(super) fn open(protocol: isize) -> io::Result<Self> {
        let socket = rtnetlink::sys::Socket::new(protocol)?;
        SockRef::from(&socket).set_read_timeout(Some(READ_TIMEOUT))?;
        // Enables dump filters. Kernels before 4.20 lack the option, so callers filter the results as well.
        let _ = socket.set_netlink_get_strict_chk(true);
        Ok(Self { socket, buffer: vec![0; BUFFER_SIZE] })
    }

    /// Sends a request with these `NLM_F_*` flags, and waits for the acknowledgement.
    pub(super) fn request(&mut self, message: impl NetlinkSerializable, flags: u16) -> io::Result<()> {
        self.exchange(&encode(message, NLM_F_ACK | flags), |_| ()).map(drop)
    }

    /// Sends a request that needs no flags, such as a change or a removal.
    pub(super) fn execute(&mut self, message: impl NetlinkSerializable) -> io::Result<()> {
        self.request(message, 0)
    }

    /// Creates an object. Fails with `EEXIST` if it exists.
    pub(super) fn create(&mut self, message: impl NetlinkSerializable) -> io::Result<()> {
        self.request(message, NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Creates an object, or replaces the existing one.
    pub(super) fn replace(&mut self, message: impl NetlinkSerializable) -> io::Result<()> {
        self.request(message, NLM_F_CREATE | NLM_F_REPLACE)
    }

    /// Looks up one object. Returns `None` if the reply cannot be parsed.
    pub(super) fn get<T: Parseable<[u8]>>(&mut self, message: impl NetlinkSerializable) -> io::Result<Option<T>> {
        let mut object = None;
        self.exchange(&encode(message, NLM_F_ACK), |payload| object = T::parse(payload).ok())?;
        Ok(object)
    }

    /// Sends several requests in one datagram and returns the result of each. The acknowledgements must fit into the
    /// receive buffer, which holds about 200.
    pub(super) fn requests<M: NetlinkSerializable>(
        &mut self,
        messages: Vec<M>,
        flags: u16,
    ) -> io::Result<Vec<io::Result<()>>> {
        let count = messages.len();
        let socket = SockRef::from(&self.socket);
        let datagram: Vec<u8> = messages.into_iter().flat_map(|message| encode(message, NLM_F_ACK | flags)).collect();
        timed(|| (&*socket).write_all(&datagram))?;

        let mut results = Vec::with_capacity(count);
        for _ in 0..count {
            let length = timed(|| (&*socket).read(&mut self.buffer))?;
            let acknowledgement = self.buffer.get(..length).unwrap_or_default();
            results.push(Reply::default().read(acknowledgement, |_| ()));
        }
        Ok(results)
    }

    /// Runs a dump and keeps only what `select` extracts from each payload.
    pub(super) fn dump<T>(
        &mut self,
        filter: impl NetlinkSerializable,
        select: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let request = encode(filter, NLM_F_DUMP);
        retry_interrupted(|items| self.exchange(&request, |payload| items.extend(select(payload))))
    }

    /// Sends a request and passes the payload of each reply message to `on_payload`, until the reply is complete.
    fn exchange(&mut self, request: &[u8], mut on_payload: impl FnMut(&[u8])) -> io::Result<Reply> {
        let socket = SockRef::from(&self.socket);
        timed(|| (&*socket).write_all(request))?;
        let mut reply = Reply::default();
        while !reply.is_complete {
            let length = timed(|| (&*socket).read(&mut self.buffer))?;
            reply.read(self.buffer.get(..length).unwrap_or_default(), &mut on_payload)?;
        }
        Ok(reply)
    }
}

impl Reply {
    /// Processes the messages of one datagram. Fails if the kernel reports an error.
    fn read(&mut self, mut datagram: &[u8], mut on_payload: impl FnMut(&[u8])) -> io::Result<()> {
        loop {
            let message = NetlinkBuffer::new_checked(datagram).map_err(io::Error::other)?;
            self.is_interrupted |= message.flags() & NLM_F_DUMP_INTR != 0;
            let payload = message.payload();
            match message.message_type() {
                NLMSG_DONE => {
                    let code = DoneBuffer::new_checked(payload).map_err(io::Error::other)?.code();
                    self.finish(code)?;
                }
                // An acknowledgement is an error message without a code.
                NLMSG_ERROR => {
                    let code = ErrorBuffer::new_checked(payload).map_err(io::Error::other)?.code();
                    self.finish(code.map_or(0, i32::from))?;
                }
                _ => on_payload(payload),
            }

            datagram = skip_message(datagram, message.length());
            if datagram.is_empty() {
                return Ok(());
            }
        }
    }

    /// Ends the reply. A negative `code` is a negated errno.
    fn finish(&mut self, code: i32) -> io::Result<()> {
        self.is_complete = true;
        if code < 0 { Err(io::Error::from_raw_os_error(code.saturating_neg())) } else { Ok(()) }
    }
}

/// The address family by which netlink messages name an IP version.
pub(super) const fn kernel_family(version: IpVersion) -> AddressFamily {
    match version {
        IpVersion::V4 => AddressFamily::Inet,
        IpVersion::V6 => AddressFamily::Inet6,
    }
}

/// The rest of `datagram` after its first message, which has `length` bytes without its padding.
pub(super) fn skip_message(datagram: &[u8], length: u32) -> &[u8] {
    let padded_length = (length as usize).next_multiple_of(NLMSG_ALIGNTO);
    datagram.get(padded_length..).unwrap_or_default()
}

/// The value of the attribute that `path` leads to through nested attributes.
pub(super) fn nested_attribute<'a>(attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(attributes, |attributes, kind| {
        let mut all = rtnetlink::packet_core::NlasIterator::new(attributes).map_while(Result::ok);
        let attribute = all.find(|attribute| attribute.kind() == *kind)?;
        let length = usize::from(attribute.length());
        attribute.into_inner().get(rtnetlink::packet_core::NLA_HEADER_SIZE..length)
    })
}

/// Runs blocking requests on their own thread. `operation` and `object` describe them in an error.
pub(super) async fn blocking<T: Send + 'static>(
    operation: &'static str,
    object: impl ToString,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let result = tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?;
    result.map_err(|error| refused(operation, object, &error))
}

/// Repeats a dump until it is consistent. Under constant churn the last attempt is used, because an error would let
/// another program's address changes block a failover.
fn retry_interrupted<T>(mut attempt: impl FnMut(&mut Vec<T>) -> io::Result<Reply>) -> io::Result<Vec<T>> {
    let mut items = Vec::new();
    for _ in 0..MAX_DUMP_ATTEMPTS {
        items.clear();
        let reply = attempt(&mut items)?;
        if !reply.is_interrupted {
            return Ok(items);
        }
    }
    tracing::debug!(
        count = MAX_DUMP_ATTEMPTS,
        event = "netlink_dump_interrupted",
        "netlink dump interrupted repeatedly; using the last result"
    );
    Ok(items)
}

fn encode(message: impl NetlinkSerializable, flags: u16) -> Vec<u8> {
    let mut message = NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::InnerMessage(message));
    message.header.flags = NLM_F_REQUEST | flags;
    message.header.sequence_number = SEQUENCE;
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u16, flags: u16, payload: i32) -> Vec<u8> {
        // The 16 bytes of `struct nlmsghdr`, and the payload.
        let length: u32 = 20;
        let sequence_and_port = [0; 8];
        [
            &length.to_ne_bytes()[..],
            &kind.to_ne_bytes(),
            &flags.to_ne_bytes(),
            &sequence_and_port,
            &payload.to_ne_bytes(),
        ]
        .concat()
    }

    /// Dumps the attempt number; the first `interruptions` attempts are flagged on their final message only.
    fn dump(interruptions: i32, code: i32) -> io::Result<Vec<i32>> {
        let mut attempt = 0;
        retry_interrupted(|items| {
            attempt += 1;
            let flags = if attempt <= interruptions { NLM_F_DUMP_INTR } else { 0 };
            let datagram = [message(libc::RTM_NEWADDR, 0, attempt), message(NLMSG_DONE, flags, code)].concat();
            let mut reply = Reply::default();
            reply.read(&datagram, |payload| items.push(i32::from_ne_bytes(payload.try_into().unwrap())))?;
            Ok(reply)
        })
    }

    #[test]
    fn interrupted_dumps_are_retried_a_bounded_number_of_times() {
        assert_eq!([0, 2, 99].map(|interruptions| dump(interruptions, 0).unwrap()), [[1], [3], [10]]);
    }

    #[test]
    fn failed_and_truncated_dumps_are_errors() {
        assert_eq!(dump(0, -libc::ENOENT).unwrap_err().kind(), io::ErrorKind::NotFound);
        for datagram in [&[][..], &[0; 64], &message(libc::RTM_NEWADDR, 0, 1)[..19]] {
            assert!(Reply::default().read(datagram, |_| ()).is_err());
        }
    }
}
