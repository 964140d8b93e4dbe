//! The files that the configuration names, and the errors by which a server rejects the content of each.

use std::path::{Path, PathBuf};

use crate::base::findings::{Code, Finding, Severity};
use crate::base::rejections::{
    API_FORBIDDEN, API_UNAUTHORIZED, ETCD_USER_DENIED, HEALTH_CHECK_DENIED, METAL_TOKEN_REJECTED, PASSWORD_MISMATCH,
    hook_status,
};
use crate::daemon::checks::health::NODE_UNHEALTHY;
use crate::daemon::checks::state::{
    ELASTIC_IP_FAILED, HOOK_FAILING, LEASE_FAILING, PEER_UNREACHABLE, PROVIDER_FAILING, SESSION_DOWN,
};
use crate::daemon::reload::ConfigLoader;
use crate::integrations::kube::local::is_loopback_api;
use crate::settings::hooks::Hook;
use crate::settings::{Config, HealthConfig, HealthTarget, LeaseStoreKind, ProviderConfig};

/// What a file is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The kubeconfig, for requests to the Kubernetes API.
    Api,
    HealthCa,
    /// The kubeconfig, for an API server that requires authentication of health checks.
    HealthIdentity,
    EtcdCa,
    EtcdIdentity,
    BgpPassword,
    MetalCa,
    MetalToken,
    HookCa,
    HookHeaders,
    /// No response shows that the content is outdated: the configuration file, programs and the members' key.
    Other,
}

/// The errors of rustls for a certificate from a CA with another name, and from one with another key.
const UNTRUSTED: [&str; 2] = ["UnknownIssuer", "BadSignature"];
/// The error of rustls for any TLS alert from a server.
const ANY_ALERT: &str = "fatal alert";
/// The TLS alerts by which a server refuses a client's certificate.
const CERTIFICATE_ALERTS: [&str; 3] = ["alert: BadCertificate", "alert: CertificateExpired", "alert: UnknownCA"];

impl Purpose {
    /// Whether this error is a rejection of the file's content. Errors are published only as text.
    pub(super) fn is_rejection(self, error: &str) -> bool {
        let has_any = |parts: &[&str]| parts.iter().any(|part| error.contains(part));
        match self {
            Self::Api => has_any(&UNTRUSTED) || has_any(&[API_UNAUTHORIZED, API_FORBIDDEN]),
            Self::HealthCa | Self::EtcdCa | Self::MetalCa | Self::HookCa => has_any(&UNTRUSTED),
            Self::HealthIdentity => has_any(&[HEALTH_CHECK_DENIED]),
            Self::EtcdIdentity => has_any(&[ANY_ALERT, ETCD_USER_DENIED]),
            Self::BgpPassword => has_any(&[PASSWORD_MISMATCH]),
            Self::MetalToken => has_any(&[METAL_TOKEN_REJECTED]),
            Self::HookHeaders => has_any(&[&hook_status(401), &hook_status(403)]),
            Self::Other => false,
        }
    }

    /// Whether this rejection need not last. With TLS 1.3, only some requests see etcd's alert. The others find the
    /// connection closed.
    pub(super) fn is_conclusive(self, rejection: &str) -> bool {
        self == Self::EtcdIdentity && CERTIFICATE_ALERTS.iter().any(|alert| rejection.contains(alert))
    }

    /// Whether the finding reports such a rejection. With a mere warning, another server or session still works.
    pub(super) fn is_rejected_in(self, finding: &Finding) -> bool {
        let codes: &[Code] = match self {
            Self::HealthCa | Self::HealthIdentity => &[NODE_UNHEALTHY],
            Self::EtcdCa | Self::EtcdIdentity => &[LEASE_FAILING],
            Self::BgpPassword => &[PEER_UNREACHABLE, SESSION_DOWN],
            Self::MetalCa | Self::MetalToken => &[PROVIDER_FAILING, ELASTIC_IP_FAILED],
            Self::HookCa | Self::HookHeaders => &[HOOK_FAILING],
            // A finding has only the last error, so the API servers are probed instead.
            Self::Api | Self::Other => &[],
        };
        finding.severity == Severity::Error && codes.contains(&finding.code) && self.is_rejection(&finding.message())
    }
}

/// All files in use, once for each purpose. `kubeconfig` is the one that was found.
pub(super) fn list(config: &Config, loader: &ConfigLoader, kubeconfig: &Path) -> Vec<(PathBuf, Purpose)> {
    let mut files = Vec::new();
    let mut add = |path: Option<&Path>, purpose| files.extend(path.map(|path| (path.to_owned(), purpose)));

    add(loader.file.as_deref(), Purpose::Other);
    add((config.needs_kubernetes() || config.reads_node()).then_some(kubeconfig), Purpose::Api);
    if let Some(health) = &config.health {
        let kubeconfig = checks_api_server(health, config.api_port).then_some(kubeconfig);
        add(health.ca.as_deref().or(kubeconfig), Purpose::HealthCa);
        add(kubeconfig, Purpose::HealthIdentity);
        if let HealthTarget::Command(program) = &health.target {
            add(Some(&program.path), Purpose::Other);
        }
    }
    match &config.lease_store {
        LeaseStoreKind::Kubernetes => {}
        LeaseStoreKind::Etcd(etcd) => {
            add(etcd.authority.as_deref(), Purpose::EtcdCa);
            for path in etcd.certificate.iter().flat_map(|(certificate, key)| [certificate, key]) {
                add(Some(path), Purpose::EtcdIdentity);
            }
        }
        LeaseStoreKind::Members(members) => add(members.key_file.as_deref(), Purpose::Other),
    }
    for peer in &config.bgp.peers {
        add(peer.password_file.as_deref(), Purpose::BgpPassword);
    }
    if let (Some(ProviderConfig::Metal(metal)), _) | (_, Some(metal)) = (&config.provider, &config.eip) {
        add(metal.authority.as_deref(), Purpose::MetalCa);
        for path in &loader.token_files {
            add(Some(path), Purpose::MetalToken);
        }
    }
    if let Some(hooks) = &config.hooks {
        add(hooks.ca.as_deref(), Purpose::HookCa);
        add(hooks.headers_file.as_deref(), Purpose::HookHeaders);
        for hook in hooks.gain.iter().chain(&hooks.loss) {
            if let Hook::Command(program) = hook {
                add(Some(&program.path), Purpose::Other);
            }
        }
    }
    files
}

