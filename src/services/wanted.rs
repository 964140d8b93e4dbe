//! What one Service asks for, in its own words.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Deserializer};

use crate::config::{ServicesConfig, attributes, listed, shortened, virtual_ip};
use crate::vip::{Attributes, Interface, ObjectName};

/// The addresses, by commas: before everything else.
pub(super) const ADDRESSES: &str = "kube-vip.io/loadbalancerIPs";
/// The Service is none of ours.
const IGNORE: &str = "kube-vip.io/ignore";
/// The interface of its addresses.
pub(super) const INTERFACE: &str = "kube-vip.io/serviceInterface";
/// A lease that Services share.
const LEASE: &str = "kube-vip.io/leaseName";
/// It has a lease of its own.
const OWN_ELECTION: &str = "kube-vip.io/forcePerServiceElection";
/// It is served though nobody stands behind it.
const WITHOUT_ENDPOINTS: &str = "kube-vip.io/allow-reconcile-without-endpoints";
/// Its addresses answer at all ports.
const OPEN: &str = "kube-vip.io/ignore-service-security";
/// What its routes carry, in the words of `--vipOptions`.
pub(super) const OPTIONS: &str = "vipcast.io/options";
/// Which node has its addresses, where one does: written by that node.
pub(super) const HOST: &str = "kube-vip.io/vipHost";
/// The addresses that it got by DHCP, of IPv4 and of IPv6.
pub(super) const LEASED: [&str; 2] = ["vipcast.io/dhcp-ipv4", "vipcast.io/dhcp-ipv6"];
/// What it would like to get by DHCP; kube-vip writes there what it got.
const REQUESTED: &str = "kube-vip.io/requestedIP";
/// By which host name it asks there, and by which Ethernet address.
const HOST_NAME: &str = "kube-vip.io/loadbalancerHostname";
const HARDWARE: &str = "kube-vip.io/hwaddr";
/// A condition in the status of a Service whose addresses are of its own words, and go with them.
pub const ASSIGNED: &str = "vipcast.io/Assigned";

/// kube-vip's annotations that ask for what there is not, and why.
const UNKNOWN: [(&str, &str); 4] = [
    ("kube-vip.io/serviceVLAN", "VLANs are not made: name an existing one by kube-vip.io/serviceInterface"),
    ("kube-vip.io/egress", "pods leave with their node's address, not with the Service's"),
    ("kube-vip.io/flush-conntrack", "what the kernel knows of open connections is left alone"),
    ("kube-vip.io/forwardUPNP", "no ports are opened at a home router"),
];

/// A Service has so many addresses at most.
const MOST: usize = 16;
/// Of a mistake in its options so many letters are said.
const LONGEST: usize = 200;

/// A Service as the API has it, as far as it matters here.
#[derive(Clone, Debug, Default)]
pub struct Object {
    /// Its name.
    pub name: String,
    /// Its namespace.
    pub namespace: String,
    /// Distinguishes it from another one that has its name later.
    pub uid: String,
    /// When it was made, in seconds since 1970.
    pub created: i64,
    /// Its annotations.
    pub annotations: BTreeMap<String, String>,
    /// Whether it is being deleted.
    pub is_deleted: bool,
    /// Whether it is, and waits for a cloud provider.
    pub awaits_cleanup: bool,
    /// What it is to be.
    pub spec: Spec,
    /// What it is.
    pub status: Status,
}

impl Object {
    /// Its name with its namespace.
    #[must_use]
    pub fn full_name(&self) -> ObjectName {
        ObjectName::new(&self.namespace, &self.name)
    }
}

/// What is `null`, as Go writes an empty list, is as good as not there.
pub(super) fn or_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// `ServiceSpec`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Spec {
    /// `LoadBalancer`, or what is none of ours.
    #[serde(rename = "type")]
    pub kind: String,
    /// The older way to ask for one address.
    #[serde(rename = "loadBalancerIP")]
    pub load_balancer_ip: Option<String>,
    /// Its addresses within the cluster, or `None`.
    #[serde(rename = "clusterIPs", deserialize_with = "or_default")]
    pub cluster_ips: Vec<String>,
    /// Who is to look after it.
    pub load_balancer_class: Option<String>,
    /// `Local`: only nodes with an endpoint serve it.
    pub external_traffic_policy: Option<String>,
    /// The labels of its pods.
    #[serde(deserialize_with = "or_default")]
    pub selector: BTreeMap<String, String>,
    /// `IPv4`, `IPv6` or both.
    #[serde(deserialize_with = "or_default")]
    pub ip_families: Vec<String>,
    /// Whether it is to have both.
    pub ip_family_policy: Option<String>,
    /// What it answers at.
    #[serde(deserialize_with = "or_default")]
    pub ports: Vec<Port>,
}

