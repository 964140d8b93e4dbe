//! Names the entries of the pool ConfigMap that were probably meant for vipcast, but do not work as intended. Pure.

use super::permits::Permit;
use super::{
    ALLOW_SHARE, CIDR, GLOBAL, INTERFACE, NODE_PORTS, Pool, PoolError, RANGE, RENUMBER, SEARCH_ORDER, SKIP_ENDS,
    STRICT, entries, is_pool_key,
};
use crate::findings::{INVALID_OBJECT, MAX_TYPO_DISTANCE, POOL_MISSING, from_message, similar};
use crate::pools::model::range::size_warning;
use crate::pools::node_addresses::ports_warning;
use vipcast_base::findings::{Finding, Kind, Severity};
use vipcast_base::message::Message;
use vipcast_settings::{PoolName, distance, shortened};

/// The keys that apply to all namespaces, with their valid values. Any value of `strict` has an effect.
const GLOBAL_SETTINGS: [(&str, &[&str]); 3] =
    [(STRICT, ANY_VALUE), (SEARCH_ORDER, &["asc", "desc"]), (SKIP_ENDS, BOOLEANS)];
/// The keys that end in a namespace or in `global`, with their valid values.
const NAMESPACED_SETTINGS: [(&str, &[&str]); 11] = [
    (CIDR, ANY_VALUE),
    (RANGE, ANY_VALUE),
    (INTERFACE, ANY_VALUE),
    (ALLOW_SHARE, BOOLEANS),
    (NODE_PORTS, ANY_VALUE),
    (RENUMBER, BOOLEANS),
    (Permit::Addresses.name(), ANY_VALUE),
    (Permit::Join.name(), ANY_VALUE),
    (Permit::Dhcp.name(), BOOLEANS),
    (Permit::Vlans.name(), ANY_VALUE),
    (Permit::RouteOptions.name(), ANY_VALUE),
];
const ANY_VALUE: &[&str] = &[];
const BOOLEANS: &[&str] = &["true", "false"];
/// Bounds the Events that the ConfigMap causes.
const MAX_WARNINGS: usize = 8;

impl Pool {
    /// What is wrong with the ConfigMap `name`, which has this data.
    pub fn findings(&self, PoolName { namespace, name }: &PoolName) -> Vec<Finding> {
        let object = Kind::Pool.named(format!("{namespace}/{name}"));
        let mut findings = Vec::new();
        for (key, text) in self.data.iter().filter(|(key, _)| is_pool_key(key)) {
            if let Err(range) = self.pool(key, text) {
                let message = PoolError::Invalid { key: key.clone(), range }.message();
                findings.push(from_message(Severity::Error, INVALID_OBJECT, object.clone(), &message));
            }
        }
        findings.truncate(MAX_WARNINGS);
        for message in self.data.iter().filter_map(|(key, value)| self.warning(key, value)).take(MAX_WARNINGS) {
            findings.push(from_message(Severity::Warning, INVALID_OBJECT, object.clone(), &message));
        }
        // An empty pool beside others may be meant to keep a namespace from getting addresses.
        let has_addresses = self.data.iter().any(|(key, text)| is_pool_key(key) && !entries(text).is_empty());
        if findings.is_empty() && !has_addresses {
            let remedy = "set a key such as range-global=192.168.0.200-192.168.0.220";
            findings.push(Finding::warning(POOL_MISSING, object, "the ConfigMap lists no addresses", remedy));
        }
        findings
    }

    /// The warnings that any tenant may read. The key of a permit can name a Service of another namespace.
    pub(crate) fn warnings(&self) -> &[Message] {
        self.warnings.get_or_init(|| {
            let names_service = |key: &str| key.to_ascii_lowercase().starts_with("allow") && key.contains('.');
            let entries = self.data.iter().filter(|(key, _)| !names_service(key));
            entries.filter_map(|(key, value)| self.warning(key, value)).take(MAX_WARNINGS).collect()
        })
    }

    /// Warns of an entry with a doubtful value, or with a key that is close to a known one.
    fn warning(&self, key: &str, value: &str) -> Option<Message> {
        entry_warning(key, value.trim()).or_else(|| self.pool_warning(key, value))
    }

