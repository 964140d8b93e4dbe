//! vipcast's file format: its keys, and their conversion to options.

use secrecy::SecretString;

use super::form::{Field, Form, Target};
use super::place::Source;
use super::tree::{Entry, MAX_EXPANSION, Node, Value, expansion_error};
use super::{FilePeer, FileVip, FileWords, Place};
use crate::settings::check;
use crate::settings::mpbgp::MpBgp;
use crate::settings::options::{
    ADDRESS, ARP, BGP, CONTROL_PLANE, HEALTH_ADDRESS, LEADER_ELECTION, LOAD_BALANCERS, LOG, METAL as METAL_ON,
    SERVICES, Spec, TABLE, named,
};
use crate::settings::peer::{BGP_PORT, asn, password_rules};
use crate::settings::scalar::{decimal, go_bool, is_interface_name};
use crate::settings::settings::{KEYS, Setting};
use crate::settings::{Hops, PeerHost, PeerSettings};

/// The `apiVersion` of vipcast's format.
pub(super) const API_VERSION: &str = "vipcast.io/v1alpha1";
/// The only supported `kind`.
pub(super) const KIND: &str = "Config";

const fn field(key: &'static str, form: Form, target: Target, help: &'static str) -> Field {
    Field { key, form, target, help, required: false }
}

const fn option(key: &'static str, form: Form, flag: &'static str) -> Field {
    field(key, form, Target::Option(flag), "")
}

const fn setting(key: &'static str, form: Form, name: &'static str) -> Field {
    field(key, form, Target::Setting(name), "")
}

const fn own(key: &'static str, form: Form, help: &'static str) -> Field {
    field(key, form, Target::Own, help)
}

const fn required(field: Field) -> Field {
    Field { required: true, ..field }
}

const fn number(from: u64, to: u64) -> Form {
    Form::Number { from, to }
}

const U32: u64 = u32::MAX as u64;
const PORT: Form = number(1, 65535);
const ASN: Form = number(1, U32);
/// `leaseDurationSeconds` is an int32 in the API.
const SECONDS: Form = number(1, 2_147_483_647);
const TEXTS: Form = Form::List { of: &Form::Text, least: 1, alone: true };
const COMMAND: Form = Form::List { of: &Form::Secret, least: 1, alone: true };
const FAMILIES: Form = Form::List { of: &Form::Word(&["ipv4", "ipv6"]), least: 1, alone: true };

/// The whole document.
pub(super) static ROOT: Form = Form::Keys(&[HEAD, SECTIONS, OVERRIDES]);
/// The mappings for a VIP, a peer and its BFD session.
static OF_VIP: Form = Form::Keys(&[VIP, ATTRIBUTES]);
static OF_PEER: Form = Form::Keys(&[PEER, ATTRIBUTES]);
static OF_BFD: Form = Form::Keys(&[BFD]);
/// The mapping for an override.
static OVERRIDE: Form = Form::Keys(&[WHOM, SECTIONS]);

static HEAD: &[Field] = &[
    required(own("apiVersion", Form::Word(&[API_VERSION]), "version of the file format")),
    required(own("kind", Form::Word(&[KIND]), "kind of the document")),
];

static OVERRIDES: &[Field] = &[own(
    "overrides",
    Form::Patches(&OVERRIDE),
    "per-node settings; matching entries are applied in order as JSON merge patches (RFC 7396): mappings are merged, \
     null deletes a key, and other values are replaced",
)];

static WHOM: &[Field] = &[
    own("nodes", TEXTS, "names of the nodes that the override applies to"),
    own("nodeSelector", Form::Labels, "Node labels that must all match for the override to apply"),
];

