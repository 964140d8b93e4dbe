//! Parses a Service that has its addresses from an IPAddressPool. Its status is the only record of them. Pure.

use std::net::IpAddr;

use super::evidence::Mark;
use super::record::IMPLEMENTATION;
use super::{AddressSource, ServiceObject, ServiceRequest, ServiceStatus, has_family};
use vipcast_base::annotations::{
    ADDRESSES, ALLOCATED, ALLOCATED_FROM, IGNORE, OPTIONS, POOL_LABELS, REQUESTED_ADDRESSES, REQUESTED_POOL,
    SHARING_KEY,
};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::labels::Labels;
use vipcast_base::message::Message;
use vipcast_settings::{ServicesConfig, is_valid_vip, listed, shortened, virtual_ip};

/// The name of a pool: that of its IPAddressPool, or its key in the ConfigMap.
pub(crate) type PoolId = std::sync::Arc<str>;

/// What a Service asks of the pools.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolRequest {
    pub(crate) addresses: RequestedAddresses,
    /// Whether `spec.loadBalancerIP` may as well be an allocation that the owner has overridden.
    pub(crate) may_be_overridden: bool,
    /// The only pool that may be used.
    pub(crate) pool: Option<PoolId>,
    /// Services with the same key may share an address.
    pub(crate) sharing_key: Option<String>,
    /// The labels of the Service, by which pools and advertisements select it.
    pub(crate) labels: Labels,
    /// The pool from which the addresses in the status were allocated. It may have been deleted since.
    pub(crate) allocated_from: Option<PoolId>,
    /// The labels that the allocator has recorded for the pool.
    pub(crate) pool_labels: Option<Labels>,
}

/// The addresses that the owner of a Service has chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum RequestedAddresses {
    #[default]
    Any,
    /// One for each IP family.
    Exactly(Vec<IpAddr>),
    /// The Service keeps the addresses that it has, and gets no others.
    Invalid,
}

/// A parsed Service whose addresses come from an IPAddressPool.
pub(crate) struct PooledService {
    pub(crate) request: ServiceRequest,
    pub(crate) pool_request: PoolRequest,
}

/// A key of MetalLB under its current and its former prefix. If a Service has both, the first applies.
pub(crate) fn spellings(key: &str) -> [String; 2] {
    [key.to_owned(), key.replace("metallb.io/", "metallb.universe.tf/")]
}

/// Parses a Service. Returns `None` if vipcast does not manage it.
pub(crate) fn read(object: &ServiceObject, labels: Labels, config: &ServicesConfig) -> Option<PooledService> {
    // MetalLB ignores these two annotations, so honoring them would renumber or drop a Service in a migration.
    let mut without_addresses = object.clone();
    let has_kube_vip_addresses = without_addresses.annotations.remove(ADDRESSES).is_some();
    without_addresses.annotations.remove(IGNORE);
    // Advertisements decide the attributes of routes.
    let has_options = without_addresses.annotations.remove(OPTIONS).is_some();
    // These are read below, by MetalLB's rules.
    without_addresses.spec.load_balancer_ip = None;
    without_addresses.status = ServiceStatus::default();

    let mut request = super::read(&without_addresses, config)?;
    request.ingress = object.ingress();
    request.marks = Mark::all_of(object);
    // A finalizer can keep a deleted Service, and with it the addresses in its status.
    if request.address_source == AddressSource::Withdrawn {
        return Some(PooledService { request, pool_request: PoolRequest::default() });
    }

    request.addresses = usable_addresses(&request.ingress, &request.families);
    if !request.ingress.is_empty() {
        request.address_source = AddressSource::Status;
    }
    request.errors.extend(super::spelling::misspelled_for_metallb(&object.annotations));
    if has_kube_vip_addresses {
        let remedy = format!("use {REQUESTED_ADDRESSES}");
        request.errors.push(Message::new(format!("{ADDRESSES} has no effect with --metallbNamespace"), remedy));
    }
    if has_options {
        request
            .errors
            .push(Message::new(format!("{OPTIONS} has no effect with --metallbNamespace"), "use a BGPAdvertisement"));
    }

    let spec_origin = spec_origin(object, &labels);
    let mut addresses = requested_addresses(object, spec_origin, &request).unwrap_or_else(|error| {
        request.errors.push(error.message());
        RequestedAddresses::Invalid
    });
    let awaits_pool = addresses == RequestedAddresses::Any && request.ingress.is_empty();
    if awaits_pool && let Some(error) = super::spelling::misspelled_request_for_metallb(&object.annotations) {
        request.errors.push(error);
        addresses = RequestedAddresses::Invalid;
    }
    request.is_ipv6_allocated = addresses == RequestedAddresses::Any;
    let pool_request = PoolRequest {
        addresses,
        may_be_overridden: spec_origin == SpecOrigin::Unknown,
        pool: annotation(object, REQUESTED_POOL).map(PoolId::from),
        sharing_key: annotation(object, SHARING_KEY).map(str::to_owned),
        labels,
        allocated_from: annotation(object, ALLOCATED_FROM).map(PoolId::from),
        pool_labels: object.annotations.get(POOL_LABELS).and_then(|text| serde_json::from_str(text).ok()),
    };
    Some(PooledService { request, pool_request })
}