    /// Warns of an invalid permit, and of a pool that another one hides or that is larger than it looks.
    fn pool_warning(&self, key: &str, value: &str) -> Option<Message> {
        if let Some((item, expected)) = self.invalid_permit(key, value) {
            let cause = format!("pool key {key}: {} is invalid and has no effect", shortened(&item));
            return Some(Message::new(cause, format!("expected {expected}")));
        }
        if !is_pool_key(key) {
            return self.global_option_warning(key);
        }
        let (_, scope) = key.split_once('-')?;
        if let Some((winner, _)) = self.setting(scope, CIDR)
            && winner != key
        {
            return Some(Message::new(
                format!("pool key {key} has no effect, because {winner} takes precedence"),
                format!("move its addresses to {CIDR}-{scope}"),
            ));
        }
        let warning = entries(value).iter().find_map(|entry| size_warning(entry))?;
        Some(warning.prefixed(format!("pool key {key}: ")))
    }

    /// Warns of an option of the global pool, if there are only other pools.
    fn global_option_warning(&self, key: &str) -> Option<Message> {
        let name =
            [NODE_PORTS, RENUMBER].into_iter().find(|name| key.eq_ignore_ascii_case(&format!("{name}-{GLOBAL}")))?;
        if !self.has_pools() || self.pool_entry(GLOBAL).is_some() {
            return None;
        }
        Some(Message::new(
            format!("pool key {key} has no effect, because there is no global pool"),
            format!("use {name}-NAMESPACE"),
        ))
    }

    /// Why the ConfigMap `name`, which has this data, has no pool for a namespace.
    pub(crate) fn explain_missing(&self, name: &PoolName, namespace: &str) -> Message {
        let config_map = format!("ConfigMap {}/{}", name.namespace, name.name);
        if self.data.is_empty() {
            return Message::new(
                format!("the pool {config_map} is missing, empty or unreadable"),
                "create it, or correct --servicesPool",
            );
        }
        let cause = format!("{config_map} has no pool for namespace {namespace}");
        for (kind, scope) in [(CIDR, GLOBAL), (RANGE, GLOBAL), (CIDR, namespace), (RANGE, namespace)] {
            let key = format!("{kind}-{scope}");
            if let Some(typo) = similar(&key, self.data.keys().map(String::as_str)) {
                return Message::new(
                    format!("{cause}, but has the similar key {typo}"),
                    format!("add {key}, or correct that key"),
                );
            }
        }
        Message::new(cause, format!("add {RANGE}-{namespace} or {RANGE}-{GLOBAL}"))
    }
}

