//! The server side of TLS, and the certificates in `testdata`, for the tests of all areas.
//!
//! The CA `cluster.crt` has signed the following certificates, which are valid from 2020 to 2120. All but the last have
//! the key `leaf.key`.
//!
//! | File | Use |
//! |---|---|
//! | `api.crt` | A server at 127.0.0.1 and `api.test` |
//! | `kubernetes.crt` | A server named `kubernetes` |
//! | `kubelet.crt` | A server named `node.test` |
//! | `client.crt` | A client |
//! | `renewed.crt` | A client with the key `other.key` |

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{ALL_VERSIONS, RootCertStore, ServerConfig, ServerConnection, SupportedProtocolVersion};
use x509_cert::Certificate;
use x509_cert::der::Decode as _;

use super::{PROVIDER, read_cas};

/// The path of a file in `testdata`.
pub fn testdata(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("http/tls/testdata").join(name)
}

/// A server with this certificate. A client may present one that `cluster.crt` has signed.
pub fn acceptor(certificate: &str) -> TlsAcceptor {
    acceptor_with(certificate, "leaf.key", ALL_VERSIONS)
}

/// Like [`acceptor`]. The key need not belong to the certificate.
pub(crate) fn acceptor_with(
    certificate: &str,
    key: &str,
    versions: &[&'static SupportedProtocolVersion],
) -> TlsAcceptor {
    let key = PrivateKeyDer::from_pem_file(testdata(key)).unwrap();
    let key = PROVIDER.key_provider.load_private_key(key).unwrap();
    let identity = CertifiedKey::new(read_cas(&testdata(certificate)).unwrap(), key);

    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read_cas(&testdata("cluster.crt")).unwrap());
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), PROVIDER.clone()).allow_unauthenticated();

    let builder = ServerConfig::builder_with_provider(PROVIDER.clone()).with_protocol_versions(versions).unwrap();
    let builder = builder.with_client_cert_verifier(clients.build().unwrap());
    Arc::new(builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))).into()
}

/// The subject of the client's certificate, such as `CN=client`.
pub fn client_subject(connection: &ServerConnection) -> Option<String> {
    let leaf = connection.peer_certificates()?.first()?;
    Some(Certificate::from_der(leaf).unwrap().tbs_certificate().subject().to_string())
}
