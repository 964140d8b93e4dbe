//! Compares the speed of decoding and encoding UPDATEs with zettabgp and rustbgpd-wire: `cargo bench --bench codec`.
//!
//! All codecs work on the same messages, which vipcast encodes. The decoders do slightly different work: vipcast validates
//! the whole UPDATE but only counts its prefixes, because it does not use received routes. The others store them.

#![expect(clippy::unwrap_used, clippy::panic, reason = "a panic fails the benchmark")]

use std::hint::black_box;
use std::net::Ipv4Addr;

use bytes::Bytes;
use divan::Bencher;
use divan::counter::BytesCount;
use ipnetwork::{IpNetwork, Ipv4Network};
use rustbgpd_wire::{Ipv4UnicastMode, ParsedUpdate, UpdateMessage};
use vipcast_wire::bgp::{
    Communities, HEADER_LEN, MAX_LEN, NextHop, Origin, Outgoing, Packer, Route, Session, Update, decode, encode,
};
use zettabgp::prelude::{BgpMessage as _, BgpSessionParams, BgpTransportMode, BgpUpdateMessage};

const SESSION: Session = Session { four_octet_as: true, ibgp: false };
/// Host routes per UPDATE: a single one, and almost as many as fit in a message.
const PREFIX_COUNTS: [u32; 2] = [1, 800];
/// Whether prefixes carry path identifiers (RFC 7911).
const ADD_PATH: bool = false;

fn main() {
    divan::main();
    ratios::print();
}

/// Announces the host route at the given offset from 10.9.0.0. All routes have the same attributes.
fn host_route(offset: u32) -> Update {
    let address = Ipv4Addr::from_bits(u32::from(Ipv4Addr::new(10, 9, 0, 0)) + offset);
    Update::Announce(Route {
        prefix: IpNetwork::V4(Ipv4Network::new(address, 32).unwrap()),
        origin: Origin::Igp,
        next_hop: NextHop::V4(Ipv4Addr::new(192, 0, 2, 1)),
        as_path: vec![4_200_000_001, 65001],
        med: Some(7),
        local_pref: None,
        communities: Communities::default(),
    })
}

/// One UPDATE with the given number of host routes, encoded by vipcast.
fn sample_update(prefixes: u32) -> Vec<u8> {
    let mut packer = Packer::new(&SESSION);
    for offset in 0..prefixes {
        packer.push(host_route(offset));
    }
    packer.finish()
}

fn zettabgp_peer() -> BgpSessionParams {
    let asn = 65001;
    let hold_time = 9;
    let mut peer = BgpSessionParams::new(asn, hold_time, BgpTransportMode::IPv4, Ipv4Addr::LOCALHOST, Vec::new());
    peer.has_as32bit = true;
    peer
}

fn zettabgp_decode(peer: &BgpSessionParams, bytes: &[u8]) -> BgpUpdateMessage {
    let mut update = BgpUpdateMessage::new();
    update.decode_from(peer, bytes.get(HEADER_LEN..).unwrap()).unwrap();
    update
}

fn zettabgp_encode(peer: &BgpSessionParams, update: &BgpUpdateMessage) -> usize {
    update.encode_to(peer, &mut [0; MAX_LEN]).unwrap()
}

fn rustbgpd_decode(bytes: &Bytes) -> ParsedUpdate {
    let message = rustbgpd_wire::decode_message(&mut bytes.clone(), rustbgpd_wire::MAX_MESSAGE_LEN).unwrap();
    let rustbgpd_wire::Message::Update(update) = message else { panic!("{message:?}") };
    update.parse(SESSION.four_octet_as, ADD_PATH, &[]).unwrap()
}

fn rustbgpd_encode(parsed: &ParsedUpdate) -> usize {
    let update = UpdateMessage::build(
        &parsed.announced,
        &[],
        &parsed.attributes,
        SESSION.four_octet_as,
        ADD_PATH,
        Ipv4UnicastMode::Body,
    );
    rustbgpd_wire::encode_message(&rustbgpd_wire::Message::Update(update)).unwrap().len()
}

mod decoding {
    use super::*;

    #[divan::bench(args = PREFIX_COUNTS)]
    fn vipcast(bencher: Bencher<'_, '_>, prefixes: u32) {
        let bytes = sample_update(prefixes);
        bencher.counter(BytesCount::of_slice(&bytes)).bench(|| decode(black_box(&bytes), &SESSION).unwrap());
    }

