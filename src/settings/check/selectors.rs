//! The selectors of `--bgpPeerOptions` and `--vipOptions`.
//!
//! Both options are lists of items in the form `SELECTOR;key=value;…`. The selector is `*`, or names one peer or VIP.

use std::collections::BTreeMap;

use super::reader::{Invalid, Reader, Validated};
use crate::items::{self, Item, Scope};
use crate::options::Spec;

/// The target of an item. Later variants are more specific and take precedence, key by key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Selector<T> {
    All,
    /// One peer or VIP.
    Host(T),
    /// Distinguishes peers that share an address.
    Port(T, u16),
}

/// The items of an option, by selector.
pub(super) type ItemsBySelector<'a, T> = BTreeMap<Selector<T>, Item<'a>>;

/// Parses an option's items and reports all errors.
pub(super) fn parse_items<'a, T: Ord>(
    reader: &mut Reader<'a>,
    spec: &'static Spec,
    scope: Scope,
    parse_selector: fn(&str) -> Option<Selector<T>>,
) -> Validated<ItemsBySelector<'a, T>> {
    let (items, errors) = items::parse(reader.text(spec).unwrap_or_default(), scope);
    let mut is_valid = errors.is_empty();
    for error in errors {
        reader.error(spec, error);
    }

    let mut selected = ItemsBySelector::new();
    for item in items {
        let label = item.label.clone();
        let Some(selector) = parse_selector(item.selector) else {
            let (kind, remedy) = if scope == Scope::Peers {
                ("a peer", "expected its address, its interface, or * for all")
            } else {
                ("a virtual IP", "expected its address, or * for all")
            };
            reader.error(spec, (format!("{label} is not {kind}"), remedy));
            is_valid = false;
            continue;
        };

        let earlier = selected.insert(selector, item);
        if earlier.is_some() {
            reader.error(spec, (format!("{label} appears twice"), "put all of its settings in one item"));
            is_valid = false;
        }
    }
    if is_valid { Ok(selected) } else { Err(Invalid) }
}

/// Returns the items if every selector matches. Reports `error` for each one that does not.
pub(super) fn require_matches<'a, T: Ord>(
    reader: &mut Reader<'a>,
    spec: &'static Spec,
    items: ItemsBySelector<'a, T>,
    error: &str,
    matches: impl Fn(&Selector<T>) -> bool,
) -> Validated<ItemsBySelector<'a, T>> {
    let mut is_valid = true;
    for (selector, Item { label, .. }) in &items {
        if !matches(selector) {
            reader.error(spec, format!("{label} {error}"));
            is_valid = false;
        }
    }
    if is_valid { Ok(items) } else { Err(Invalid) }
}
