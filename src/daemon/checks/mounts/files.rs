//! The files that the configuration names, and the errors by which a server rejects the content of each.

use std::path::{Path, PathBuf};

use crate::daemon::checks::health::NODE_UNHEALTHY;
use crate::daemon::checks::state::{
    ELASTIC_IP_FAILED, HOOK_FAILING, LEASE_FAILING, PEER_UNREACHABLE, PROVIDER_FAILING, SESSION_DOWN,
};
use crate::daemon::reload::ConfigLoader;
use vipcast_base::findings::{AuthFailure, Code, Finding, Severity};
use vipcast_integrations::kube::local::is_loopback_api;
use vipcast_settings::hooks::Hook;
use vipcast_settings::{Config, HealthConfig, HealthTarget, LeaseStoreKind, ProviderConfig};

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

impl Purpose {
    /// Whether this failure is a rejection of the file's content.
    pub(super) const fn is_rejection(self, failure: AuthFailure) -> bool {
        match failure {
            AuthFailure::UnknownCa => {
                matches!(self, Self::Api | Self::HealthCa | Self::EtcdCa | Self::MetalCa | Self::HookCa)
            }
            AuthFailure::ApiAccount => matches!(self, Self::Api),
            AuthFailure::HealthCheck => matches!(self, Self::HealthIdentity),
            AuthFailure::CertificateAlert | AuthFailure::OtherAlert | AuthFailure::EtcdUser => {
                matches!(self, Self::EtcdIdentity)
            }
            AuthFailure::BgpPassword => matches!(self, Self::BgpPassword),
            AuthFailure::MetalToken => matches!(self, Self::MetalToken),
            AuthFailure::HookHeaders => matches!(self, Self::HookHeaders),
        }
    }

    /// Whether this rejection need not last. With TLS 1.3, only some requests see etcd's alert. The others find the
    /// connection closed.
    pub(super) fn is_conclusive(self, failure: Option<AuthFailure>) -> bool {
        self == Self::EtcdIdentity && failure == Some(AuthFailure::CertificateAlert)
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
        let is_rejection = finding.auth_failure.is_some_and(|failure| self.is_rejection(failure));
        finding.severity == Severity::Error && codes.contains(&finding.code) && is_rejection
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
    use super::*;
    use vipcast_base::findings::Kind;
    use vipcast_base::message::Message;
    use vipcast_protocols::bgp::md5::{Counters, Diagnosis, ProbeResult};
    use vipcast_settings::ConfigErrors;
    use vipcast_settings::testing::config;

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
    fn each_failure_blames_only_its_files() {
        use Purpose::{
            Api, BgpPassword, EtcdCa, EtcdIdentity, HealthCa, HealthIdentity, HookCa, HookHeaders, MetalCa, MetalToken,
            Other,
        };

        let all = [
            Api,
            HealthCa,
            HealthIdentity,
            EtcdCa,
            EtcdIdentity,
            BgpPassword,
            MetalCa,
            MetalToken,
            HookCa,
            HookHeaders,
            Other,
        ];
        for (failure, expected) in [
            (AuthFailure::UnknownCa, vec![Api, HealthCa, EtcdCa, MetalCa, HookCa]),
            (AuthFailure::CertificateAlert, vec![EtcdIdentity]),
            (AuthFailure::OtherAlert, vec![EtcdIdentity]),
            (AuthFailure::ApiAccount, vec![Api]),
            (AuthFailure::HealthCheck, vec![HealthIdentity]),
            (AuthFailure::EtcdUser, vec![EtcdIdentity]),
            (AuthFailure::BgpPassword, vec![BgpPassword]),
            (AuthFailure::MetalToken, vec![MetalToken]),
            (AuthFailure::HookHeaders, vec![HookHeaders]),
        ] {
            let blamed = all.into_iter().filter(|purpose| purpose.is_rejection(failure));
            assert_eq!(Vec::from_iter(blamed), expected, "{failure:?}");
        }
    }

    #[test]
    fn only_an_alert_about_the_client_certificate_of_etcd_is_conclusive() {
        assert!(Purpose::EtcdIdentity.is_conclusive(Some(AuthFailure::CertificateAlert)));
        assert!(!Purpose::EtcdIdentity.is_conclusive(Some(AuthFailure::OtherAlert)));
        assert!(!Purpose::EtcdIdentity.is_conclusive(Some(AuthFailure::EtcdUser)));
        assert!(!Purpose::Api.is_conclusive(Some(AuthFailure::CertificateAlert)));
    }

    #[test]
    fn a_password_is_not_blamed_for_a_closed_port_or_beside_a_working_session() {
        let is_rejected = |severity, unsigned| {
            let diagnosis = Diagnosis { has_password: true, counters: Counters::default(), unsigned, others: vec![] };
            let message = Message::plain(diagnosis.to_string()).with_auth_failure(diagnosis.auth_failure());
            let finding = message.into_finding(severity, SESSION_DOWN, Kind::Peer.named("a"), "");
            Purpose::BgpPassword.is_rejected_in(&finding)
        };
        assert!(is_rejected(Severity::Error, Some(ProbeResult::Silence)));
        assert!(!is_rejected(Severity::Error, Some(ProbeResult::Refused)));
        assert!(!is_rejected(Severity::Warning, Some(ProbeResult::Silence)));
    }
}