    #[divan::bench(args = PREFIX_COUNTS)]
    fn zettabgp(bencher: Bencher<'_, '_>, prefixes: u32) {
        let bytes = sample_update(prefixes);
        let peer = zettabgp_peer();
        bencher.counter(BytesCount::of_slice(&bytes)).bench(|| zettabgp_decode(&peer, black_box(&bytes)));
    }

    #[divan::bench(args = PREFIX_COUNTS)]
    fn rustbgpd(bencher: Bencher<'_, '_>, prefixes: u32) {
        let bytes = Bytes::from(sample_update(prefixes));
        bencher.counter(BytesCount::of_slice(&bytes)).bench(|| rustbgpd_decode(black_box(&bytes)));
    }
}

mod encoding {
    use super::*;

    #[divan::bench(args = PREFIX_COUNTS)]
    fn vipcast(bencher: Bencher<'_, '_>, prefixes: u32) {
        let updates: Vec<Update> = (0..prefixes).map(host_route).collect();
        let counter = BytesCount::of_slice(&sample_update(prefixes));
        bencher.counter(counter).bench(|| vipcast_encode(black_box(&updates)));
    }

    #[divan::bench(args = PREFIX_COUNTS)]
    fn zettabgp(bencher: Bencher<'_, '_>, prefixes: u32) {
        let bytes = sample_update(prefixes);
        let peer = zettabgp_peer();
        let update = zettabgp_decode(&peer, &bytes);
        bencher.counter(BytesCount::of_slice(&bytes)).bench(|| zettabgp_encode(&peer, black_box(&update)));
    }

    #[divan::bench(args = PREFIX_COUNTS)]
    fn rustbgpd(bencher: Bencher<'_, '_>, prefixes: u32) {
        let bytes = Bytes::from(sample_update(prefixes));
        let parsed = rustbgpd_decode(&bytes);
        bencher.counter(BytesCount::of_slice(&bytes)).bench(|| rustbgpd_encode(black_box(&parsed)));
    }
}

/// Encodes routes as the speaker does: adjacent routes with equal attributes share an UPDATE.
fn vipcast_encode(updates: &[Update]) -> Vec<u8> {
    match updates {
        [update] => encode(&Outgoing::Update(update.clone()), &SESSION),
        updates => {
            let mut packer = Packer::new(&SESSION);
            for update in updates {
                packer.push(update.clone());
            }
            packer.finish()
        }
    }
}

/// A summary after divan's tables: the time of each other codec relative to vipcast's.
mod ratios {
    use std::time::Duration;

    use super::*;

    const ROUNDS: usize = 2000;

    #[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "a benchmark measures real time")]
    fn median_time<T>(mut work: impl FnMut() -> T) -> Duration {
        let mut durations = Vec::with_capacity(ROUNDS);
        for _ in 0..ROUNDS {
            let start = std::time::Instant::now();
            black_box(work());
            durations.push(start.elapsed());
        }
        durations.sort_unstable();
        durations.get(ROUNDS / 2).copied().unwrap_or_default()
    }

    pub(super) fn print() {
        for prefixes in PREFIX_COUNTS {
            let bytes = Bytes::from(sample_update(prefixes));
            let peer = zettabgp_peer();
            let updates: Vec<Update> = (0..prefixes).map(host_route).collect();
            let update = zettabgp_decode(&peer, &bytes);
            let parsed = rustbgpd_decode(&bytes);
            let decode_time = median_time(|| decode(black_box(&bytes), &SESSION));
            let encode_time = median_time(|| vipcast_encode(black_box(&updates)));
            println!("{prefixes} prefixes: vipcast decodes in {decode_time:?} and encodes in {encode_time:?}");

            let decode_ratio = median_time(|| zettabgp_decode(&peer, black_box(&bytes))).div_duration_f64(decode_time);
            let encode_ratio = median_time(|| zettabgp_encode(&peer, black_box(&update))).div_duration_f64(encode_time);
            print_ratios("zettabgp", decode_ratio, encode_ratio);

            let decode_ratio = median_time(|| rustbgpd_decode(black_box(&bytes))).div_duration_f64(decode_time);
            let encode_ratio = median_time(|| rustbgpd_encode(black_box(&parsed))).div_duration_f64(encode_time);
            print_ratios("rustbgpd-wire", decode_ratio, encode_ratio);
        }
    }

    fn print_ratios(codec: &str, decode_ratio: f64, encode_ratio: f64) {
        println!(
            "  {codec} takes {decode_ratio:.2} times as long to decode and {encode_ratio:.2} times as long to encode"
        );
    }
}
