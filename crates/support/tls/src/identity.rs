//! The certificate chain and private key that a listener, node or client presents.
//!
//! rustls's `CertifiedKey::from_der` parses only version 3 certificates to compare the keys, and
//! sends a chain as it is. RabbitMQ accepts version 1, and completes the chain from its CA file.

use crate::certificate::{Expiry, is_self_issued, parse};
use crate::{NamedFile, Password, TlsError, certificates, key_file, private_key, provider, signed};
use std::path::Path;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{Error, InconsistentKeys};

/// A client certificate with its private key.
#[derive(Debug)]
pub struct Identity {
    /// The certificate, followed by its intermediates.
    pub chain: Vec<CertificateDer<'static>>,
    /// The private key.
    pub key: PrivateKeyDer<'static>,
}

impl Identity {
    /// Reads a certificate chain and an unencrypted key from PEM files. Each path comes with the
    /// name of its setting, for errors.
    ///
    /// # Errors
    /// Fails if a file is unreadable or lacks its item.
    pub fn read(
        certfile: (&'static str, &Path),
        keyfile: (&'static str, &Path),
    ) -> Result<Self, TlsError> {
        let chain = certificates(certfile.0, certfile.1)?;
        Ok(Self { chain, key: private_key(keyfile.0, keyfile.1)? })
    }

    /// Pairs the certificate with its key. Certificates of every X.509 version are accepted,
    /// because their verification is up to the peer.
    pub(crate) fn certify(self) -> Result<CertifiedKey, Error> {
        let key = provider().key_provider.load_private_key(self.key)?;
        let certified = CertifiedKey::new(self.chain, key);
        let own = certified.end_entity_cert()?;
        let is_in_own = |public: &[u8]| match parse(own) {
            Some(parsed) => parsed.public_key().raw == public,
            // Every version embeds the key verbatim.
            None => own.windows(public.len()).any(|part| part == public),
        };
        if certified.key.public_key().is_some_and(|public| !is_in_own(&public)) {
            return Err(InconsistentKeys::KeyMismatch.into());
        }
        Ok(certified)
    }
}

/// The contents of a listener's or node's files.
pub(crate) struct Presented {
    /// The key, and a chain that includes the intermediate CAs of `authorities`.
    pub(crate) identity: CertifiedKey,
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    /// The expiry of each certificate, starting with the own one.
    pub(crate) expiries: Vec<Expiry>,
}

impl Presented {
    /// Fails if a file is invalid, or the key is unsupported or not the certificate's.
    pub(crate) fn read(
        certfile: NamedFile<'_>,
        keyfile: NamedFile<'_>,
        password: Option<Password<'_>>,
        cacertfile: Option<NamedFile<'_>>,
    ) -> Result<Self, TlsError> {
        let authorities = cacertfile.map(|file| certificates(file.key, file.path));
        let authorities = authorities.transpose()?.unwrap_or_default();
        let chain = certificates(certfile.key, certfile.path)?;
        let key = key_file::first_key(keyfile, password)?;
        if chain.first().and_then(|own| parse(own)).is_none() {
            return Err(certfile.error("certificates", "the first is malformed"));
        }
        let identity = Identity { chain, key }.certify();
        let mut identity = identity.map_err(|error| blame(&error, certfile, keyfile))?;
        let chain = &mut identity.cert;
        let own = chain.iter().filter(|own| !authorities.contains(own));
        let mut expiries = Expiry::all(certfile, own);
        expiries.extend(cacertfile.iter().flat_map(|file| Expiry::all(*file, authorities.iter())));
        // CAs may have signed each other.
        while let Some(issuer) =
            chain.last().and_then(|last| intermediate_above(last, &authorities))
            && !chain.contains(issuer)
        {
            chain.push(issuer.clone());
        }
        Ok(Self { identity, authorities, expiries })
    }
}

/// Explains an error of [`Identity::certify`].
fn blame(error: &Error, certfile: NamedFile<'_>, keyfile: NamedFile<'_>) -> TlsError {
    match error {
        Error::InconsistentKeys(_) => keyfile.error(
            "the certificate's private key",
            format_args!("it cannot be used with the certificate {}", certfile.path.display()),
        ),
        _ => keyfile.error(
            "a private key",
            "its type or size is not supported; create a key with `openssl genpkey -algorithm RSA \
             -pkeyopt rsa_keygen_bits:3072`, and a certificate for it",
        ),
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Trust;
    use rcgen::{CertificateParams, KeyPair};
    use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

    #[test]
    fn version_1_certificate_is_accepted_with_its_own_key_only() {
        let [own, other] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let mut der = CertificateParams::default().self_signed(&own).unwrap().der().to_vec();
        let version = der.windows(5).position(|field| field == [0xa0, 3, 2, 1, 2]).unwrap();
        der[version + 4] = 0;
        for (key, is_accepted) in [(own, true), (other, false)] {
            let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
            let identity = Identity { chain: vec![der.clone().into()], key };
            assert_eq!(Trust::AnyCertificate.client_config(Some(identity)).is_ok(), is_accepted);
        }
    }
}
