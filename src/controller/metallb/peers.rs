//! Translates BGPPeers. Performs no I/O.
//!
//! As in MetalLB's Go types, an empty string or a zero stands for a field that is not set.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::SignedDuration;
use secrecy::SecretString;

use super::object::{Kind, Object};
use super::references;
use super::schema::{self, Invalid, invalid};
use super::specs::{PeerSpec, any_of};
use super::store::Store;
use crate::pools::model::AnyOf;
use vipcast_base::message::Message;
use vipcast_base::peer::{
    BGP_PORT, BfdSettings, DEFAULT_HOLD_TIME, DEFAULT_KEEPALIVE, DeclaredPeer, Hops, KEEPALIVES_PER_HOLD_TIME,
    LocalEnd, MIN_HOLD_SECONDS, PeerSettings,
};
use vipcast_base::vip::PeerHost;
use vipcast_settings::{is_interface_name, password_rules, shortened};
use vipcast_wire::bgp::Family;

/// The type of a password Secret.
const BASIC_AUTH: &str = "kubernetes.io/basic-auth";
/// How long a node waits for a silent router if no timer is set: the hold time of MetalLB's native backend.
const PATIENCE: Duration = Duration::from_secs(90);
/// The shortest delay between connection attempts, in seconds.
const MIN_CONNECT_TIME: u64 = 1;
/// The longest timer, in seconds.
const MAX_TIMER: u64 = 65_535;

/// A valid BGPPeer.
pub(super) struct ParsedPeer {
    pub(super) peer: DeclaredPeer,
    /// Selects the nodes that have this peer.
    pub(super) nodes: AnyOf,
}

impl ParsedPeer {
    pub(super) fn parse(
        object: &Object,
        store: &Store,
        profiles: &BTreeMap<String, BfdSettings>,
        warnings: &mut Vec<Message>,
    ) -> Result<Self, Invalid> {
        let spec: PeerSpec = schema::read(&object.spec, warnings)?;
        if spec.my_asn == 0 {
            return Err(Invalid::new("myASN is not set", "expected the AS number of the nodes"));
        }
        if spec.disables_multiprotocol {
            warnings.push(Message::new("disableMP has no effect, as in MetalLB", "remove it"));
        }
        if !spec.secret.namespace.is_empty() && object.metadata.namespace.as_ref() != Some(&spec.secret.namespace) {
            warnings
                .push(Message::new("passwordSecret.namespace has no effect", "the Secret is read from this namespace"));
        }

        // `localASN` overrides `myASN` for this session.
        let local_as = spec.local_asn.unwrap_or(spec.my_asn);
        let mut settings = session_settings(&spec, local_as, profiles)?;
        settings.description = Some(object.name().to_owned());
        settings.password = read_password(&spec, store)?;

        let router_id = parse_address::<Ipv4Addr>("routerID", &spec.router_id, "an IPv4 address")?;
        if router_id.is_some_and(|id| id.is_unspecified()) {
            return Err(Invalid::new("routerID 0.0.0.0 is invalid", "expected another IPv4 address"));
        }
        let Timers { hold_time, keepalive, patience } = parse_timers(&spec, warnings)?;
        let connect_seconds = parse_seconds("connectTime", &spec.connect_time)?;
        settings.connect_retry = connect_seconds.map(|seconds| Duration::from_secs(seconds.max(MIN_CONNECT_TIME)));
        settings.vrf = parse_interface("vrf", &spec.vrf)?;

        let peer = DeclaredPeer {
            name: object.name().into(),
            settings,
            local_as,
            router_id,
            hold_time,
            keepalive,
            patience,
            graceful_restart: spec.graceful_restart,
        };
        Ok(Self { peer, nodes: any_of("nodeSelectors", spec.node_selectors)? })
    }
}

