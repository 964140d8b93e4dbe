//! Names the entries of the pool ConfigMap that were probably meant for vipcast, but have no effect.

use super::{ALLOW_SHARE, CIDR, GLOBAL, INTERFACE, Pool, RANGE, SEARCH_ORDER, SKIP_ENDS, STRICT};
use crate::controller::request::spelling::MAX_TYPO_DISTANCE;
use crate::settings::{distance, shortened};

/// The keys that apply to all namespaces, with their valid values. Any value of `strict` has an effect.
const GLOBAL_SETTINGS: [(&str, &[&str]); 3] =
    [(STRICT, ANY_VALUE), (SEARCH_ORDER, &["asc", "desc"]), (SKIP_ENDS, BOOLEANS)];
/// The keys that end in a namespace or in `global`, with their valid values.
const NAMESPACED_SETTINGS: [(&str, &[&str]); 4] =
    [(CIDR, ANY_VALUE), (RANGE, ANY_VALUE), (INTERFACE, ANY_VALUE), (ALLOW_SHARE, BOOLEANS)];
const ANY_VALUE: &[&str] = &[];
const BOOLEANS: &[&str] = &["true", "false"];
/// Bounds the Events that the ConfigMap causes.
const MAX_WARNINGS: usize = 8;

impl Pool {
    /// A warning for each entry with an invalid value, or with a key that is close to a known one.
    pub(in crate::controller) fn warnings(&self) -> Vec<String> {
        self.0.iter().filter_map(|(key, value)| entry_warning(key, value.trim())).take(MAX_WARNINGS).collect()
    }
}

fn entry_warning(stored: &str, value: &str) -> Option<String> {
    let key = stored.to_lowercase();
    let Some(values) = valid_values(&key) else {
        let intended = intended_key(&key)?;
        return Some(format!("pool key {} is unknown and has no effect; did you mean {intended}?", shortened(stored)));
    };
    if let Some(intended) = intended_global(&key) {
        return Some(format!("pool key {stored} applies to only one namespace; did you mean {intended}?"));
    }

    if values.is_empty() || values.iter().any(|valid| valid.eq_ignore_ascii_case(value)) {
        return None;
    }
    let expected = values.join(" or ");
    Some(format!("pool key {stored}: {} is invalid and has no effect; expected {expected}", shortened(value)))
}

/// The valid values of a key; empty if they are not restricted. `None` if the key is unknown.
fn valid_values(key: &str) -> Option<&'static [&'static str]> {
    for (name, values) in GLOBAL_SETTINGS {
        if key == name {
            return Some(values);
        }
    }
    for (name, values) in NAMESPACED_SETTINGS {
        if key.strip_prefix(name).is_some_and(|scope| scope.starts_with('-')) {
            return Some(values);
        }
    }
    None
}

/// The global key, if the namespace of a valid key is one edit from `global`. Two edits would include `local`.
fn intended_global(key: &str) -> Option<String> {
    let (name, scope) = key.rsplit_once('-')?;
    let is_scoped = NAMESPACED_SETTINGS.iter().any(|(known, _)| *known == name);
    if is_scoped && distance(scope, GLOBAL) == 1 { Some(format!("{name}-{GLOBAL}")) } else { None }
}

/// The known key that an unknown one resembles.
fn intended_key(key: &str) -> Option<String> {
    let key = key.replace(['_', '.'], "-");
    if let Some((name, _)) = GLOBAL_SETTINGS.iter().find(|(name, _)| is_close(&key, name)) {
        return Some((*name).to_owned());
    }

    // Both the name and the namespace may contain dashes, and the namespace may be missing.
    let splits = key.match_indices('-').filter_map(|(at, _)| Some((key.get(..at)?, key.get(at + 1..)?)));
    for (start, scope) in splits.chain([(key.as_str(), GLOBAL)]) {
        if let Some((name, _)) = NAMESPACED_SETTINGS.iter().find(|(name, _)| is_close(start, name)) {
            return Some(format!("{name}-{scope}"));
        }
    }
    None
}

fn is_close(text: &str, name: &str) -> bool {
    distance(text, name) <= MAX_TYPO_DISTANCE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_key_is_recognized() {
        for (key, expected) in [
            ("stict", "strict"),
            ("searchorder", "search-order"),
            ("cidr_global", "cidr-global"),
            ("cird-my-shop", "cidr-my-shop"),
            ("allow-share", "allow-share-global"),
            ("allowshare-shop", "allow-share-shop"),
        ] {
            assert_eq!(intended_key(key).as_deref(), Some(expected), "{key}");
        }
    }

    #[test]
    fn only_entries_without_an_effect_get_a_warning() {
        let data = [
            ("Strict", "yes"),
            ("allow-share-a", "True"),
            ("cidr-a", "10.0.0.0/24"),
            ("cidr-global", "10.0.2.0/24"),
            ("cidr-gobal", "10.0.3.0/24"),
            ("cidr-local", "10.0.4.0/24"),
            ("comment", "ours"),
            ("rnage-b", "10.0.1.1"),
            ("search-order", "descending"),
        ];
        let pool = Pool::new(data.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
        let expected = [
            "pool key cidr-gobal applies to only one namespace; did you mean cidr-global?",
            "pool key \"rnage-b\" is unknown and has no effect; did you mean range-b?",
            "pool key search-order: \"descending\" is invalid and has no effect; expected asc or desc",
        ];
        assert_eq!(pool.warnings(), expected);
    }
}
