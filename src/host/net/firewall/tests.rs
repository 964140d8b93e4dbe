//! Decodes the batches and compares them with the expected bytecode. Numbers are spelled out, so a wrong constant fails.

mod installed;

use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use netlink_packet_netfilter::NetfilterMessageInner;
use netlink_packet_netfilter::nftables::{
    DataAttribute, ExpressionAttribute, ListAttribute, NfTablesMessage, RuleAttribute, SetElementAttribute,
    SetElementList,
};
use rtnetlink::packet_core::{Emitable, NlasIterator};

use super::*;
use crate::net::MarkMask;
use crate::net::egress::{Plan, Policy, Route};
use vipcast_base::findings::Severity;
use vipcast_base::keyed::Set;

fn decode(fill: impl FnOnce(&mut Batch)) -> Vec<NfTablesMessage> {
    let mut batch = Batch::begin("t");
    fill(&mut batch);
    let bytes = batch.end();
    let mut offset = 0;
    let mut messages = Vec::new();
    while offset < bytes.len() {
        let message = NetlinkMessage::<NetfilterMessage>::deserialize(&bytes[offset..]).unwrap();
        offset += usize::try_from(message.header.length).unwrap();
        if let NetlinkPayload::InnerMessage(message) = message.payload
            && let NetfilterMessageInner::NfTables(message) = message.inner
        {
            messages.push(message);
        }
    }
    messages
}

/// The values of the attributes, flattened: names as text, everything else as a number in network byte order.
fn values(attributes: &[u8]) -> String {
    let values = NlasIterator::new(attributes).map(Result::unwrap).map(|attribute| match attribute.value() {
        nested if attribute.nested_flag() => values(nested),
        [name @ .., 0] if name.len() > 4 && name.is_ascii() => String::from_utf8(name.to_vec()).unwrap(),
        bytes => match bytes.iter().fold(0, |number, byte| (number << 8) | u128::from(*byte)) {
            small @ 0..=0xffff => small.to_string(),
            large => format!("{large:#x}"),
        },
    });
    values.collect::<Vec<_>>().join(" ")
}

fn disassemble(expression: &ListAttribute<ExpressionAttribute>) -> Option<String> {
    let ListAttribute::Element(parts) = expression else { return None };
    let [ExpressionAttribute::Name(name), ExpressionAttribute::Data(data)] = &parts[..] else { return None };
    let mut bytes = vec![0; data.buffer_len()];
    data.emit(&mut bytes);
    Some(format!("{name} {}", values(&bytes)))
}

/// One line per rule.
fn bytecode(messages: &[NfTablesMessage]) -> Vec<String> {
    let line = |message: &NfTablesMessage| {
        let NfTablesMessage::NewRule(rule) = message else { return None };
        let [_, RuleAttribute::Chain(chain), RuleAttribute::Expressions(all)] = &rule.attributes[..] else {
            return None;
        };
        Some(format!("{chain}: {}", all.iter().map(disassemble).collect::<Option<Vec<_>>>()?.join("; ")))
    };
    messages.iter().filter_map(line).collect()
}

fn keys(messages: &[NfTablesMessage], set: &str) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    for message in messages {
        if let NfTablesMessage::NewSetElement(message) = message
            && let [_, SetElementList::Set(name), SetElementList::Elements(elements)] = &message.attributes[..]
            && name == set
        {
            keys.extend(elements.iter().filter_map(|element| {
                let ListAttribute::Element(parts) = element else { return None };
                let [SetElementAttribute::Key(DataAttribute::Value(key))] = &parts[..] else { return None };
                Some(key.clone())
            }));
        }
    }
    keys
}

