//! TLS client configuration for the Kubernetes API, etcd, health checks and provider APIs.
//!
//! Clusters are set up with Go tools, so this accepts what Go accepts beyond the rustls defaults: P-521 keys, X.509 v1
//! client certificates, CA bundles with unusable entries, and a server certificate that is itself in the CA bundle.
//!
//! [`provider`] adds P-521, and [`Verifier`] composes the chain, name and signature checks of rustls.

mod provider;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme, crypto};
use x509_cert::Certificate;
use x509_cert::der::{Decode as _, Encode as _};

use self::provider::PROVIDER;
use vipcast_runtime::files;

/// Size limit of a certificate or key file. A distribution's whole CA bundle is about 250 kB.
const MAX_PEM_BYTES: u64 = 4 << 20;

/// Which server certificates a client accepts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Trust {
    /// The system's CAs, or the built-in Mozilla CAs if it has none, as in the container image.
    System,
    /// Only these CAs.
    Cas(Vec<CertificateDer<'static>>),
    /// Any certificate.
    Insecure,
}

impl Trust {
    /// The CAs in a PEM file. Blocks.
    pub fn from_file(path: &Path) -> Result<Self, TlsError> {
        read_cas(path).map(Self::Cas)
    }
}

/// A client certificate chain and its private key.
#[derive(Clone, Debug)]
pub struct Identity(Arc<CertifiedKey>);

impl Identity {
    /// Reads two PEM files. Blocks.
    pub fn from_files(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        Self::from_pem(&read_pem(certificate)?, &read_pem(key)?).map_err(|reason| TlsError::Identity {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            reason,
        })
    }

    /// Parses a certificate chain and a private key, and checks that they belong together.
    pub(crate) fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self, PemError> {
        let chain = parse_certificates(certificate);
        let leaf = chain.first().ok_or(PemError::InvalidCertificate)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| PemError::InvalidKey)?;
        let key = PROVIDER.key_provider.load_private_key(key).map_err(|_| PemError::UnsupportedKey)?;

        // The equivalent check in rustls rejects X.509 v1 certificates.
        if let Ok(leaf) = Certificate::from_der(leaf)
            && let Ok(certificate_key) = leaf.tbs_certificate().subject_public_key_info().to_der()
            && key.public_key().is_some_and(|public_key| certificate_key != public_key.as_ref())
        {
            return Err(PemError::KeyMismatch);
        }
        Ok(Self(Arc::new(CertifiedKey::new(chain, key))))
    }

    /// The certificates, leaf first.
    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.0.cert
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        self.chain() == other.chain()
    }
}

/// Builds a client configuration without ALPN. Blocks if it reads the system's CAs.
pub fn client_config(trust: &Trust, identity: Option<&Identity>) -> Result<ClientConfig, TlsError> {
    anonymous_config(trust, Vec::new()).map(|config| with_identity(config, identity))
}

/// Builds a configuration that also accepts a server certificate issued for one of `aliases`.
pub(super) fn anonymous_config(trust: &Trust, aliases: Vec<ServerName<'static>>) -> Result<ClientConfig, TlsError> {
    let builder = ClientConfig::builder_with_provider(PROVIDER.clone()).with_safe_default_protocol_versions()?;
    let verifier = Arc::new(Verifier::new(trust, aliases));
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

/// Makes `config` present the client certificate, if there is one.
pub(super) fn with_identity(mut config: ClientConfig, identity: Option<&Identity>) -> ClientConfig {
    if let Some(Identity(key)) = identity {
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::clone(key)));
    }
    config
}

/// Reads a CA bundle. Blocks.
pub(super) fn read_cas(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_cas(&read_pem(path)?).map_err(|error| TlsError::Bundle(path.to_owned(), error))
}

/// Parses a CA bundle and skips unusable entries.
pub(crate) fn parse_cas(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let is_usable = |ca: &CertificateDer<'_>| RootCertStore::empty().add(ca.clone()).is_ok();
    let cas: Vec<_> = parse_certificates(pem).into_iter().filter(is_usable).collect();
    if cas.is_empty() { Err(PemError::NoCa) } else { Ok(cas) }
}

/// Returns the certificates in PEM text, and skips all other blocks.
fn parse_certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    // Each block is parsed separately, so that a damaged one does not hide the rest.
    let text = String::from_utf8_lossy(pem);
    let blocks = text.split("-----BEGIN ").skip(1).map(|block| format!("-----BEGIN {block}"));
    blocks.filter_map(|block| CertificateDer::from_pem_slice(block.as_bytes()).ok()).collect()
}