static SECTIONS: &[Field] = &[
    own(
        "vips",
        Form::List { of: &Form::TextOr(&Form::Keys(&[VIP, ATTRIBUTES])), least: 1, alone: true },
        "control-plane VIPs: addresses, DNS names, or mappings with route attributes; implies --controlplane",
    ),
    option("interface", Form::Text, "interface"),
    option("symmetricReturnPath", Form::Switch, "symmetricReturnPath"),
    option("fwmarkMask", Form::Text, "fwmarkMask"),
    option("apiPort", PORT, "port"),
    own("bgp", Form::Keys(&[BGP_KEYS]), "enables BGP mode"),
    own("arp", Form::Keys(&[ARP_KEYS]), "enables ARP/NDP mode"),
    own("table", Form::Keys(&[TABLE_KEYS]), "enables routing-table mode"),
    own("services", Form::Keys(&[SERVICES_KEYS]), "enables LoadBalancer Services"),
    own("provider", Form::Keys(&[PROVIDER]), "source of the BGP peers, instead of `bgp`"),
    own("election", Form::Keys(&[ELECTION]), "enables leader election"),
    own(
        "loadBalancers",
        TEXTS,
        "TCP load balancers, in the syntax of --loadBalancers: 8443;backends=10.0.0.1:6443 10.0.0.2:6443",
    ),
    own("health", Form::Keys(&[HEALTH]), "health check of the server behind the VIPs"),
    own("hooks", Form::Keys(&[HOOKS]), "commands or HTTP calls that run when this node gains or loses a VIP"),
    own("node", Form::Keys(&[NODE]), "node identity and Kubernetes API access"),
    own("control", Form::Keys(&[CONTROL]), "control socket and HTTP endpoints"),
    own("log", Form::Keys(&[LOGS]), "logs"),
];

static VIP: &[Field] = &[
    required(own("address", Form::Text, "IPv4 or IPv6 address")),
    setting("peers", TEXTS, "peers"),
    setting("lease", Form::Text, "lease"),
];

static ATTRIBUTES: &[Field] = &[
    setting("communities", TEXTS, "community"),
    setting("med", number(0, U32), "med"),
    setting("localPref", number(0, U32), "local-pref"),
    setting("prepend", number(0, 25), "prepend"),
];

static BGP_KEYS: &[Field] = &[
    option("enabled", Form::Switch, "bgp"),
    option("localAS", ASN, "localAS"),
    option("routerID", Form::Text, "bgpRouterID"),
    option("holdTimeSeconds", number(0, 65535), "bgpHoldTimer"),
    option("keepaliveSeconds", number(0, 65535), "bgpKeepAliveInterval"),
    option("listenPort", PORT, "bgpListenPort"),
    option("sourceAddress", Form::Text, "sourceIP"),
    option("sourceInterface", Form::Text, "sourceIF"),
    option("standby", Form::Switch, "bgpStandby"),
    option("gracefulRestartSeconds", number(0, 4095), "bgpGracefulRestart"),
    option("asPathFence", Form::NumberOr { from: 1, to: 10, word: "off" }, "bgpASPathFence"),
    own("peerDefaults", Form::Keys(&[PEER, ATTRIBUTES]), "default settings for all peers"),
    own("peers", Form::List { of: &Form::Keys(&[WHERE, PEER, ATTRIBUTES]), least: 1, alone: false }, "BGP peers"),
];

static ARP_KEYS: &[Field] = &[
    option("enabled", Form::Switch, "arp"),
    option("everyMilliseconds", number(500, 3_600_000), "vip_arpRate"),
    option("takeAddress", Form::Switch, "arpTakeAddress"),
    option("burstRate", number(1, 100_000), "arpBurstRate"),
];

static TABLE_KEYS: &[Field] = &[
    option("enabled", Form::Switch, "table"),
    option("id", ASN, "tableID"),
    option("type", number(1, 2), "tableType"),
    option("protocol", number(1, 255), "routingProtocol"),
    option("clean", Form::Switch, "cleanRoutingTable"),
];

static SERVICES_KEYS: &[Field] = &[
    option("enabled", Form::Switch, "services"),
    option("namespace", Form::Text, "svc_namespace"),
    option("className", Form::Text, "lbClassName"),
    option("classOnly", Form::Switch, "lbClassOnly"),
    option("interface", Form::Text, "serviceInterface"),
    option("spread", Form::Switch, "servicesElection"),
    option("leaseName", Form::Text, "servicesLeaseName"),
    option("pool", Form::Text, "servicesPool"),
    option("leaveStatus", Form::Switch, "disableServiceUpdates"),
    option("bindInBGP", Form::Switch, "bgpAttachIPToInterface"),
    option("honorExcludeLabel", Form::Switch, "servicesHonorExcludeLabel"),
    option("shareControlPlaneVIP", Form::Switch, "servicesShareControlPlaneVIP"),
    option("holdover", Form::Switch, "servicesHoldover"),
    option("kubeProxyHealthAddress", Form::Text, "kubeProxyHealthAddress"),
    own("egress", Form::Keys(&[EGRESS]), "settings for Services with egress"),
];

