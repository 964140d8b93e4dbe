//! The sections of kube-vip's file formats. The keys that set one option each are declared in the option table.

use crate::options::{self, LOCAL_PEER, REMOTE_PEERS, Spec};

/// A mapping in the file.
pub(super) struct Section {
    /// The prefix of this section's keys in the option table. `None` if no option is declared for it.
    prefix: Option<&'static str>,
    /// The keys that do not simply set an option.
    special_keys: &'static [Key],
}

impl Section {
    /// The special keys, followed by those that the option table declares directly in this section.
    pub(super) fn keys(&self) -> Vec<Key> {
        let mut keys = self.special_keys.to_vec();
        let Some(prefix) = self.prefix else { return keys };

        for row in options::rows() {
            let names = row.rules.kube_vip_keys.iter().filter_map(|path| path.strip_prefix(prefix));
            // A name with a dot belongs to a nested section.
            for name in names.filter(|name| !name.contains('.')) {
                keys.push(key(name, Conversion::Option(row.spec)));
            }
        }
        keys
    }
}

/// A key that a section accepts.
#[derive(Clone, Copy)]
pub(super) struct Key {
    /// As kube-vip spells it.
    pub(crate) name: &'static str,
    pub(crate) conversion: Conversion,
}

/// How a key is converted.
#[derive(Clone, Copy)]
pub(super) enum Conversion {
    /// The value of this option.
    Option(&'static Spec),
    /// A nested mapping.
    Section(&'static Section),
    /// The list of BGP peers.
    Peers,
    /// The peer of `--peerAddress`.
    SinglePeer,
    /// The list of load balancers.
    Balancers,
    /// Raft's peers, which become the members in this option.
    RaftPeers(&'static Spec),
    /// Not converted on its own: the converter of the enclosing mapping combines it with other keys.
    ReadByParent,
    /// Has no effect, for the given reason.
    Ignored(&'static str),
}

const fn key(name: &'static str, conversion: Conversion) -> Key {
    Key { name, conversion }
}

/// A key that the converter of its mapping reads together with the others.
const fn read_by_parent(name: &'static str) -> Key {
    key(name, Conversion::ReadByParent)
}

/// The top level of the file.
pub(super) static TOP: Section = Section {
    prefix: Some(""),
    special_keys: &[
        // The Raft-based releases, 0.1.1 to 0.3.9.
        key("localPeer", Conversion::RaftPeers(&LOCAL_PEER)),
        key("remotePeers", Conversion::RaftPeers(&REMOTE_PEERS)),
        key("loadBalancers", Conversion::Balancers),
        // Later releases.
        key("etcd", Conversion::Section(&ETCD)),
        key("bgpConfig", Conversion::Section(&BGP)),
        key("bgpPeerConfig", Conversion::SinglePeer),
        key("zebra", Conversion::Section(&ZEBRA)),
        key("healthCheck", Conversion::Section(&HEALTH)),
        key("controlPlaneHealthCheck", Conversion::Section(&HEALTH)),
        key("leaseAnnotations", Conversion::Ignored("the lease carries vipcast's own annotations")),
        key("configFile", Conversion::Ignored("a configuration file cannot include another")),
    ],
};

static ETCD: Section = Section { prefix: Some("etcd."), special_keys: &[] };
static ZEBRA: Section = Section { prefix: Some("zebra."), special_keys: &[] };
static HEALTH: Section = Section { prefix: Some("healthCheck."), special_keys: &[] };

static BGP: Section = Section {
    prefix: Some("bgpConfig."),
    special_keys: &[key("peers", Conversion::Peers), key("zebra", Conversion::Section(&ZEBRA))],
};

/// The `--peerAddress` peer. Its port is read together with the address.
pub(super) static SINGLE_PEER: Section =
    Section { prefix: Some("bgpPeerConfig."), special_keys: &[read_by_parent("port")] };

/// The keys of a listed peer. They are read together to build one peer.
pub(super) static PEER: Section = Section {
    prefix: None,
    special_keys: &[
        read_by_parent("address"),
        read_by_parent("port"),
        read_by_parent("interface"),
        read_by_parent("as"),
        read_by_parent("password"),
        read_by_parent("multiHop"),
        read_by_parent("mpbgpNexthop"),
        read_by_parent("mpbgpIPv4"),
        read_by_parent("mpbgpIPv6"),
        read_by_parent("bfdEnabled"),
        read_by_parent("bfdReceiveInterval"),
        read_by_parent("bfdTransmitInterval"),
        read_by_parent("bfdDetectMultiplier"),
    ],
};

/// The keys of a load balancer.
pub(super) static BALANCER: Section = Section {
    prefix: None,
    special_keys: &[
        read_by_parent("name"),
        read_by_parent("type"),
        read_by_parent("port"),
        read_by_parent("ports"),
        read_by_parent("bindToVip"),
        read_by_parent("backends"),
        read_by_parent("backendPort"),
        read_by_parent("forwardingMethod"),
    ],
};

/// The keys of a backend. Early releases wrote `rawURL` and `parsedURL` alongside `url`.
pub(super) static BACKEND: Section = Section {
    prefix: None,
    special_keys: &[
        read_by_parent("address"),
        read_by_parent("port"),
        read_by_parent("url"),
        read_by_parent("rawURL"),
        read_by_parent("parsedURL"),
    ],
};