#[test]
fn port_filter_accepts_listed_ports_and_drops_the_rest_except_icmp_and_replies() {
    let address = IpAddr::from([10, 0, 0, 1]);
    let allowed = [(6, 443), (17, 53)].map(|(protocol, port)| Allowed { address, protocol, port }).into();
    let messages = decode(|batch| port_filter::add_rules(batch, &allowed, None));
    let expected = [
        "services: meta 8 15; cmp 8 0 2; payload 8 1 16 4; meta 9 16; payload 10 2 2 2; lookup ports4 8; immediate 0 1",
        "services: meta 8 15; cmp 8 0 2; payload 8 1 16 4; lookup addresses4 8; ct 8 1; cmp 8 1 0; immediate 0 1",
        "services: meta 8 15; cmp 8 0 2; payload 8 1 16 4; lookup addresses4 8; meta 8 16; cmp 8 1 1; immediate 0 0",
        "services: meta 8 15; cmp 8 0 10; payload 8 1 24 16; meta 12 16; payload 13 2 2 2; lookup ports6 8; immediate 0 1",
        "services: meta 8 15; cmp 8 0 10; payload 8 1 24 16; lookup addresses6 8; ct 8 1; cmp 8 1 0; immediate 0 1",
        "services: meta 8 15; cmp 8 0 10; payload 8 1 24 16; lookup addresses6 8; meta 8 16; cmp 8 1 58; immediate 0 0",
    ];
    assert_eq!(bytecode(&messages), expected);
    let ports = [[10, 0, 0, 1, 6, 0, 0, 0, 1, 187, 0, 0], [10, 0, 0, 1, 17, 0, 0, 0, 0, 53, 0, 0]];
    assert_eq!(keys(&messages, "ports4"), ports);
    assert_eq!(keys(&messages, "addresses4"), [[10, 0, 0, 1]]);
    assert_eq!(keys(&messages, "addresses6").len(), 0);
}

#[test]
fn a_set_larger_than_one_attribute_keeps_all_elements() {
    let allowed = (1..=2500).map(|port| Allowed { address: Ipv6Addr::LOCALHOST.into(), protocol: 6, port }).collect();
    let keys = keys(&decode(|batch| port_filter::add_rules(batch, &allowed, None)), "ports6");
    assert!(keys.iter().map(|key| u16::from_be_bytes([key[20], key[21]])).eq(1..=2500));
}

#[test]
fn redirect_covers_both_families_and_local_clients() {
    let addresses = ["10.0.0.1", "fd00::1"].map(|address| address.parse().unwrap()).into();
    let port = "meta 8 16; cmp 8 0 6; payload 8 2 2 2; cmp 8 0 6443; immediate 8 40000";
    let v4 = format!("meta 8 15; cmp 8 0 2; payload 8 1 16 4; cmp 8 0 0xa000001; {port}; nat 1 2 8");
    let v6 = format!("meta 8 15; cmp 8 0 10; payload 8 1 24 16; cmp 8 0 0xfd{:030}; {port}; nat 1 10 8", 1);
    let expected = ["prerouting", "output"].map(|chain| [format!("{chain}: {v4}"), format!("{chain}: {v6}")]).concat();
    assert_eq!(bytecode(&decode(|batch| rules::redirect(batch, &addresses, 6443, 40000))), expected);
}

fn uplinks(inputs: &[&str], outputs: &[&str]) -> LoopLinks {
    let [inputs, outputs] = [inputs, outputs].map(|names| names.iter().map(ToString::to_string).collect::<Vec<_>>());
    LoopLinks { inputs, transit_inputs: Vec::new(), outputs }
}

#[test]
fn the_loop_guard_covers_both_families_between_any_two_uplinks() {
    let addresses = ["10.0.0.1", "fd00::1"].map(|address| address.parse().unwrap()).into();
    let rules = Ruleset::LoopGuard { addresses, uplinks: uplinks(&["eth0", "eth1"], &["eth0", "eth1"]) };
    let messages = decode(|batch| rules.add_to(batch));
    let v4 = "loop-guard: meta 8 15; cmp 8 0 2; payload 8 1 16 4; lookup addresses4 8";
    let v6 = "loop-guard: meta 8 15; cmp 8 0 10; payload 8 1 24 16; lookup addresses6 8";
    let paths = [("eth0", "eth0"), ("eth0", "eth1"), ("eth1", "eth0"), ("eth1", "eth1")];
    let paths = paths.map(|(input, output)| format!("meta 8 6; cmp 8 0 {input}; meta 8 7; cmp 8 0 {output}"));
    let expected = [v4, v6].map(|matches| paths.each_ref().map(|path| format!("{matches}; {path}; immediate 0 0")));
    let lines: Vec<_> = bytecode(&messages).iter().map(|line| line.replace('\0', "")).collect();
    assert_eq!(lines, expected.concat());
    assert_eq!(keys(&messages, "addresses4"), [[10, 0, 0, 1]]);
}