static WHERE: &[Field] = &[
    own("address", Form::Text, "the peer's IP address; or `interface`"),
    own("interface", Form::Text, "interface on which to discover an unnumbered peer; or `address`"),
];

static PEER: &[Field] = &[
    own(
        "as",
        ASN,
        "the peer's AS number; the local AS selects iBGP; if unset, an unnumbered peer may be in any external AS",
    ),
    own("port", PORT, "the peer's TCP port (default 179)"),
    own("password", Form::Secret, "the TCP-MD5 password (RFC 2385), 1 to 80 bytes"),
    setting("passwordFile", Form::Text, "password-file"),
    own("multihop", Form::Switch, "allow a peer that is not directly connected"),
    setting("ttlSecurity", number(1, 254), "ttl-security"),
    setting("connect", Form::Word(&["active", "passive", "both"]), "connect"),
    setting("families", FAMILIES, "families"),
    setting("requireFamilies", Form::Switch, "require-families"),
    setting("extendedNextHop", Form::Switch, "extended-next-hop"),
    setting("nextHop", TEXTS, "next-hop"),
    setting("description", Form::Text, "description"),
    setting("shutdownText", Form::Text, "shutdown-text"),
    setting("gracefulShutdownMilliseconds", number(0, 60_000), "graceful-shutdown"),
    own("bfd", Form::Keys(&[BFD]), "enables BFD (RFC 5880)"),
];

static BFD: &[Field] = &[
    setting("enabled", Form::Switch, "bfd"),
    setting("receiveMilliseconds", number(10, 1000), "bfd-rx"),
    setting("transmitMilliseconds", number(10, 1000), "bfd-tx"),
    setting("multiplier", number(3, 255), "bfd-multiplier"),
    setting("strict", Form::Switch, "bfd-strict"),
];

static PROVIDER: &[Field] = &[
    option("annotations", Form::Text, "annotations"),
    own("metal", Form::Keys(&[METAL]), "enables the Equinix Metal provider"),
];

static METAL: &[Field] = &[
    option("enabled", Form::Switch, "metal"),
    option("key", Form::Secret, "metalKey"),
    option("keyFile", Form::Text, "metalKeyFile"),
    option("projectID", Form::Text, "metalProjectID"),
    option("project", Form::Text, "metalProject"),
    option("device", Form::Text, "metalDevice"),
    option("url", Form::Text, "metalAPI"),
    option("caFile", Form::Text, "metalCA"),
];

static ELECTION: &[Field] = &[
    option("enabled", Form::Switch, "leaderElection"),
    option("leaseName", Form::Text, "leaseName"),
    option("namespace", Form::Text, "namespace"),
    option("leaseDurationSeconds", SECONDS, "leaseDuration"),
    option("renewDeadlineSeconds", SECONDS, "leaseRenewDuration"),
    option("retryPeriodSeconds", SECONDS, "leaseRetry"),
    option("heartbeatMilliseconds", number(0, 10_000), "heartbeatInterval"),
    option("heartbeatPort", PORT, "heartbeatPort"),
    option("priority", number(1, 255), "nodePriority"),
    option("failbackDelaySeconds", Form::NumberOr { from: 0, to: 86_400, word: "off" }, "failbackDelay"),
    option("preserveVIP", Form::Switch, "preserveVipOnLeadershipLoss"),
    option("type", Form::Word(&["kubernetes", "etcd", "members"]), "leaderElectionType"),
    option("etcdEndpoints", Form::Text, "etcdEndpoints"),
    option("localMember", Form::Text, "localPeer"),
    option("remoteMembers", Form::Text, "remotePeers"),
    option("memberKeyFile", Form::Text, "memberKeyFile"),
];

