//! DHCPv6 client messages and server replies (RFC 8415), for one non-temporary address.

use std::net::IpAddr;
use std::time::Duration;

use dhcproto::error::EncodeResult;
use dhcproto::v6::{
    DhcpOption, DhcpOptions, IAAddr, IANA, Message, MessageType, ORO, OptionCode, Status, UnknownOption,
};
use dhcproto::{Decodable, Decoder, Encodable as _};

use super::Client;
use super::message::{Grant, Reply, ReplyKind, Request, is_assignable, printable};
use crate::reader::Reader;

/// The prefix of a DUID-LL for Ethernet (RFC 8415 §11.4).
const DUID_LL: [u8; 4] = [0, 3, 0, 1];
/// Servers key leases by DUID and IAID, so this value must never change.
const IAID: u32 = 0;
/// The S flag of the Client FQDN option: the server updates the AAAA record (RFC 4704 §4.1).
const SERVER_UPDATES_DNS: u8 = 1;
/// The lengths of the fixed fields that precede nested options.
const HEADER_LENGTH: usize = 4;
const IA_NA_LENGTH: usize = 12;
const IA_ADDRESS_LENGTH: usize = 24;

pub(super) fn encode(client: &Client, xid: u32, elapsed: Duration, request: &Request) -> EncodeResult<Vec<u8>> {
    let (kind, address, server) = match request {
        Request::Discover(preferred) => (MessageType::Solicit, preferred.as_ref(), None),
        Request::Select(address, server) => (MessageType::Request, Some(address), Some(server)),
        Request::Renew(address, server) => (MessageType::Renew, Some(address), Some(server)),
        Request::Reboot(address) | Request::Rebind(address) => (MessageType::Rebind, Some(address), None),
        Request::Decline(address, server) => (MessageType::Decline, Some(address), Some(server)),
        Request::Release(address, server) => (MessageType::Release, Some(address), Some(server)),
    };

    let mut association = IANA { id: IAID, t1: 0, t2: 0, opts: DhcpOptions::new() };
    if let Some(&IpAddr::V6(addr)) = address {
        let address = IAAddr { addr, preferred_life: 0, valid_life: 0, opts: DhcpOptions::new() };
        association.opts.insert(DhcpOption::IAAddr(address));
    }

    let mut message = Message::new_with_id(kind, transaction_id(xid));
    let options = message.opts_mut();
    options.insert(DhcpOption::ClientId(duid(client)));
    options.insert(DhcpOption::IANA(association));
    // RFC 8415 §21.9: in hundredths of a second.
    options.insert(DhcpOption::ElapsedTime(u16::try_from(elapsed.as_millis() / 10).unwrap_or(u16::MAX)));

    if let Some(server) = server {
        options.insert(DhcpOption::ServerId(server.clone()));
    }
    if !matches!(kind, MessageType::Decline | MessageType::Release) {
        // RFC 8415 §18.2.1 requires this request. Solicit intervals stay below the lowest valid SOL_MAX_RT.
        options.insert(DhcpOption::ORO(ORO { opts: vec![OptionCode::SolMaxRt] }));

        // RFC 4704 §4.2: a name without the terminating zero-length label is partial, and the server completes it.
        let label = client.label().as_bytes();
        let fqdn = [&[SERVER_UPDATES_DNS, u8::try_from(label.len()).unwrap_or_default()], label].concat();
        options.insert(DhcpOption::Unknown(UnknownOption::new(OptionCode::ClientFqdn, fqdn)));
    }
    message.to_vec()
}

pub(super) fn decode(client: &Client, xid: u32, bytes: &[u8]) -> Option<Reply> {
    let (header, options) = decode_fixed_fields::<Message>(bytes, HEADER_LENGTH)?;

    // RFC 8415 §16.3 and §16.10.
    let is_response = matches!(header.msg_type(), MessageType::Advertise | MessageType::Reply);
    let client_id = option_values(options, OptionCode::ClientId).next()?;
    if !is_response || header.xid() != transaction_id(xid) || client_id != duid(client) {
        return None;
    }

    let server = option_values(options, OptionCode::ServerId).next()?.to_vec();
    Some(Reply { server, kind: reply_kind(header.msg_type(), options) })
}