/// The addresses in a status that the Service can be served at.
fn usable_addresses(ingress: &[IpAddr], families: &[IpVersion]) -> Vec<IpAddr> {
    let mut addresses = Vec::with_capacity(ingress.len());
    for address in ingress.iter().take(super::MAX_ADDRESSES) {
        let is_valid = has_family(families, *address) && is_valid_vip(*address);
        if is_valid && !addresses.contains(address) {
            addresses.push(*address);
        }
    }
    addresses
}

/// The value of an annotation under either prefix. An empty one hides that of the former prefix.
pub(super) fn annotation<'a>(object: &'a ServiceObject, key: &str) -> Option<&'a str> {
    let value = spellings(key).iter().find_map(|key| object.annotations.get(key))?;
    let value = value.trim();
    if value.is_empty() { None } else { Some(value) }
}

/// Why the requested addresses are invalid.
#[derive(Debug)]
enum RequestError {
    BothSources,
    Overridden { text: String },
    Invalid { field: &'static str, text: String, reason: String },
    FamilyMismatch { field: &'static str, text: String, expected: String },
}

impl RequestError {
    fn message(&self) -> Message {
        match self {
            Self::BothSources => Message::new(
                format!("both spec.loadBalancerIP and {REQUESTED_ADDRESSES} are set"),
                "remove one of them",
            ),
            Self::Overridden { text } => overridden_message(text),
            Self::Invalid { field, text, reason } => {
                Message::new(format!("{field}: {} {reason}", shortened(text)), "request one address for each IP family")
            }
            Self::FamilyMismatch { field, text, expected } => Message::new(
                format!("{field}: {} does not match spec.ipFamilies", shortened(text)),
                format!("request one address each for {expected}"),
            ),
        }
    }
}

/// Why a Service does not move to the address `text` in its spec.
pub(crate) fn overridden_message(text: &str) -> Message {
    Message::new(
        format!("spec.loadBalancerIP {} was overridden by {ADDRESSES}, so the address stays", shortened(text)),
        "remove spec.loadBalancerIP to keep the address, or only the annotation to change it",
    )
}

/// Parses the addresses that the owner has chosen. There must be exactly one for each IP family of the Service.
fn requested_addresses(
    object: &ServiceObject,
    spec_origin: SpecOrigin,
    request: &ServiceRequest,
) -> Result<RequestedAddresses, RequestError> {
    let (field, text) = match (annotation(object, REQUESTED_ADDRESSES), object.spec.requested_address()) {
        (None, None) => return Ok(RequestedAddresses::Any),
        (Some(_), Some(_)) => return Err(RequestError::BothSources),
        (Some(text), None) => (REQUESTED_ADDRESSES, text),
        (None, Some(text)) => ("spec.loadBalancerIP", text),
    };

    let mut addresses = Vec::new();
    for item in listed(text).take(super::MAX_ADDRESSES) {
        let vip = virtual_ip(item).map_err(|reason| RequestError::Invalid {
            field,
            text: item.to_owned(),
            reason: reason.to_string(),
        })?;
        addresses.push(vip.address());
    }

    let mut families: Vec<IpVersion> = addresses.iter().copied().map(IpVersion::of).collect();
    families.sort_unstable();
    let mut expected = request.families.clone();
    expected.sort_unstable();
    // A Service that lists no family may request one address of either.
    let is_single_of_any_family = expected.is_empty() && families.len() == 1;
    if families != expected && !is_single_of_any_family {
        let names: Vec<&str> = expected.into_iter().map(IpVersion::name).collect();
        return Err(RequestError::FamilyMismatch { field, text: text.to_owned(), expected: names.join(" and ") });
    }
    let would_renumber = request.addresses.iter().any(|address| !addresses.contains(address));
    if would_renumber && spec_origin == SpecOrigin::Overridden {
        return Err(RequestError::Overridden { text: text.to_owned() });
    }
    Ok(RequestedAddresses::Exactly(addresses))
}

/// Who has set `spec.loadBalancerIP`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SpecOrigin {
    Owner,
    /// A ConfigMap pool, before the owner chose another address by annotation. Nobody requests it.
    Overridden,
    /// Either of them. kube-vip-cloud-provider keeps no record of its allocation.
    Unknown,
}

fn spec_origin(object: &ServiceObject, labels: &Labels) -> SpecOrigin {
    let (Some(in_spec), Some(annotated)) = (object.spec.requested_address(), object.annotation(ADDRESSES)) else {
        return SpecOrigin::Owner;
    };
    let was_in_address_pool = annotation(object, ALLOCATED_FROM).is_some();
    if was_in_address_pool || annotated == in_spec {
        return SpecOrigin::Owner;
    }
    let (label, value) = IMPLEMENTATION;
    match object.annotation(ALLOCATED) {
        Some(allocated) if listed(allocated).any(|text| text == in_spec) => SpecOrigin::Overridden,
        None if labels.get(label).is_some_and(|text| text == value) => SpecOrigin::Unknown,
        Some(_) | None => SpecOrigin::Owner,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::tests::{config, object};
    use crate::request::Ingress;
    use vipcast_settings::Election;

    fn parse(annotations: &[(&str, &str)], in_spec: Option<&str>) -> PooledService {
        let (label, value) = IMPLEMENTATION;
        parse_labelled(annotations, in_spec, [(label.to_owned(), value.to_owned())].into())
    }

    fn parse_labelled(annotations: &[(&str, &str)], in_spec: Option<&str>, labels: Labels) -> PooledService {
        let mut service = object("web", 1, 1, 80, "Cluster");
        service.spec.load_balancer_ip = in_spec.map(str::to_owned);
        service.spec.ip_families = vec!["IPv4".to_owned()];
        service.status.load_balancer.ingress = vec![Ingress { ip: Some("10.0.0.9".to_owned()) }, Ingress::default()];
        service.annotations = annotations.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned())).collect();
        read(&service, labels, &config(Election::Each)).unwrap()
    }

