//! Keeps the policy rules that select a network's table by packet mark.

use rtnetlink::packet_core::Parseable as _;
use rtnetlink::packet_route::RouteNetlinkMessage::{DelRule, GetRule};
use rtnetlink::packet_route::route::{RouteHeader, RouteProtocol};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::{Error, IpVersion, Network, PROTOCOL, Slot, SyncPass};
use crate::host::net::fwmark::{Fwmark, MarkMask};

/// Identifies one of vipcast's rules. The mark distinguishes it from a rule that a process with another mask has left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) priority: u32,
    pub(super) interface: Option<String>,
    pub(super) mark: Option<Fwmark>,
}

impl Key {
    fn of(rule: &RuleMessage) -> Option<Self> {
        let mut priority = None;
        let mut interface = None;
        let mut is_ours = false;
        for attribute in &rule.attributes {
            match attribute {
                RuleAttribute::Priority(value) => priority = Some(*value),
                RuleAttribute::Iifname(name) => interface = Some(name.clone()),
                RuleAttribute::Protocol(protocol) => is_ours = u8::from(*protocol) == PROTOCOL,
                _ => {}
            }
        }
        if !is_ours {
            return None;
        }
        Some(Self { priority: priority?, interface, mark: Fwmark::of_rule(rule) })
    }

    /// A message that selects this rule for removal.
    pub(super) fn selector(&self, version: IpVersion) -> RuleMessage {
        let mut rule = RuleMessage::default();
        rule.header.family = version.family();
        rule.attributes =
            vec![RuleAttribute::Priority(self.priority), RuleAttribute::Protocol(RouteProtocol::from(PROTOCOL))];
        rule.attributes.extend(self.interface.clone().map(RuleAttribute::Iifname));
        rule.attributes.extend(self.mark.into_iter().flat_map(Fwmark::rule_attributes));
        rule
    }

    pub(super) fn rule(&self, version: IpVersion, action: RuleAction, more: Vec<RuleAttribute>) -> RuleMessage {
        let mut rule = self.selector(version);
        rule.header.action = action;
        rule.attributes.extend(more);
        rule
    }
}

pub(super) fn synchronize(sync: &mut SyncPass<'_>, mask: MarkMask, networks: &[(Slot, Network)]) -> Result<(), Error> {
    for version in IpVersion::ALL {
        let routed = networks.iter().filter(|(_, network)| network.gateways.contains_key(&version));
        let wanted: Vec<_> = routed.flat_map(|(slot, network)| rules(version, mask, *slot, &network.name)).collect();
        let present = match list(sync, version) {
            // A kernel without rules for this version has no leftovers either.
            Err(_) if wanted.is_empty() => continue,
            present => present?,
        };

        for key in &present {
            if wanted.iter().any(|(wanted, _)| wanted == key) {
                continue;
            }
            let Some(slot) = Slot::of_priority(key.priority) else { continue };
            let what = format!("remove the {version} rule {}", key.priority);
            sync.remove_unless_foreign(slot, what, DelRule(key.selector(version)));
        }

        for (_, rule) in wanted.into_iter().filter(|(key, _)| !present.contains(key)) {
            sync.add_rule(version, rule);
        }
    }
    Ok(())
}

/// The rules of all vipcast processes.
pub(super) fn list(sync: &mut SyncPass<'_>, version: IpVersion) -> Result<Vec<Key>, Error> {
    let mut filter = RuleMessage::default();
    filter.header.family = version.family();
    let select = |payload: &[u8]| Key::of(&RuleMessage::parse(payload).ok()?);
    sync.socket.dump(GetRule(filter), select).map_err(Error::routing(format!("list the {version} policy rules")))
}

/// The kernel looks a marked request up twice: to forward it, with the network's interface as `iif`, and in reverse for
/// `rp_filter`, with the outgoing interface as `iif`. Only the reverse lookup and replies may use the network's table.
fn rules(version: IpVersion, mask: MarkMask, slot: Slot, interface: &str) -> [(Key, RuleMessage); 4] {
    use RuleAttribute::{Goto, SuppressPrefixLen, Table};
    // Each slot has four consecutive priorities. The last is only the target of the `goto`.
    let first = slot.first_priority();
    let number = slot.number();
    let rule = |priority, interface: Option<&str>, mark, action, more| {
        let key = Key { priority, interface: interface.map(str::to_owned), mark };
        let rule = key.rule(version, action, more);
        (key, rule)
    };
    let end = first + 3;
    let main = Table(RouteHeader::RT_TABLE_MAIN.into());
    [
        rule(end, None, None, RuleAction::Nop, Vec::new()),
        // The lookup that forwards a request skips the next two rules.
        rule(first, Some(interface), Some(mask.network(number)), RuleAction::Goto, vec![Goto(end)]),
        // On a hairpin both lookups have the same `iif`, but the backend has a more specific route than the default.
        rule(first + 1, None, Some(mask.hairpin(number)), RuleAction::ToTable, vec![main, SuppressPrefixLen(0)]),
        rule(first + 2, None, Some(mask.network_or_hairpin(number)), RuleAction::ToTable, vec![Table(slot.table())]),
    ]
}
