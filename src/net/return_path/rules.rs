//! Keeps the policy rules that select a network's table by packet mark.

use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL, Parseable as _};
use rtnetlink::packet_route::RouteNetlinkMessage::{DelRule, GetRule, NewRule};
use rtnetlink::packet_route::route::{RouteHeader, RouteProtocol};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::{Error, IpVersion, Kernel, MARK_MASK, Network, PROTOCOL, Slot};

/// Identifies one of vipcast's rules. The priority determines everything else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key {
    pub(super) priority: u32,
    pub(super) interface: Option<String>,
}

impl Key {
    fn of(rule: &RuleMessage) -> Option<Self> {
        let (mut priority, mut interface, mut is_ours) = (None, None, false);
        for attribute in &rule.attributes {
            match attribute {
                RuleAttribute::Priority(value) => priority = Some(*value),
                RuleAttribute::Iifname(name) => interface = Some(name.clone()),
                RuleAttribute::Protocol(protocol) => is_ours = u8::from(*protocol) == PROTOCOL,
                _ => {}
            }
        }
        Some(Self { priority: priority?, interface }).filter(|_| is_ours)
    }

    /// A message that selects this rule for removal.
    pub(super) fn selector(&self, version: IpVersion) -> RuleMessage {
        let mut rule = RuleMessage::default();
        rule.header.family = version.family();
        rule.attributes =
            vec![RuleAttribute::Priority(self.priority), RuleAttribute::Protocol(RouteProtocol::from(PROTOCOL))];
        rule.attributes.extend(self.interface.clone().map(RuleAttribute::Iifname));
        rule
    }

    pub(super) fn rule(&self, version: IpVersion, action: RuleAction, more: Vec<RuleAttribute>) -> RuleMessage {
        let mut rule = self.selector(version);
        rule.header.action = action;
        rule.attributes.extend(more);
        rule
    }
}

pub(super) fn synchronize(kernel: &mut Kernel<'_>, networks: &[(Slot, Network)]) -> Result<(), Error> {
    for version in IpVersion::ALL {
        let routed = networks.iter().filter(|(_, network)| network.gateways.contains_key(&version));
        let wanted: Vec<_> = routed.flat_map(|(slot, network)| rules(version, *slot, &network.name)).collect();
        let present = match list(kernel, version) {
            // A kernel without rules for this version has no leftovers either.
            Err(_) if wanted.is_empty() => continue,
            present => present?,
        };
        for key in present.iter().filter(|key| wanted.iter().all(|(wanted, _)| wanted != *key)) {
            let Some(slot) = Slot::of_priority(key.priority) else { continue };
            let what = format!("remove the {version} rule {}", key.priority);
            kernel.remove_unless_foreign(slot, what, DelRule(key.selector(version)));
        }
        for (_, rule) in wanted.into_iter().filter(|(key, _)| !present.contains(key)) {
            kernel.change(format!("add an {version} policy rule"), NewRule(rule), NLM_F_CREATE | NLM_F_EXCL);
        }
    }
    Ok(())
}

/// The rules of all vipcast processes.
pub(super) fn list(kernel: &mut Kernel<'_>, version: IpVersion) -> Result<Vec<Key>, Error> {
    let mut filter = RuleMessage::default();
    filter.header.family = version.family();
    let select = |payload: &[u8]| Key::of(&RuleMessage::parse(payload).ok()?);
    kernel.socket.dump(GetRule(filter), select).map_err(Error::routing(format!("list the {version} policy rules")))
}

/// The kernel looks a marked request up twice: to forward it, with the network's interface as `iif`, and in reverse for
/// `rp_filter`, with the outgoing interface as `iif`. Only the reverse lookup and replies may use the network's table.
fn rules(version: IpVersion, slot: Slot, interface: &str) -> [(Key, RuleMessage); 4] {
    use RuleAttribute::{FwMark, FwMask, Goto, SuppressPrefixLen, Table};
    let first = slot.first_priority();
    let rule = |priority, interface: Option<&str>, action, more| {
        let key = Key { priority, interface: interface.map(str::to_owned) };
        let rule = key.rule(version, action, more);
        (key, rule)
    };
    let (end, main) = (first + 3, Table(RouteHeader::RT_TABLE_MAIN.into()));
    [
        rule(end, None, RuleAction::Nop, Vec::new()),
        rule(first, Some(interface), RuleAction::Goto, vec![FwMark(slot.mark()), FwMask(MARK_MASK), Goto(end)]),
        // On a hairpin both lookups have the same `iif`, but the backend has a more specific route than the default.
        rule(
            first + 1,
            None,
            RuleAction::ToTable,
            vec![FwMark(slot.hairpin_mark()), FwMask(MARK_MASK), main, SuppressPrefixLen(0)],
        ),
        rule(
            first + 2,
            None,
            RuleAction::ToTable,
            vec![FwMark(slot.mark()), FwMask(Slot::either_mask()), Table(slot.table())],
        ),
    ]
}
