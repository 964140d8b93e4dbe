//! ICMPv6 router solicitations and advertisements (RFC 4861 §4.1, §4.2), neighbor solicitations and advertisements
//! (§4.3, §4.4), and echo messages (RFC 4443 §4). Pure.
//!
//! Checksums are left to the kernel, which computes and verifies them on raw ICMPv6 sockets. Only a `Solicitation`
//! and its reply are whole frames.

use std::net::Ipv6Addr;
use std::time::Duration;

use super::arp::Mac;
use super::reader::Reader;

/// All nodes on a link.
pub const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// All routers on a link.
pub const ALL_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2);

/// The ICMPv6 type of an Echo Request.
pub const ECHO_REQUEST: u8 = 128;
/// The ICMPv6 type of an Echo Reply.
pub const ECHO_REPLY: u8 = 129;
/// The ICMPv6 type of a Router Solicitation.
pub const ROUTER_SOLICITATION: u8 = 133;
/// The ICMPv6 type of a Router Advertisement.
pub const ROUTER_ADVERTISEMENT: u8 = 134;
/// The ICMPv6 type of a Neighbor Solicitation.
pub const NEIGHBOR_SOLICITATION: u8 = 135;
/// The ICMPv6 type of a Neighbor Advertisement.
pub const NEIGHBOR_ADVERTISEMENT: u8 = 136;

/// The hop limit of all Neighbor Discovery messages, which shows that no router has forwarded them (RFC 4861 §3.1).
pub const HOP_LIMIT: u8 = u8::MAX;
/// The Next Header value of ICMPv6.
pub const ICMPV6: u8 = 58;
/// The only valid ICMPv6 code of these messages.
const CODE: u8 = 0;

/// Option lengths are in units of this many octets (RFC 4861 §4.6).
const OPTION_UNIT: usize = 8;
/// The length of an option with an Ethernet address, in these units.
const MAC_OPTION_LENGTH: u8 = 1;
/// The Source and Target Link-Layer Address option types.
const SOURCE_MAC: u8 = 1;
const TARGET_MAC: u8 = 2;
/// The Solicited and Override flags of a Neighbor Advertisement.
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;

/// A received ICMPv6 message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// A Router Solicitation.
    RouterSolicitation,
    /// A Router Advertisement.
    RouterAdvertisement {
        /// The Router Lifetime; zero if the sender is not a default router.
        lifetime: Duration,
    },
    /// An Echo Reply.
    EchoReply {
        /// The Identifier of the request.
        identifier: u16,
        /// The Sequence Number of the request.
        sequence: u16,
    },
    /// A Neighbor Advertisement.
    NeighborAdvertisement {
        /// The Target Address.
        target: Ipv6Addr,
        /// The Target Link-Layer Address, if it is the first option.
        mac: Option<Mac>,
        /// The Solicited flag.
        is_solicited: bool,
    },
}

/// Decodes a message received with `hop_limit`. Returns `None` for other types and for invalid messages. Neighbor
/// Discovery is confined to the link, so its hop limit must be 255 (RFC 4861 §6.1).
#[must_use]
pub fn decode(bytes: &[u8], hop_limit: Option<u8>) -> Option<Message> {
    let mut reader = Reader::new(bytes);
    let kind = reader.u8()?;
    let code = reader.u8()?;
    let _checksum = reader.u16()?;

    if code != CODE {
        return None;
    }

    let is_on_link = hop_limit == Some(HOP_LIMIT);
    match kind {
        ECHO_REPLY => Some(Message::EchoReply { identifier: reader.u16()?, sequence: reader.u16()? }),
        ROUTER_SOLICITATION if is_on_link => decode_router_solicitation(reader),
        ROUTER_ADVERTISEMENT if is_on_link => decode_router_advertisement(reader),
        NEIGHBOR_ADVERTISEMENT if is_on_link => decode_neighbor_advertisement(reader),
        _ => None,
    }
}

fn decode_router_solicitation(mut reader: Reader<'_>) -> Option<Message> {
    let _reserved = reader.take(4)?;
    has_valid_options(reader.rest()).then_some(Message::RouterSolicitation)
}

fn decode_router_advertisement(mut reader: Reader<'_>) -> Option<Message> {
    let _hop_limit = reader.u8()?;
    let _flags = reader.u8()?;
    let lifetime = Duration::from_secs(reader.u16()?.into());
    let _reachable_and_retransmit = reader.take(8)?;
    has_valid_options(reader.rest()).then_some(Message::RouterAdvertisement { lifetime })
}

fn decode_neighbor_advertisement(mut reader: Reader<'_>) -> Option<Message> {
    let flags = reader.u8()?;
    let _reserved = reader.take(3)?;
    let target = Ipv6Addr::from(reader.array::<16>()?);

    let mac = match reader.rest() {
        [TARGET_MAC, MAC_OPTION_LENGTH, mac @ ..] => mac.first_chunk().copied().map(Mac),
        _ => None,
    };
    let is_solicited = flags & SOLICITED != 0;
    has_valid_options(reader.rest()).then_some(Message::NeighborAdvertisement { target, mac, is_solicited })
}

