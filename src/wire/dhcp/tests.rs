use std::net::IpAddr;
use std::time::Duration;

use proptest::prelude::*;

use super::message::{Grant, Reply, ReplyKind, Request};
use super::*;

const TRANSACTION: u32 = 0x0012_3456;

fn client() -> Client {
    Client { name: "api".to_owned(), mac: Mac([2, 0, 0, 0, 0, 7]) }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|octet| format!("{octet:02x}")).collect()
}

#[test]
fn dhcpv4_requests_follow_table_5_of_rfc_2131() {
    let server = vec![10, 0, 0, 1];
    let address = ip("10.0.0.9");
    let id = "3d0701020000000007";
    let requested = "32040a000009";
    let server_id = "36040a000001";
    let end = "0c036170693703333a3bff";
    // secs, flags and ciaddr.
    let unbound = "0003800000000000";
    let bound = "000380000a000009";
    let expected = [
        (Request::Discover(None), unbound, format!("350101{id}{end}")),
        (Request::Discover(Some(address)), unbound, format!("350101{id}{requested}{end}")),
        (Request::Select(address, server.clone()), unbound, format!("350103{id}{requested}{server_id}{end}")),
        (Request::Reboot(address), unbound, format!("350103{id}{requested}{end}")),
        (Request::Renew(address, server.clone()), bound, format!("350103{id}{end}")),
        (Request::Rebind(address), bound, format!("350103{id}{end}")),
        (Request::Decline(address, server.clone()), "0000000000000000", format!("350104{id}{requested}{server_id}ff")),
        (Request::Release(address, server), "000000000a000009", format!("350107{id}{server_id}ff")),
    ];
    for (request, fields, options) in expected {
        let bytes = request.encode(&client(), false, TRANSACTION, Duration::from_secs(3));
        assert_eq!(bytes.len(), 300);
        assert_eq!(hex(&bytes[..16]), format!("0101060000123456{fields}"), "{request:?}");
        assert_eq!(hex(&bytes[28..34]), "020000000007");
        assert_eq!(hex(&bytes[236..]).trim_end_matches('0'), format!("63825363{options}"), "{request:?}");
    }
}

#[test]
fn dhcpv6_requests_follow_rfc_8415() {
    let server = vec![7];
    let address = ip("fd00::9");
    let id = "1234560001000a00030001020000000007";
    let server_id = "0002000107";
    let elapsed = "00080002012c";
    let empty = "0003000c000000000000000000000000";
    let end = format!("000600020052{elapsed}002700050103617069");
    let ia = "0003002800000000000000000000000000050018fd0000000000000000000000000000090000000000000000";
    let expected = [
        (Request::Discover(None), format!("01{id}{empty}{end}")),
        (Request::Select(address, server.clone()), format!("03{id}{server_id}{ia}{end}")),
        (Request::Renew(address, server.clone()), format!("05{id}{server_id}{ia}{end}")),
        (Request::Rebind(address), format!("06{id}{ia}{end}")),
        (Request::Reboot(address), format!("06{id}{ia}{end}")),
        (Request::Release(address, server.clone()), format!("08{id}{server_id}{ia}{elapsed}")),
        (Request::Decline(address, server), format!("09{id}{server_id}{ia}{elapsed}")),
    ];
    for (request, bytes) in expected {
        assert_eq!(hex(&request.encode(&client(), true, TRANSACTION, Duration::from_secs(3))), bytes, "{request:?}");
    }
}

#[test]
fn a_malformed_option_neither_panics_nor_hides_later_options() {
    for (code, length) in (1..255).flat_map(|code| (0..6).map(move |length| (code, length))) {
        let value = vec![0xff; length.into()];
        let offer = v4(&[&[code, length], &value[..], &[53, 1, 2, 54, 4, 10, 0, 0, 1]].concat());
        assert!(Reply::decode(&client(), false, TRANSACTION, &offer).is_some() || [53, 54].contains(&code), "{code}");
        let option = [&[0, code, 0, length], &value[..]].concat();
        let mut reply = v6(7, 90, &option);
        reply.splice(4..4, option);
        assert!(Reply::decode(&client(), true, TRANSACTION, &reply).is_some() || code == 1, "{code}");
    }
    let mut long_chaddr = v4(&[53, 1, 6]);
    long_chaddr[2] = 255;
    assert_eq!(Reply::decode(&client(), false, TRANSACTION, &long_chaddr), None);
}

#[test]
fn options_in_the_file_field_are_read() {
    let mut ack = v4(&[53, 1, 5, 52, 1, 1, 54, 4, 10, 0, 0, 1, 255]);
    ack[108..121].copy_from_slice(&[51, 4, 0, 0, 0, 90, 59, 4, 0, 0, 0, 70, 255]);
    let kind = Reply::decode(&client(), false, TRANSACTION, &ack).unwrap().kind;
    assert_eq!(kind, ReplyKind::Ack(vec![Grant::new(ip("10.0.0.9"), 45, 70, 90)]));
}

