//! The `src_valid_mark` setting of each network.
//!
//! `rp_filter` ignores the packet mark unless `src_valid_mark` is on, so it is turned on, and off again when no rule
//! needs it. A `nop` rule records that vipcast changed the setting, so that another process can restore it after a
//! crash.

use std::collections::BTreeSet;
use std::fs;

use rtnetlink::packet_route::RouteNetlinkMessage::{self, DelRule, SetLink};
use rtnetlink::packet_route::rule::RuleAction;

use super::Network;
use super::pass::SyncPass;
use super::rules::{RuleKey, list_rules};
use super::slot::{BASE_NUMBER, Slot};
use crate::net::StepError;
use crate::net::interface::set_ipv4_option;
use vipcast_base::ip_version::IpVersion::V4;

/// The priority of the `nop` rules that record a change of `src_valid_mark`, just before the rules of the first slot.
const RECORD_PRIORITY: u32 = BASE_NUMBER - 1;

/// From linux/ip.h.
const IPV4_DEVCONF_SRC_VMARK: u16 = 24;
const OFF: u32 = 0;
const ON: u32 = 1;

/// Turns the setting on for the IPv4 `networks`, and off on the recorded interfaces that no longer need it.
///
/// `changed_interfaces` remembers the interfaces that had a record, in case another program removes the rule.
pub(super) fn synchronize_valid_mark(
    sync: &mut SyncPass<'_>,
    networks: &[(Slot, Network)],
    changed_interfaces: &mut BTreeSet<String>,
) -> Result<(), StepError> {
    let keys = list_rules(sync, V4)?;
    let (records, routing_rules): (Vec<RuleKey>, Vec<RuleKey>) =
        keys.into_iter().partition(|key| key.priority == RECORD_PRIORITY);
    restore_unused(sync, &records, &routing_rules);

    // `changed_interfaces` is replaced at the end, so that an error does not lose it.
    let mut recorded_interfaces = BTreeSet::new();
    for (_, Network { name, gateways, .. }) in networks {
        // `rp_filter` and this setting exist only for IPv4.
        if !gateways.contains_key(&V4) {
            continue;
        }

        let is_off = is_turned_off(name)?;
        let record = RuleKey { priority: RECORD_PRIORITY, interface: Some(name.clone()), mark: None };

        // The record precedes the change, so that a crash in between cannot leave the setting on for good.
        let mut is_recorded = records.contains(&record);
        if !is_recorded && (is_off || changed_interfaces.contains(name)) {
            let rule = record.with_action(V4, RuleAction::Nop, &[]);
            is_recorded = sync.add_rule(V4, rule.message);
        }
        if is_recorded {
            recorded_interfaces.insert(name.clone());
        }
        if is_recorded && is_off {
            let result = sync.socket.execute(set_valid_mark(name, ON));
            sync.record(format!("set src_valid_mark on {name}"), result);
        }
    }
    *changed_interfaces = recorded_interfaces;
    Ok(())
}

/// Turns the setting off again on the recorded interfaces that no rule uses.
fn restore_unused(sync: &mut SyncPass<'_>, records: &[RuleKey], routing_rules: &[RuleKey]) {
    for record in records {
        if routing_rules.iter().any(|key| key.interface == record.interface) {
            continue;
        }
        let Some(name) = &record.interface else { continue };
        // This is sent like a removal, because the interface may be gone.
        sync.remove(format!("restore src_valid_mark on {name}"), set_valid_mark(name, OFF));
        sync.remove(format!("remove the IPv4 rule {RECORD_PRIORITY}"), DelRule(record.selector(V4)));
    }
}

fn is_turned_off(name: &str) -> Result<bool, StepError> {
    let path = format!("/proc/sys/net/ipv4/conf/{name}/src_valid_mark");
    let value = fs::read_to_string(&path).map_err(StepError::routing(format!("read {path}")))?;
    Ok(value.trim() == "0")
}

fn set_valid_mark(interface: &str, value: u32) -> RouteNetlinkMessage {
    SetLink(set_ipv4_option(interface, IPV4_DEVCONF_SRC_VMARK, value))
}