/// Validates options (§4.6): each has a type and a nonzero length in units of 8 octets. The last may be truncated,
/// because only the start of a message is read from the socket.
fn has_valid_options(mut bytes: &[u8]) -> bool {
    while let [_, length, ..] = bytes {
        if *length == 0 {
            return false;
        }
        bytes = bytes.get(usize::from(*length) * OPTION_UNIT..).unwrap_or_default();
    }
    true
}

/// Builds a Router Solicitation.
#[must_use]
pub const fn router_solicitation() -> [u8; 8] {
    [ROUTER_SOLICITATION, 0, 0, 0, 0, 0, 0, 0]
}

/// Builds a Router Advertisement with a zero Router Lifetime, no prefixes, and unspecified hop limit and timers.
#[must_use]
pub const fn router_advertisement() -> [u8; 16] {
    [ROUTER_ADVERTISEMENT, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]
}

/// Builds an unsolicited Neighbor Advertisement that overrides cache entries for `target` (RFC 4861 §7.2.6).
#[must_use]
pub fn neighbor_advertisement(target: Ipv6Addr, mac: Mac) -> Vec<u8> {
    advertisement(OVERRIDE, target, mac)
}

fn advertisement(flags: u8, target: Ipv6Addr, mac: Mac) -> Vec<u8> {
    let header = [NEIGHBOR_ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0];
    [&header[..], &target.octets(), &[TARGET_MAC, MAC_OPTION_LENGTH], &mac.0].concat()
}

/// A Neighbor Solicitation that was received as an Ethernet frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Solicitation {
    mac: Mac,
    source: Ipv6Addr,
    pub target: Ipv6Addr,
}

impl Solicitation {
    /// The EtherType of IPv6, and the version without a traffic class or a flow label.
    const IPV6_START: [u8; 6] = [0x86, 0xdd, 0x60, 0, 0, 0];
    const ALL_NODES_MAC: Mac = Mac([0x33, 0x33, 0, 0, 0, 1]);

    /// `None` unless the frame is a valid solicitation (RFC 4861 §7.1.1).
    pub fn decode(frame: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(frame);
        let _destination_mac = reader.take(6)?;
        let mac = Mac(reader.array()?);
        reader.take(Self::IPV6_START.len())?;
        let length = reader.u16()?;
        let [ICMPV6, HOP_LIMIT] = reader.array()? else { return None };
        let source = Ipv6Addr::from(reader.array::<16>()?);
        let destination = Ipv6Addr::from(reader.array::<16>()?);
        let message = reader.take(length.into())?;
        if Self::checksum(source, destination, message) != 0 {
            return None;
        }

        let mut reader = Reader::new(message);
        let [NEIGHBOR_SOLICITATION, CODE, ..] = reader.array::<8>()? else { return None };
        let target = Ipv6Addr::from(reader.array::<16>()?);
        let is_valid = !target.is_multicast() && !source.is_multicast() && has_valid_options(reader.rest());
        is_valid.then_some(Self { mac, source, target })
    }

    /// The frame that advertises the target at `mac` (RFC 4861 §7.2.4).
    pub fn reply(&self, mac: Mac) -> Vec<u8> {
        // A host that performs duplicate address detection has no address yet.
        let (to_mac, to, flags) = if self.source.is_unspecified() {
            (Self::ALL_NODES_MAC, ALL_NODES, OVERRIDE)
        } else {
            (self.mac, self.source, SOLICITED | OVERRIDE)
        };
        let packet = Self::packet(self.target, to, advertisement(flags, self.target, mac));
        [&to_mac.0[..], &mac.0, &packet].concat()
    }

    /// A frame from its EtherType on.
    fn packet(source: Ipv6Addr, destination: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
        let checksum = Self::checksum(source, destination, &message);
        message.splice(2..4, checksum.to_be_bytes());
        let length = Self::length(&message);
        [&Self::IPV6_START[..], &length, &[ICMPV6, HOP_LIMIT], &source.octets(), &destination.octets(), &message]
            .concat()
    }

    /// The checksum with the pseudo-header (RFC 8200 §8.1), whose zero words are left out.
    fn checksum(source: Ipv6Addr, destination: Ipv6Addr, message: &[u8]) -> u16 {
        let length = Self::length(message);
        super::udp::checksum(&[&source.octets()[..], &destination.octets(), &length, &[0, ICMPV6], message].concat())
    }

    fn length(message: &[u8]) -> [u8; 2] {
        u16::try_from(message.len()).unwrap_or(u16::MAX).to_be_bytes()
    }
}

/// Builds a Neighbor Solicitation for `target`.
#[must_use]
pub fn neighbor_solicitation(target: Ipv6Addr, mac: Mac) -> Vec<u8> {
    let header = [NEIGHBOR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
    [&header[..], &target.octets(), &[SOURCE_MAC, MAC_OPTION_LENGTH], &mac.0].concat()
}

/// The solicited-node multicast address of `address` (RFC 4291 §2.7.1).
#[must_use]
pub const fn solicited_node(address: Ipv6Addr) -> Ipv6Addr {
    let [.., a, b, c] = address.octets();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | a as u16, u16::from_be_bytes([b, c]))
}