static HEALTH: &[Field] = &[
    own("enabled", Form::Switch, "whether to run the health check (default true)"),
    option("url", Form::Text, "controlPlaneHealthCheckAddress"),
    option("periodSeconds", number(1, 3600), "controlPlaneHealthCheckPeriodSeconds"),
    option("timeoutSeconds", number(1, 3600), "controlPlaneHealthCheckTimeoutSeconds"),
    option("failureThreshold", number(1, 1000), "controlPlaneHealthCheckFailureThreshold"),
    option("caFile", Form::Text, "controlPlaneHealthCheckCAPath"),
    option("serverName", Form::Text, "controlPlaneHealthCheckServerName"),
    option("failOpen", Form::Switch, "controlPlaneHealthCheckFailOpen"),
];

static EGRESS: &[Field] = &[
    option("podNetworks", TEXTS, "egress_podcidr"),
    option("serviceNetworks", TEXTS, "egress_servicecidr"),
    option("alwaysExcludeCluster", Form::Switch, "egress_enableinternalsnat"),
    option("removeKubeVipTables", Form::Switch, "egress_clean"),
    option("kubeVipInstance", Form::Text, "instanceName"),
    option("tunnelPort", PORT, "egressTunnelPort"),
];

static HOOKS: &[Field] = &[
    own("gain", Form::Keys(&[GAIN]), "what runs when this node gains a VIP"),
    own("loss", Form::Keys(&[LOSS]), "what runs when this node loses a VIP"),
    option("addresses", TEXTS, "hookAddresses"),
    option("timeoutSeconds", number(1, 600), "hookTimeout"),
    option("retries", number(0, 100_000), "hookRetries"),
    option("headersFile", Form::Text, "hookHeadersFile"),
    option("caFile", Form::Text, "hookCA"),
];

static GAIN: &[Field] = &[
    option("command", COMMAND, "gainHookCommand"),
    option("url", Form::Secret, "gainHookURL"),
    option("method", Form::Text, "gainHookMethod"),
    option("body", Form::Secret, "gainHookBody"),
];

static LOSS: &[Field] = &[
    option("command", COMMAND, "lossHookCommand"),
    option("url", Form::Secret, "lossHookURL"),
    option("method", Form::Text, "lossHookMethod"),
    option("body", Form::Secret, "lossHookBody"),
];

static NODE: &[Field] = &[
    option("name", Form::Text, "nodeName"),
    option("kubeconfig", Form::Text, "k8sConfigPath"),
    option("drainOnCordon", Form::Switch, "drainOnCordon"),
];

static CONTROL: &[Field] =
    &[option("socket", Form::Text, "controlSocket"), option("http", Form::Text, "prometheusHTTPServer")];

static LOGS: &[Field] = &[
    own("level", Form::Word(&["debug", "info", "warn", "error"]), "log level"),
    option("format", Form::Word(&["text", "json"]), "logFormat"),
];

/// Converts a type-checked document, with its overrides applied, to option values.
pub(super) fn words(root: &Node, file: &Source) -> FileWords {
    let mut words = FileWords::default();
    walk(&ROOT, root, file, &mut words);
    if let Some(vips) = root.get("vips") {
        words.set_if_absent(&CONTROL_PLANE, "true", file.place(vips));
        let items = if vips.items().is_empty() { std::slice::from_ref(vips) } else { vips.items() };
        items.iter().for_each(|item| vip(item, file, &mut words));
    }
    let balancers = root.get("loadBalancers").map(Node::items).unwrap_or_default();
    balancers.iter().for_each(|item| words.push(&LOAD_BALANCERS, text(item), file.place(item)));
    let metal = root.get("provider").and_then(|provider| provider.get("metal"));
    let sections = [
        (root.get("bgp"), &BGP),
        (root.get("arp"), &ARP),
        (root.get("table"), &TABLE),
        (root.get("services"), &SERVICES),
        (root.get("election"), &LEADER_ELECTION),
        (metal, &METAL_ON),
    ];
    for (section, on) in sections {
        if let Some(section) = section {
            words.set_if_absent(on, "true", file.place(section));
        }
    }
    if let Some(off) = root.get("health").and_then(|health| health.get("enabled")).filter(|on| is_off(on)) {
        words.set(&HEALTH_ADDRESS, "off", file.place(off));
    }
    if let Some(level) = root.get("log").and_then(|log| log.get("level")) {
        let number = match text(level) {
            "debug" => "-4",
            "warn" => "4",
            "error" => "8",
            _ => "0",
        };
        words.set(&LOG, number, file.place(level));
    }
    if let Some(bgp) = root.get("bgp") {
        peers(bgp, file, &mut words);
    }
    words
}

