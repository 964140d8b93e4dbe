//! Replaces the DNS names in `kube-vip.io/loadbalancerIPs` with addresses. Performs no I/O.
//!
//! Every node resolves the names, and their caches expire at different times. The Service's status keeps them in
//! agreement: a node keeps an address that is in the status while the name has it, and adopts a new one from there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::request::{MAX_ADDRESSES, ServiceObject};
use vipcast_base::annotations::ADDRESSES;
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_base::vip::ObjectName;
use vipcast_settings::{is_dns_subdomain, is_valid_vip, listed, shortened};

/// The maximum number of names in all Services. Each is checked every 3 s.
const MAX_NAMES: usize = 256;
/// How long another node's answer takes precedence. It exceeds the lifetime of the resolver's cache.
const ADOPTION_TIME: Duration = Duration::from_secs(35);

/// The Services that request DNS names, and the answers for those names.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    services: BTreeMap<ObjectName, NamedService>,
    /// An entry for each name that is being resolved.
    answers: BTreeMap<String, Answer>,
}

impl Names {
    /// Records a Service and the names that have to be resolved for it. Returns it with addresses in place of its
    /// names, and warnings. `None` if it has no names.
    pub(crate) fn substitute(&mut self, object: &ServiceObject) -> Option<(ServiceObject, Vec<Message>)> {
        let previous = self.services.remove(&object.full_name());
        if dns_names(object).next().is_none() {
            if previous.is_some() {
                self.prune();
            }
            return None;
        }
        let adoption = match previous {
            Some(before) => self.next_adoption(&before.object, object, before.adoption),
            None => Adoption::None,
        };

        self.services.insert(object.full_name(), NamedService { object: object.clone(), adoption });
        self.prune();
        for name in dns_names(object) {
            if self.answers.len() < MAX_NAMES {
                self.answers.entry(name).or_default();
            }
        }
        Some(self.resolve(object, adoption))
    }

    /// The adoption after a Service has changed from `before` to `object`.
    fn next_adoption(&self, before: &ServiceObject, object: &ServiceObject, current: Adoption) -> Adoption {
        // After an edit, the status holds the addresses of the former names.
        if annotation_items(before).ne(annotation_items(object)) {
            return Adoption::None;
        }
        let ingress = object.ingress();
        if before.ingress() == ingress {
            return current;
        }
        let are_all_expected = ingress.iter().all(|address| self.is_expected_address(object, *address));
        if are_all_expected { Adoption::None } else { Adoption::Started }
    }

    /// Rewrites the annotation with one address per name and IP family. Returns a warning for each name that fails.
    fn resolve(&self, object: &ServiceObject, adoption: Adoption) -> (ServiceObject, Vec<Message>) {
        let mut texts = Vec::new();
        let mut warnings = Vec::new();
        // The addresses in the status that came from names. Each can stay with one name.
        let mut unused = object.ingress();
        unused.retain(|address| !is_listed(object, *address));
        let families = families_of(object);

        for item in annotation_items(object) {
            let Some(name) = parse_dns_name(item) else {
                texts.push(item.to_owned());
                continue;
            };

            let beyond_limit = Answer::beyond_limit();
            let answer = self.answers.get(&name).unwrap_or(&beyond_limit);
            let mut has_address = false;
            for &family in &families {
                if let Some(chosen) = answer.choose(family, &unused, adoption) {
                    unused.retain(|address| *address != chosen);
                    texts.push(chosen.to_string());
                    has_address = true;
                }
            }

            let problem = match &answer.state {
                LookupState::Failed(reason) => format!("cannot be resolved: {reason}"),
                LookupState::Resolved if !has_address => {
                    let names: Vec<&str> = families.iter().copied().map(IpVersion::name).collect();
                    format!("has no usable {} address", names.join(" or "))
                }
                LookupState::Resolved | LookupState::Pending => continue,
            };
            warnings.push(Message::new(
                format!("{ADDRESSES}: {} {problem}", shortened(item)),
                "correct the name or its DNS records",
            ));
        }

        let mut object = object.clone();
        // Without the comma, an empty list would request an address from the pool.
        object.annotations.insert(ADDRESSES.to_owned(), texts.join(",") + ",");
        (object, warnings)
    }

    pub(crate) fn remove(&mut self, service: &ObjectName) {
        if self.services.remove(service).is_some() {
            self.prune();
        }
    }

    /// Forgets the answers for names that no Service has any more.
    fn prune(&mut self) {
        let used: BTreeSet<String> = self.services.values().flat_map(|service| dns_names(&service.object)).collect();
        self.answers.retain(|name, _| used.contains(name));
    }

    /// The names to resolve.
    pub(crate) fn all(&self) -> Vec<String> {
        self.answers.keys().cloned().collect()
    }