/// One line per message of the edit, or `None` if the table has to be replaced.
fn edit(old: &Ruleset, new: &Ruleset) -> Option<Vec<String>> {
    let edit = new.edit("t", old)?;
    let mut lines = Vec::new();
    for message in decode(|batch| *batch = edit) {
        let (verb, message) = match message {
            NfTablesMessage::NewSetElement(message) => ("add", message),
            NfTablesMessage::DeleteSetElement(message) => ("delete", message),
            other => panic!("{other:?}"),
        };
        let SetElementList::Set(set) = message.attributes[1].clone() else { panic!("{message:?}") };
        let key = keys(&[NfTablesMessage::NewSetElement(message)], &set).concat();
        lines.push(format!("{verb} {set} {key:?}"));
    }
    Some(lines)
}

fn numbered(numbers: std::ops::Range<u32>) -> Set<IpAddr> {
    numbers.map(|number| IpAddr::from((0x0a00_0000 + number).to_be_bytes())).collect()
}

#[test]
fn a_change_among_5000_guarded_addresses_sends_only_its_elements() {
    let guard = |numbers, uplink: &str| Ruleset::LoopGuard {
        addresses: numbered(numbers),
        uplinks: uplinks(&[uplink], &["eth0"]),
    };
    let old = guard(0..5000, "eth0");
    let expected = ["delete addresses4 [10, 0, 0, 0]", "add addresses4 [10, 0, 19, 136]"];
    assert_eq!(edit(&old, &guard(1..5001, "eth0")).unwrap(), expected);
    assert_eq!(edit(&old, &guard(0..5000, "eth1")), None);
}

#[test]
fn an_address_leaves_the_port_filter_with_its_last_port() {
    let filter = |ports: &[u16]| {
        let allowed = ports.iter().map(|&port| Allowed { address: [10, 0, 0, 1].into(), protocol: 6, port });
        Ruleset::PortFilter { allowed: allowed.collect(), severity: Severity::Warning }
    };
    let port = "delete ports4 [10, 0, 0, 1, 6, 0, 0, 0, 0, 22, 0, 0]";
    assert_eq!(edit(&filter(&[22, 80]), &filter(&[80])).unwrap(), [port, "add addresses4 [10, 0, 0, 1]"]);
    assert_eq!(edit(&filter(&[22]), &filter(&[])).unwrap(), [port, "delete addresses4 [10, 0, 0, 1]"]);
}

#[test]
fn pings_are_edited_only_in_sets_that_exist() {
    let ipv4 = IpAddr::from([10, 0, 0, 11]);
    let ipv6 = IpAddr::from(Ipv6Addr::LOCALHOST);
    let pings = |addresses, target| {
        Ruleset::Ping(Pings { by_clients: [(BTreeSet::new(), addresses)].into(), targets: vec![target] })
    };
    let old = pings(numbered(0..1), ipv4);
    assert_eq!(edit(&old, &pings(numbered(0..2), ipv4)).unwrap(), ["add pinged0v4 [10, 0, 0, 1]"]);
    assert_eq!(edit(&old, &pings(Set::from([ipv4, ipv6]), ipv4)), None);
    assert_eq!(edit(&pings(numbered(0..1), ipv6), &pings(numbered(0..2), ipv6)), Some(Vec::new()));
}

#[test]
fn only_the_echo_requests_of_admitted_clients_are_translated() {
    let clients = BTreeSet::from(["192.0.2.0/24".parse().unwrap()]);
    let open = (BTreeSet::new(), Set::from(["fd00::1".parse().unwrap()]));
    let restricted = (clients, Set::from([IpAddr::from([10, 0, 0, 1])]));
    let targets = vec![IpAddr::from([10, 0, 0, 11]), "fd00::11".parse().unwrap()];
    let rules = Pings { by_clients: [open, restricted].into(), targets };
    let v6 = format!(
        "meta 8 15; cmp 8 0 10; meta 8 16; cmp 8 0 58; payload 8 2 0 1; cmp 8 0 128; payload 8 1 24 16; \
         lookup pinged0v6 8; immediate 8 0xfd{:030}; nat 1 10 8",
        11
    );
    let v4 = "meta 8 15; cmp 8 0 2; meta 8 16; cmp 8 0 1; payload 8 2 0 1; cmp 8 0 8; payload 8 1 16 4; \
              lookup pinged1v4 8; payload 8 1 12 4; lookup clients1v4 8; immediate 8 0xa00000b; nat 1 2 8";
    let expected = [v6.as_str(), v4].map(|rule| [format!("prerouting: {rule}"), format!("output: {rule}")]).concat();
    assert_eq!(bytecode(&decode(|batch| rules.add_to(batch))), expected);
}

