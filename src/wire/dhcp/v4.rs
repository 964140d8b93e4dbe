//! DHCP for IPv4.

use std::net::{IpAddr, Ipv4Addr};

use super::{Answer, Client, Lease, Question, words};
use crate::wire::reader::Reader;

/// Messages of clients.
const DISCOVER: u8 = 1;
const REQUEST: u8 = 3;
const RELEASE: u8 = 7;
/// Messages of servers.
const OFFER: u8 = 2;
const ACK: u8 = 5;
const NAK: u8 = 6;

/// Options.
const HOST_NAME: u8 = 12;
const ADDRESS: u8 = 50;
const LASTS: u8 = 51;
const KIND: u8 = 53;
const SERVER: u8 = 54;
const WANTED: u8 = 55;
const MESSAGE: u8 = 56;
const RENEWAL_TIME: u8 = 58;
const CLIENT: u8 = 61;
const PADDING: u8 = 0;
const END: u8 = 255;

/// What stands before the options.
const COOKIE: [u8; 4] = [99, 130, 83, 99];
/// Answers are to go to everybody on the link: nobody has the address yet.
const BROADCAST: [u8; 2] = [0x80, 0];
/// A question to a server, of an Ethernet host.
const HEAD: [u8; 4] = [1, 1, 6, 0];
/// Where the options begin, without the cookie.
const FIXED: usize = 236;
/// Some servers take nothing shorter (RFC 1542 §2.1).
const SHORTEST: usize = 300;

pub(super) fn encode(client: &Client, transaction: u32, question: &Question) -> Vec<u8> {
    let (kind, address, server) = match question {
        Question::Discover(wish) => (DISCOVER, wish.as_ref(), None),
        Question::Take(address, server) => (REQUEST, Some(address), Some(server)),
        Question::Keep(address) => (REQUEST, Some(address), None),
        Question::Release(_, server) => (RELEASE, None, Some(server)),
    };
    let mut bytes = [&HEAD[..], &transaction.to_be_bytes(), &[0, 0], &BROADCAST].concat();
    if let Question::Release(IpAddr::V4(address), _) = question {
        bytes.extend(address.octets());
    }
    bytes.resize(28, 0);
    bytes.extend(client.mac.0);
    bytes.resize(FIXED, 0);
    bytes.extend(COOKIE);
    option(&mut bytes, KIND, &[kind]);
    option(&mut bytes, CLIENT, &[&[1], &client.mac.0[..]].concat());
    if let Some(IpAddr::V4(address)) = address {
        option(&mut bytes, ADDRESS, &address.octets());
    }
    if let Some(server) = server {
        option(&mut bytes, SERVER, server);
    }
    // Who gives back may say nothing else (RFC 2131 §4.4.1).
    if kind != RELEASE {
        option(&mut bytes, HOST_NAME, client.name.as_bytes());
        option(&mut bytes, WANTED, &[LASTS, RENEWAL_TIME]);
    }
    bytes.push(END);
    bytes.resize(bytes.len().max(SHORTEST), PADDING);
    bytes
}

fn option(to: &mut Vec<u8>, code: u8, value: &[u8]) {
    to.extend([code, u8::try_from(value.len()).unwrap_or(u8::MAX)]);
    to.extend(value.iter().take(u8::MAX.into()));
}

pub(super) fn decode(client: &Client, transaction: u32, bytes: &[u8]) -> Option<Answer> {
    let mut reader = Reader::new(bytes);
    let (head, of) = (reader.array::<4>()?, u32::from_be_bytes(reader.array()?));
    reader.take(8)?;
    let address = IpAddr::V4(Ipv4Addr::from(reader.array::<4>()?));
    reader.take(8)?;
    let (mac, _, cookie) = (reader.array::<6>()?, reader.take(FIXED - 34)?, reader.array::<4>()?);
    if (head[0], of, mac, cookie) != (2, transaction, client.mac.0, COOKIE) {
        return None;
    }
    let (mut kind, mut server, mut message, mut lasts, mut again) = (None, None, &[][..], None, None);
    let seconds = |value: &[u8]| value.try_into().ok().map(u32::from_be_bytes);
    loop {
        match reader.u8() {
            Some(PADDING) => {}
            Some(END) | None => break,
            Some(code) => {
                let value = reader.field8()?;
                match code {
                    KIND => kind = value.first().copied(),
                    SERVER => server = Some(value),
                    MESSAGE => message = value,
                    LASTS => lasts = seconds(value),
                    RENEWAL_TIME => again = seconds(value),
                    _ => {}
                }
            }
        }
    }
    match kind? {
        OFFER => Some(Answer::Offer(server?.to_vec(), address)),
        ACK => Some(Answer::Lease(Lease::new(address, server?, lasts?, again))),
        NAK => Some(Answer::Refused(words(message))),
        _ => None,
    }
}
