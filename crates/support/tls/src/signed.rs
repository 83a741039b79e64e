//! The envelope that certificates and revocation lists share: content, algorithm and signature.
//!
//! webpki checks the signature, but does not expose these parts outside its path validation.

use pkcs8::der::asn1::{AnyRef, BitStringRef};
use pkcs8::der::{Decode as _, Encode as _, Tag, Tagged as _};
use tokio_rustls::rustls::pki_types::SubjectPublicKeyInfoDer;
use webpki::RawPublicKeyEntity;

/// Splits a signed structure into its content, signature algorithm and signature.
pub(crate) fn split(der: &[u8]) -> Option<[AnyRef<'_>; 3]> {
    Vec::<AnyRef<'_>>::from_der(der).ok()?.try_into().ok()
}

/// Returns whether `der` has a valid signature of the key in the SubjectPublicKeyInfo `spki`, made
/// with a supported algorithm.
pub(crate) fn is_signed_by(der: &[u8], spki: &[u8]) -> bool {
    let verify = || {
        let [content, algorithm, signature] = split(der)?;
        // The signature does not cover this tag.
        algorithm.tag().assert_eq(Tag::Sequence).ok()?;
        let content = content.to_der().ok()?;
        let signature = BitStringRef::try_from(signature).ok()?.as_bytes()?;
        let spki = SubjectPublicKeyInfoDer::from(spki);
        let key = RawPublicKeyEntity::try_from(&spki).ok()?;
        let supported = crate::provider().signature_verification_algorithms.all.iter();
        supported
            .filter(|candidate| candidate.signature_alg_id().as_ref() == algorithm.value())
            .find_map(|candidate| key.verify_signature(*candidate, &content, signature).ok())
    };
    verify().is_some()
}
