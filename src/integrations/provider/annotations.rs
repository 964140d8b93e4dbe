//! Parses BGP settings from kube-vip's Node annotations. Performs no I/O.
//!
//! A key has the form `PREFIX/bgp-peers-INDEX-FIELD`. Each *index* describes a group of peers with the same settings,
//! and inherits unset fields from index 0. `PREFIX/FIELD` is an alias of `PREFIX/bgp-peers-0-FIELD`.
//!
//! Errors quote a value only up to its first colon, because it may be a misplaced `host:AS:password` entry.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use secrecy::SecretString;

use vipcast_settings::{FilePassword, Provided, ProvidedPeer, asn, before_colon, listed};

/// Maximum number of peers, which bounds the work done on each Node update.
const MAX_PEERS: usize = 256;

/// The index of keys that have none. The other indexes inherit from it.
const BASE_INDEX: u32 = 0;

/// Base64 as lenient as Go's decoder.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

/// The last parts of the keys.
const NODE_ASN: &str = "node-asn";
const SRC_IP: &str = "src-ip";
const PEER_ASN: &str = "peer-asn";
const PEER_IP: &str = "peer-ip";
const BGP_PASS: &str = "bgp-pass";
const MULTI_HOP: &str = "peer-multi-hop";
const FIELDS: [&str; 6] = [NODE_ASN, SRC_IP, PEER_ASN, PEER_IP, BGP_PASS, MULTI_HOP];

/// Parses the annotations of `node` whose keys start with `prefix` and a slash.
///
/// # Errors
/// One message for each missing or invalid annotation. Messages contain no passwords.
pub(crate) fn read(prefix: &str, node: &str, annotations: &BTreeMap<String, String>) -> Result<Provided, Vec<String>> {
    let fields = collect_fields(prefix, annotations);
    let count = count_peers(&fields);
    if count > MAX_PEERS {
        return Err(vec![format!("{prefix}/… lists {count} peers; the maximum is {MAX_PEERS}")]);
    }
    let mut parser = FieldParser { prefix, fields, errors: Vec::new() };
    let local_as = parser.local_as();
    let source = parser.source(BASE_INDEX);
    // An invalid address also yields `None`, but has been reported already.
    if !parser.fields.contains_key(&FieldKey { index: BASE_INDEX, field: SRC_IP }) {
        parser.report_missing(SRC_IP);
    }

    let peers = parser.peers(source);
    match (local_as, source) {
        (Some(local_as), Some(source)) if parser.errors.is_empty() => Ok(Provided {
            source: format!("the annotations {prefix}/… of node {node}"),
            local_as: Some(local_as),
            // As in kube-vip. An IPv6 source address provides no router ID.
            router_id: if let IpAddr::V4(v4) = source { Some(v4) } else { None },
            source_ip: Some(source),
            peers,
        }),
        // Each missing value has been reported, so there is at least one error.
        _ => Err(parser.errors),
    }
}

/// One Node annotation. Error messages quote its key.
#[derive(Clone, Copy)]
struct Annotation<'a> {
    key: &'a str,
    /// Trimmed, and never empty.
    value: &'a str,
}

/// The setting that an annotation's key `PREFIX/bgp-peers-INDEX-FIELD` names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct FieldKey {
    index: u32,
    /// One of [`FIELDS`].
    field: &'static str,
}

/// The annotations for each setting. There are several if their keys are aliases.
type Fields<'a> = BTreeMap<FieldKey, Vec<Annotation<'a>>>;

fn collect_fields<'a>(prefix: &str, annotations: &'a BTreeMap<String, String>) -> Fields<'a> {
    let mut fields = Fields::new();
    for (key, value) in annotations {
        let name = key.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('/'));
        let Some(field_key) = name.and_then(parse_key) else { continue };
        let value = value.trim();
        // An empty annotation counts as not set.
        if !value.is_empty() {
            fields.entry(field_key).or_default().push(Annotation { key, value });
        }
    }
    fields
}