/// Only the check of the node's API server uses the kubeconfig.
fn checks_api_server(health: &HealthConfig, api_port: u16) -> bool {
    match &health.target {
        HealthTarget::Own { .. } => true,
        HealthTarget::Url(url) => is_loopback_api(url, api_port),
        HealthTarget::Tcp(_) | HealthTarget::Command(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::{AlertDescription, CertificateError, Error};

    use super::*;
    use crate::base::findings::Kind;
    use crate::protocols::bgp::md5::{Counters, Diagnosis, ProbeResult};
    use crate::settings::ConfigErrors;
    use crate::settings::tests::config;

    #[test]
    fn the_kubeconfig_counts_only_for_what_it_is_used_for() {
        use Purpose::{Api, HealthCa, HealthIdentity};

        let loader = ConfigLoader::new(|_| Err(ConfigErrors(Vec::new())));
        let url = ("controlPlaneHealthCheckAddress", "https://127.0.0.1:8008/primary");
        let ca = ("controlPlaneHealthCheckCAPath", "/ca.crt");
        let (elected, anycast) = (("leaderElection", "true"), ("leaderElection", "false"));
        for (flags, expected) in [
            (vec![elected], vec![Api, HealthCa, HealthIdentity]),
            (vec![elected, ca], vec![Api, HealthIdentity]),
            (vec![elected, url], vec![Api]),
            (vec![anycast], vec![HealthCa, HealthIdentity]),
            (vec![anycast, url], vec![]),
        ] {
            let files = list(&config(&flags, &[]), &loader, Path::new("/k"));
            let purposes = files.into_iter().filter(|(path, _)| path == Path::new("/k")).map(|(_, purpose)| purpose);
            assert_eq!(Vec::from_iter(purposes), expected, "{flags:?}");
        }
    }

    #[test]
    fn a_ca_is_blamed_only_for_a_certificate_that_it_has_not_signed() {
        for (error, expected) in [
            (CertificateError::UnknownIssuer, true),
            (CertificateError::BadSignature, true),
            (CertificateError::Expired, false),
            (CertificateError::NotValidForName, false),
        ] {
            let text = Error::InvalidCertificate(error).to_string();
            for purpose in [Purpose::Api, Purpose::HealthCa, Purpose::EtcdCa, Purpose::MetalCa, Purpose::HookCa] {
                assert_eq!(purpose.is_rejection(&text), expected, "{purpose:?} {text}");
            }
        }
    }

    #[test]
    fn hook_headers_are_blamed_only_for_401_and_403() {
        for (code, expected) in [(401, true), (403, true), (404, false), (500, false)] {
            let text = hook_status(http::StatusCode::from_u16(code).unwrap());
            assert_eq!(Purpose::HookHeaders.is_rejection(&text), expected, "{text}");
        }
    }

    #[test]
    fn only_an_alert_about_the_client_certificate_of_etcd_is_conclusive() {
        let alert = |description| Error::AlertReceived(description).to_string();
        for (rejection, expected) in [
            (alert(AlertDescription::BadCertificate), true),
            (alert(AlertDescription::CertificateExpired), true),
            (alert(AlertDescription::UnknownCA), true),
            // etcd cannot read its own certificate while a tool replaces it.
            (alert(AlertDescription::InternalError), false),
            (format!("permission denied; {ETCD_USER_DENIED}"), false),
        ] {
            assert!(Purpose::EtcdIdentity.is_rejection(&rejection), "{rejection}");
            assert_eq!(Purpose::EtcdIdentity.is_conclusive(&rejection), expected, "{rejection}");
        }
    }

    #[test]
    fn a_password_is_not_blamed_for_a_closed_port_or_beside_a_working_session() {
        let is_rejected = |severity, unsigned| {
            let diagnosis = Diagnosis { has_password: true, counters: Counters::default(), unsigned, others: vec![] };
            let finding = Finding::new(severity, SESSION_DOWN, Kind::Peer.named("a"), diagnosis.to_string(), "");
            Purpose::BgpPassword.is_rejected_in(&finding)
        };
        assert!(is_rejected(Severity::Error, Some(ProbeResult::Silence)));
        assert!(!is_rejected(Severity::Error, Some(ProbeResult::Refused)));
        assert!(!is_rejected(Severity::Warning, Some(ProbeResult::Silence)));
    }
}