/// `ServicePort`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Port {
    /// `TCP`, `UDP` or `SCTP`.
    #[serde(default)]
    pub protocol: String,
    /// Its number.
    pub port: u16,
}

impl Port {
    /// The protocol's number in IP.
    #[must_use]
    pub fn number(&self) -> u8 {
        match self.protocol.as_str() {
            "UDP" => 17,
            "SCTP" => 132,
            _ => 6,
        }
    }
}

/// `ServiceStatus`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// Where it is reached.
    #[serde(deserialize_with = "or_default")]
    pub load_balancer: LoadBalancer,
    /// Whose word that is, among others.
    #[serde(deserialize_with = "or_default")]
    pub conditions: Vec<Condition>,
}

/// `LoadBalancerStatus`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct LoadBalancer {
    /// The addresses.
    #[serde(deserialize_with = "or_default")]
    pub ingress: Vec<Ingress>,
}

/// `LoadBalancerIngress`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Ingress {
    /// An address.
    pub ip: Option<String>,
}

/// `Condition`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Condition {
    /// What it is about.
    #[serde(rename = "type")]
    pub kind: String,
}

/// Whose word the addresses of a Service are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// Its own, by annotation or `loadBalancerIP`.
    Words,
    /// Another program's, which wrote its status.
    Status,
    /// Nobody's: it may get one.
    #[default]
    None,
    /// It has none and gets none: it is being deleted, or to be left alone.
    Over,
}

/// An address that a Service wants by DHCP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ByDhcp {
    /// Whether it is to be an IPv6 one.
    pub is_v6: bool,
    /// By which host name it asks.
    pub host: String,
    /// By which Ethernet address, where it says one.
    pub mac: Option<[u8; 6]>,
    /// What it has, or would like to have.
    pub known: Option<IpAddr>,
}

/// What a Service asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Distinguishes it from another one that has its name later.
    pub uid: String,
    /// When it was made: of two that want the same the older one has it.
    pub created: i64,
    /// Its addresses, as far as they are good.
    pub addresses: Vec<IpAddr>,
    /// Those that it wants by DHCP.
    pub by_dhcp: Vec<ByDhcp>,
    /// Whose word they are.
    pub origin: Origin,
    /// Whether each of its families is IPv6, the first one first.
    pub families: Vec<bool>,
    /// Whether one is enough where it has both.
    pub one_is_enough: bool,
    /// What it answers at.
    pub ports: BTreeSet<Port>,
    /// Whether only nodes with an endpoint serve it.
    pub is_local: bool,
    /// The labels of its pods, where that matters to others: where it is local.
    pub selector: BTreeMap<String, String>,
    /// Whether it is served though nobody stands behind it.
    pub without_endpoints: bool,
    /// Which interface has its addresses; `None`: that of all Services.
    pub interface: Option<Interface>,
    /// The lease whose holder serves it, where it names one.
    pub lease: Option<ObjectName>,
    /// Whether it asks for a lease of its own.
    pub own_election: bool,
    /// What its routes carry; `None`: it cannot be read.
    pub attributes: Option<Attributes>,
    /// The addresses in its status.
    pub ingress: Vec<IpAddr>,
    /// Whether these were written there because of its own words, and go with them.
    pub is_assigned: bool,
    /// Whether it is being deleted, and waits for a cloud provider.
    pub awaits_cleanup: bool,
    /// The node that is said to have its addresses.
    pub vip_host: Option<String>,
    /// Whether they answer at all ports, whatever the configuration says.
    pub is_open: bool,
    /// What of its words cannot be, a sentence each.
    pub refusals: Vec<String>,
}

impl Wanted {
    /// Whether a node had this address for it, or another program says that one has.
    #[must_use]
    pub fn was_served_at(&self, address: IpAddr) -> bool {
        self.ingress.contains(&address) && (self.vip_host.is_some() || !self.is_assigned)
    }

    /// Whether both can have one address: at other ports, and served by the same nodes.
    #[must_use]
    pub fn goes_with(&self, other: &Self) -> bool {
        self.ports.is_disjoint(&other.ports) && self.is_local == other.is_local && self.selector == other.selector
    }
}

