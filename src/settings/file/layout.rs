//! The layout of vipcast's file format: its sections, and the keys that do not simply set an option.
//!
//! The other keys are declared in the option table, and appear in the section that their path names.

use std::ops::RangeInclusive;

use super::selection::{NODE_SELECTOR_KEY, NODES_KEY, OVERRIDES_KEY};
use super::value_type::{Field, KeyGroup, Target, ValueType};
use crate::{bfd, option_keys as keys};

/// The `apiVersion` of vipcast's format.
const API_VERSION: &str = "vipcast.io/v1alpha1";
/// The only supported `kind`.
const KIND: &str = "Config";

/// The keys that the option table declares in `section`, in the order of that table.
const fn options(section: &'static str) -> KeyGroup {
    KeyGroup::Options { section, order: &[] }
}

/// A key that is equivalent to the key `name` of `--bgpPeerOptions` or `--vipOptions`.
const fn setting(key: &'static str, value_type: ValueType, name: &'static str) -> Field {
    Field { key, value_type, target: Target::Setting(name), help: "", required: false }
}

/// A key with custom handling, which needs its own description.
const fn custom(key: &'static str, value_type: ValueType, help: &'static str) -> Field {
    Field { key, value_type, target: Target::Custom, help, required: false }
}

const fn section(key: &'static str, keys: &'static [KeyGroup], help: &'static str) -> Field {
    custom(key, ValueType::Keys(keys), help)
}

const fn required(field: Field) -> Field {
    Field { required: true, ..field }
}

const fn number_in(range: RangeInclusive<u64>) -> ValueType {
    ValueType::number(*range.start(), *range.end())
}

const PORT: ValueType = ValueType::number(1, u16::MAX as u64);
const FAMILIES: ValueType =
    ValueType::List { item_type: &ValueType::Keyword(&["ipv4", "ipv6"]), min_items: 1, accepts_scalar: true };

/// The whole document.
pub(super) static ROOT: ValueType = ValueType::Keys(&[HEADER, VIPS, TOP_LEVEL_OPTIONS, SECTIONS, OVERRIDES]);
pub(super) static VIP_MAPPING: ValueType = ValueType::Keys(&[VIP, ATTRIBUTES]);
pub(super) static PEER_MAPPING: ValueType = ValueType::Keys(&[PEER, ATTRIBUTES]);
pub(super) static BFD_MAPPING: ValueType = ValueType::Keys(&[BFD]);
static OVERRIDE: ValueType = ValueType::Keys(&[NODE_SELECTION, VIPS, TOP_LEVEL_OPTIONS, SECTIONS]);

static HEADER: KeyGroup = KeyGroup::Listed(&[
    required(custom("apiVersion", ValueType::Keyword(&[API_VERSION]), "version of the file format")),
    required(custom("kind", ValueType::Keyword(&[KIND]), "kind of the document")),
]);

static OVERRIDES: KeyGroup = KeyGroup::Listed(&[custom(
    OVERRIDES_KEY,
    ValueType::Patches(&OVERRIDE),
    "per-node settings; matching entries are applied in order as JSON merge patches (RFC 7396): mappings are merged, \
     null deletes a key, and other values are replaced",
)]);

static NODE_SELECTION: KeyGroup = KeyGroup::Listed(&[
    custom(NODES_KEY, ValueType::TEXTS, "names of the nodes that the override applies to"),
    custom(NODE_SELECTOR_KEY, ValueType::Labels, "Node labels that must all match for the override to apply"),
]);

static VIPS: KeyGroup = KeyGroup::Listed(&[custom(
    "vips",
    ValueType::List { item_type: &ValueType::TextOr(&VIP_MAPPING), min_items: 1, accepts_scalar: true },
    "control-plane VIPs: addresses, DNS names, or mappings with route attributes; implies --controlplane",
)]);

static TOP_LEVEL_OPTIONS: KeyGroup =
    KeyGroup::Options { section: "", order: &["interface", "symmetricReturnPath", "fwmarkMask", "apiPort"] };

