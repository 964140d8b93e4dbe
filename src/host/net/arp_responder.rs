//! Answers ARP requests for VIPs that are not bound, and for local routes if `arp_ignore` keeps the kernel silent.

use std::io;
use std::net::Ipv4Addr;

use socket2::{SockFilter, Socket, Type};
use tokio::io::unix::AsyncFd;

use super::bpf::{ACCEPT, DROP, load_u8, skip_unless_equal};
use super::packet_socket::{ARP, link_address, receive_batch, responder_socket};
use vipcast_wire::arp::{self, Mac, Operation, Packet};

/// The offset of the opcode's low octet in an ARP packet.
const OPCODE_OFFSET: u32 = 7;
const OPCODE_REQUEST: u32 = 1;
/// A BPF program that accepts only requests.
const REQUESTS: [SockFilter; 4] = [load_u8(OPCODE_OFFSET), skip_unless_equal(OPCODE_REQUEST, 1), ACCEPT, DROP];

/// Answers ARP requests on one link.
#[derive(Debug)]
pub struct ArpResponder {
    index: u32,
    mac: Mac,
    socket: AsyncFd<Socket>,
}

impl ArpResponder {
    /// Whether the kernel answers on this interface for an address, but not for a local route. That is the case with
    /// kube-proxy's `strictARP`.
    pub fn is_needed(interface: &str) -> bool {
        // The kernel uses the greater of the two values.
        let effective = Self::arp_ignore("all").max(Self::arp_ignore(interface));
        // In modes 1 and 3 the kernel answers only for an address that is assigned to an interface.
        matches!(effective, Some(1 | 3))
    }

    /// Reads the `arp_ignore` sysctl of an interface, or of `all`.
    fn arp_ignore(scope: &str) -> Option<u8> {
        let text = std::fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{scope}/arp_ignore")).ok()?;
        text.trim().parse().ok()
    }

    pub(super) fn open(index: u32, mac: Mac) -> io::Result<Self> {
        Ok(Self { index, mac, socket: responder_socket(Type::DGRAM, ARP, index, REQUESTS.into())? })
    }

    /// Answers for the addresses that are still owned, until the socket fails. Cancel-safe.
    pub async fn serve(&self, is_owned: impl Fn(Ipv4Addr) -> bool) -> io::Error {
        loop {
            let packets = match receive_batch(&self.socket, arp::LENGTH).await {
                Ok(packets) => packets,
                Err(error) => return error,
            };
            let requests = packets.iter().filter_map(|bytes| Packet::decode(bytes));
            let replies = requests.filter_map(|request| reply(request, self.mac));
            for reply in replies {
                let (_, vip) = reply.sender;
                if !is_owned(vip) {
                    continue;
                }
                let (requester, _) = reply.target;
                // The neighbor retransmits if the reply is lost.
                let _ = self.socket.get_ref().send_to(&reply.encode(), &link_address(ARP, self.index, requester));
            }
            // A flood of requests must not keep the caller from its other work.
            tokio::task::yield_now().await;
        }
    }
}

/// The reply to a request or probe. An announcement gets none.
fn reply(request: Packet, mac: Mac) -> Option<Packet> {
    let (_, sender_address) = request.sender;
    let (_, target_address) = request.target;
    let is_announcement = sender_address == target_address;
    if request.operation != Operation::Request || is_announcement {
        return None;
    }
    Some(Packet { operation: Operation::Reply, sender: (mac, target_address), target: request.sender })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{isolate, sysctl};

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

    #[test]
    #[ignore = "needs root"]
    fn the_greater_arp_ignore_decides_whether_a_responder_is_needed() {
        isolate();
        for (all, own, expected) in [("0", "0", false), ("1", "0", true), ("0", "3", true), ("1", "8", false)] {
            sysctl("ipv4/conf/all/arp_ignore", all);
            sysctl("ipv4/conf/lo/arp_ignore", own);
            assert_eq!(ArpResponder::is_needed("lo"), expected, "{all} {own}");
        }
    }
}