/// The number of listed peers, including duplicates, or the number of indexes if that is larger.
fn count_peers(fields: &Fields<'_>) -> usize {
    let lists = fields.iter().filter(|(key, _)| key.field == PEER_IP).flat_map(|(_, lists)| lists);
    let peers = lists.flat_map(|list| listed(list.value)).count();
    let indexes: BTreeSet<u32> = fields.keys().map(|key| key.index).collect();
    peers.max(indexes.len())
}

/// Index and field of a key without its prefix.
fn parse_key(name: &str) -> Option<FieldKey> {
    if let Some(field) = known_field(name) {
        return Some(FieldKey { index: BASE_INDEX, field });
    }
    let (index, field) = name.strip_prefix("bgp-peers-")?.split_once('-')?;
    // `parse` would accept a leading plus sign.
    if !index.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(FieldKey { index: index.parse().ok()?, field: known_field(field)? })
}

/// The entry of [`FIELDS`] that has this name.
fn known_field(name: &str) -> Option<&'static str> {
    FIELDS.into_iter().find(|field| *field == name)
}

/// Compares peers without their labels, which name the annotation that lists them.
fn is_same_peer(peer: &ProvidedPeer, other: &ProvidedPeer) -> bool {
    let relabeled = ProvidedPeer { label: other.label.clone(), ..peer.clone() };
    relabeled == *other
}

/// Parses the fields, and collects all errors instead of stopping at the first.
struct FieldParser<'a> {
    prefix: &'a str,
    fields: Fields<'a>,
    errors: Vec<String>,
}

impl<'a> FieldParser<'a> {
    /// Records an error once.
    fn report(&mut self, text: String) {
        if !self.errors.contains(&text) {
            self.errors.push(text);
        }
    }

    fn report_missing(&mut self, field: &str) {
        let prefix = self.prefix;
        // Peers may be listed at any index. The other fields are inherited from index 0.
        let index = if field == PEER_IP { "N" } else { "0" };
        self.report(format!("Node annotation {prefix}/{field} (or {prefix}/bgp-peers-{index}-{field}) is required"));
    }

