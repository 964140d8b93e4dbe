//! The rustls crypto provider: ring, plus ECDSA on P-521, which ring lacks.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::ecdsa::{Signature, VerifyingKey};
use p521::pkcs8::EncodePublicKey as _;
use ring::digest;
use tokio_rustls::rustls::crypto::{self, CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
    alg_id,
};
use tokio_rustls::rustls::sign::{Signer, SigningKey};
use tokio_rustls::rustls::{Error, SignatureAlgorithm, SignatureScheme};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

/// The provider that every TLS configuration uses.
pub(super) static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let ring = crypto::ring::default_provider();
    let WebPkiSupportedAlgorithms { all, mapping } = ring.signature_verification_algorithms;
    // rustls requires static slices. They are leaked once per process.
    let signature_verification_algorithms = WebPkiSupportedAlgorithms {
        all: [all, FOR_CERTIFICATES].concat().leak(),
        mapping: [mapping, &[(SCHEME, FOR_HANDSHAKES)]].concat().leak(),
    };
    Arc::new(CryptoProvider { signature_verification_algorithms, key_provider: &KeyLoader, ..ring })
});

/// A CA may sign with any of these digests. A handshake uses SHA-512 only.
static P521_SHA256: P521Verifier = P521Verifier { algorithm: alg_id::ECDSA_SHA256, digest: &digest::SHA256 };
static P521_SHA384: P521Verifier = P521Verifier { algorithm: alg_id::ECDSA_SHA384, digest: &digest::SHA384 };
static P521_SHA512: P521Verifier = P521Verifier { algorithm: alg_id::ECDSA_SHA512, digest: &digest::SHA512 };
static FOR_CERTIFICATES: &[&dyn SignatureVerificationAlgorithm] = &[&P521_SHA256, &P521_SHA384, &P521_SHA512];
static FOR_HANDSHAKES: &[&dyn SignatureVerificationAlgorithm] = &[&P521_SHA512];

/// Verifies ECDSA signatures on P-521 that use one digest.
#[derive(Debug)]
struct P521Verifier {
    algorithm: AlgorithmIdentifier,
    digest: &'static digest::Algorithm,
}

impl SignatureVerificationAlgorithm for P521Verifier {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        let hash = digest::digest(self.digest, message);
        key.verify_prehash(hash.as_ref(), &signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm
    }
}

/// Loads a private key with ring, or else as a P-521 key.
#[derive(Debug)]
struct KeyLoader;

impl KeyProvider for KeyLoader {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        match crypto::ring::sign::any_supported_type(&der) {
            Ok(key) => Ok(key),
            Err(error) => {
                let key = p521::SecretKey::from_der(der.secret_der()).map_err(|_| error)?;
                Ok(Arc::new(P521Key(key)))
            }
        }
    }
}

/// A client's private key on P-521, which signs the TLS handshake.
#[derive(Clone, Debug)]
struct P521Key(p521::SecretKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        if offered.contains(&SCHEME) { Some(Box::new(self.clone())) } else { None }
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.0.public_key().to_public_key_der().ok()?.into_vec().into())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed = p521::ecdsa::SigningKey::from(&self.0).try_sign(message);
        let signature: Signature = signed.map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
