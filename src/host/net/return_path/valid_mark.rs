//! Turns `src_valid_mark` on, without which `rp_filter` ignores the packet mark, and off again when no rule needs it.
//!
//! A `nop` rule records that vipcast changed the setting, so that another process can restore it after a crash.

use std::collections::BTreeSet;
use std::fs;

use rtnetlink::packet_route::RouteNetlinkMessage::{self, DelRule, SetLink};
use rtnetlink::packet_route::rule::RuleAction;

use super::IpVersion::V4;
use super::rules::{self, Key};
use super::slot::FIRST;
use super::{Error, Kernel, Network, Slot};
use crate::host::net::interface::set_ipv4_option;

const RECORD_PRIORITY: u32 = FIRST - 1;

/// From linux/ip.h.
const IPV4_DEVCONF_SRC_VMARK: u16 = 24;

/// `changed` remembers the interfaces that had a record, in case another program removes the rule.
pub(super) fn synchronize(
    kernel: &mut Kernel<'_>,
    networks: &[(Slot, Network)],
    changed: &mut BTreeSet<String>,
) -> Result<(), Error> {
    let (records, in_use): (Vec<Key>, Vec<Key>) =
        rules::list(kernel, V4)?.into_iter().partition(|key| key.priority == RECORD_PRIORITY);
    for record in records.iter().filter(|record| in_use.iter().all(|key| key.interface != record.interface)) {
        let Some(name) = &record.interface else { continue };
        kernel.remove(format!("restore src_valid_mark on {name}"), set(name, false));
        kernel.remove(format!("remove the IPv4 rule {RECORD_PRIORITY}"), DelRule(record.selector(V4)));
    }

    let known = std::mem::take(changed);
    for (_, Network { name, .. }) in networks.iter().filter(|(_, network)| network.gateways.contains_key(&V4)) {
        let path = format!("/proc/sys/net/ipv4/conf/{name}/src_valid_mark");
        let is_off = fs::read_to_string(&path).map_err(Error::routing(format!("read {path}")))?.trim() == "0";
        let record = Key { priority: RECORD_PRIORITY, interface: Some(name.clone()), mark: None };

        // The record precedes the change, so that a crash in between cannot leave the setting on for good.
        let mut is_recorded = records.contains(&record);
        if !is_recorded && (is_off || known.contains(name)) {
            is_recorded = kernel.add_rule(V4, record.rule(V4, RuleAction::Nop, Vec::new()));
        }
        if is_recorded {
            changed.insert(name.clone());
        }
        if is_recorded && is_off {
            kernel.change(format!("set src_valid_mark on {name}"), set(name, true), 0);
        }
    }
    Ok(())
}

fn set(interface: &str, is_on: bool) -> RouteNetlinkMessage {
    SetLink(set_ipv4_option(interface, IPV4_DEVCONF_SRC_VMARK, is_on.into()))
}
