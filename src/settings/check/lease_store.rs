//! Validates the lease store: Kubernetes, etcd or the member election.

use std::net::IpAddr;
use std::path::PathBuf;

use super::reader::{Invalid, Reader, Validated};
use super::{enabled, members, vips};
use crate::options::{ELECTION_TYPE, ETCD_CA, ETCD_CERT, ETCD_ENDPOINTS, ETCD_KEY};
use crate::scalar::{is_host_port, listed};
use crate::{EtcdConfig, LeaseStoreKind};

// The values of the election type option. `members` handles the third one.
const KUBERNETES: &str = "kubernetes";
const ETCD: &str = "etcd";

/// Whether the lease is stored outside Kubernetes.
pub(super) fn is_outside_kubernetes(reader: &Reader<'_>) -> bool {
    enabled::uses_election(reader) && (reader.text(&ELECTION_TYPE) == Some(ETCD) || members::is_selected(reader))
}

/// The lease store.
pub(super) fn parse_lease_store(reader: &mut Reader<'_>) -> Validated<LeaseStoreKind> {
    let kind = reader.required_text(&ELECTION_TYPE)?;
    if kind != ETCD {
        for spec in [&ETCD_ENDPOINTS, &ETCD_CA, &ETCD_CERT, &ETCD_KEY] {
            if !reader.is_default(spec) {
                reader.note(spec, format!("has no effect without {} etcd", reader.name(&ELECTION_TYPE)));
            }
        }
    }

    // Legacy options can select the member election without its election type.
    if members::is_selected(reader) {
        return members::parse_members(reader).map(LeaseStoreKind::Members);
    }

    members::report_unused(reader);
    match kind {
        KUBERNETES => Ok(LeaseStoreKind::Kubernetes),
        // Services may need a lease even if the control plane has no election.
        ETCD if enabled::uses_election(reader) || enabled::has_services(reader) => {
            parse_etcd(reader).map(LeaseStoreKind::Etcd)
        }
        // Nothing takes a lease, so the etcd settings need not be valid.
        ETCD => {
            reader.note(&ELECTION_TYPE, "has no effect: leader election is disabled");
            Ok(LeaseStoreKind::Kubernetes)
        }
        other => {
            let text = format!("{other:?} is not an election type; expected kubernetes, etcd or members");
            reader.reject(&ELECTION_TYPE, text)
        }
    }
}

fn parse_etcd(reader: &mut Reader<'_>) -> Validated<EtcdConfig> {
    let ca = reader.text(&ETCD_CA).map(PathBuf::from);
    let certificate = reader.text(&ETCD_CERT).map(PathBuf::from);
    let key = reader.text(&ETCD_KEY).map(PathBuf::from);

    let has_certificate = certificate.is_some();
    let has_key = key.is_some();
    let is_incomplete = has_certificate != has_key;
    if is_incomplete {
        let (set_option, missing_option) = if has_key { (&ETCD_KEY, &ETCD_CERT) } else { (&ETCD_CERT, &ETCD_KEY) };
        let text = format!("is required with {}: set both the certificate and its key", reader.name(set_option));
        reader.error(missing_option, text);
    }

    // Validate the endpoints in any case, so that all errors are reported together.
    let uses_tls = ca.is_some() || has_certificate || has_key;
    let scheme = if uses_tls { "https" } else { "http" };
    let endpoints = parse_endpoints(reader, scheme)?;
    if is_incomplete {
        return Err(Invalid);
    }
    Ok(EtcdConfig { endpoints, authority: ca, certificate: certificate.zip(key) })
}

/// The etcd URLs. `scheme` is the default scheme.
fn parse_endpoints(reader: &mut Reader<'_>, scheme: &str) -> Validated<Vec<String>> {
    let mut endpoints = Vec::new();
    for endpoint in listed(reader.text(&ETCD_ENDPOINTS).unwrap_or_default()) {
        let url = if endpoint.contains("://") { endpoint.to_owned() } else { format!("{scheme}://{endpoint}") };
        endpoints.push(url);
    }
    if endpoints.is_empty() {
        let type_option = reader.name(&ELECTION_TYPE);
        return reader.reject(
            &ETCD_ENDPOINTS,
            format!("is needed with {type_option} etcd; expected URLs like http://10.0.0.1:2379"),
        );
    }

    let invalid_endpoints: Vec<&String> = endpoints.iter().filter(|endpoint| !is_endpoint_url(endpoint)).collect();
    for endpoint in &invalid_endpoints {
        // Do not quote a URL that may contain a password.
        let subject = if endpoint.contains('@') { "one".to_owned() } else { format!("{endpoint:?}") };
        reader.error(
            &ETCD_ENDPOINTS,
            format!("{subject} is not an etcd endpoint; expected a value such as http://10.0.0.1:2379"),
        );
    }

    let addresses: Vec<IpAddr> = endpoints.iter().filter_map(|endpoint| endpoint_address(endpoint)).collect();
    if let Some(vip) = addresses.iter().find(|address| vips::is_forbidden_target(reader, **address)) {
        let text =
            format!("{vip} is the VIP, which is unreachable until a leader is elected; use etcd's own addresses");
        return reader.reject(&ETCD_ENDPOINTS, text);
    }
    if invalid_endpoints.is_empty() { Ok(endpoints) } else { Err(Invalid) }
}

/// The host of an endpoint URL, if it is an IP address.
fn endpoint_address(endpoint: &str) -> Option<IpAddr> {
    let authority = endpoint.split("://").nth(1)?;
    let (host, _port) = authority.rsplit_once(':')?;
    host.trim_matches(['[', ']']).parse().ok()
}

/// Whether `text` is `http[s]://HOST:PORT` without a path.
fn is_endpoint_url(text: &str) -> bool {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    rest.is_some_and(|rest| is_host_port(rest.trim_end_matches('/')))
}