/// Builds an Echo Request.
#[must_use]
pub const fn echo_request(identifier: u16, sequence: u16) -> [u8; 8] {
    let [a, b] = identifier.to_be_bytes();
    let [c, d] = sequence.to_be_bytes();
    [ECHO_REQUEST, 0, 0, 0, a, b, c, d]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// FRR 8.4's, lifetime 30 s, with its link-layer address.
    const FRR: [u8; 24] =
        [134, 0, 0x12, 0x34, 64, 0, 0, 30, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 0xa6, 0xc9, 0x67, 0xc8, 0x65, 0xc8];

    const FROM_FRR: Message = Message::RouterAdvertisement { lifetime: Duration::from_secs(30) };

    #[test]
    fn sent_messages_have_the_standard_encoding() {
        let no_default_router = Message::RouterAdvertisement { lifetime: Duration::ZERO };
        assert_eq!(decode(&router_advertisement(), Some(255)), Some(no_default_router));
        assert_eq!(decode(&router_solicitation(), Some(255)), Some(Message::RouterSolicitation));
        let mut echo = echo_request(0x1234, 2);
        assert_eq!(decode(&echo, Some(64)), None);
        echo[0] = ECHO_REPLY;
        assert_eq!(decode(&echo, Some(64)), Some(Message::EchoReply { identifier: 0x1234, sequence: 2 }));
    }

    #[test]
    fn a_neighbor_advertisement_yields_its_target() {
        let target = "2001:db8::12:3456".parse().unwrap();
        let mac = Mac([2, 0, 0, 0, 0, 7]);
        let bytes = neighbor_advertisement(target, mac);
        assert_eq!((bytes.len(), bytes[4]), (32, 0x20));
        let advertisement_of = |is_solicited, mac| Some(Message::NeighborAdvertisement { target, mac, is_solicited });
        assert_eq!(decode(&bytes, Some(255)), advertisement_of(false, Some(mac)));
        assert_eq!(decode(&[&bytes[..4], &[0x60], &bytes[5..24]].concat(), Some(255)), advertisement_of(true, None));
        assert_eq!([decode(&bytes, Some(254)), decode(&bytes[..23], Some(255))], [None, None]);
        assert_eq!(neighbor_solicitation(target, mac)[8..24], target.octets());
        assert_eq!(solicited_node(target).to_string(), "ff02::1:ff12:3456");
    }

    #[test]
    fn an_advertisement_must_be_on_link_and_complete() {
        assert_eq!(decode(&FRR, Some(255)), Some(FROM_FRR));
        assert_eq!(decode(&FRR, Some(254)), None);
        assert_eq!(decode(&FRR, None), None);
        assert_eq!(decode(&FRR[..15], Some(255)), None);
        let with = |at: usize, byte| {
            let mut bytes = FRR;
            bytes[at] = byte;
            decode(&bytes, Some(255))
        };
        assert_eq!(with(1, 1), None);
        // An option without a length.
        assert_eq!(with(17, 0), None);
        // One that goes on beyond what was kept.
        assert_eq!(with(17, 9), Some(FROM_FRR));
        assert_eq!(decode(&FRR[..17], Some(255)), Some(FROM_FRR));
    }

    #[test]
    fn solicitations_get_a_unicast_reply_except_for_duplicate_address_detection() {
        let [source, target] = ["fe80::1", "2001:db8::7"].map(|text| text.parse().unwrap());
        let mac = Mac([2, 0, 0, 0, 0, 7]);
        let frame = |source, message| [&[2; 6][..], &mac.0, &Solicitation::packet(source, target, message)].concat();
        let valid = frame(source, neighbor_solicitation(target, mac));
        let probe = frame(Ipv6Addr::UNSPECIFIED, neighbor_solicitation(target, mac));
        let replies = [&valid, &probe].map(|frame| Solicitation::decode(frame).unwrap().reply(Mac([4; 6])));
        // The destination's MAC and IP address, and the flags.
        let fields = replies.map(|reply| [&reply[..6], &reply[38..54], &reply[58..59]].concat());
        assert_eq!(fields[0], [&mac.0[..], &source.octets(), &[0x60]].concat());
        assert_eq!(fields[1], [&[0x33, 0x33, 0, 0, 0, 1][..], &ALL_NODES.octets(), &[0x20]].concat());

        // The length, the next header, the hop limit and the checksum protect all that follows the flow label.
        for position in 18..valid.len() {
            let mut damaged = valid.clone();
            damaged[position] ^= 1;
            assert_eq!([&damaged[..], &valid[..position]].map(Solicitation::decode), [None, None], "{position}");
        }
        assert_eq!(Solicitation::decode(&frame(source, FRR.to_vec())), None);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_discarded(bytes: Vec<u8>, kind in 128_u8..138, hop_limit: Option<u8>) {
            let _ = decode(&bytes, hop_limit);
            let _ = decode(&[&[kind, 0], &bytes[..]].concat(), Some(255));
        }
    }
}