#[test]
fn a_withdrawn_address_does_not_hide_its_replacement() {
    let withdrawn = [&[0, 5, 0, 24, 0xfd][..], &[0; 14], &[8], &[0; 8]].concat();
    let kind = Reply::decode(&client(), true, TRANSACTION, &v6(7, 90, &withdrawn)).unwrap().kind;
    assert_eq!(kind, ReplyKind::Ack(vec![Grant::new(ip("fd00::9"), 30, 48, 90)]));
}

/// A DHCPv4 reply with these options.
fn v4(options: &[u8]) -> Vec<u8> {
    let mut bytes = [&[2, 1, 6, 0][..], &TRANSACTION.to_be_bytes(), &[0; 8], &[10, 0, 0, 9], &[0; 8]].concat();
    bytes.extend(client().mac.0);
    bytes.resize(236, 0);
    [&bytes[..], &[99, 130, 83, 99], options].concat()
}

/// A DHCPv6 reply with this message type, valid lifetime and additional IA_NA options.
fn v6(kind: u8, lasts: u8, more: &[u8]) -> Vec<u8> {
    let address = [&[0, 5, 0, 24, 0xfd][..], &[0; 14], &[9, 0, 0, 0, 60, 0, 0, 0, lasts]].concat();
    let association = [&[0; 4][..], &[0, 0, 0, 30, 0, 0, 0, 48], &address, more].concat();
    let length = u8::try_from(association.len()).unwrap();
    let own = [0, 1, 0, 10, 0, 3, 0, 1, 2, 0, 0, 0, 0, 7];
    [&[kind, 0x12, 0x34, 0x56][..], &own, &[0, 2, 0, 1, 7, 0, 3, 0, length], &association].concat()
}

#[test]
fn only_replies_to_this_client_are_decoded() {
    let read = |is_v6, bytes: &[u8]| Reply::decode(&client(), is_v6, TRANSACTION, bytes);
    let reply = |server: &[u8], kind| Some(Reply { server: server.to_vec(), kind });
    let offered = |address| ReplyKind::Offer { address: ip(address), preference: 0 };
    let granted = |address, timers: [u64; 3]| {
        let [t1, t2, lifetime] = timers.map(Duration::from_millis);
        ReplyKind::Ack(vec![Grant { address: ip(address), t1, t2, lifetime }])
    };
    let server = [10, 0, 0, 1];
    let offer = v4(&[53, 1, 2, 0, 54, 4, 10, 0, 0, 1, 51, 4, 0, 0, 0, 90, 255]);
    assert_eq!(read(false, &offer), reply(&server, offered("10.0.0.9")));
    let ack = [53, 1, 5, 54, 4, 10, 0, 0, 1, 51, 4, 0, 0, 0, 90];
    assert_eq!(read(false, &v4(&ack)), reply(&server, granted("10.0.0.9", [45_000, 78_750, 90_000])));
    let with_t1 = v4(&[&ack[..], &[58, 4, 0, 0, 0, 20]].concat());
    assert_eq!(read(false, &with_t1), reply(&server, granted("10.0.0.9", [20_000, 78_750, 90_000])));
    let nak = v4(&[53, 1, 6, 56, 5, b'w', b'r', 27, b'n', b'g']);
    assert_eq!(read(false, &nak), reply(&[], ReplyKind::Nak("wr\\u{1b}ng".to_owned())));
    assert_eq!(read(true, &v6(2, 90, &[])), reply(&[7], offered("fd00::9")));
    assert_eq!(read(true, &v6(7, 90, &[])), reply(&[7], granted("fd00::9", [30_000, 48_000, 90_000])));
    assert_eq!(read(true, &v6(7, 0, &[])), reply(&[7], ReplyKind::Nak("the reply contains no address".to_owned())));
    let full = v6(2, 90, &[0, 13, 0, 6, 0, 2, b'f', b'u', b'l', b'l']);
    assert_eq!(read(true, &full), reply(&[7], ReplyKind::Nak("full".to_owned())));
    for (is_v6, bytes) in [(false, &offer), (true, &full)] {
        assert_eq!(Reply::decode(&client(), is_v6, TRANSACTION + 1, bytes), None);
        let other = Client { mac: Mac([2, 0, 0, 0, 0, 8]), ..client() };
        assert_eq!(Reply::decode(&other, is_v6, TRANSACTION, bytes), None);
    }
}

proptest! {
    #[test]
    fn any_bytes_are_read_or_discarded(bytes: Vec<u8>) {
        for is_v6 in [false, true] {
            let _ = Reply::decode(&client(), is_v6, TRANSACTION, &bytes);
        }
        let _ = Reply::decode(&client(), false, TRANSACTION, &v4(&bytes));
        let _ = Reply::decode(&client(), true, TRANSACTION, &[&v6(7, 90, &[])[..], &bytes].concat());
    }
}
