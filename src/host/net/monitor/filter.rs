//! Builds the classic BPF programs that select netlink notifications in the kernel.
//!
//! A program sees only the first message of a datagram. BPF loads big-endian values, and netlink uses host byte order.

use libc::RTM_DELROUTE;
use socket2::SockFilter;

use crate::net::bpf::{ACCEPT, DROP, load_attribute_u8, load_u8, load_u16, load_u32, skip_unless_equal};
use crate::net::mark::PROTOCOL;
use crate::net::netlink::SEQUENCE;

// Offsets in `struct nlmsghdr`, and in the `struct rtmsg` that follows it.
const TYPE: u32 = 4;
const SEQUENCE_NUMBER: u32 = 8;
const ROUTE_PREFIX_LENGTH: u32 = 17;
const ROUTE_PROTOCOL: u32 = 21;
/// The end of a `struct ifaddrmsg` in that place.
const ADDRESS_ATTRIBUTES: u32 = 24;
const IFA_PROTO: u32 = 11;

/// A kind of notification.
#[derive(Clone, Copy, Debug)]
pub(in crate::net) struct Match {
    message_type: u16,
    field: Option<Field>,
}

impl Match {
    pub(in crate::net) const fn any(message_type: u16) -> Self {
        Self { message_type, field: None }
    }

    pub(in crate::net) const fn removed_route(protocol: u8) -> Self {
        Self::route(RTM_DELROUTE, protocol)
    }

    pub(in crate::net) const fn route(message_type: u16, protocol: u8) -> Self {
        Self { message_type, field: Some(Field { offset: ROUTE_PROTOCOL, value: protocol }) }
    }

    pub(in crate::net) const fn default_route(message_type: u16) -> Self {
        Self { message_type, field: Some(Field { offset: ROUTE_PREFIX_LENGTH, value: 0 }) }
    }

    /// Accepts a matching message, and otherwise continues after the last instruction.
    fn instructions(self) -> Vec<SockFilter> {
        let load_type = load_u16(TYPE);
        let message_type = self.message_type.to_be().into();
        // Each failed comparison skips the remaining instructions.
        match self.field {
            None => vec![load_type, skip_unless_equal(message_type, 1), ACCEPT],
            Some(Field { offset, value }) => vec![
                load_type,
                skip_unless_equal(message_type, 3),
                load_u8(offset),
                skip_unless_equal(value.into(), 1),
                ACCEPT,
            ],
        }
    }
}

/// A byte that must have a certain value.
#[derive(Clone, Copy, Debug)]
struct Field {
    offset: u32,
    value: u8,
}

/// Accepts the notifications that fit one of `matches`.
pub(in crate::net) fn filter_accepting(matches: &[Match]) -> Vec<SockFilter> {
    matches.iter().flat_map(|kind| kind.instructions()).chain([DROP]).collect()
}

/// Like [`filter_accepting`], but drops the notifications that a vipcast process has caused, which repeat its
/// [`SEQUENCE`].
pub(super) fn foreign_change_filter(matches: &[Match]) -> Vec<SockFilter> {
    let mut program = vec![load_u32(SEQUENCE_NUMBER), skip_unless_equal(SEQUENCE.to_be(), 1), DROP];
    program.extend(filter_accepting(matches));
    program
}