/// Where and how to connect to the peer.
fn session_settings(
    spec: &PeerSpec,
    local_as: u32,
    profiles: &BTreeMap<String, BfdSettings>,
) -> Result<PeerSettings, Invalid> {
    let peer_address = parse_address::<IpAddr>("peerAddress", &spec.address, "an IP address")?;
    let host = match (peer_address, parse_interface("interface", &spec.interface)?) {
        (Some(address), None) => PeerHost::Address(address.to_canonical()),
        (None, Some(name)) => PeerHost::Interface(name),
        (Some(_), Some(_)) | (None, None) => return Err(invalid!("set exactly one of peerAddress and interface")),
    };

    let asn = peer_asn(spec, local_as)?;
    let is_internal = asn == Some(local_as);
    if is_internal && spec.is_multihop {
        return Err(Invalid::new("ebgpMultiHop applies only to an eBGP peer", "remove it"));
    }

    let port = if spec.port == 0 { BGP_PORT } else { spec.port };
    let mut settings = PeerSettings::new(host, port, asn);
    // A numbered peer gets only the routes of its own family, unless dualStackAddressFamily is set.
    if let Some(address) = settings.host.address()
        && !spec.is_dual_stack
    {
        settings.families = [if address.is_ipv4() { Family::Ipv4Unicast } else { Family::Ipv6Unicast }].into();
    }
    // The link may have no IPv4 address to use as the next hop (RFC 8950).
    if spec.is_dual_stack && settings.host.address().is_some_and(|address| address.is_ipv6()) {
        settings.extended_next_hop = true;
    }
    if let Some(source) = parse_address::<IpAddr>("sourceAddress", &spec.source, "an IP address")? {
        // An unnumbered peer is reached over IPv6.
        let is_peer_v4 = settings.host.address().is_some_and(|address| address.is_ipv4());
        if is_peer_v4 != source.is_ipv4() {
            return Err(invalid!("sourceAddress {source} is not of the peer's address family"));
        }
        settings.source = LocalEnd::Address(source);
    }
    if !spec.bfd_profile.is_empty() {
        let Some(profile) = profiles.get(&spec.bfd_profile) else {
            return Err(Invalid::new(
                format!("bfdProfile {} is missing or invalid", shortened(&spec.bfd_profile)),
                references::remedy(&spec.bfd_profile, profiles.keys().map(String::as_str), "create it"),
            ));
        };
        settings.bfd = Some(*profile);
    }

    // MetalLB's native backend reaches an eBGP peer over several hops even without ebgpMultiHop, and configurations
    // rely on that. It has neither BFD nor unnumbered peers, so a peer with either needs the field.
    let is_implicitly_multihop = !is_internal && settings.bfd.is_none() && peer_address.is_some();
    settings.hops = Hops::multihop(spec.is_multihop || is_implicitly_multihop);
    Ok(settings)
}

/// The peer's AS number. `None` accepts any other than `local_as`.
fn peer_asn(spec: &PeerSpec, local_as: u32) -> Result<Option<u32>, Invalid> {
    let has_peer_asn = spec.peer_asn != 0;
    match spec.dynamic_asn.as_str() {
        "" if has_peer_asn => Ok(Some(spec.peer_asn)),
        "internal" if !has_peer_asn => Ok(Some(local_as)),
        "external" if !has_peer_asn => Ok(None),
        _ => Err(invalid!("set either peerASN, or dynamicASN to internal or external")),
    }
}

/// The TCP MD5 password, from the spec or from the Secret that it names.
fn read_password(spec: &PeerSpec, store: &Store) -> Result<Option<SecretString>, Invalid> {
    let password = match (spec.password.as_str(), spec.secret.name.as_str()) {
        (password, "") => password.to_owned(),
        ("", name) => read_secret(store, name)?,
        _ => return Err(invalid!("set at most one of password and passwordSecret")),
    };
    password_rules(password.as_bytes()).map_err(|error| invalid!("{error}"))?;
    Ok(if password.is_empty() { None } else { Some(password.into()) })
}

/// Whether a BGPPeer refers to the Secret with this name. It need not be valid, because the Secret may be what it lacks.
pub(super) fn names_secret(peer: &Object, name: &str) -> bool {
    peer.spec.pointer("/passwordSecret/name").is_some_and(|named| named == name)
}

