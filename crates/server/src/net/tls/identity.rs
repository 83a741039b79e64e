//! Loads the certificate chain and private key that a listener or node presents.

use super::key_file::{self, Password};
use super::{TlsError, certificates, file_error, provider, signed};
use crate::config::tls::NamedFile;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

/// Loads a certificate with its key, and completes its chain from `authorities`. Certificates of
/// every X.509 version are accepted, because their verification is up to the peer.
///
/// # Errors
/// Fails if a file is invalid, or the key is unsupported or not the certificate's.
pub(crate) fn load(
    certfile: NamedFile<'_>,
    keyfile: NamedFile<'_>,
    password: Option<Password<'_>>,
    authorities: &[CertificateDer<'static>],
) -> Result<CertifiedKey, TlsError> {
    let mut chain = certificates(certfile.key, certfile.path)?;
    let key = key_file::read(keyfile, password)?;
    let key = provider().key_provider.load_private_key(key).map_err(|_| {
        let reason = "its type or size is not supported; create a key with `openssl genpkey \
                      -algorithm RSA -pkeyopt rsa_keygen_bits:3072`, and a certificate for it";
        file_error(keyfile, "a private key", reason.to_owned())
    })?;
    let Some(own) = chain.first().and_then(|own| parse(own)) else {
        return Err(file_error(certfile, "certificates", "the first is malformed".to_owned()));
    };
    if key.public_key().is_some_and(|public| public.as_ref() != own.public_key().raw) {
        let reason = format!("it cannot be used with the certificate {}", certfile.path.display());
        return Err(file_error(keyfile, "the certificate's private key", reason));
    }
    while let Some(issuer) = chain.last().and_then(|last| intermediate_above(last, authorities)) {
        // CAs may have signed each other.
        if chain.contains(issuer) {
            break;
        }
        chain.push(issuer.clone());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Rejects a version 1 certificate, which has no host name for a peer to verify.
pub(crate) fn require_version_3(
    certfile: NamedFile<'_>,
    identity: &CertifiedKey,
) -> Result<(), TlsError> {
    let own = identity.cert.first().and_then(|own| parse(own));
    if own.is_some_and(|own| own.version() == X509Version::V3) {
        return Ok(());
    }
    let reason = "it is of X.509 version 1 and names no host; sign its request again with \
                  `openssl x509 -req -in CSR -CA CA -CAkey CA_KEY -extfile <(echo \
                  subjectAltName=DNS:HOST)`";
    Err(file_error(certfile, "a node certificate", reason.to_owned()))
}

/// Returns the issuer of `certificate`, unless that is a root, which peers have already. Among
/// several of the same name, one with the right key wins, and then the one that expires last.
fn intermediate_above<'a>(
    certificate: &[u8],
    authorities: &'a [CertificateDer<'static>],
) -> Option<&'a CertificateDer<'static>> {
    let parsed = parse(certificate).filter(|parsed| !is_self_issued(parsed))?;
    let (der, issuer) = authorities
        .iter()
        .filter_map(|der| Some((der, parse(der)?)))
        .filter(|(_, issuer)| issuer.subject().as_raw() == parsed.issuer().as_raw())
        .max_by_key(|(_, issuer)| {
            let has_signed = signed::is_signed_by(certificate, issuer.public_key().raw);
            (has_signed, issuer.validity().not_after.timestamp())
        })?;
    (!is_self_issued(&issuer)).then_some(der)
}

pub(super) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

pub(super) fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}