fn text(node: &Node) -> &str {
    if let Value::Scalar { text, .. } = &node.value { text } else { "" }
}

/// The text of a scalar, or the items of a list joined by spaces.
fn joined(node: &Node) -> String {
    match &node.value {
        Value::List(items) => items.iter().map(text).collect::<Vec<_>>().join(" "),
        Value::Null | Value::Scalar { .. } | Value::Map(_) => text(node).to_owned(),
    }
}

/// The value of an option. A list is joined by commas or, for a command, whose items may contain any character, as JSON.
fn option_value(spec: &Spec, node: &Node) -> String {
    let items: Vec<&str> = node.items().iter().map(text).collect();
    match &node.value {
        Value::List(_) if spec.kind.is_list() => items.join(","),
        Value::List(_) => serde_json::Value::from(items).to_string(),
        Value::Null | Value::Scalar { .. } | Value::Map(_) => text(node).to_owned(),
    }
}

fn is_off(node: &Node) -> bool {
    go_bool(text(node)) == Some(false)
}

/// Recursively converts the keys that map directly to options.
fn walk(form: &Form, node: &Node, file: &Source, words: &mut FileWords) {
    for Entry { key, value, .. } in node.entries() {
        let Some(field) = form.fields().find(|field| field.key == key) else { continue };
        match (field.target, field.form) {
            (Target::Option(flag), _) => {
                if let Some(spec) = named(flag) {
                    words.set(spec, option_value(spec, value), file.place(value));
                }
            }
            (Target::Own, Form::Keys(_)) => walk(&field.form, value, file, words),
            (Target::Own | Target::Setting(_), _) => {}
        }
    }
}

fn vip(node: &Node, file: &Source, words: &mut FileWords) {
    let address = node.get("address").unwrap_or(node);
    if text(address).contains(',') {
        words.mistake(&file.place(address), "contains a comma; expected one address per list item");
        return;
    }
    if check::is_name(text(address)) {
        words.push(&ADDRESS, text(address), file.place(address));
        if node.get("address").is_some_and(|_| node.entries().len() > 1) {
            words.mistake(&file.place(node), "has per-VIP settings for a host name; they require an IP address");
        }
        return;
    }
    let vip = match check::virtual_ip(text(address)) {
        Ok(vip) => vip,
        Err(why) => return words.mistake(&file.place(address), format!("{:?} {why}", text(address))),
    };
    words.push(&ADDRESS, text(address), file.place(address));
    let settings = settings(&OF_VIP, node, file, words);
    if !settings.is_empty() {
        words.vips.push(FileVip { place: file.place(address), vip, settings });
    }
}

/// The settings of a peer or VIP with their locations. Errors are recorded in `words`.
fn settings(
    form: &'static Form,
    node: &Node,
    file: &Source,
    words: &mut FileWords,
) -> Vec<(Place, &'static str, Setting)> {
    let mut found = Vec::new();
    for Entry { key, value, .. } in node.entries() {
        let Some(Field { target: Target::Setting(name), .. }) = form.fields().find(|field| field.key == key) else {
            continue;
        };
        let Some(known) = KEYS.iter().find(|known| known.name == *name) else { continue };
        let text = joined(value);
        match (known.read)(&text) {
            Ok(setting) => found.push((file.place(value), known.name, setting)),
            Err(why) => words.mistake(&file.place(value), format!("{text:?} {why}")),
        }
    }
    found
}

