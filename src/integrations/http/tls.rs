//! TLS client configuration for the Kubernetes API, etcd, health checks and provider APIs.
//!
//! Clusters are set up with Go tools, so this accepts what Go accepts beyond the rustls defaults: P-521 keys, X.509 v1
//! client certificates, CA bundles with unusable entries, and a server certificate that is itself in the CA bundle.

mod provider;
mod verifier;

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use x509_cert::Certificate;
use x509_cert::der::{Decode as _, Encode as _};

use crate::base::files;
use provider::PROVIDER;
use verifier::Verifier;

/// Size limit of a certificate or key file. A distribution's whole CA bundle is about 250 kB.
const MAX_PEM_BYTES: u64 = 4 << 20;

/// Which server certificates a client accepts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Trust {
    /// The system's CAs, or the built-in Mozilla CAs if it has none, as in the container image.
    System,
    /// Only these CAs.
    Cas(Vec<CertificateDer<'static>>),
    /// Any certificate.
    Insecure,
}

impl Trust {
    /// The CAs in a PEM file. Blocks. The error starts with the path.
    pub(crate) fn from_file(path: &Path) -> Result<Self, String> {
        read_cas(path).map(Self::Cas)
    }
}

/// Reads a CA bundle. Blocks. The error starts with the path.
pub(super) fn read_cas(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    parse_cas(&read_pem(path)?).map_err(|error| format!("{}: {error}", path.display()))
}

/// Parses a CA bundle and skips unusable entries.
pub(super) fn parse_cas(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let is_usable = |ca: &CertificateDer<'_>| RootCertStore::empty().add(ca.clone()).is_ok();
    let cas: Vec<_> = certificates(pem).into_iter().filter(is_usable).collect();
    if cas.is_empty() { Err("no certificate found; expected PEM".to_owned()) } else { Ok(cas) }
}

fn certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    // Each block is parsed separately, so that a damaged one does not hide the rest.
    let text = String::from_utf8_lossy(pem);
    let blocks = text.split("-----BEGIN ").skip(1).map(|block| format!("-----BEGIN {block}"));
    blocks.filter_map(|block| CertificateDer::from_pem_slice(block.as_bytes()).ok()).collect()
}

/// Reads a certificate or key file. Blocks. The error starts with the path.
pub(super) fn read_pem(path: &Path) -> Result<Vec<u8>, String> {
    let name = path.display();
    files::read(path, MAX_PEM_BYTES).map_err(|error| match error.kind() {
        ErrorKind::NotFound => format!("{name}: no such file; check the path and that it is mounted into the pod"),
        ErrorKind::IsADirectory => {
            format!("{name}: is a directory; kubelet creates one if a hostPath volume without a type does not exist")
        }
        _ => format!("{name}: {error}"),
    })
}

/// A client certificate chain and its private key.
#[derive(Clone, Debug)]
pub(crate) struct Identity(Arc<CertifiedKey>);

impl Identity {
    /// Reads two PEM files. Blocks. The error names the files.
    pub(crate) fn from_files(certificate: &Path, key: &Path) -> Result<Self, String> {
        Self::from_pem(&read_pem(certificate)?, &read_pem(key)?)
            .map_err(|error| format!("{} and {}: {error}", certificate.display(), key.display()))
    }

    pub(super) fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self, String> {
        let chain = certificates(certificate);
        let leaf = chain.first().ok_or("the client certificate is not a PEM-encoded X.509 certificate")?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| "the client key is not an unencrypted PEM key")?;
        let key = PROVIDER.key_provider.load_private_key(key).map_err(
            |_| "unsupported client key; use RSA with 2048 to 4096 bits, ECDSA P-256, P-384 or P-521, or Ed25519",
        )?;
        // The equivalent check in rustls rejects X.509 v1 certificates.
        let leaf = Certificate::from_der(leaf).ok();
        let certified = leaf.and_then(|leaf| leaf.tbs_certificate().subject_public_key_info().to_der().ok());
        if certified.zip(key.public_key()).is_some_and(|(certified, own)| certified != own.as_ref()) {
            return Err("the client key does not match the client certificate".to_owned());
        }
        Ok(Self(Arc::new(CertifiedKey::new(chain, key))))
    }

    /// The certificates, leaf first.
    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.0.cert
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        self.chain() == other.chain()
    }
}

/// A certificate's notBefore and notAfter, in seconds since the Unix epoch.
pub(super) fn validity_period(certificate: &CertificateDer<'_>) -> Option<(u64, u64)> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let validity = certificate.tbs_certificate().validity();
    Some((validity.not_before.to_unix_duration().as_secs(), validity.not_after.to_unix_duration().as_secs()))
}

/// Builds a client configuration without ALPN. Blocks if it reads the system's CAs.
pub(crate) fn client_config(trust: &Trust, identity: Option<&Identity>) -> Result<ClientConfig, String> {
    anonymous_config(trust, Vec::new()).map(|config| with_identity(config, identity))
}

/// Builds a configuration that also accepts a server certificate issued for one of `aliases`.
pub(super) fn anonymous_config(trust: &Trust, aliases: Vec<ServerName<'static>>) -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(PROVIDER.clone()).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?.dangerous();
    Ok(builder.with_custom_certificate_verifier(Arc::new(Verifier::new(trust, aliases))).with_no_client_auth())
}

pub(super) fn with_identity(mut config: ClientConfig, identity: Option<&Identity>) -> ClientConfig {
    if let Some(Identity(key)) = identity {
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::clone(key)));
    }
    config
}

#[cfg(test)]
mod tests;