#[test]
fn only_redirected_connections_have_their_port_swapped_and_restored() {
    let port = "meta 8 16; cmp 8 0 6; payload 8 2 2 2; cmp 8 0";
    let redirected = "ct 8 1; cmp 8 0 0; ct 8 12 0; cmp 8 0 6443; ct 8 11 1; cmp 8 0 40000";
    let expected = [
        format!("before-firewall: {port} 40000; {redirected}; immediate 8 6443; payload 8 2 2 2 1 16"),
        format!("after-firewall: {port} 6443; {redirected}; immediate 8 40000; payload 8 2 2 2 1 16"),
    ];
    assert_eq!(bytecode(&decode(|batch| rules::original_port(batch, 6443, 40000))), expected);
}

#[test]
fn the_egress_guard_exempts_service_ports_in_a_set_that_no_policy_uses() {
    let address = IpAddr::from([10, 0, 0, 1]);
    let policy = Policy {
        address,
        route: Route::Here,
        is_guarded: true,
        local_pods: BTreeSet::new(),
        remote_pods: [].into(),
        allowed: BTreeSet::new(),
        denied: BTreeSet::new(),
        ports: [(6, 25)].into(),
        includes_cluster: false,
    };
    // The names of their sets end with 0 to 6, which includes the suffixes of both families.
    let policies = vec![policy; 7];
    let plan = Plan { policies, service_ports: [(address, [(6, 80)].into())].into(), ..Plan::default() };
    let messages = decode(|batch| egress::add_guard(batch, &plan, MarkMask::new(0x101e)));
    assert_eq!(keys(&messages, "ports4"), [[6, 0, 0, 0, 0, 25, 0, 0]]);
    assert_eq!(keys(&messages, "served4"), [[10, 0, 0, 1, 6, 0, 0, 0, 0, 80, 0, 0]]);
    assert_eq!(keys(&messages, "egress4"), [[10, 0, 0, 1]]);
}

#[test]
fn an_error_reply_becomes_its_errno() {
    let reply =
        |code: i32| [&36_u32.to_ne_bytes()[..], &2_u16.to_ne_bytes(), &[0; 10], &code.to_ne_bytes(), &[0; 16]].concat();
    let results = [0, -libc::EPERM].map(|code| parse_reply(&reply(code)).map_err(|error| error.raw_os_error()));
    assert_eq!(results, [Ok(()), Err(Some(libc::EPERM))]);
    assert!(parse_reply(&reply(0)[..20]).is_err());
}

#[test]
fn a_kernel_without_table_owners_gets_the_advice_to_upgrade() {
    // The remedy if the kernel rejects the request that `fill` adds.
    let remedy = |fill: fn(&mut Batch), errno: i32| {
        let mut batch = Batch::begin("t");
        fill(&mut batch);
        let batch_header_length = Batch::begin("t").dry_run().len();
        let mut error = ErrorMessage::default();
        error.code = std::num::NonZeroI32::new(-errno);
        error.header = batch.dry_run().split_off(batch_header_length);

        let mut reply = NetlinkMessage::<NetfilterMessage>::new(Default::default(), NetlinkPayload::Error(error));
        reply.finalize();
        let mut bytes = vec![0; reply.buffer_len()];
        reply.serialize(&mut bytes);
        StepError::of("install the rules", "an upgrade")(parse_reply(&bytes).unwrap_err()).message().remedy
    };
    assert_eq!(remedy(Batch::add_table, libc::EINVAL).unwrap(), "the kernel needs an upgrade");
    assert_eq!(remedy(Batch::add_table, libc::EPERM).unwrap(), "grant CAP_NET_ADMIN");
    assert_eq!(remedy(|batch| batch.add_rule(OUTPUT, []), libc::EINVAL), None);
}