/// Reads a certificate or key file. Blocks.
pub(crate) fn read_pem(path: &Path) -> Result<Vec<u8>, TlsError> {
    files::read(path, MAX_PEM_BYTES).map_err(|error| match error.kind() {
        ErrorKind::NotFound => TlsError::Missing(path.to_owned()),
        ErrorKind::IsADirectory => TlsError::Directory(path.to_owned()),
        _ => TlsError::Read(path.to_owned(), error),
    })
}

/// A certificate's notBefore and notAfter, in seconds since the Unix epoch.
pub(crate) fn validity_period(certificate: &CertificateDer<'_>) -> Option<(u64, u64)> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let validity = certificate.tbs_certificate().validity();
    Some((validity.not_before.to_unix_duration().as_secs(), validity.not_after.to_unix_duration().as_secs()))
}

/// Why a certificate or key cannot be used. The message starts with the path, if there is one.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{}: no such file; check the path and that it is mounted into the pod", .0.display())]
    Missing(PathBuf),
    #[error("{}: is a directory; kubelet creates one if a hostPath volume without a type does not exist", .0.display())]
    Directory(PathBuf),
    #[error("{}: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    #[error("{}: {}", .0.display(), .1)]
    Bundle(PathBuf, PemError),
    #[error("{} and {}: {reason}", .certificate.display(), .key.display())]
    Identity { certificate: PathBuf, key: PathBuf, reason: PemError },
    #[error(transparent)]
    Config(#[from] Error),
}

/// What is wrong with the content of a certificate or key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    #[error("no certificate found; expected PEM")]
    NoCa,
    #[error("the client certificate is not a PEM-encoded X.509 certificate")]
    InvalidCertificate,
    #[error("the client key is not an unencrypted PEM key")]
    InvalidKey,
    #[error("unsupported client key; use RSA with 2048 to 4096 bits, ECDSA P-256, P-384 or P-521, or Ed25519")]
    UnsupportedKey,
    #[error("the client key does not match the client certificate")]
    KeyMismatch,
}

/// Verifies a server like the default verifier of rustls, but also accepts a pinned certificate and alias names.
#[derive(Debug)]
struct Verifier {
    trust: Trust,
    /// The CAs that `trust` selects.
    roots: RootCertStore,
    /// Names accepted in addition to the one the client connects to.
    aliases: Vec<ServerName<'static>>,
}

impl Verifier {
    /// Blocks if it reads the system's CAs.
    fn new(trust: &Trust, aliases: Vec<ServerName<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match trust {
            Trust::System => system_cas(),
            Trust::Cas(cas) => cas.clone(),
            Trust::Insecure => Vec::new(),
        });
        Self { trust: trust.clone(), roots, aliases }
    }

    /// Whether the configured bundle contains this exact certificate, and it is valid at `now`.
    fn is_pinned(&self, leaf: &CertificateDer<'_>, now: UnixTime) -> bool {
        let Trust::Cas(cas) = &self.trust else { return false };
        let is_listed = cas.iter().any(|ca| ca.as_ref() == leaf.as_ref());
        is_listed && validity_period(leaf).is_some_and(|(from, to)| (from..=to).contains(&now.as_secs()))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.trust == Trust::Insecure {
            return Ok(ServerCertVerified::assertion());
        }
        let parsed = ParsedCertificate::try_from(leaf)?;
        // As in Go, a certificate that is itself in the CA bundle needs no chain.
        if !self.is_pinned(leaf, now) {
            let algorithms = PROVIDER.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)?;
        }
        if !self.aliases.iter().any(|alias| verify_server_name(&parsed, alias).is_ok()) {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.trust == Trust::Insecure {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls12_signature(message, leaf, signature, &PROVIDER.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.trust == Trust::Insecure {
            return Ok(HandshakeSignatureValid::assertion());
        }
        crypto::verify_tls13_signature(message, leaf, signature, &PROVIDER.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

/// The system's CAs, or the built-in ones if it has none. Blocks.
fn system_cas() -> Vec<CertificateDer<'static>> {
    let native = rustls_native_certs::load_native_certs().certs;
    if native.is_empty() { webpki_root_certs::TLS_SERVER_ROOT_CERTS.to_vec() } else { native }
}

#[cfg(test)]
mod tests;
