//! Passes the largest allowed state through the renderers and the Events.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::daemon::control::protocol::MAX_RESPONSE_BYTES;
use crate::daemon::status::{metrics, page, table};
use vipcast_base::findings::Findings;
use vipcast_base::message::Message;
use vipcast_base::text::{MAX_CELL, MAX_MESSAGE};
use vipcast_controller::writer::enqueue;
use vipcast_integrations::kube::events::{Notice, Subject};

pub(crate) const SEEDS: [u64; 2] = [1, 2];
/// A message, with the label or the cell before it.
pub(crate) const MAX_LINE: usize = MAX_MESSAGE + MAX_CELL;
const ADDRESSES: usize = 10_000;
/// So many Services share the first address.
const SHARING: usize = 2000;

/// A text that exceeds the widths that `format!` supports, and may have no place to wrap.
fn long_text(random: &mut StdRng) -> String {
    let piece = ["x", "ä", "\u{1b}", "a b ", " s"][random.random_range(0..5)];
    piece.repeat(random.random_range(66_000..70_000))
}

/// A node with the most addresses and the longest names. One address in ten has a fault.
pub(crate) fn largest_status(seed: u64) -> NodeStatus {
    let mut random = StdRng::seed_from_u64(seed);
    let mut verdicts = Vec::new();
    let mut findings = Findings::new();
    let mut claims = BTreeMap::<Vip, Vec<Claim>>::new();
    for number in 1..ADDRESSES + SHARING {
        let name = ObjectName::new(&"n".repeat(63), &format!("s{number:062}"));
        let host = number.saturating_sub(SHARING) as u128;
        let address = IpAddr::V6(Ipv6Addr::from_bits(0xfd77_1111_2222_3333_4444_5555_6666_1000 + host));
        let claim =
            Claim { owner: Owner::Service(name.clone()), ..Claim::new(Vip::new(address), Nodes::Holder(lease())) };
        claims.entry(claim.vip).or_default().push(claim);

        let mut refusals = Vec::new();
        if host > 0 && number % 10 == 0 {
            let cause = if number % 2000 == 0 { long_text(&mut random) } else { format!("{address} is in use") };
            for object in [Kind::Address.named(address), Kind::Service.named(&name)] {
                findings.insert(Finding::error(Code::new("test"), object, &cause, "fix it"));
            }
            refusals.push(Message::plain(cause));
        }
        let created = random.random_range(0..1000);
        verdicts.push(ServiceVerdict {
            name,
            addresses: vec![address],
            refusals,
            unserved_reason: None,
            ..verdict("", created)
        });
    }

    let mut node = with_services(verdicts);
    for (vip, claims) in claims {
        node.facts.services.insert(vip, claims.into());
        node.announcer.bound.insert(vip);
        let route = Advertised { since: at(450), term: Some(7) };
        node.peers.get_mut(&key(1)).unwrap().announced.insert(vip.network(), route);
    }
    node.condition.reason = long_text(&mut random);
    node.findings = Arc::new(findings);

    let mut status = node.report();
    status.findings = node.findings.iter().cloned().collect();
    status.peers.push(document::Peer {
        peer: key(2).to_string(),
        description: Some(long_text(&mut random)),
        ..status.peers[0].clone()
    });
    status
}

#[test]
fn text_is_bounded_and_json_is_complete() {
    for seed in SEEDS {
        let status = largest_status(seed);

        let table = table::render(&status);
        assert_eq!(table.lines().find(|line| line.len() > MAX_LINE), None, "seed {seed}");
        assert_eq!(table.lines().filter(|line| line.starts_with("fd77:")).count(), ADDRESSES, "seed {seed}");
        assert!(table.contains(&format!("and {} more", SHARING - 3)), "seed {seed}");

        let page = page::render(&status);
        assert_eq!(page.split(['<', '\n']).find(|text| text.len() > MAX_LINE), None, "seed {seed}");
        assert_eq!(metrics::render(&status).lines().find(|line| line.len() > MAX_LINE), None, "seed {seed}");

        let (queue, mut events) = tokio::sync::mpsc::channel(1);
        for finding in &status.findings {
            enqueue(&queue, Notice::warning(Subject::node("n1"), "NodeProblem", finding.to_string()));
            let text = events.try_recv().unwrap().text;
            assert!(text.len() <= 1024 && text.ends_with(&finding.remedy), "seed {seed}: {text}");
        }

        let json = serde_json::to_vec(&status).unwrap();
        assert!(json.len() < MAX_RESPONSE_BYTES, "seed {seed}");
        let parsed: NodeStatus = serde_json::from_slice(&json).unwrap();
        assert_eq!(parsed.vips.iter().map(|vip| vip.services.len()).max(), Some(SHARING), "seed {seed}");
        assert!(parsed == status, "seed {seed}");
    }
}
