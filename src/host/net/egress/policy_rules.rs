//! The policy rules that send marked packets into the tunnel. Without the marks they have no effect.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rtnetlink::packet_core::Parseable as _;
use rtnetlink::packet_route::RouteNetlinkMessage::{DelRule, GetRule, NewRule};
use rtnetlink::packet_route::route::RouteProtocol;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use crate::net::fwmark::{EgressMark, Fwmark, MarkMask};
use crate::net::mark::{PROTOCOL, host_prefix_length};
use crate::net::netlink::{Socket, kernel_family};
use crate::net::step::{StepError, ignore_missing};
use vipcast_base::ip_version::IpVersion;

/// The table with a route to each remote pod. The tables of forwarded addresses follow it.
pub(super) const REPLY_TABLE: u32 = 118_000;
/// The priority of all egress rules, just before those of the return path.
const PRIORITY: u32 = 1178;

/// A policy rule: `from SOURCE fwmark MARK lookup TABLE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rule {
    version: IpVersion,
    /// The pod whose packets go to an owner; `None` for replies.
    source: Option<IpAddr>,
    mark: Fwmark,
    table: u32,
}

impl Rule {
    /// The rule that forwards the packets of a local pod. `table` has the default route to the owner.
    pub(super) fn to_owner(pod: IpAddr, mask: MarkMask, table: u32) -> Self {
        Self { version: IpVersion::of(pod), source: Some(pod), mark: mask.egress(EgressMark::ToOwner), table }
    }

    /// The rule that routes replies into the tunnel. `pod` selects only the address family.
    pub(super) fn to_pods(pod: IpAddr, mask: MarkMask) -> Self {
        Self { version: IpVersion::of(pod), source: None, mark: mask.egress(EgressMark::ToPod), table: REPLY_TABLE }
    }

    /// Returns `None` unless the message is one of vipcast's egress rules.
    fn parse(version: IpVersion, message: &RuleMessage) -> Option<Self> {
        let has_priority = message.attributes.contains(&RuleAttribute::Priority(PRIORITY));
        let has_protocol = message.attributes.contains(&RuleAttribute::Protocol(PROTOCOL.into()));
        if !has_priority || !has_protocol {
            return None;
        }

        let mut rule = Self { version, source: None, mark: Fwmark::of_rule(message)?, table: 0 };
        for attribute in &message.attributes {
            match attribute {
                RuleAttribute::Source(source) => rule.source = Some(*source),
                RuleAttribute::Table(table) => rule.table = *table,
                _ => {}
            }
        }
        Some(rule)
    }

    fn message(self) -> RuleMessage {
        use RuleAttribute::{Priority, Protocol, Source, Table};
        let mut rule = RuleMessage::default();
        rule.header.family = kernel_family(self.version);
        rule.header.action = RuleAction::ToTable;
        rule.header.src_len = self.source.map_or(0, host_prefix_length);
        let protocol = Protocol(RouteProtocol::from(PROTOCOL));
        rule.attributes = vec![Priority(PRIORITY), protocol, Table(self.table)];
        rule.attributes.extend(self.mark.rule_attributes());
        rule.attributes.extend(self.source.map(Source));
        rule
    }
}

/// Adds the missing rules, and removes vipcast's other egress rules.
pub(super) fn synchronize(socket: &mut Socket, desired: &BTreeSet<Rule>) -> Result<(), StepError> {
    for version in IpVersion::ALL {
        let desired: BTreeSet<Rule> = desired.iter().copied().filter(|rule| rule.version == version).collect();
        synchronize_version(socket, version, &desired)?;
    }
    Ok(())
}

fn synchronize_version(socket: &mut Socket, version: IpVersion, desired: &BTreeSet<Rule>) -> Result<(), StepError> {
    let mut filter = RuleMessage::default();
    filter.header.family = kernel_family(version);
    let select = |payload: &[u8]| Rule::parse(version, &RuleMessage::parse(payload).ok()?);
    let installed: BTreeSet<Rule> = match socket.dump(GetRule(filter), select) {
        // A kernel without rules for this version has no leftovers either.
        Err(_) if desired.is_empty() => return Ok(()),
        Err(error) => return Err(StepError::routing(format!("list the {version} policy rules"))(error)),
        Ok(rules) => rules.into_iter().collect(),
    };

    for rule in desired.difference(&installed) {
        let result = socket.create(NewRule(rule.message()));
        result.map_err(StepError::routing(format!("add an {version} policy rule")))?;
    }

    for rule in installed.difference(desired) {
        let result = ignore_missing(socket.execute(DelRule(rule.message())));
        result.map_err(StepError::routing(format!("remove an {version} policy rule")))?;
    }
    Ok(())
}