fn reply_kind(message_type: MessageType, options: &[u8]) -> ReplyKind {
    let association = Association::find(options).unwrap_or_default();
    match error_status(association.options).or_else(|| error_status(options)) {
        Some((Status::NoBinding, text)) => return ReplyKind::NoBinding(text),
        // RFC 8415 §18.2.10: the server could not process the message, which does not end the lease.
        Some((Status::UnspecFail | Status::UseMulticast, text)) => return ReplyKind::Empty(text),
        Some((_, text)) => return ReplyKind::Nak(text),
        None => {}
    }

    // A server withdraws an address by giving it a lifetime of zero.
    let (withdrawn, grants): (Vec<Grant>, Vec<Grant>) =
        association.grants().into_iter().partition(|grant| grant.lifetime.is_zero());
    let Some(last) = grants.last() else {
        let text = "the reply contains no address".to_owned();
        return if withdrawn.is_empty() { ReplyKind::Empty(text) } else { ReplyKind::Nak(text) };
    };
    if message_type != MessageType::Advertise {
        return ReplyKind::Ack(grants);
    }

    let option = option_values(options, OptionCode::Preference).next().unwrap_or_default();
    let preference = option.first().copied().unwrap_or(0);
    ReplyKind::Offer { address: last.address, preference }
}

/// This client's IA_NA option (RFC 8415 §21.4).
#[derive(Default)]
struct Association<'a> {
    t1: u32,
    t2: u32,
    /// The nested options, unparsed.
    options: &'a [u8],
}

impl<'a> Association<'a> {
    fn find(options: &'a [u8]) -> Option<Self> {
        let mut associations = option_values(options, OptionCode::IANA)
            .filter_map(|value| decode_fixed_fields::<IANA>(value, IA_NA_LENGTH));
        let (fields, options) = associations.find(|(fields, _)| fields.id == IAID)?;
        Some(Self { t1: fields.t1, t2: fields.t2, options })
    }

    /// The addresses that a host can have.
    fn grants(&self) -> Vec<Grant> {
        let mut grants = Vec::new();
        for value in option_values(self.options, OptionCode::IAAddr) {
            let Some((fields, _)) = decode_fixed_fields::<IAAddr>(value, IA_ADDRESS_LENGTH) else { continue };
            let address = IpAddr::V6(fields.addr);
            if is_assignable(address) {
                grants.push(Grant::new(address, self.t1, self.t2, fields.valid_life));
            }
        }
        grants
    }
}

fn duid(client: &Client) -> Vec<u8> {
    [&DUID_LL[..], &client.mac.0].concat()
}

/// A DHCPv6 transaction ID has only 24 bits (RFC 8415 §8).
const fn transaction_id(xid: u32) -> [u8; 3] {
    let [_, low @ ..] = xid.to_be_bytes();
    low
}

/// Decodes the fixed fields of a message or option and returns its nested options unparsed. dhcproto's option decoder
/// must not see them: it subtracts from unchecked lengths and recurses without a limit.
fn decode_fixed_fields<T: Decodable>(bytes: &[u8], fixed_length: usize) -> Option<(T, &[u8])> {
    let (fixed, options) = bytes.split_at_checked(fixed_length)?;
    Some((T::decode(&mut Decoder::new(fixed)).ok()?, options))
}

/// The values of all options with this code. Each option is a code, a length and a value (RFC 8415 §21.1).
fn option_values(options: &[u8], code: OptionCode) -> impl Iterator<Item = &[u8]> {
    let mut reader = Reader::new(options);
    let options = std::iter::from_fn(move || Some((reader.u16()?, reader.field16()?)));
    options.filter(move |(number, _)| OptionCode::from(*number) == code).map(|(_, value)| value)
}

/// The code and message of the Status Code option, unless it is absent or reports success.
fn error_status(options: &[u8]) -> Option<(Status, String)> {
    let (code, text) = option_values(options, OptionCode::StatusCode).next()?.split_first_chunk()?;
    let status = Status::from(u16::from_be_bytes(*code));
    if status == Status::Success {
        return None;
    }
    Some((status, printable(text)))
}