    /// Records a round of lookups, and returns the Services that have to be read again.
    pub(crate) fn update(&mut self, now: Instant, lookups: Vec<(String, Lookup)>) -> Vec<ServiceObject> {
        let mut changed = BTreeSet::new();
        for (name, lookup) in lookups {
            let Some(answer) = self.answers.get_mut(&name) else { continue };
            let is_changed = answer.update(lookup);
            if is_changed {
                changed.insert(name);
            }
        }

        let mut outdated = Vec::new();
        for NamedService { object, adoption } in self.services.values_mut() {
            let has_ended = adoption.advance(now);
            if has_ended || dns_names(object).any(|name| changed.contains(&name)) {
                outdated.push(object.clone());
            }
        }
        outdated
    }

    /// Whether a Service lists an address, or one of its names has it.
    fn is_expected_address(&self, object: &ServiceObject, address: IpAddr) -> bool {
        let mut answers = dns_names(object).filter_map(|name| self.answers.get(&name));
        is_listed(object, address) || answers.any(|answer| answer.addresses.contains(&address))
    }
}

/// The result of one lookup.
pub(crate) type Lookup = std::io::Result<Vec<IpAddr>>;

/// A Service that requests at least one name.
#[derive(Clone, Debug)]
struct NamedService {
    /// As the API has it, with its names.
    object: ServiceObject,
    adoption: Adoption,
}

/// Whether this node follows the status in place of its own DNS answers.
///
/// It does so for [`ADOPTION_TIME`] after another node has written an address that this node's answers lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Adoption {
    None,
    /// The status has such an address. The next round of lookups starts the time limit.
    Started,
    /// The status takes precedence until this time.
    Until(Instant),
}

impl Adoption {
    /// Starts or ends the time limit. Returns whether the adoption has just ended.
    fn advance(&mut self, now: Instant) -> bool {
        match *self {
            Self::Started => *self = Self::Until(now + ADOPTION_TIME),
            Self::Until(end) if end <= now => {
                *self = Self::None;
                return true;
            }
            Self::Until(_) | Self::None => {}
        }
        false
    }
}

/// The result of all lookups of a name so far. A failure keeps the earlier addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Answer {
    /// The last known addresses of each family, in ascending order.
    addresses: BTreeSet<IpAddr>,
    state: LookupState,
}

impl Answer {
    /// Stands for a name that is not resolved, because there are too many.
    fn beyond_limit() -> Self {
        let state = LookupState::Failed(format!("more than {MAX_NAMES} names are in use"));
        Self { state, ..Self::default() }
    }

    /// The address of one family for this name. `in_status` are the addresses in the status that are not used yet.
    fn choose(&self, family: IpVersion, in_status: &[IpAddr], adoption: Adoption) -> Option<IpAddr> {
        let mut in_status = in_status.iter().copied().filter(|address| IpVersion::of(*address) == family);
        if let Some(address) = in_status.clone().find(|address| self.addresses.contains(address)) {
            return Some(address);
        }

        // The node that wrote the status may have a newer answer than this one.
        let follows_status = adoption != Adoption::None || self.state != LookupState::Resolved;
        if follows_status && let Some(address) = in_status.next() {
            return Some(address);
        }
        self.addresses.iter().copied().find(|address| IpVersion::of(*address) == family)
    }

    /// Returns whether anything changed. A lookup succeeds if one of its two queries does, so a missing family keeps
    /// its addresses.
    fn update(&mut self, lookup: Lookup) -> bool {
        let before = self.clone();
        match lookup {
            Ok(mut resolved) => {
                resolved.retain(|address| is_valid_vip(*address));
                self.addresses.retain(|earlier| resolved.iter().all(|address| address.is_ipv6() != earlier.is_ipv6()));
                self.addresses.extend(resolved);
                self.state = LookupState::Resolved;
            }
            Err(error) => self.state = LookupState::Failed(error.to_string()),
        }
        *self != before
    }
}

/// The result of the last lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum LookupState {
    #[default]
    Pending,
    Resolved,
    Failed(String),
}

/// Whether each IP family of a Service is IPv6, IPv4 first.
fn families_of(object: &ServiceObject) -> Vec<IpVersion> {
    IpVersion::ALL.into_iter().filter(|family| object.spec.has_family(*family)).collect()
}

/// The addresses and names in the annotation. One beyond the limit is kept, so that validation reports the excess.
fn annotation_items(object: &ServiceObject) -> impl Iterator<Item = &str> {
    object.annotations.get(ADDRESSES).into_iter().flat_map(|text| listed(text)).take(MAX_ADDRESSES + 1)
}

fn is_listed(object: &ServiceObject, address: IpAddr) -> bool {
    annotation_items(object).any(|item| item.parse() == Ok(address))
}

fn dns_names(object: &ServiceObject) -> impl Iterator<Item = String> {
    annotation_items(object).filter_map(parse_dns_name)
}

/// The item in lower case, if it is a DNS name. The last label must start with a letter, so that a mistyped address is
/// reported as one.
fn parse_dns_name(item: &str) -> Option<String> {
    let name = item.strip_suffix('.').unwrap_or(item);
    let starts_with_letter = name.rsplit('.').next()?.starts_with(|c: char| c.is_ascii_alphabetic());
    let is_name = starts_with_letter && is_dns_subdomain(&name.to_lowercase());
    if is_name { Some(item.to_lowercase()) } else { None }
}

#[cfg(test)]
mod tests;
