use std::time::Duration;

use tokio_rustls::rustls::client::danger::ServerCertVerifier as _;
use tokio_rustls::rustls::pki_types::UnixTime;

use super::*;

/// A self-signed P-521 CA, also valid for the name `ca.test`.
const CA: &[u8] = include_bytes!("testdata/ca.crt");
/// A CA with the same subject and another key.
const IMPOSTOR: &[u8] = include_bytes!("testdata/impostor.crt");
/// Certificates for `kubernetes` that [`CA`] signed with SHA-256, SHA-384 and SHA-512.
const SERVERS: &[u8] = include_bytes!("testdata/servers.crt");

/// Verifies `leaf` at an age of `days`; all test certificates are valid for a year.
fn verify(ca: &[u8], leaf: &CertificateDer<'_>, [name, alias]: [&'static str; 2], days: u64) -> bool {
    let now = UnixTime::since_unix_epoch(Duration::from_secs(validity_period(leaf).unwrap().0 + days * 86_400));
    let verifier = Verifier::new(&Trust::Cas(parse_cas(ca).unwrap()), vec![alias.try_into().unwrap()]);
    verifier.verify_server_cert(leaf, &[], &name.try_into().unwrap(), &[], now).is_ok()
}

#[test]
fn signature_name_and_expiry_are_verified_for_p521_and_self_signed_certificates() {
    let leaves = [parse_certificates(SERVERS), parse_certificates(CA)].concat();
    assert_eq!(leaves.len(), 4);
    for (leaf, name) in leaves.iter().zip(["kubernetes", "kubernetes", "kubernetes", "ca.test"]) {
        assert!(verify(CA, leaf, [name, "other"], 1));
        assert!(verify(CA, leaf, ["other", name], 1));
        assert!(!verify(CA, leaf, ["other", "other"], 1));
        assert!(!verify(CA, leaf, [name, name], 366));
        assert!(!verify(IMPOSTOR, leaf, [name, name], 1));
    }
}

#[test]
fn damaged_entries_of_a_ca_bundle_are_skipped() {
    let damaged = b"-----BEGIN CERTIFICATE-----\nYQ==\n-----END CERTIFICATE-----\n-----BEGIN CERTIFICATE-----\n%\n";
    assert_eq!(parse_cas(&[damaged, CA].concat()), Ok(parse_certificates(CA)));
}

/// An X.509 v1 certificate, as `openssl x509 -req` issues without extensions, and its key.
const V1: [&str; 2] = [
    "-----BEGIN CERTIFICATE-----\n\
     MIIBGDCBvwIUVaTHe/TCI0jkTr/dfek0Npo9ORkwCgYIKoZIzj0EAwIwDjEMMAoG\n\
     A1UEAwwDb2xkMCAXDTI2MTIxNzA5NDYwNVoYDzIxMjYxMTIzMDk0NjA1WjAOMQww\n\
     CgYDVQQDDANvbGQwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQtBhfcneBeWiwL\n\
     7u1d6Uw8HuL+hGZb1AriwMkKOvFdGtycEpyvBsuIl/Xz0biLL8ioeULJqsxgbun6\n\
     9eBlIuCqMAoGCCqGSM49BAMCA0gAMEUCIQCu6TKcwEpc8vQSR/VJah5wGUgaR7AA\n\
     GfyFaYfKi5im1wIgJjFUX98Ru5+MRGfNQG0X9yNvyY6pisasVPhkADY/c+Y=\n\
     -----END CERTIFICATE-----",
    "-----BEGIN PRIVATE KEY-----\n\
     MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQg1jZ93DGIELjQhEyq\n\
     O6+8JgZu7ebssykNBOa4Uy75UhShRANCAAQtBhfcneBeWiwL7u1d6Uw8HuL+hGZb\n\
     1AriwMkKOvFdGtycEpyvBsuIl/Xz0biLL8ioeULJqsxgbun69eBlIuCq\n\
     -----END PRIVATE KEY-----",
];

#[test]
fn a_v1_client_certificate_is_accepted_and_a_wrong_key_is_not() {
    let [certificate, key] = V1.map(str::as_bytes);
    assert_eq!(Identity::from_pem(certificate, key).unwrap().chain(), parse_certificates(certificate));
    assert_eq!(
        Identity::from_pem(CA, key).unwrap_err().to_string(),
        "the client key does not match the client certificate"
    );
}