fn entry_warning(stored: &str, value: &str) -> Option<Message> {
    let key = stored.to_lowercase();
    let Some(values) = valid_values(&key) else {
        let intended = intended_key(&key)?;
        return Some(Message::new(
            format!("pool key {} is unknown and has no effect", shortened(stored)),
            format!("did you mean {intended}?"),
        ));
    };
    if let Some(intended) = intended_global(&key) {
        return Some(Message::new(
            format!("pool key {stored} applies to only one namespace"),
            format!("did you mean {intended}?"),
        ));
    }

    if key == STRICT && ["", "0", "no", "off", "disabled"].contains(&value.to_lowercase().as_str()) {
        return Some(Message::new(
            format!("pool key {stored}: {value:?} turns strict mode on"),
            "expected true or false",
        ));
    }
    if key.starts_with(NODE_PORTS) {
        return ports_warning(value).map(|warning| warning.prefixed(format!("pool key {stored}: ")));
    }
    if values.is_empty() || values.iter().any(|valid| valid.eq_ignore_ascii_case(value)) {
        return None;
    }
    let expected = values.join(" or ");
    Some(Message::new(
        format!("pool key {stored}: {} is invalid and has no effect", shortened(value)),
        format!("expected {expected}"),
    ))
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

    // A word was added, left out or moved, as in `strict-mode`, `skip-end-ips` and `global-range`.
    for word in key.split('-') {
        match word {
            "strict" | "strictmode" => return Some(STRICT.to_owned()),
            "order" => return Some(SEARCH_ORDER.to_owned()),
            "skip" => return Some(SKIP_ENDS.to_owned()),
            "share" | "sharing" => return Some(format!("{ALLOW_SHARE}-{GLOBAL}")),
            "ports" => return Some(format!("{NODE_PORTS}-{GLOBAL}")),
            CIDR | RANGE | INTERFACE | RENUMBER => return Some(format!("{word}-{GLOBAL}")),
            "addresses" => return Some(format!("{RANGE}-{GLOBAL}")),
            _ => {}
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
            ("strict-mode", "strict"),
            ("strictmode", "strict"),
            ("strict-global", "strict"),
            ("enable_strict", "strict"),
            ("search-order-shop", "search-order"),
            ("skip-end-ips", "skip-end-ips-in-cidr"),
            ("global-range", "range-global"),
            ("allow-sharing", "allow-share-global"),
            ("searchorder", "search-order"),
            ("cidr_global", "cidr-global"),
            ("cird-my-shop", "cidr-my-shop"),
            ("allow-share", "allow-share-global"),
            ("allowshare-shop", "allow-share-shop"),
            ("node-address-ports", "node-address-ports-global"),
            ("node-ports-global", "node-address-ports-global"),
            ("renumber", "renumber-global"),
            ("allow-vlan-shop", "allow-vlans-shop"),
            ("allow-dhcp", "allow-dhcp-global"),
        ] {
            assert_eq!(intended_key(key).as_deref(), Some(expected), "{key}");
        }
    }

    #[test]
    fn each_mistake_in_the_config_map_is_one_finding() {
        let name = PoolName { namespace: "kube-system".to_owned(), name: "kubevip".to_owned() };
        let causes = |data: &[(&str, &str)]| {
            let pool = Pool::new(data.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect());
            pool.findings(&name).into_iter().map(|finding| finding.cause).collect::<Vec<_>>()
        };
        for (key, value, expected) in [
            ("cidr-a", "10.77.0.200/24", "10.77.0.200/24 covers 10.77.0.0-10.77.0.255"),
            ("cidr-a", "10.1.0.0/24,\nfd00::10/120", "fd00::10/120 covers fd00::-fd00::ff"),
            ("cidr-a", "# lan\r10.77.0.200/24\r", "10.77.0.200/24 covers"),
            ("cidr-a", "10.1.0.200-320", "is not a valid range"),
            ("cidr-a", "10.1.0.220-200", "ends before it starts"),
            ("cidr-a", "192.168.0.200 - 192.186.0.220", "spans several networks"),
            ("range-a", "10.1.0.1-10.1.0.9", "cidr-global takes precedence"),
            ("node-address-ports-global", "80,https", "\"https\" is no port number"),
            ("node-address-ports-a", "1-1024", "\"1-1024\" is no port number"),
            ("renumber-global", "yes", "\"yes\" is invalid"),
            ("allow-addresses-a.web", "10.1.0.1,10.1.0.x", "\"10.1.0.x\" is invalid"),
            ("allow-route-options-global", "65000:1 local-pref med", "\"med\" is invalid"),
            ("allow-dhcp-a", "yes", "\"yes\" is invalid"),
            ("strict", "off", "turns strict mode on"),
        ] {
            let found = causes(&[("cidr-global", "10.0.0.0/24"), (key, value)]);
            assert!(matches!(&found[..], [cause] if cause.contains(expected)), "{found:?}");
        }
        for option in [("renumber-global", "true"), ("Node-Address-Ports-Global", "80")] {
            let found = causes(&[("cidr-a", "10.0.0.0/24"), option]);
            assert!(matches!(&found[..], [cause] if cause.contains("there is no global pool")), "{found:?}");
            assert_eq!(causes(&[("range-global", "10.0.1.1"), option]), [""; 0]);
        }
        assert_eq!(causes(&[("range-global", "")]), ["the ConfigMap lists no addresses"]);
        assert_eq!(causes(&[("strict", "true")]), ["the ConfigMap lists no addresses"]);
        let valid =
            [("cidr-a", "10.0.0.7/32 # not 10.0.0.7/24"), ("cidr-b", "0.0.0.0/32"), ("range-global", "10.0.1.1")];
        assert_eq!(causes(&valid), [""; 0]);
    }

    #[test]
    fn only_entries_without_an_effect_get_a_warning() {
        let data = [
            ("Strict", "yes"),
            ("allow-dhcp-b.payroll", "yes"),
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
