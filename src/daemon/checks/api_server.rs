//! Checks of the local API server: its port, and whether its certificate suits the VIPs.
//!
//! Both read the certificate from a TLS handshake, and send no request.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::server::ParsedCertificate;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use vipcast_base::findings::{Code, Finding, Kind, Severity, summarize};
use vipcast_host::net::tcp_sockets::{self, Selector};
use vipcast_integrations::http::tls::{self, Trust};
use vipcast_integrations::kube::{local, locate};
use vipcast_protocols::dns;
use vipcast_runtime::publish;
use vipcast_settings::Config;

pub(super) const WRONG_API_PORT: Code = Code::new("wrong_api_port");
const CERTIFICATE_LACKS_VIP: Code = Code::new("certificate_lacks_vip");

/// The remedy if the default health check cannot pass, because the VIP is an application's.
pub(crate) const UNLESS_API_VIP: &str =
    "if the VIP is not for the Kubernetes API, set control_plane_health_check_address=off";

/// The timeout of a handshake and of a DNS lookup.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The most names of a certificate that are resolved.
const MAX_LOOKUPS: usize = 8;
const USUAL_PORT: u16 = 6443;
/// The name that every API server's certificate has.
const API_NAME: &str = "kubernetes";

/// Whether the health check shows that this node is meant to run an API server at `--port`.
fn expects_api_server(config: &Config) -> bool {
    let url = config.health.as_ref().map(|health| health.target.url());
    !config.vips.is_empty() && url.is_some_and(|url| local::is_loopback_api(&url, config.api_port))
}

/// Looks for the API server at the kubeconfig's port, at the usual one and at `other_ports`, if none is at `--port`.
pub(crate) async fn check_port(config: &Config, other_ports: BTreeSet<u16>) -> Option<Finding> {
    if !expects_api_server(config) {
        return None;
    }
    let configured = config.api_port;
    let kubeconfig = config.kubeconfig.clone();
    let own_ports: Vec<u16> = config.balancers.iter().map(|balancer| balancer.port).collect();
    let listeners = spawn_blocking(move || {
        if !listeners_on(configured).is_empty() {
            return Vec::new();
        }
        let mut ports = other_ports;
        ports.extend(locate(&kubeconfig).and_then(|source| source.port));
        ports.insert(USUAL_PORT);
        ports.into_iter().filter(|port| !own_ports.contains(port)).flat_map(listeners_on).collect()
    });

    // A worker's API proxy listens on loopback.
    for mut address in listeners.await.ok()?.into_iter().filter(|address| !address.ip().is_loopback()) {
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        if certificate_at(address).await.is_some_and(|certificate| covers(&certificate, API_NAME)) {
            let port = address.port();
            let cause = format!("is {configured}, where nothing listens, but this node's API server has port {port}");
            let object = Kind::Setting.named("--port (port)");
            return Some(Finding::error(WRONG_API_PORT, object, cause, format!("set it to {port}")));
        }
    }
    None
}

/// Blocks.
fn listeners_on(port: u16) -> Vec<SocketAddr> {
    let sockets = tcp_sockets::list(Selector::ListeningOn(port)).unwrap_or_default();
    sockets.into_iter().map(|socket| socket.local).collect()
}

/// Finds the VIPs at which clients would reject the API server's certificate.
pub(crate) async fn check_certificate(config: &Config) -> Option<Finding> {
    if !expects_api_server(config) {
        return None;
    }
    let vips = publish::constant(config.vip_addresses());
    let address = local::api_address(config.api_port, local::kubernetes_addr(config).as_ref(), &vips).await;
    let certificate = certificate_at(address).await.filter(|certificate| covers(certificate, API_NAME))?;
    tracing::debug!(event = "certificate_read", "read the API server's certificate at {address}");

    let mut host_names = config.names.iter().flat_map(|names| &names.names);
    if host_names.any(|name| covers(&certificate, name)) {
        return None;
    }
    let mut missing = config.vip_addresses();
    missing.retain(|vip| !covers(&certificate, &vip.to_string()));
    missing.first()?;

    let names = endpoint_names(dns_names(&certificate), &config.node_name);
    for name in names.iter().take(MAX_LOOKUPS) {
        if let Ok(Ok(addresses)) = timeout(TIMEOUT, dns::lookup(name)).await {
            missing.retain(|vip| !addresses.contains(vip));
        }
    }
    missing.first()?;
    // Clients may use another of the VIPs, or a name that resolves differently for them.
    let has_alternative = missing.len() < config.vips.len() || !names.is_empty();
    Some(lacking_vips(&missing, has_alternative))
}

fn lacking_vips(missing: &[IpAddr], has_alternative: bool) -> Finding {
    let severity = if has_alternative { Severity::Advice } else { Severity::Warning };
    let cause = format!("lacks {}, so clients that connect to that address reject it", summarize(missing));
    let remedy =
        "add the address to apiServer.certSANs (kubeadm) or tls-san (k3s, RKE2), and issue the certificate again";
    Finding::new(severity, CERTIFICATE_LACKS_VIP, Kind::Other.named("the API server's certificate"), cause, remedy)
}

/// The names by which clients may reach a VIP: all but those of the node and of the `kubernetes` Service.
fn endpoint_names(mut names: Vec<String>, node: &str) -> Vec<String> {
    let is_internal = |name: &str| {
        let is_service = [API_NAME, "kubernetes.default"].contains(&name) || name.starts_with("kubernetes.default.svc");
        is_service || name == "localhost" || name.split('.').next() == node.split('.').next()
    };
    names.retain(|name| !is_internal(&name.to_lowercase()));
    names
}

fn dns_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok(certificate) = Certificate::from_der(certificate) else { return Vec::new() };
    let Ok(Some((_, SubjectAltName(names)))) = certificate.tbs_certificate().get_extension() else {
        return Vec::new();
    };
    let dns_name = |name| if let GeneralName::DnsName(name) = name { Some(name.to_string()) } else { None };
    names.into_iter().filter_map(dns_name).collect()
}

/// Whether the certificate is issued for this host name or IP address.
fn covers(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let Ok(certificate) = ParsedCertificate::try_from(certificate) else { return false };
    ServerName::try_from(name).is_ok_and(|name| verify_server_name(&certificate, &name).is_ok())
}

/// The certificate that a client gets which connects by IP address. It is only read, so it is not verified.
async fn certificate_at(address: SocketAddr) -> Option<CertificateDer<'static>> {
    let connector = TlsConnector::from(Arc::new(tls::client_config(&Trust::Insecure, None).ok()?));
    let handshake = async {
        let stream = TcpStream::connect(address).await.ok()?;
        let mut stream = connector.connect(address.ip().into(), stream).await.ok()?;
        let certificate = stream.get_ref().1.peer_certificates()?.first()?.clone();
        let _ = stream.shutdown().await;
        Some(certificate)
    };
    timeout(TIMEOUT, handshake).await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_added_name_can_lead_to_a_vip() {
        let names = "kubernetes kubernetes.default kubernetes.default.svc.cluster.local localhost N1 n1.example.org \
                     kubernetes.example.org api";
        let names = names.split(' ').map(str::to_owned).collect();
        assert_eq!(endpoint_names(names, "n1"), ["kubernetes.example.org", "api"]);
    }
}