/// What a Service asks for; `None`: it is none of ours.
#[must_use]
pub fn read(object: &Object, config: &ServicesConfig) -> Option<Wanted> {
    let Object { annotations, spec, status, .. } = object;
    let is_on = |key| annotations.get(key).is_some_and(|text| text.trim() == "true");
    if spec.kind != "LoadBalancer" || !config.class.has(spec.load_balancer_class.as_deref()) {
        return None;
    }
    let is_assigned = status.conditions.iter().any(|condition| condition.kind == ASSIGNED);
    if object.is_deleted || is_on(IGNORE) {
        return over(object, is_assigned);
    }
    let is_asked = |key| annotations.get(key).is_some_and(|text| !matches!(text.trim(), "" | "false"));
    let unknown = UNKNOWN.iter().filter(|(key, _)| is_asked(*key));
    let mut refusals: Vec<String> = unknown.map(|(key, why)| format!("{key} has no effect: {why}")).collect();
    let ingress: Vec<IpAddr> =
        status.load_balancer.ingress.iter().filter_map(|ingress| ingress.ip.as_ref()?.parse().ok()).collect();
    let (mut texts, origin) = words(annotations.get(ADDRESSES), spec, &ingress, is_assigned);
    let by_dhcp = by_dhcp(&mut texts, object, &mut refusals);
    let families: Vec<bool> = spec.ip_families.iter().map(|family| family == "IPv6").collect();
    let is_local = spec.external_traffic_policy.as_deref() == Some("Local");
    let lease = annotations.get(LEASE).and_then(|text| lease(text, is_local, &object.namespace, &mut refusals));
    let addresses = addresses(&texts, &families, &mut refusals);
    let one_is_enough = spec.ip_family_policy.as_deref() != Some("RequireDualStack");
    let has = |is_v6: bool| {
        addresses.iter().any(|address| address.is_ipv6() == is_v6) || by_dhcp.iter().any(|one| one.is_v6 == is_v6)
    };
    if !one_is_enough && has(false) != has(true) {
        let missing = if has(true) { "IPv4" } else { "IPv6" };
        refusals
            .push(format!("it requires both families, and asks for no address of {missing}: add one to {ADDRESSES}"));
    }
    Some(Wanted {
        uid: object.uid.clone(),
        created: object.created,
        by_dhcp,
        origin,
        addresses,
        families,
        one_is_enough,
        ports: spec.ports.iter().cloned().collect(),
        is_local,
        selector: if is_local { spec.selector.clone() } else { BTreeMap::new() },
        without_endpoints: is_on(WITHOUT_ENDPOINTS),
        interface: annotations.get(INTERFACE).and_then(|text| interface(text, config, &mut refusals)),
        lease,
        own_election: is_on(OWN_ELECTION),
        attributes: annotations
            .get(OPTIONS)
            .map_or_else(|| Some(Attributes::default()), |text| options(text, &mut refusals)),
        ingress,
        is_assigned,
        awaits_cleanup: false,
        vip_host: annotations.get(HOST).cloned(),
        is_open: is_on(OPEN),
        refusals,
    })
}

/// One that is to have nothing any more; `None`: nor is there anything of ours in its status to take back.
fn over(object: &Object, is_assigned: bool) -> Option<Wanted> {
    let (uid, origin, awaits_cleanup) = (object.uid.clone(), Origin::Over, object.awaits_cleanup);
    let over = Wanted { uid, origin, is_assigned, awaits_cleanup, ..Wanted::default() };
    (object.is_deleted || is_assigned).then_some(over)
}

/// The words about its addresses, in kube-vip's order: the annotation; the status, which another program may have written;
/// the older field, which counts before a status of its family that says something else.
fn words(annotation: Option<&String>, spec: &Spec, ingress: &[IpAddr], is_assigned: bool) -> (Vec<String>, Origin) {
    let asked = spec.load_balancer_ip.as_deref().map(str::trim).filter(|text| !text.is_empty());
    if let Some(text) = annotation.map(|text| text.trim()).filter(|text| !text.is_empty()) {
        return (listed(text).take(MOST + 1).map(str::to_owned).collect(), Origin::Words);
    }
    let asked_family = asked.and_then(|text| text.parse::<IpAddr>().ok()).map(|address| address.is_ipv4());
    let of_others = ingress.iter().filter(|address| !is_assigned && Some(address.is_ipv4()) != asked_family);
    let of_others: Vec<String> = of_others.map(ToString::to_string).collect();
    let origin = match (asked, of_others.is_empty()) {
        (_, false) => Origin::Status,
        (Some(_), true) => Origin::Words,
        (None, true) => Origin::None,
    };
    (asked.map(str::to_owned).into_iter().chain(of_others).collect(), origin)
}