fn read_secret(store: &Store, name: &str) -> Result<String, Invalid> {
    let error = |reason: &str| invalid!("passwordSecret: Secret {} {reason}", shortened(name));
    let Some(secret) = store.get(Kind::Secret, name) else {
        let Invalid(message) = error("was not found in this namespace");
        let remedy = references::remedy(name, store.objects(Kind::Secret).into_iter().map(Object::name), "create it");
        return Err(Invalid(message.with_remedy(Some(remedy))));
    };
    if secret.secret_type.as_deref() != Some(BASIC_AUTH) {
        return Err(error(&format!("is not of the type {BASIC_AUTH}")));
    }
    let encoded = secret.data.as_ref().and_then(|data| data.password.as_ref());
    let encoded = encoded.ok_or_else(|| error("lacks the key password"))?;
    let password = STANDARD.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    password.ok_or_else(|| error("has a password that is not UTF-8"))
}

/// The timers of a session. A hold time of zero disables both.
struct Timers {
    hold_time: Duration,
    keepalive: Duration,
    patience: Option<Duration>,
}

/// Parses `holdTime` and `keepaliveTime`. If only one is set, the other is derived from it.
fn parse_timers(spec: &PeerSpec, warnings: &mut Vec<Message>) -> Result<Timers, Invalid> {
    let configured_keepalive = parse_seconds("keepaliveTime", &spec.keepalive)?;
    let ratio = u64::from(KEEPALIVES_PER_HOLD_TIME);
    let implied_hold = configured_keepalive.map(|keepalive| (keepalive * ratio).min(MAX_TIMER));
    let configured_hold = parse_seconds("holdTime", &spec.hold_time)?;
    let Some(hold) = configured_hold.or(implied_hold) else {
        return Ok(Timers { hold_time: DEFAULT_HOLD_TIME, keepalive: DEFAULT_KEEPALIVE, patience: Some(PATIENCE) });
    };
    if hold != 0 && hold < MIN_HOLD_SECONDS {
        return Err(Invalid::new(
            format!("holdTime {hold}s is too short"),
            format!("expected 0s or at least {MIN_HOLD_SECONDS}s"),
        ));
    }

    let default_keepalive = hold / ratio;
    let keepalive = match configured_keepalive {
        // MetalLB's conversion webhook writes 0s for an omitted value.
        None | Some(0) => default_keepalive,
        Some(keepalive) if keepalive < hold => keepalive,
        Some(keepalive) if keepalive == hold => {
            warnings.push(Message::new(
                "keepaliveTime equals holdTime, so sessions would expire",
                format!("using {default_keepalive}s"),
            ));
            default_keepalive
        }
        Some(keepalive) => {
            return Err(Invalid::new(format!("keepaliveTime {keepalive}s exceeds holdTime {hold}s"), "lower it"));
        }
    };
    Ok(Timers { hold_time: Duration::from_secs(hold), keepalive: Duration::from_secs(keepalive), patience: None })
}

/// Parses a Go duration into whole seconds. The empty text is no value.
fn parse_seconds(field: &str, text: &str) -> Result<Option<u64>, Invalid> {
    let duration = match text {
        "" => return Ok(None),
        // Go accepts a zero without a unit.
        "0" => Some(SignedDuration::ZERO),
        _ => text.parse::<SignedDuration>().ok(),
    };
    match duration.and_then(|duration| u64::try_from(duration.as_secs()).ok()) {
        Some(seconds @ ..=MAX_TIMER) => Ok(Some(seconds)),
        _ => Err(Invalid::new(
            format!("{field} {} is invalid", shortened(text)),
            format!("expected a value such as 90s, up to {MAX_TIMER}s"),
        )),
    }
}

fn parse_address<T: FromStr>(field: &str, text: &str, expected: &str) -> Result<Option<T>, Invalid> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| invalid!("{field} {} is not {expected}", shortened(text)))
}

fn parse_interface(field: &str, text: &str) -> Result<Option<String>, Invalid> {
    match text {
        "" => Ok(None),
        _ if is_interface_name(text) => Ok(Some(text.to_owned())),
        _ => Err(invalid!("{field} {} is not an interface name", shortened(text))),
    }
}
