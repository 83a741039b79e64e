//! Lets webpki validate an X.509 version 1 certificate, as `openssl x509 -req` makes by default.
//!
//! Such a certificate means the same as one of version 3 without extensions, but webpki parses only
//! the latter. So webpki gets a copy with the version field added, and signature algorithms that
//! check the copy's signature against the original bytes. Every other check runs unchanged. Without
//! extensions the copy is no CA, so it cannot issue certificates.

use crate::signed;
use pkcs8::der::asn1::AnyRef;
use pkcs8::der::{Decode as _, Encode as _, Tag, Tagged as _};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

/// The version field of a version 3 certificate.
const VERSION_3: [u8; 5] = [0xa0, 3, 2, 1, 2];

/// The fields of version 1: serial number, algorithm, issuer, validity, subject and public key.
const N_FIELDS: usize = 6;

/// A version 1 certificate, re-encoded as version 3.
#[derive(Debug)]
pub(crate) struct Upgraded {
    pub(crate) certificate: CertificateDer<'static>,
    /// The content of `certificate`.
    content: Vec<u8>,
    /// The content that the issuer signed.
    signed_content: Vec<u8>,
}

impl Upgraded {
    /// Returns `None` unless `der` has exactly the fields of version 1.
    pub(crate) fn new(der: &[u8]) -> Option<Self> {
        let [content, algorithm, signature] = signed::split(der)?;
        let signed_content = content.to_der().ok()?;
        let mut fields = Vec::<AnyRef<'_>>::from_der(&signed_content).ok()?;
        if fields.len() != N_FIELDS || fields[0].tag() != Tag::Integer {
            return None;
        }
        fields.insert(0, AnyRef::from_der(&VERSION_3).ok()?);
        let content = fields.to_der().ok()?;
        let parts = vec![AnyRef::from_der(&content).ok()?, algorithm, signature];
        let certificate = parts.to_der().ok()?.into();
        Some(Self { certificate, content, signed_content })
    }

    /// Adapts a signature algorithm to the validation of this certificate's chain.
    pub(crate) fn adapt(&self, inner: &'static dyn SignatureVerificationAlgorithm) -> Adapted<'_> {
        Adapted { inner, upgraded: self }
    }
}

/// An algorithm that verifies the original content in place of the re-encoded one.
#[derive(Debug)]
pub(crate) struct Adapted<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    upgraded: &'a Upgraded,
}

impl SignatureVerificationAlgorithm for Adapted<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let Upgraded { content, signed_content, .. } = self.upgraded;
        let message = if message == content.as_slice() { signed_content } else { message };
        self.inner.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}
