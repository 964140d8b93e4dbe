//! Server certificate verification, composed of the rustls chain, name and signature checks.

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme, crypto};

use super::{PROVIDER, Trust, validity_period};

/// Verifies a server like the default verifier of rustls, but also accepts a pinned certificate and alias names.
#[derive(Debug)]
pub(super) struct Verifier {
    trust: Trust,
    /// The CAs that `trust` selects.
    roots: RootCertStore,
    /// Names accepted in addition to the one the client connects to.
    aliases: Vec<ServerName<'static>>,
}

impl Verifier {
    /// Blocks if it reads the system's CAs.
    pub(super) fn new(trust: &Trust, aliases: Vec<ServerName<'static>>) -> Self {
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

/// The system's CAs, or the built-in ones if it has none. Blocks.
fn system_cas() -> Vec<CertificateDer<'static>> {
    let native = rustls_native_certs::load_native_certs().certs;
    if native.is_empty() { webpki_root_certs::TLS_SERVER_ROOT_CERTS.to_vec() } else { native }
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
