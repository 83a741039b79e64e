//! Verifies token signatures with ring, which TLS uses too. The JWT library's own choices would
//! each add a second cryptography library to the binary.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::signature::{Error, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, Validation};
use ring::hmac;
use ring::signature::{self as ring_signature, RsaParameters, VerificationAlgorithm};
use serde::de::IgnoredAny;

static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(KeyVerifier::new(*algorithm, key)?)),
    // Only the export of keys needs these.
    key_utils: KeyUtils::new_unimplemented(),
};

/// Checks a token's signature, and then the claims that `validation` asks for.
pub(super) fn verify(token: &str, key: &DecodingKey, validation: &Validation) -> Result<()> {
    // Fails after the first call, and in a program that has chosen another provider.
    let _ = RING.install_default();
    jsonwebtoken::decode::<IgnoredAny>(token, key, validation).map(drop)
}

/// A key and an algorithm of the key's family.
struct KeyVerifier {
    algorithm: Algorithm,
    scheme: Scheme,
    key: DecodingKey,
}

#[derive(Clone, Copy)]
enum Scheme {
    Hmac(hmac::Algorithm),
    Rsa(&'static RsaParameters),
    Curve(&'static dyn VerificationAlgorithm),
}

impl KeyVerifier {
    /// Refuses an algorithm of another family, so a public key can never act as an HMAC secret.
    fn new(algorithm: Algorithm, key: &DecodingKey) -> Result<Self> {
        if key.family() != algorithm.family() {
            return Err(ErrorKind::InvalidAlgorithm.into());
        }
        let scheme = Scheme::of(algorithm).ok_or(ErrorKind::InvalidAlgorithm)?;
        Ok(Self { algorithm, scheme, key: key.clone() })
    }
}

impl Scheme {
    // spec: RFC 7518 section 3.1, RFC 8037
    fn of(algorithm: Algorithm) -> Option<Self> {
        Some(match algorithm {
            Algorithm::HS256 => Self::Hmac(hmac::HMAC_SHA256),
            Algorithm::HS384 => Self::Hmac(hmac::HMAC_SHA384),
            Algorithm::HS512 => Self::Hmac(hmac::HMAC_SHA512),
            Algorithm::RS256 => Self::Rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => Self::Rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => Self::Rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => Self::Rsa(&ring_signature::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => Self::Rsa(&ring_signature::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => Self::Rsa(&ring_signature::RSA_PSS_2048_8192_SHA512),
            Algorithm::ES256 => Self::Curve(&ring_signature::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => Self::Curve(&ring_signature::ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => Self::Curve(&ring_signature::ED25519),
            _ => return None,
        })
    }
}

impl Verifier<Vec<u8>> for KeyVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> std::result::Result<(), Error> {
        let public = |scheme, key| {
            ring_signature::UnparsedPublicKey::new(scheme, key).verify(message, signature)
        };
        let verdict = match (self.scheme, self.key.kind()) {
            (Scheme::Hmac(hash), DecodingKeyKind::SecretOrDer(secret)) => {
                hmac::verify(&hmac::Key::new(hash, secret), message, signature)
            }
            (Scheme::Rsa(padding), DecodingKeyKind::RsaModulusExponent { n, e }) => {
                ring_signature::RsaPublicKeyComponents { n, e }.verify(padding, message, signature)
            }
            (Scheme::Rsa(padding), DecodingKeyKind::SecretOrDer(key)) => public(padding, key),
            (Scheme::Curve(curve), DecodingKeyKind::SecretOrDer(key)) => public(curve, key),
            _ => Err(ring::error::Unspecified),
        };
        verdict.map_err(|_| Error::new())
    }
}

impl JwtVerifier for KeyVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}
