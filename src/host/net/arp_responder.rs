//! Answers ARP requests for VIPs that are local routes, if `arp_ignore` keeps the kernel from doing so.

use std::io;
use std::net::Ipv4Addr;

use socket2::{SockFilter, Socket};
use tokio::io::unix::AsyncFd;

use super::lan::{ACCEPT, ARP, DROP, IF_EQUAL, LOAD_BYTE, arp_socket, link_address, received};
use crate::wire::arp::{self, Mac, Operation, Packet};

/// Accepts requests, by the low octet of the opcode.
const REQUESTS: [SockFilter; 4] =
    [SockFilter::new(LOAD_BYTE, 0, 0, 7), SockFilter::new(IF_EQUAL, 0, 1, 1), ACCEPT, DROP];

/// Answers ARP requests on one link.
#[derive(Debug)]
pub(crate) struct ArpResponder {
    index: u32,
    mac: Mac,
    socket: AsyncFd<Socket>,
}

impl ArpResponder {
    /// Whether the kernel answers on this interface for an address, but not for a local route. That is the case with
    /// kube-proxy's `strictARP`.
    pub(crate) fn is_needed(interface: &str) -> bool {
        // The kernel uses the greater of the two values.
        let effective = Self::arp_ignore("all").max(Self::arp_ignore(interface));
        matches!(effective, Some(1 | 3))
    }

    fn arp_ignore(scope: &str) -> Option<u8> {
        let text = std::fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{scope}/arp_ignore")).ok()?;
        text.trim().parse().ok()
    }

    pub(super) fn open(index: u32, mac: Mac) -> io::Result<Self> {
        Ok(Self { index, mac, socket: arp_socket(index, &REQUESTS)? })
    }

    /// Answers for the addresses that are still owned, until the socket fails. Cancel-safe.
    pub(crate) async fn serve(&self, is_owned: impl Fn(Ipv4Addr) -> bool) -> io::Error {
        loop {
            let packets = match received(&self.socket, arp::LENGTH).await {
                Ok(packets) => packets,
                Err(error) => return error,
            };
            let replies = packets.iter().filter_map(|bytes| reply(Packet::decode(bytes)?, self.mac));
            for reply in replies.filter(|reply| is_owned(reply.sender.1)) {
                // The neighbor retransmits if the reply is lost.
                let _ = self.socket.get_ref().send_to(&reply.encode(), &link_address(ARP, self.index, reply.target.0));
            }
            // A flood of requests must not keep the caller from its other work.
            tokio::task::yield_now().await;
        }
    }
}

/// The reply to a request or probe. An announcement gets none.
fn reply(Packet { operation, sender, target: (_, address) }: Packet, mac: Mac) -> Option<Packet> {
    let is_question = operation == Operation::Request && sender.1 != address;
    is_question.then_some(Packet { operation: Operation::Reply, sender: (mac, address), target: sender })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_probes_are_answered_but_announcements_are_not() {
        let own = Mac([2, 0, 0, 0, 0, 1]);
        let other = Mac([2, 0, 0, 0, 0, 2]);
        let vip = Ipv4Addr::new(192, 0, 2, 7);
        let probe = Packet::probe(other, vip);
        for request in [probe, Packet { sender: (other, Ipv4Addr::new(192, 0, 2, 1)), ..probe }] {
            let expected = Packet { operation: Operation::Reply, sender: (own, vip), target: request.sender };
            assert_eq!([reply(request, own), reply(expected, own)], [Some(expected), None]);
        }
        assert_eq!(reply(Packet::announcement(Operation::Request, other, vip), own), None);
    }
}
