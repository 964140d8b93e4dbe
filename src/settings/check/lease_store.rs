//! Validates the lease store: Kubernetes, etcd or the member election.

use std::net::IpAddr;
use std::path::PathBuf;

use super::balancers::is_place;
use super::reader::Reader;
use super::{enabled, members, vips};
use crate::settings::options::{ELECTION_TYPE, ETCD_CA, ETCD_CERT, ETCD_ENDPOINTS, ETCD_KEY, Spec};
use crate::settings::scalar::listed;
use crate::settings::{EtcdConfig, Register};

/// Whether the lease is stored outside Kubernetes.
pub(super) fn is_elsewhere(r: &Reader<'_>) -> bool {
    enabled::is_elected(r) && (r.text(&ELECTION_TYPE) == Some("etcd") || members::are_chosen(r))
}

/// The lease store, or `None` on error.
pub(super) fn lease_store(r: &mut Reader<'_>) -> Option<Register> {
    let kind = r.text(&ELECTION_TYPE)?;
    if kind != "etcd" {
        for spec in [&ETCD_ENDPOINTS, &ETCD_CA, &ETCD_CERT, &ETCD_KEY] {
            if !r.is_default(spec) {
                r.note(spec, format!("has no effect without {} etcd", r.name(&ELECTION_TYPE)));
            }
        }
    }
    if members::are_chosen(r) {
        return members::members(r).map(Register::Members);
    }
    members::idle(r);
    match kind {
        "kubernetes" => Some(Register::Kubernetes),
        "etcd" if enabled::is_elected(r) || enabled::has_services(r) => etcd(r).map(Register::Etcd),
        "etcd" => {
            r.note(&ELECTION_TYPE, "has no effect: leader election is disabled");
            Some(Register::Kubernetes)
        }
        other => {
            let text = format!("{other:?} is not an election type; expected kubernetes, etcd or members");
            r.refuse(&ELECTION_TYPE, text)
        }
    }
}

fn etcd(r: &mut Reader<'_>) -> Option<EtcdConfig> {
    let path = |r: &Reader<'_>, spec: &'static Spec| r.text(spec).map(PathBuf::from);
    let authority = path(r, &ETCD_CA);
    let certificate = path(r, &ETCD_CERT);
    let key = path(r, &ETCD_KEY);
    let has_certificate = certificate.is_some();
    let has_key = key.is_some();
    if has_certificate != has_key {
        let (spec, other) = if has_key { (&ETCD_CERT, &ETCD_KEY) } else { (&ETCD_KEY, &ETCD_CERT) };
        r.mistake(spec, format!("is required with {}: set both the certificate and its key", r.name(other)));
    }
    let scheme = if authority.is_some() || has_certificate || has_key { "https" } else { "http" };
    let endpoints = endpoints(r, scheme)?;
    (has_certificate == has_key).then(|| EtcdConfig { endpoints, authority, certificate: certificate.zip(key) })
}

/// The etcd URLs. `scheme` is the default scheme.
fn endpoints(r: &mut Reader<'_>, scheme: &str) -> Option<Vec<String>> {
    let endpoints: Vec<String> = listed(r.text(&ETCD_ENDPOINTS).unwrap_or_default())
        .map(|endpoint| if endpoint.contains("://") { endpoint.to_owned() } else { format!("{scheme}://{endpoint}") })
        .collect();
    if endpoints.is_empty() {
        let type_option = r.name(&ELECTION_TYPE);
        return r.refuse(
            &ETCD_ENDPOINTS,
            format!("is needed with {type_option} etcd; expected URLs like http://10.0.0.1:2379"),
        );
    }
    let invalid: Vec<&String> = endpoints.iter().filter(|endpoint| !is_url(endpoint)).collect();
    for endpoint in &invalid {
        // Do not quote a URL that may contain a password.
        let shown = if endpoint.contains('@') { "one".to_owned() } else { format!("{endpoint:?}") };
        r.mistake(
            &ETCD_ENDPOINTS,
            format!("{shown} is not an etcd endpoint; expected a value such as http://10.0.0.1:2379"),
        );
    }
    if let Some(vip) =
        endpoints.iter().filter_map(|endpoint| endpoint_address(endpoint)).find(|address| vips::is_one(r, *address))
    {
        let text =
            format!("{vip} is the VIP, which is unreachable until a leader is elected; use etcd's own addresses");
        return r.refuse(&ETCD_ENDPOINTS, text);
    }
    invalid.is_empty().then_some(endpoints)
}

/// The host of an endpoint URL, if it is an IP address.
fn endpoint_address(endpoint: &str) -> Option<IpAddr> {
    let authority = endpoint.split("://").nth(1)?;
    let (host, _port) = authority.rsplit_once(':')?;
    host.trim_matches(['[', ']']).parse().ok()
}

/// Whether `text` is `http[s]://HOST:PORT` without a path.
fn is_url(text: &str) -> bool {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    rest.is_some_and(|rest| is_place(rest.trim_end_matches('/')))
}
