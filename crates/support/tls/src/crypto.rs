//! The cryptography of TLS: ring, plus the ECDSA variants that it lacks: the curve P-521, and
//! SHA-512 with the other curves.
//!
//! rustls has these only with aws-lc-rs, which would be a second cryptography library in C.

use p521::SecretKey;
use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::ecdsa::{Signature, VerifyingKey};
use p521::pkcs8::DecodePrivateKey as _;
use sha2::{Digest as _, Sha256, Sha384, Sha512};
use std::fmt;
use std::sync::{Arc, LazyLock};
use tokio_rustls::rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, ring};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use tokio_rustls::rustls::sign::{Signer, SigningKey, public_key_to_spki};
use tokio_rustls::rustls::{Error, SignatureAlgorithm, SignatureScheme};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

const WITH_SHA512: &[Algorithm] = &[&Ecdsa::P521Sha512, &Ecdsa::P384Sha512, &Ecdsa::P256Sha512];

/// The algorithms for the signatures of certificates and revocation lists.
static ALGORITHMS: LazyLock<Vec<Algorithm>> = LazyLock::new(|| {
    let added: &[Algorithm] = &[&Ecdsa::P521Sha256, &Ecdsa::P521Sha384];
    [ring_provider().signature_verification_algorithms.all, added, WITH_SHA512].concat()
});

/// The algorithms for the signatures of handshakes. TLS 1.3 uses only the first of a scheme. In TLS
/// 1.2 an ECDSA scheme names only the hash, so it must work with every curve.
static SCHEMES: LazyLock<Vec<(SignatureScheme, &[Algorithm])>> = LazyLock::new(|| {
    let schemes = RING_SCHEMES.iter().map(|(scheme, list)| (*scheme, list.as_slice()));
    schemes.chain([(SCHEME, WITH_SHA512)]).collect()
});

/// ring's schemes, with P-521 added to those for ECDSA.
static RING_SCHEMES: LazyLock<Vec<(SignatureScheme, Vec<Algorithm>)>> = LazyLock::new(|| {
    let extended = |(scheme, algorithms): &(SignatureScheme, &[Algorithm])| {
        let added: &[Algorithm] = match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => &[&Ecdsa::P521Sha256],
            SignatureScheme::ECDSA_NISTP384_SHA384 => &[&Ecdsa::P521Sha384],
            _ => &[],
        };
        (*scheme, [algorithms, added].concat())
    };
    ring_provider().signature_verification_algorithms.mapping.iter().map(extended).collect()
});

/// Returns ring's cryptography alone.
#[doc(hidden)]
#[expect(deprecated, reason = "it lacks only post-quantum key exchange, which needs aws-lc-rs")]
#[must_use]
pub fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

/// Returns the cryptography of all TLS connections.
pub fn provider() -> CryptoProvider {
    let algorithms = WebPkiSupportedAlgorithms { all: &ALGORITHMS, mapping: &SCHEMES };
    CryptoProvider {
        signature_verification_algorithms: algorithms,
        key_provider: &Keys,
        ..ring_provider()
    }
}

/// A curve and hash function that ring cannot verify.
#[derive(Debug)]
enum Ecdsa {
    P256Sha512,
    P384Sha512,
    P521Sha256,
    P521Sha384,
    P521Sha512,
}

impl Ecdsa {
    fn verify(&self, key: &[u8], message: &[u8], der: &[u8]) -> p521::ecdsa::signature::Result<()> {
        let hash = match self {
            Self::P521Sha256 => Sha256::digest(message).to_vec(),
            Self::P521Sha384 => Sha384::digest(message).to_vec(),
            _ => Sha512::digest(message).to_vec(),
        };
        match self {
            Self::P256Sha512 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(&hash, &p256::ecdsa::Signature::from_der(der)?),
            Self::P384Sha512 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(&hash, &p384::ecdsa::Signature::from_der(der)?),
            _ => VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(&hash, &Signature::from_der(der)?),
        }
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        self.verify(public_key, message, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::P256Sha512 => alg_id::ECDSA_P256,
            Self::P384Sha512 => alg_id::ECDSA_P384,
            _ => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::P521Sha256 => alg_id::ECDSA_SHA256,
            Self::P521Sha384 => alg_id::ECDSA_SHA384,
            _ => alg_id::ECDSA_SHA512,
        }
    }
}

/// Loads ring's key types and P-521 keys.
#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        ring::sign::any_supported_type(&der).or_else(|error| {
            let secret = match &der {
                PrivateKeyDer::Pkcs8(_) => SecretKey::from_pkcs8_der(der.secret_der()).ok(),
                _ => SecretKey::from_sec1_der(der.secret_der()).ok(),
            };
            let key =
                secret.and_then(|key| p521::ecdsa::SigningKey::from_bytes(&key.to_bytes()).ok());
            Ok(Arc::new(P521Key(key.ok_or(error)?)) as _)
        })
    }
}

#[derive(Clone)]
struct P521Key(p521::ecdsa::SigningKey);

impl fmt::Debug for P521Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("P521Key")
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = VerifyingKey::from(&self.0).to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed: Result<Signature, _> = self.0.try_sign(message);
        let signature = signed.map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio_rustls::rustls::RootCertStore;
    use tokio_rustls::rustls::pki_types::pem::PemObject as _;
    use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
    use tokio_rustls::rustls::server::WebPkiClientVerifier;
    use tokio_rustls::rustls::sign::CertifiedKey;

    const FILE: &[u8] = include_bytes!("../fixtures/p521.pem");

    fn certificates() -> Vec<CertificateDer<'static>> {
        CertificateDer::pem_slice_iter(FILE).map(Result::unwrap).collect()
    }

    #[test]
    fn certificates_are_verified_with_every_added_curve_and_hash() {
        let mut issued = certificates();
        let others = include_bytes!("../fixtures/ecdsa-sha512.pem");
        issued.extend(CertificateDer::pem_slice_iter(others).map(Result::unwrap));
        let mut roots = RootCertStore::empty();
        for at in [6, 4, 0] {
            roots.add(issued.remove(at)).unwrap();
        }
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider().into());
        let verifier = verifier.build().unwrap();
        let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(2_000_000_000));
        let accepts = |der: &[u8]| verifier.verify_client_cert(&der.into(), &[], now).is_ok();
        assert_eq!(issued.len(), 5);
        for certificate in issued {
            let mut der = certificate.to_vec();
            assert!(accepts(&der));
            *der.last_mut().unwrap() ^= 1;
            assert!(!accepts(&der));
        }
    }

    #[test]
    fn p521_key_in_either_encoding_signs_for_its_certificate() {
        let keys: Vec<_> = PrivateKeyDer::pem_slice_iter(FILE).map(Result::unwrap).collect();
        assert_eq!(keys.len(), 2);
        for der in keys {
            let own =
                CertifiedKey::from_der(certificates().split_off(1), der, &provider()).unwrap();
            assert!(own.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]).is_none());
            let signature = own.key.choose_scheme(&[SCHEME]).unwrap().sign(b"hello").unwrap();
            let certificate = webpki::EndEntityCert::try_from(&own.cert[0]).unwrap();
            assert!(certificate.verify_signature(&Ecdsa::P521Sha512, b"hello", &signature).is_ok());
            assert!(
                certificate.verify_signature(&Ecdsa::P521Sha512, b"other", &signature).is_err()
            );
        }
    }
}