static SECTIONS: KeyGroup = KeyGroup::Listed(&[
    section("bgp", &[BGP_OPTIONS, PEERS], "enables BGP mode"),
    section("arp", &[options("arp")], "enables ARP/NDP mode"),
    section("table", &[options("table")], "enables routing-table mode"),
    section("services", &[SERVICE_OPTIONS, EGRESS], "enables LoadBalancer Services"),
    section("provider", &[options("provider"), METAL], "source of the BGP peers, instead of `bgp`"),
    section("election", &[ELECTION_OPTIONS], "enables leader election"),
    custom(
        "loadBalancers",
        ValueType::TEXTS,
        "TCP load balancers, in the syntax of --loadBalancers: 8443;backends=10.0.0.1:6443 10.0.0.2:6443",
    ),
    section("health", &[HEALTH_SWITCH, options("health")], "health check of the server behind the VIPs"),
    section(
        "hooks",
        &[HOOK_EVENTS, options("hooks")],
        "commands or HTTP calls that run when this node gains or loses a VIP",
    ),
    section("node", &[options("node")], "node identity and Kubernetes API access"),
    section("control", &[options("control")], "control socket and HTTP endpoints"),
    section("log", &[LOG_LEVEL, options("log")], "logs"),
]);

static BGP_OPTIONS: KeyGroup = KeyGroup::Options {
    section: "bgp",
    order: &[
        "enabled",
        "localAS",
        "routerID",
        "holdTimeSeconds",
        "keepaliveSeconds",
        "listenPort",
        "sourceAddress",
        "sourceInterface",
        "standby",
        "gracefulRestartSeconds",
        "fence",
        "asPathFence",
        "origin",
    ],
};

static SERVICE_OPTIONS: KeyGroup = KeyGroup::Options {
    section: "services",
    order: &[
        "enabled",
        "namespace",
        "className",
        "classOnly",
        "interface",
        "spread",
        "leaseName",
        "pool",
        "metallbNamespace",
        "leaveStatus",
        "bindInBGP",
        "honorExcludeLabel",
        "preferWorkers",
        "shareControlPlaneVIP",
        "answerPing",
        "holdover",
        "kubeProxyHealthAddress",
    ],
};

static EGRESS_OPTIONS: KeyGroup = KeyGroup::Options {
    section: "services.egress",
    order: &[
        "podNetworks",
        "serviceNetworks",
        "alwaysExcludeCluster",
        "removeKubeVipTables",
        "kubeVipInstance",
        "tunnelPort",
    ],
};

static METAL_OPTIONS: KeyGroup = KeyGroup::Options {
    section: "provider.metal",
    order: &["enabled", "key", "keyFile", "projectID", "project", "device", "url", "caFile"],
};

static ELECTION_OPTIONS: KeyGroup = KeyGroup::Options {
    section: "election",
    order: &[
        "enabled",
        "leaseName",
        "namespace",
        "leaseDurationSeconds",
        "renewDeadlineSeconds",
        "retryPeriodSeconds",
        "heartbeatMilliseconds",
        "heartbeatPort",
        "priority",
        "failbackDelaySeconds",
        "preserveVIP",
        "type",
        "etcdEndpoints",
        "localMember",
        "remoteMembers",
        "memberKeyFile",
    ],
};

static EGRESS: KeyGroup =
    KeyGroup::Listed(&[section("egress", &[EGRESS_OPTIONS], "settings for Services with egress")]);

static METAL: KeyGroup = KeyGroup::Listed(&[section("metal", &[METAL_OPTIONS], "enables the Equinix Metal provider")]);

static HEALTH_SWITCH: KeyGroup =
    KeyGroup::Listed(&[custom("enabled", ValueType::Switch, "whether to run the health check (default true)")]);

static HOOK_EVENTS: KeyGroup = KeyGroup::Listed(&[
    section("gain", &[options("hooks.gain")], "what runs when this node gains a VIP"),
    section("loss", &[options("hooks.loss")], "what runs when this node loses a VIP"),
]);

static LOG_LEVEL: KeyGroup =
    KeyGroup::Listed(&[custom("level", ValueType::Keyword(&["debug", "info", "warn", "error"]), "log level")]);

static PEERS: KeyGroup = KeyGroup::Listed(&[
    section("peerDefaults", &[PEER, ATTRIBUTES], "default settings for all peers"),
    custom(
        "peers",
        ValueType::List {
            item_type: &ValueType::Keys(&[PEER_HOST, PEER, ATTRIBUTES]),
            min_items: 1,
            accepts_scalar: false,
        },
        "BGP peers",
    ),
]);

