//! Names the annotations that were probably meant for vipcast, but have no effect. Pure.
//!
//! Such an annotation is reported and not honoured, because honouring it could move a running Service on upgrade.
//! If it was meant to request addresses, a new Service waits for the correction.

use std::collections::BTreeMap;

use super::pooled;
use crate::findings::MAX_TYPO_DISTANCE;
use vipcast_base::annotations::{ADDRESSES, Kind, REQUESTED_ADDRESSES, keys_of};
use vipcast_base::message::Message;
use vipcast_settings::{distance, shortened};

/// The same for the prefix of a key. It is lower, because other projects have similar prefixes.
const MAX_PREFIX_DISTANCE: usize = 1;
/// Bounds the Events that one Service causes.
const MAX_WARNINGS: usize = 8;
/// `vipcast.io` as [`simplified`] returns it.
const VIPCAST_PREFIX: &str = "vipcastio";
/// The simplified prefixes of vipcast and kube-vip, with and without the top-level domain.
const OWN_PREFIXES: [&str; 4] = [VIPCAST_PREFIX, "vipcast", "kubevipio", "kubevip"];

/// Every annotation that vipcast reads under its own or kube-vip's prefix.
fn known_keys() -> impl Iterator<Item = &'static str> {
    keys_of(Kind::Parsed).chain(keys_of(Kind::Switch))
}

/// A warning for each annotation whose key is close to a known one.
pub(super) fn misspelled(annotations: &BTreeMap<String, String>) -> Vec<Message> {
    let warnings = annotations.keys().filter_map(|key| Some(warning(key, intended_key(key)?)));
    warnings.take(MAX_WARNINGS).collect()
}

/// A warning for each annotation whose key is close to one of MetalLB's.
pub(super) fn misspelled_for_metallb(annotations: &BTreeMap<String, String>) -> Vec<Message> {
    let warnings = annotations.keys().filter_map(|key| Some(warning(key, &intended_for_metallb(key)?)));
    warnings.take(MAX_WARNINGS).collect()
}

/// Why a new Service gets no address from the pool, if it has misspelled the key that requests one.
pub(super) fn misspelled_request(annotations: &BTreeMap<String, String>) -> Option<Message> {
    find_request(annotations, ADDRESSES, |key| intended_key(key) == Some(ADDRESSES))
}

/// The same for MetalLB's key.
pub(super) fn misspelled_request_for_metallb(annotations: &BTreeMap<String, String>) -> Option<Message> {
    find_request(annotations, REQUESTED_ADDRESSES, |key| intended_for_metallb(key).is_some())
}

fn find_request(annotations: &BTreeMap<String, String>, intended: &str, is_typo: fn(&str) -> bool) -> Option<Message> {
    let is_close = |key: &str| edit_count(without_prefix(key), without_prefix(intended)) <= MAX_TYPO_DISTANCE;
    let (key, _) = annotations.iter().find(|(key, text)| !text.trim().is_empty() && is_typo(key) && is_close(key))?;
    Some(Message::new(
        format!("no address is allocated, because annotation {} seems to request one", shortened(key)),
        format!("rename it to {intended}, or remove it"),
    ))
}

fn warning(key: &str, intended: &str) -> Message {
    Message::new(
        format!("annotation {} is unknown and has no effect", shortened(key)),
        format!("did you mean {intended}?"),
    )
}

/// The known key that an unknown one resembles. The prefixes of kube-vip and vipcast are easily confused.
fn intended_key(key: &str) -> Option<&'static str> {
    let (prefix, name) = key.split_once('/')?;
    if known_keys().any(|known| known == key) {
        return None;
    }

    let prefix = simplified(prefix);
    if OWN_PREFIXES.iter().all(|own| distance(&prefix, own) > MAX_PREFIX_DISTANCE) {
        return None;
    }

    let (edits, closest) = known_keys().map(|known| (edit_count(name, without_prefix(known)), known)).min()?;
    // kube-vip has annotations that vipcast does not read, but no other program uses vipcast's prefix.
    let is_typo = edits <= MAX_TYPO_DISTANCE || prefix == VIPCAST_PREFIX;
    if is_typo { Some(closest) } else { None }
}

/// The key of MetalLB that an unknown one resembles.
fn intended_for_metallb(key: &str) -> Option<String> {
    if !key.to_ascii_lowercase().starts_with("metal") {
        return None;
    }

    // Every Service has a known key, and the distances would take longer than all the rest of its parsing.
    let known_keys = || keys_of(Kind::MetalLb).flat_map(pooled::spellings);
    if known_keys().any(|known| known == key) {
        return None;
    }
    let (edits, closest) = known_keys().map(|known| (edit_count(key, &known), known)).min()?;
    if edits <= MAX_TYPO_DISTANCE { Some(closest) } else { None }
}

fn without_prefix(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or_default()
}

/// The edit distance, without regard to case and punctuation.
fn edit_count(first: &str, other: &str) -> usize {
    distance(&simplified(first), &simplified(other))
}

/// The text in lower case, without punctuation.
fn simplified(text: &str) -> String {
    text.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::annotations::NODE_SELECTOR;

    #[test]
    fn a_key_with_the_wrong_case_punctuation_or_prefix_is_recognized() {
        for (key, expected) in [
            ("kube-vip.io/loadBalancerIPs", ADDRESSES),
            ("kube-vip.io/loadbalancerIP", ADDRESSES),
            ("kubevip.io/load-balancer-ips", ADDRESSES),
            ("vipcast.io/loadbalancerIPs", ADDRESSES),
            ("kube-vip/loadbalancerIPs", ADDRESSES),
            ("vipcast.io/selector", NODE_SELECTOR),
            ("vipcast.io/nodeSelector", NODE_SELECTOR),
            ("kube-vip.io/node-selector", NODE_SELECTOR),
        ] {
            assert_eq!(intended_key(key), Some(expected), "{key}");
        }
    }

    #[test]
    fn known_keys_and_those_of_other_programs_are_left_alone() {
        let of_kube_vip =
            ["active-endpoint", "active-endpoint-ipv6", "egress-internal", "ddns", "macvlanName", "forwardUPNP"];
        let others = ["metallb.io/loadBalancerIPs", "kubevirt.io/ignore", "ignore"];
        let keys =
            known_keys().chain(others).map(str::to_owned).chain(of_kube_vip.map(|name| format!("kube-vip.io/{name}")));
        for key in keys {
            assert_eq!(intended_key(&key), None, "{key}");
        }
    }
}
