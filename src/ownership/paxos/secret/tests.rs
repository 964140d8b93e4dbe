use tokio::io::duplex;
use tokio_rustls::rustls::client::ResolvesClientCert;

use super::*;

const SECRET: &[u8] = b"thirty-two bytes that nobody else knows";
/// It differs only after the length of a key.
const OTHER: &[u8] = b"thirty-two bytes that nobody else knows!";

fn key_of(secret: &[u8]) -> Arc<CertifiedKey> {
    let tls = MemberTls::new(secret).unwrap();
    tls.connector.config().client_auth_cert_resolver.resolve(&[], &[SignatureScheme::ED25519]).unwrap()
}

/// Presents the public key of one secret, and signs with the private key of another.
fn identity(presented: &[u8], signing: &[u8]) -> Arc<CertifiedKey> {
    Arc::new(CertifiedKey::new(key_of(presented).cert.clone(), key_of(signing).key.clone()))
}

/// The secrets of an [`identity`], and whether a member accepts it.
const IDENTITIES: [(&[u8], &[u8], bool); 3] = [(SECRET, SECRET, true), (OTHER, OTHER, false), (SECRET, OTHER, false)];

/// Whether the client and the server each complete the handshake.
async fn handshake(tls: MemberTls) -> (bool, bool) {
    let (near, far) = duplex(1 << 16);
    let (client, server) =
        tokio::join!(tls.connector.connect("vipcast".try_into().unwrap(), near), tls.acceptor.accept(far));
    (client.is_ok(), server.is_ok())
}

/// The client accepts the member in any case, so only the member's own check can end the handshake.
async fn accepts_client(resolver: Arc<dyn ResolvesClientCert>) -> bool {
    let member = MemberTls::new(SECRET).unwrap();
    let mut client = ClientConfig::clone(member.connector.config());
    client.client_auth_cert_resolver = resolver;
    let (_, is_accepted) = handshake(MemberTls { connector: Arc::new(client).into(), ..member }).await;
    is_accepted
}

#[derive(Debug)]
struct WithoutKey;

impl ResolvesClientCert for WithoutKey {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[tokio::test]
async fn a_member_accepts_only_a_client_that_has_its_secret() {
    for (case, (presented, signing, is_accepted)) in IDENTITIES.into_iter().enumerate() {
        let resolver = AlwaysResolvesClientRawPublicKeys::new(identity(presented, signing));
        assert_eq!(accepts_client(Arc::new(resolver)).await, is_accepted, "case {case}");
    }
    assert!(!accepts_client(Arc::new(WithoutKey)).await);
}

#[tokio::test]
async fn a_member_accepts_only_a_server_that_has_its_secret() {
    for (case, (presented, signing, is_accepted)) in IDENTITIES.into_iter().enumerate() {
        let member = MemberTls::new(SECRET).unwrap();
        let mut server = ServerConfig::clone(member.acceptor.config());
        server.cert_resolver = Arc::new(AlwaysResolvesServerRawPublicKeys::new(identity(presented, signing)));
        let (is_connected, _) = handshake(MemberTls { acceptor: Arc::new(server).into(), ..member }).await;
        assert_eq!(is_connected, is_accepted, "case {case}");
    }
}

/// Members of different releases must derive the same key. OpenSSL has computed this one.
#[test]
fn the_key_of_a_secret_does_not_change() {
    let key: String = key_of(SECRET).cert[0].iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(key, "302a300506032b6570032100a017088cbea6978a83ab5342e9e5b6343902deac23733e71f66dcb2e35f1b6a2");
}