    /// The annotation of a field that has one value. Reports aliases that disagree.
    fn single_annotation(&mut self, index: u32, field: &'static str) -> Option<Annotation<'a>> {
        let aliases = self.fields.get(&FieldKey { index, field })?;
        let first = *aliases.first()?;
        if let Some(other) = aliases.iter().copied().find(|other| other.value != first.value) {
            // Messages must not quote a password.
            let conflict = if field == BGP_PASS {
                format!("{} and {} differ", first.key, other.key)
            } else {
                let first_value = before_colon(first.value);
                let other_value = before_colon(other.value);
                format!("{} is {first_value} and {} is {other_value}", first.key, other.key)
            };
            self.report(format!("{conflict}; these annotations are aliases, so set only one"));
        }
        Some(first)
    }

    /// The indexes at which a field is set.
    fn indexes_with_field(&self, field: &str) -> Vec<u32> {
        let keys = self.fields.keys().filter(|key| key.field == field);
        keys.map(|key| key.index).collect()
    }

    /// The annotation at this index, or else the one at index 0.
    fn inherited(&mut self, index: u32, field: &'static str) -> Option<Annotation<'a>> {
        self.single_annotation(index, field).or_else(|| self.single_annotation(BASE_INDEX, field))
    }

    fn parse_asn(&mut self, annotation: Annotation<'_>) -> Option<u32> {
        let Annotation { key, value } = annotation;
        match asn(value) {
            Ok(asn) => Some(asn),
            Err(reason) => {
                self.report(format!("{key}: AS number {} {reason}", before_colon(value)));
                None
            }
        }
    }

    /// The local AS number, which must be the same at every index.
    fn local_as(&mut self) -> Option<u32> {
        let Some(first) = self.single_annotation(BASE_INDEX, NODE_ASN) else {
            self.report_missing(NODE_ASN);
            return None;
        };

        let local_as = self.parse_asn(first)?;
        for index in self.indexes_with_field(NODE_ASN).into_iter().filter(|index| *index > BASE_INDEX) {
            let Some(other) = self.single_annotation(index, NODE_ASN) else { continue };
            let Some(other_as) = self.parse_asn(other) else { continue };
            if other_as != local_as {
                self.report(format!(
                    "{} is {} and {} is {}; the local AS number must be the same for all peers",
                    first.key, first.value, other.key, other.value
                ));
            }
        }
        Some(local_as)
    }

    /// The source address set at this index.
    fn source(&mut self, index: u32) -> Option<IpAddr> {
        let Annotation { key, value } = self.single_annotation(index, SRC_IP)?;
        let address = value.parse().ok();
        if address.is_none() {
            let shown = before_colon(value);
            self.report(format!("{key}: {shown} is not an IP address; expected an address of this node"));
        }
        address
    }

    /// Parses one peer address. The error omits the value, which may be part of a `host:AS:password` entry.
    fn peer_address(&mut self, key: &str, number: usize, value: &str) -> Option<IpAddr> {
        let address = value.parse().ok();
        if address.is_none() {
            let text = format!("{key}: address {number} (not shown) is not an IP address; expected a peer address");
            self.report(text);
        }
        address
    }

    /// The peers ordered by index, then as listed. `source` is the default source address.
    fn peers(&mut self, source: Option<IpAddr>) -> Vec<ProvidedPeer> {
        let mut indexes = self.indexes_with_field(PEER_IP);
        if indexes.is_empty() {
            self.report_missing(PEER_IP);
            // Continue, to report the other missing annotations too.
            indexes.push(BASE_INDEX);
        }

        let mut peers: Vec<ProvidedPeer> = Vec::new();
        for index in indexes {
            for peer in self.peers_at(index, source) {
                // kube-vip concatenates all lists. Identical entries are one peer.
                if !peers.iter().any(|other| is_same_peer(&peer, other)) {
                    peers.push(peer);
                }
            }
        }
        // The annotation exists, but lists no address.
        if peers.is_empty() && self.errors.is_empty() {
            self.report_missing(PEER_IP);
        }
        peers
    }

    /// The peers that the `peer-ip` annotations of one index list.
    fn peers_at(&mut self, index: u32, source: Option<IpAddr>) -> Vec<ProvidedPeer> {
        let asn = match self.inherited(index, PEER_ASN) {
            Some(annotation) => self.parse_asn(annotation),
            None => {
                self.report_missing(PEER_ASN);
                None
            }
        };
        let password = self.password(index);
        let multihop = self.multihop(index);
        // A peer has its own source address only if that differs from the default.
        let source_ip =
            if index == BASE_INDEX { None } else { self.source(index).filter(|address| Some(*address) != source) };

        let mut peers = Vec::new();
        let lists = self.fields.get(&FieldKey { index, field: PEER_IP }).cloned().unwrap_or_default();
        for Annotation { key, value: list } in lists {
            for (number, text) in (1..).zip(listed(list)) {
                let Some(address) = self.peer_address(key, number, text) else { continue };
                let password = password.clone();
                let label = format!("peer {address} ({key})");
                // Without an AS number an error has been recorded, so this peer is never used.
                let asn = asn.unwrap_or_default();
                peers.push(ProvidedPeer { address, asn, password, multihop, source_ip, label });
            }
        }
        peers
    }

    /// The TCP-MD5 password of the peers at this index.
    fn password(&mut self, index: u32) -> Option<SecretString> {
        let Annotation { key, value } = self.inherited(index, BGP_PASS)?;
        // Ignore line breaks, as Go does.
        let Ok(bytes) = BASE64.decode(value.replace(['\r', '\n'], "")) else {
            self.report(format!(
                "{key}: the value (not shown) is not base64; encode it with printf %s PASSWORD | base64"
            ));
            return None;
        };
        match FilePassword::parse(&bytes) {
            Ok(password) => Some(password.secret),
            Err(reason) => {
                self.report(format!("{key}: {reason}"));
                None
            }
        }
    }

    /// Whether the peers at this index are multihop.
    fn multihop(&mut self, index: u32) -> bool {
        let Some(Annotation { key, value }) = self.inherited(index, MULTI_HOP) else { return false };
        if !matches!(value, "true" | "false") {
            self.report(format!("{key}: {} is neither \"true\" nor \"false\"", before_colon(value)));
        }
        value == "true"
    }
}

#[cfg(test)]
mod tests;
