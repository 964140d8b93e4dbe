//! The policy rules that select a network's routing table by the packet mark.

use rtnetlink::packet_core::Parseable as _;
use rtnetlink::packet_route::RouteNetlinkMessage::{DelRule, GetRule};
use rtnetlink::packet_route::route::{RouteHeader, RouteProtocol};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::Network;
use super::pass::SyncPass;
use super::slot::Slot;
use crate::net::fwmark::Fwmark;
use crate::net::mark::PROTOCOL;
use crate::net::netlink::kernel_family;
use crate::net::{MarkMask, StepError};
use vipcast_base::ip_version::IpVersion;

/// Identifies one of vipcast's rules. The mark distinguishes it from a rule that a process with another mask has left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RuleKey {
    pub(super) priority: u32,
    pub(super) interface: Option<String>,
    pub(super) mark: Option<Fwmark>,
}

impl RuleKey {
    /// Returns `None` for another program's rule.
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
        rule.header.family = kernel_family(version);
        rule.attributes =
            vec![RuleAttribute::Priority(self.priority), RuleAttribute::Protocol(RouteProtocol::from(PROTOCOL))];
        rule.attributes.extend(self.interface.clone().map(RuleAttribute::Iifname));
        rule.attributes.extend(self.mark.into_iter().flat_map(Fwmark::rule_attributes));
        rule
    }

    /// The complete rule, with its action and the attributes that the action needs.
    pub(super) fn with_action(self, version: IpVersion, action: RuleAction, arguments: &[RuleAttribute]) -> Rule {
        let mut message = self.selector(version);
        message.header.action = action;
        message.attributes.extend_from_slice(arguments);
        Rule { key: self, message }
    }
}

/// A rule that should exist.
pub(super) struct Rule {
    key: RuleKey,
    /// The request that adds it.
    pub(super) message: RuleMessage,
}

/// Adds the missing rules of `networks`, and removes all others except those of running processes.
pub(super) fn synchronize_rules(
    sync: &mut SyncPass<'_>,
    mask: MarkMask,
    networks: &[(Slot, Network)],
) -> Result<(), StepError> {
    for version in IpVersion::ALL {
        let routed_networks = networks.iter().filter(|(_, network)| network.gateways.contains_key(&version));
        let desired: Vec<_> =
            routed_networks.flat_map(|(slot, network)| desired_rules(version, mask, *slot, &network.name)).collect();
        let installed = match list_rules(sync, version) {
            // A kernel without rules for this version has no leftovers either.
            Err(_) if desired.is_empty() => continue,
            installed => installed?,
        };

        for key in &installed {
            if desired.iter().any(|rule| rule.key == *key) {
                continue;
            }
            // A rule outside the slots' priorities belongs to the `valid_mark` module, which removes it itself.
            let Some(slot) = Slot::of_priority(key.priority) else { continue };
            let step = format!("remove the {version} rule {}", key.priority);
            sync.remove_unless_foreign(slot, step, DelRule(key.selector(version)));
        }

        for rule in desired.into_iter().filter(|rule| !installed.contains(&rule.key)) {
            sync.add_rule(version, rule.message);
        }
    }
    Ok(())
}

/// The rules of all vipcast processes.
pub(super) fn list_rules(sync: &mut SyncPass<'_>, version: IpVersion) -> Result<Vec<RuleKey>, StepError> {
    let mut filter = RuleMessage::default();
    filter.header.family = kernel_family(version);
    let select = |payload: &[u8]| RuleKey::of(&RuleMessage::parse(payload).ok()?);
    sync.socket.dump(GetRule(filter), select).map_err(StepError::routing(format!("list the {version} policy rules")))
}

/// The policy rules of one network.
///
/// The kernel looks a marked request up twice: to forward it, with the network's interface as `iif`, and in reverse for
/// `rp_filter`, with the outgoing interface as `iif`. Only the reverse lookup and replies may use the network's table.
fn desired_rules(version: IpVersion, mask: MarkMask, slot: Slot, interface: &str) -> [Rule; 4] {
    use RuleAttribute::{Goto, SuppressPrefixLen, Table};

    // Each slot has four consecutive priorities. The last is only the target of the `goto`.
    let first = slot.first_priority();
    let last = first + 3;
    let end = RuleKey { priority: last, interface: None, mark: None }.with_action(version, RuleAction::Nop, &[]);

    // The lookup that forwards a request skips the next two rules.
    let number = slot.number();
    let key = RuleKey { priority: first, interface: Some(interface.to_owned()), mark: Some(mask.network(number)) };
    let request = key.with_action(version, RuleAction::Goto, &[Goto(last)]);

    // A hairpin is a request that leaves through the interface on which it arrived. Both lookups then have the same
    // `iif`, but the backend has a more specific route than the default.
    let key = RuleKey { priority: first + 1, interface: None, mark: Some(mask.hairpin(number)) };
    let main_table = Table(RouteHeader::RT_TABLE_MAIN.into());
    let hairpin = key.with_action(version, RuleAction::ToTable, &[main_table, SuppressPrefixLen(0)]);

    // Replies and the reverse lookup use the network's table.
    let key = RuleKey { priority: first + 2, interface: None, mark: Some(mask.network_or_hairpin(number)) };
    let reply = key.with_action(version, RuleAction::ToTable, &[Table(slot.table())]);

    // The target comes first, so that the `goto` is never unresolved.
    [end, request, hairpin, reply]
}