static VIP: KeyGroup = KeyGroup::Listed(&[
    required(custom("address", ValueType::Text, "IPv4 or IPv6 address")),
    setting("peers", ValueType::TEXTS, keys::PEERS),
    setting("lease", ValueType::Text, keys::LEASE),
]);

static ATTRIBUTES: KeyGroup = KeyGroup::Listed(&[
    setting("communities", ValueType::TEXTS, keys::COMMUNITY),
    setting("med", number_in(keys::ANY_U32), keys::MED),
    setting("localPref", number_in(keys::ANY_U32), keys::LOCAL_PREF),
    setting("prepend", number_in(keys::PREPEND_COUNTS), keys::PREPEND),
]);

static PEER_HOST: KeyGroup = KeyGroup::Listed(&[
    custom("address", ValueType::Text, "the peer's IP address; or `interface`"),
    custom("interface", ValueType::Text, "interface on which to discover an unnumbered peer; or `address`"),
]);

static PEER: KeyGroup = KeyGroup::Listed(&[
    custom(
        "as",
        ValueType::AS_NUMBER,
        "the peer's AS number; the local AS selects iBGP; if unset, an unnumbered peer may be in any external AS",
    ),
    custom("port", PORT, "the peer's TCP port (default 179)"),
    custom("password", ValueType::Secret, "the TCP-MD5 password (RFC 2385), 1 to 80 bytes"),
    setting("passwordFile", ValueType::Text, keys::PASSWORD_FILE),
    custom("multihop", ValueType::Switch, "allow a peer that is not directly connected"),
    setting("ttlSecurity", number_in(keys::TTL_SECURITY_HOPS), keys::TTL_SECURITY),
    setting("connect", ValueType::Keyword(&["active", "passive", "both"]), keys::CONNECT),
    setting("families", FAMILIES, keys::FAMILIES),
    setting("requireFamilies", ValueType::Switch, keys::REQUIRE_FAMILIES),
    setting("extendedNextHop", ValueType::Switch, keys::EXTENDED_NEXT_HOP),
    setting("nextHop", ValueType::TEXTS, keys::NEXT_HOP),
    setting("description", ValueType::Text, keys::DESCRIPTION),
    setting("shutdownText", ValueType::Text, keys::SHUTDOWN_TEXT),
    setting("gracefulShutdownMilliseconds", number_in(keys::GRACEFUL_SHUTDOWN_MILLIS), keys::GRACEFUL_SHUTDOWN),
    custom("bfd", ValueType::Keys(&[BFD]), "enables BFD (RFC 5880)"),
]);

static BFD: KeyGroup = KeyGroup::Listed(&[
    setting("enabled", ValueType::Switch, keys::BFD),
    setting("receiveMilliseconds", number_in(bfd::INTERVALS), keys::BFD_RX),
    setting("transmitMilliseconds", number_in(bfd::INTERVALS), keys::BFD_TX),
    setting("multiplier", number_in(keys::BFD_MULTIPLIERS), keys::BFD_MULTIPLIER),
    setting("strict", ValueType::Switch, keys::BFD_STRICT),
]);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options;

    /// Collects the path of every key that sets an option, and checks the order lists on the way.
    fn collect_option_paths(value_type: &ValueType, prefix: &str, paths: &mut Vec<String>) {
        let ValueType::Keys(groups) = value_type else { return };
        for group in *groups {
            let KeyGroup::Options { order, .. } = group else { continue };
            for key in *order {
                assert!(value_type.field(key).is_some(), "{prefix}{key} is ordered but not declared");
            }
        }

        for field in value_type.fields() {
            let path = format!("{prefix}{}", field.key);
            collect_option_paths(&field.value_type, &format!("{path}."), paths);
            if matches!(field.target, Target::Option(_)) {
                paths.push(path);
            }
        }
    }

    #[test]
    fn every_declared_file_key_appears_at_its_path() {
        let mut found = Vec::new();
        collect_option_paths(&ROOT, "", &mut found);
        found.sort_unstable();

        let mut declared: Vec<&str> = options::rows().filter_map(|row| row.rules.file_key).collect();
        declared.sort_unstable();
        assert_eq!(found, declared);
    }
}