    #[test]
    fn an_address_that_the_status_repeats_counts_once() {
        let mut service = object("web", 1, 1, 80, "Cluster");
        let repeated = ["10.0.0.9", "10.0.0.1", "10.0.0.9"];
        service.status.load_balancer.ingress = repeated.map(|ip| Ingress { ip: Some(ip.to_owned()) }).into();
        assert_eq!(service.ingress(), [[10, 0, 0, 9], [10, 0, 0, 1]].map(IpAddr::from));
    }

    #[test]
    fn the_current_prefix_wins_even_if_it_is_empty() {
        let former = ("metallb.universe.tf/address-pool", "old");
        let pool = |annotations: &[(&str, &str)]| parse(annotations, None).pool_request.pool;
        assert_eq!(pool(&[former]), Some("old".into()));
        assert_eq!(pool(&[former, ("metallb.io/address-pool", "new")]), Some("new".into()));
        assert_eq!(pool(&[former, ("metallb.io/address-pool", "")]), None);
    }

    #[test]
    fn an_overridden_spec_address_does_not_renumber_a_service() {
        let allocated = (ALLOCATED, "10.0.0.1");
        for annotations in [
            vec![allocated, (ADDRESSES, "10.0.0.9")],
            vec![allocated, (ADDRESSES, "web.example.com")],
            vec![allocated, (ADDRESSES, "0.0.0.0")],
            vec![allocated, (ADDRESSES, "10.0.0.1,10.0.0.9")],
        ] {
            let PooledService { request, pool_request } = parse(&annotations, Some("10.0.0.1"));
            assert_eq!(pool_request.addresses, RequestedAddresses::Invalid, "{annotations:?}");
            let warning = request.errors.last().unwrap().to_string();
            assert!(warning.starts_with(r#"spec.loadBalancerIP "10.0.0.1" was overridden"#), "{warning}");
        }
    }

    #[test]
    fn any_other_spec_address_is_a_request() {
        let in_use = (ADDRESSES, "10.0.0.9");
        for (annotations, in_spec) in [
            (vec![in_use, (ALLOCATED_FROM, "lan")], "10.0.0.1"),
            (vec![in_use, ("metallb.universe.tf/ip-allocated-from-pool", "lan")], "10.0.0.1"),
            (vec![in_use, (ALLOCATED, "10.0.0.9")], "10.0.0.1"),
            (vec![in_use, (ALLOCATED, "10.0.0.2")], "10.0.0.1"),
            (vec![(ADDRESSES, "10.0.0.1")], "10.0.0.1"),
            (vec![(ADDRESSES, "10.0.0.1")], "10.0.0.9"),
        ] {
            let requested = parse(&annotations, Some(in_spec)).pool_request.addresses;
            assert_eq!(requested, RequestedAddresses::Exactly(vec![in_spec.parse().unwrap()]), "{annotations:?}");
        }

        // `kubectl replace` drops the label together with the name of the pool.
        let replaced = parse_labelled(&[in_use], Some("10.0.0.1"), Labels::new());
        assert_eq!(replaced.pool_request.addresses, RequestedAddresses::Exactly(vec![[10, 0, 0, 1].into()]));
    }

    #[test]
    fn the_status_is_served_whatever_the_service_requests() {
        let key = "metallb.io/loadBalancerIPs";
        let exactly = RequestedAddresses::Exactly(vec![[10, 0, 0, 1].into()]);
        for (annotations, in_spec, expected, errors) in [
            (vec![], Some("10.0.0.1"), exactly.clone(), 0),
            (vec![(key, " 10.0.0.1 ")], None, exactly, 0),
            (vec![(key, "10.0.0.1")], Some("10.0.0.1"), RequestedAddresses::Invalid, 1),
            (vec![(key, "10.0.0.1,10.0.0.2")], None, RequestedAddresses::Invalid, 1),
            (vec![(key, "fd00::1")], None, RequestedAddresses::Invalid, 1),
            (vec![(key, "web.example")], None, RequestedAddresses::Invalid, 1),
            (vec![(ADDRESSES, "10.0.0.1"), (IGNORE, "true")], None, RequestedAddresses::Any, 1),
            (vec![(OPTIONS, "med=5")], None, RequestedAddresses::Any, 1),
            (vec![("metallb.io/loadbalancerIPs", "10.0.0.1")], None, RequestedAddresses::Any, 1),
        ] {
            let PooledService { request, pool_request } = parse(&annotations, in_spec);
            assert_eq!(request.addresses, [IpAddr::from([10, 0, 0, 9])], "{annotations:?}");
            assert_eq!(pool_request.addresses, expected, "{annotations:?}");
            assert_eq!(request.errors.len(), errors, "{:?}", request.errors);
        }
    }
}