/// Drops the additions and renewals of addresses with vipcast's mark, and runs `program` for other notifications.
pub(in crate::net) fn ignoring_bound_vips(program: Vec<SockFilter>) -> Vec<SockFilter> {
    let if_new_address = [load_u16(TYPE), skip_unless_equal(libc::RTM_NEWADDR.to_be().into(), 8)];
    let load_protocol = load_attribute_u8(ADDRESS_ATTRIBUTES, IFA_PROTO);
    let drop_if_marked = [skip_unless_equal(PROTOCOL.into(), 1), DROP];
    if_new_address.into_iter().chain(load_protocol).chain(drop_if_marked).chain(program).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use rtnetlink::packet_core::NetlinkMessage;
    use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage};
    use rtnetlink::packet_route::route::RouteMessage;
    use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
    use socket2::SockRef;

    use super::*;

    /// The sequence number of another program's request.
    const FOREIGN: u32 = 1;
    /// `RTPROT_BGP`, the protocol number of a routing daemon's routes.
    const BGP: u8 = 186;

    /// Encodes a route notification without attributes.
    fn notification(message_type: u16, sequence: u32, prefix_length: u8, protocol: u8) -> Vec<u8> {
        let mut route = RouteMessage::default();
        route.header.address_family = AddressFamily::Inet;
        route.header.destination_prefix_length = prefix_length;
        route.header.protocol = protocol.into();
        let mut message = NetlinkMessage::from(RouteNetlinkMessage::NewRoute(route));
        message.finalize();
        message.header.message_type = message_type;
        message.header.sequence_number = sequence;

        let mut bytes = vec![0; message.buffer_len()];
        message.serialize(&mut bytes);
        bytes
    }

    /// Runs the program in the kernel.
    fn accepts(program: &[SockFilter], datagram: &[u8]) -> bool {
        let (sender, receiver) = UnixDatagram::pair().unwrap();
        SockRef::from(&receiver).attach_filter(program).unwrap();
        receiver.set_nonblocking(true).unwrap();
        sender.send(datagram).unwrap();
        receiver.recv(&mut [0; 64]).is_ok()
    }

    #[test]
    fn the_renewal_of_a_vip_is_dropped_and_its_removal_passes() {
        use RouteNetlinkMessage::{DelAddress, NewAddress};
        let address = |protocol: Option<u8>| {
            let mut address = AddressMessage::default();
            address.attributes.push(AddressAttribute::Local([192, 0, 2, 1].into()));
            address.attributes.extend(protocol.map(|protocol| AddressAttribute::Protocol(protocol.into())));
            address
        };
        for (change, expected) in [
            (NewAddress(address(Some(PROTOCOL))), false),
            (NewAddress(address(Some(BGP))), true),
            (NewAddress(address(None)), true),
            (DelAddress(address(Some(PROTOCOL))), true),
        ] {
            let mut message = NetlinkMessage::from(change);
            message.finalize();
            let mut bytes = vec![0; message.buffer_len()];
            message.serialize(&mut bytes);
            assert_eq!(accepts(&ignoring_bound_vips(vec![ACCEPT]), &bytes), expected, "{message:?}");
        }
    }

    #[test]
    fn only_foreign_changes_of_the_selected_routes_pass() {
        use libc::{RTM_DELROUTE, RTM_DELRULE, RTM_NEWROUTE, RTM_NEWRULE};
        let matches = [Match::removed_route(PROTOCOL), Match::default_route(RTM_NEWROUTE), Match::any(RTM_DELRULE)];
        let program = foreign_change_filter(&matches);
        for (message_type, sequence, prefix_length, protocol, expected) in [
            (RTM_DELROUTE, FOREIGN, 32, PROTOCOL, true),
            (RTM_DELROUTE, SEQUENCE, 32, PROTOCOL, false),
            (RTM_DELROUTE, FOREIGN, 24, BGP, false),
            (RTM_NEWROUTE, FOREIGN, 0, BGP, true),
            (RTM_NEWROUTE, FOREIGN, 24, PROTOCOL, false),
            (RTM_DELRULE, FOREIGN, 0, libc::RTPROT_UNSPEC, true),
            (RTM_NEWRULE, FOREIGN, 0, PROTOCOL, false),
        ] {
            let is_accepted = accepts(&program, &notification(message_type, sequence, prefix_length, protocol));
            assert_eq!(is_accepted, expected, "{message_type} {sequence} /{prefix_length} {protocol}");
        }
    }
}