fn peers(bgp: &Node, file: &Source, words: &mut FileWords) {
    let Some(list) = bgp.get("peers") else { return };
    if bgp.get("peerDefaults").map_or(0, Node::bytes).saturating_mul(list.items().len()) > MAX_EXPANSION {
        return words.mistake(&file.place(list), expansion_error("peerDefaults"));
    }
    let mut peers = Vec::new();
    for item in list.items() {
        let merged = match bgp.get("peerDefaults") {
            Some(defaults) => over(defaults, item),
            None => item.clone(),
        };
        peers.extend(peer(&merged, file, words));
    }
    words.peers = Some((file.place(list), peers));
}

/// Merges a peer over the defaults. Either of its password keys replaces both default ones.
fn over(defaults: &Node, item: &Node) -> Node {
    let mut defaults = defaults.clone();
    if let (Value::Map(entries), true) =
        (&mut defaults.value, ["password", "passwordFile"].iter().any(|key| item.get(key).is_some()))
    {
        entries.retain(|entry| entry.key != "password" && entry.key != "passwordFile");
    }
    let merged = super::merge(Some(defaults), item);
    Node { at: item.at, path: item.path.clone(), value: merged.value }
}

fn peer(node: &Node, file: &Source, words: &mut FileWords) -> Option<FilePeer> {
    let before = words.mistakes.len();
    let host = host(node, file, words);
    let asn = number_of(node, "as", file, words);
    if let (Some(PeerHost::Address(_)), None, true) = (&host, node.get("as"), words.mistakes.len() == before) {
        words.mistake(&file.place(node), "has no as; expected the peer's AS number, 1 to 4294967295");
    }
    let password = node.get("password").map(|password| {
        if let Err(why) = password_rules(text(password).as_bytes()) {
            words.mistake(&file.place(password), why);
        }
        SecretString::from(text(password))
    });
    if let (Some(_), Some(path)) = (&password, node.get("passwordFile")) {
        words.mistake(&file.place(path), "conflicts with password; set only one of them");
    }
    let mut settings = settings(&OF_PEER, node, file, words);
    if let Some(bfd) = node.get("bfd") {
        if bfd.get("enabled").is_none() {
            settings.push((file.place(bfd), "bfd", Setting::Bfd(true)));
        }
        let more = self::settings(&OF_BFD, bfd, file, words);
        let is_off = bfd.get("enabled").is_some_and(is_off);
        settings.extend(more.into_iter().filter(|(_, name, _)| !is_off || *name == "bfd"));
    }
    let port = node.get("port").and_then(|port| decimal(text(port))).and_then(|port| u16::try_from(port).ok());
    let multihop = node.get("multihop").is_some_and(|on| go_bool(text(on)) == Some(true));
    let host = host.filter(|_| words.mistakes.len() == before)?;
    let hops = Hops::multihop(multihop);
    let peer = PeerSettings { password, hops, ..PeerSettings::new(host, port.unwrap_or(BGP_PORT), asn) };
    Some(FilePeer { place: file.place(node), peer, mpbgp: MpBgp::default(), settings })
}

fn host(node: &Node, file: &Source, words: &mut FileWords) -> Option<PeerHost> {
    match (node.get("address"), node.get("interface")) {
        (Some(address), None) => {
            let ip = text(address).parse();
            // Do not quote the value: in kube-vip's peer syntax, a password follows the address.
            ip.map(PeerHost::Address)
                .map_err(|_| {
                    words
                        .mistake(&file.place(address), "is not an IP address (not shown); host names are not supported")
                })
                .ok()
        }
        (None, Some(name)) if is_interface_name(text(name)) => Some(PeerHost::Interface(text(name).to_owned())),
        (None, Some(name)) => {
            words.mistake(
                &file.place(name),
                "is not a valid interface name (not shown); expected 1 to 127 bytes without \"/\", \":\" or white \
                 space",
            );
            None
        }
        (Some(_), Some(_)) => {
            words.mistake(&file.place(node), "has an address and an interface; set only one of them");
            None
        }
        (None, None) => {
            words.mistake(
                &file.place(node),
                "has no address; expected the peer's address, or interface for an unnumbered one",
            );
            None
        }
    }
}

fn number_of(node: &Node, key: &str, file: &Source, words: &mut FileWords) -> Option<u32> {
    let value = node.get(key)?;
    asn(text(value)).map_err(|why| words.mistake(&file.place(value), format!("AS number {:?} {why}", text(value)))).ok()
}
