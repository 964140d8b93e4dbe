//! DHCPv4 client messages and server replies (RFC 2131, with the options of RFC 2132).

use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::time::Duration;

use dhcproto::Encodable as _;
use dhcproto::error::EncodeResult;
use dhcproto::v4::borrowed::{self, DhcpOptionIterator};
use dhcproto::v4::{DhcpOption, Flags, HType, Message, MessageType, Opcode, OptionCode};

use super::message::{Grant, Reply, ReplyKind, Request, is_assignable, printable};
use super::{Client, Server};

/// Some relays and servers discard shorter messages (RFC 1542 §2.1).
const MIN_LENGTH: usize = 300;
/// The positions of the `sname` and `file` fields in a message (RFC 2131 §2).
const SNAME_FIELD: Range<usize> = 44..108;
const FILE_FIELD: Range<usize> = 108..236;
/// Each bit of the Option Overload option, with the field that then holds further options (RFC 2132 §9.3).
const OVERLOADED_FIELDS: [(u8, Range<usize>); 2] = [(1, FILE_FIELD), (2, SNAME_FIELD)];

/// The fields that distinguish the client's messages (RFC 2131, table 5).
struct Fields<'a> {
    kind: MessageType,
    /// The address that the client already uses.
    ciaddr: Option<&'a IpAddr>,
    /// The Requested IP Address option.
    requested: Option<&'a IpAddr>,
    /// The Server Identifier option.
    server: Option<&'a Server>,
}

impl<'a> Fields<'a> {
    const fn new(kind: MessageType) -> Self {
        Self { kind, ciaddr: None, requested: None, server: None }
    }

    fn of(request: &'a Request) -> Self {
        match request {
            Request::Discover(preferred) => Self { requested: preferred.as_ref(), ..Self::new(MessageType::Discover) },
            Request::Select(address, server) => {
                Self { requested: Some(address), server: Some(server), ..Self::new(MessageType::Request) }
            }
            Request::Reboot(address) => Self { requested: Some(address), ..Self::new(MessageType::Request) },
            Request::Renew(address, _) | Request::Rebind(address) => {
                Self { ciaddr: Some(address), ..Self::new(MessageType::Request) }
            }
            Request::Decline(address, server) => {
                Self { requested: Some(address), server: Some(server), ..Self::new(MessageType::Decline) }
            }
            Request::Release(address, server) => {
                Self { ciaddr: Some(address), server: Some(server), ..Self::new(MessageType::Release) }
            }
        }
    }
}

/// `elapsed` is the time since the first transmission of this exchange.
pub(super) fn encode(client: &Client, xid: u32, elapsed: Duration, request: &Request) -> EncodeResult<Vec<u8>> {
    let Fields { kind, ciaddr, requested, server } = Fields::of(request);

    let unspecified = Ipv4Addr::UNSPECIFIED;
    let mut header = Message::new_with_id(xid, unspecified, unspecified, unspecified, unspecified, &client.mac.0);
    if let Some(IpAddr::V4(address)) = ciaddr {
        header.set_ciaddr(*address);
    }

    let identifier = [&[u8::from(HType::Eth)], &client.mac.0[..]].concat();
    let mut options = vec![DhcpOption::MessageType(kind), DhcpOption::ClientIdentifier(identifier)];
    if let Some(IpAddr::V4(address)) = requested {
        options.push(DhcpOption::RequestedIpAddress(*address));
    }
    if let Some(Ok(octets)) = server.map(|server| <[u8; 4]>::try_from(server.as_slice())) {
        options.push(DhcpOption::ServerIdentifier(octets.into()));
    }
    if matches!(kind, MessageType::Discover | MessageType::Request) {
        // No interface has `chaddr`, so a reply that is unicast to it would be lost.
        header.set_flags(Flags::default().set_broadcast());
        header.set_secs(u16::try_from(elapsed.as_secs()).unwrap_or(u16::MAX));
        let timers = vec![OptionCode::AddressLeaseTime, OptionCode::Renewal, OptionCode::Rebinding];
        options.extend([DhcpOption::Hostname(client.label().to_owned()), DhcpOption::ParameterRequestList(timers)]);
    }
    options.push(DhcpOption::End);

    // Appended one by one to keep the message type first; `Message` would sort them by code.
    let mut bytes = header.to_vec()?;
    for option in options {
        bytes.extend(option.to_vec()?);
    }
    bytes.resize(bytes.len().max(MIN_LENGTH), 0);
    Ok(bytes)
}

/// Uses dhcproto's lazy view, so that unused options are never parsed. Its eager decoder stops at the first malformed
/// option, and panics on some of them in debug builds.
pub(super) fn decode(client: &Client, xid: u32, bytes: &[u8]) -> Option<Reply> {
    let message = borrowed::Message::new(bytes).ok()?;
    // `chaddr` panics if `hlen` exceeds the message.
    if message.opcode() != Opcode::BootReply
        || message.xid() != xid
        || usize::from(message.hlen()) != client.mac.0.len()
    {
        return None;
    }
    if message.chaddr() != client.mac.0 {
        return None;
    }

    let mut options: Vec<_> = message.opts().collect();
    let overload = overload_bits(&options);
    for (bit, field) in OVERLOADED_FIELDS {
        if overload & bit != 0 {
            options.extend(DhcpOptionIterator::new(bytes.get(field)?));
        }
    }

    let address = IpAddr::V4(message.yiaddr());
    let server = option_value(&options, OptionCode::ServerIdentifier).unwrap_or_default();
    // Requesting and renewing a lease needs the server identifier, which is an IPv4 address.
    let is_usable = is_assignable(address) && server.len() == size_of::<Ipv4Addr>();
    let kind = reply_kind(&options, is_usable.then_some(address))?;
    Some(Reply { server: server.to_vec(), kind })
}

/// The value of the Option Overload option, or zero without one.
fn overload_bits(options: &[borrowed::DhcpOption<'_>]) -> u8 {
    let octets = option_value(options, OptionCode::OptionOverload).unwrap_or_default();
    octets.first().copied().unwrap_or(0)
}

/// Interprets a reply. An offer or acknowledgment without a `usable_address` is discarded.
fn reply_kind(options: &[borrowed::DhcpOption<'_>], usable_address: Option<IpAddr>) -> Option<ReplyKind> {
    let message_type = *option_value(options, OptionCode::MessageType)?.first()?;
    match MessageType::from(message_type) {
        MessageType::Offer => Some(ReplyKind::Offer { address: usable_address?, preference: 0 }),
        MessageType::Ack => {
            let address = usable_address?;
            let t1 = option_seconds(options, OptionCode::Renewal).unwrap_or(0);
            let t2 = option_seconds(options, OptionCode::Rebinding).unwrap_or(0);
            let lease_time = option_seconds(options, OptionCode::AddressLeaseTime)?;
            Some(ReplyKind::Ack(vec![Grant::new(address, t1, t2, lease_time)]))
        }
        MessageType::Nak => {
            let text = option_value(options, OptionCode::Message).unwrap_or_default();
            Some(ReplyKind::Nak(printable(text)))
        }
        // The other types are not replies to these requests.
        _ => None,
    }
}

/// The value of the first option with this code.
fn option_value<'a>(options: &'a [borrowed::DhcpOption<'_>], code: OptionCode) -> Option<&'a [u8]> {
    let option = options.iter().find(|option| option.code() == code)?;
    Some(option.data())
}

fn option_seconds(options: &[borrowed::DhcpOption<'_>], code: OptionCode) -> Option<u32> {
    let octets = option_value(options, code)?.try_into().ok()?;
    Some(u32::from_be_bytes(octets))
}