/// What `0.0.0.0` and `::` ask for; in their place comes what the Service got.
fn by_dhcp(texts: &mut Vec<String>, object: &Object, refusals: &mut Vec<String>) -> Vec<ByDhcp> {
    let word = |key: &str| object.annotations.get(key).map(|text| text.trim()).filter(|text| !text.is_empty());
    let mut wanted = Vec::new();
    for (any, leased) in ["0.0.0.0", "::"].into_iter().zip(LEASED) {
        let (before, is_v6) = (texts.len(), any == "::");
        let family = if is_v6 { "IPv6" } else { "IPv4" };
        // One of a family that it does not have is refused as every other.
        let has_family = object.spec.ip_families.is_empty() || object.spec.ip_families.iter().any(|own| own == family);
        texts.retain(|text| text != any || !has_family);
        if texts.len() == before {
            continue;
        }
        texts.extend(word(leased).map(str::to_owned));
        let mut known = word(leased).into_iter().chain(word(REQUESTED).into_iter().flat_map(listed));
        let mac = word(HARDWARE).and_then(|text| {
            let mac = mac(text);
            if mac.is_none() {
                refusals.push(format!("{HARDWARE}: {} is no Ethernet address, so one is made", shortened(text)));
            }
            mac
        });
        let known = known.find_map(|text| text.parse().ok().filter(|address: &IpAddr| address.is_ipv6() == is_v6));
        wanted.push(ByDhcp { is_v6, host: word(HOST_NAME).unwrap_or(&object.name).to_owned(), mac, known });
    }
    wanted
}

fn mac(text: &str) -> Option<[u8; 6]> {
    let octets = text.split(':').map(|octet| u8::from_str_radix(octet, 16).ok()).collect::<Option<Vec<u8>>>()?;
    octets.try_into().ok()
}

fn addresses(texts: &[String], families: &[bool], refusals: &mut Vec<String>) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for text in texts.iter().take(MOST) {
        let shown = shortened(text);
        match virtual_ip(text) {
            Err(why) => refusals.push(format!("{shown} {why}")),
            Ok(vip) => {
                let address = vip.address();
                if !families.is_empty() && !families.contains(&address.is_ipv6()) {
                    let family = if address.is_ipv6() { "IPv6" } else { "IPv4" };
                    refusals.push(format!("{shown} is of {family}, which this Service does not have: see ipFamilies"));
                } else if !addresses.contains(&address) {
                    addresses.push(address);
                }
            }
        }
    }
    if texts.len() > MOST {
        refusals.push(format!("it asks for more than {MOST} addresses; the first {MOST} are looked at"));
    }
    addresses
}

fn interface(text: &str, config: &ServicesConfig, refusals: &mut Vec<String>) -> Option<Interface> {
    let name = text.trim();
    if config.interface == Interface::None || name.is_empty() {
        return None;
    }
    if name == "auto" || !crate::config::is_link_name(name) {
        refusals.push(format!(
            "{INTERFACE}: {} is not the name of an interface, so the usual one is used",
            shortened(name)
        ));
        return None;
    }
    Some(Interface::Named(name.into()))
}

/// The lease that Services of a namespace share: never one that anything else holds.
fn lease(text: &str, is_local: bool, namespace: &str, refusals: &mut Vec<String>) -> Option<ObjectName> {
    if is_local {
        let why = "the pods of Services that share a lease may be on different nodes";
        refusals.push(format!("{LEASE} has no effect with externalTrafficPolicy Local: {why}"));
        return None;
    }
    // No Service's own lease has a point in its name.
    let name = format!("kubevip.{}", text.rsplit('/').next().unwrap_or_default());
    if crate::config::is_dns_subdomain(&name) {
        return Some(ObjectName::new(namespace, &name));
    }
    refusals.push(format!("{LEASE}: {} is not the name of a lease, so the usual one is used", shortened(text)));
    None
}

fn options(text: &str, refusals: &mut Vec<String>) -> Option<Attributes> {
    // They quote what may be long.
    let say = |wrong: &String| format!("{OPTIONS}: {}", wrong.chars().take(LONGEST).collect::<String>());
    attributes(text).map_err(|wrong| refusals.extend(wrong.iter().take(MOST).map(say))).ok()
}

#[cfg(test)]
mod tests;
