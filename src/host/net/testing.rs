//! Networks for the tests of this module, and the kernel's state as text.

use std::fmt::Debug;
use std::str::FromStr;

use crate::namespace::{Neighbor, ip, pause_programs, run};
use vipcast_wire::arp::Mac;

/// The MAC address of the other host on a [`lan`].
pub(super) const NEIGHBOR_MAC: Mac = Mac([2, 0, 0, 0, 0, 2]);

/// What Debian 13's nft prints, and what that of Debian 12 prints for the same rule.
const NOTATIONS: [(&str, &str); 5] = [
    ("input priority srcnat - 10;", "input priority 90;"),
    ("!= original ct original ip6", "!= original meta nfproto ipv6 ct original ip6"),
    ("icmp code 4 ", "icmp code frag-needed "),
    ("@th,111,2 != 0x0", "@th,104,8 & 0x5 != 0x0"),
    ("@th,110,1 != 0x0", "@th,104,8 & 0x2 != 0x0"),
];

pub(super) fn parse<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().unwrap()
}

/// Connects `ethN` to another host. The hosts are 1 and 2 in `10.0.N.0/24` and `fd0N::/64`.
pub(super) async fn lan(number: u8) -> Neighbor {
    let neighbor = Neighbor::new();
    neighbor.cable(&format!("eth{number}")).await;
    neighbor.ip(&format!("link set eth{number} address {NEIGHBOR_MAC}"));
    let configure = |host| {
        ip(&format!("address add 10.0.{number}.{host}/24 dev eth{number}"));
        ip(&format!("address add fd0{number}::{host}/64 dev eth{number} nodad"));
    };
    configure(1);
    neighbor.enter(|| configure(2));
    neighbor
}

pub(super) fn index(name: &str) -> u32 {
    parse(ip(&format!("-o link show {name}")).split(':').next().unwrap())
}

/// Runs `action` while no child process of another test can hold a copy of a socket that it closes.
pub(super) fn alone<T>(action: impl FnOnce() -> T) -> T {
    let _no_programs = pause_programs();
    action()
}

/// The lines that are not empty, with single spaces.
pub(super) fn lines(output: &str) -> Vec<String> {
    let lines = output.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
    lines.filter(|line| !line.is_empty()).collect()
}

/// The policy rules and the routes that have vipcast's protocol number, IPv4 first.
pub(super) fn routing() -> Vec<String> {
    let commands = ["-4 rule", "-6 rule", "-4 route show table all", "-6 route show table all"];
    let mut lines = lines(&commands.map(ip).concat());
    lines.retain(|line| line.contains("proto 118"));
    lines
}

/// All nftables tables, with one line for each rule and set, and without what differs from run to run.
pub(super) fn ruleset() -> Vec<String> {
    let mut result = Vec::<String>::new();
    let mut continues_set = false;
    let output = run("nft", "--stateless list ruleset");
    let output = NOTATIONS.iter().fold(output, |output, (newer, older)| output.replace(newer, older));
    for line in lines(&output) {
        match result.last_mut() {
            Some(last) if continues_set || last.ends_with(',') => *last += &format!(" {line}"),
            _ if line == "}" => {}
            _ => result.push(without_random_name(&line)),
        }
        continues_set = line.starts_with("set ") || (continues_set && line != "}");
    }
    result
}

fn without_random_name(line: &str) -> String {
    let Some((start, rest)) = line.strip_prefix("table ").and_then(|table| table.split_once(" vipcast-")) else {
        return line.to_owned();
    };
    let name = rest.split(' ').next().unwrap();
    let name = if u32::from_str_radix(name, 16).is_ok() { "RANDOM" } else { name };
    format!("table {start} vipcast-{name} {{")
}

/// Compares lines with a text in which indentation and comments do not count.
#[track_caller]
pub(super) fn assert_lines(actual: &[String], expected: &str) {
    let mut expected = lines(expected);
    expected.retain(|line| !line.starts_with('#'));
    let difference = actual.iter().zip(&expected).find(|(actual, expected)| actual != expected);
    assert!(actual == expected, "first difference: {difference:#?}\nactual:\n{}\n", actual.join("\n"));
}
