//! Verifies the server of an outgoing connection.
//!
//! rustls checks the chain, the name and the signatures. Its own verifier cannot be used, because
//! its CAs never change, it has no mode without verification, and it rejects two kinds of
//! certificate that users have:
//!
//! - a self-signed one that is itself listed as trusted, which `openssl req -x509` marks as a CA
//! - one that has the host name only as its [common name](CommonName)

use crate::client_verifier::{depth_check, rejection};
use crate::suites::Suites;
use crate::trust::Authorities;
use crate::{CommonName, Identity, Renewing, TlsError, Trust, provider};
use std::sync::Arc;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{
    Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DEFAULT_VERSIONS, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage};

/// What a client demands of a server, besides a trusted certificate.
#[derive(Debug)]
pub struct Restrictions {
    /// The maximum number of intermediate CAs in the server's path.
    pub depth: usize,
    /// The allowed versions and cipher suites.
    pub suites: Suites,
}

/// The server certificates that a client accepts. The server must hold the certificate's key, even
/// with [`Trust::AnyCertificate`].
#[derive(Debug)]
pub struct ServerVerifier {
    source: Source,
    common_name: CommonName,
    restrictions: Option<Restrictions>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The origin of the CAs, which are `None` if any certificate is accepted.
#[derive(Debug)]
enum Source {
    Fixed(Arc<Option<Authorities>>),
    Files(Trust, Renewing<Option<Authorities>>),
}

impl ServerVerifier {
    /// Creates a verifier that reads the CAs again in a handshake, if their files have changed.
    ///
    /// # Errors
    /// Fails if there is no usable CA certificate.
    pub fn new(trust: &Trust) -> Result<Self, TlsError> {
        let authorities = Renewing::new(trust.paths(), || trust.read())?;
        Ok(Self::of(Source::Files(trust.clone(), authorities)))
    }

    /// Creates a verifier that reads the CAs only now.
    ///
    /// # Errors
    /// Fails if there is no usable CA certificate.
    pub fn fixed(trust: &Trust) -> Result<Self, TlsError> {
        Ok(Self::of(Source::Fixed(trust.read()?.into())))
    }

    /// Creates a verifier that accepts no server.
    pub fn without_authorities() -> Self {
        let none = Authorities { store: RootCertStore::empty(), certificates: Vec::new() };
        Self::of(Source::Fixed(Some(none).into()))
    }

    fn of(source: Source) -> Self {
        let algorithms = provider().signature_verification_algorithms;
        Self { source, common_name: CommonName::Ignored, restrictions: None, algorithms }
    }

    /// Sets the treatment of a certificate that has the host name only as its common name.
    #[must_use]
    pub fn with_common_name(self, common_name: CommonName) -> Self {
        Self { common_name, ..self }
    }

    /// Accepts only the servers that also meet `restrictions`.
    #[must_use]
    pub fn with_restrictions(self, restrictions: Restrictions) -> Self {
        Self { restrictions: Some(restrictions), ..self }
    }

    /// Builds the configuration of a client that uses this verifier.
    ///
    /// # Errors
    /// Fails if the client certificate is unusable.
    pub fn client_config(self, identity: Option<Identity>) -> Result<ClientConfig, TlsError> {
        let mut provider = provider();
        let mut versions = DEFAULT_VERSIONS;
        if let Some(Restrictions { suites, .. }) = &self.restrictions {
            provider.cipher_suites.clone_from(&suites.ciphers);
            versions = &suites.versions;
        }
        let builder = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self));
        let mut config = match identity {
            Some(identity) => builder
                .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.certify()?))),
            None => builder.with_no_client_auth(),
        };
        // A resumed session skips the verifier, so it would outlive the removal of a CA.
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// Searches for a path that is short enough. rustls does not return the one that it has found.
    fn check_depth(
        &self,
        certificate: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        store: &RootCertStore,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(restrictions) = &self.restrictions else { return Ok(()) };
        let own = EndEntityCert::try_from(certificate).map_err(rejection)?;
        let check = depth_check(restrictions.depth);
        let usage = KeyUsage::server_auth();
        let algorithms = self.algorithms.all;
        own.verify_for_usage(algorithms, &store.roots, sent, now, usage, None, Some(&check))
            .map_err(rejection)?;
        Ok(())
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authorities = match &self.source {
            Source::Fixed(authorities) => Arc::clone(authorities),
            Source::Files(trust, authorities) => authorities.current(|_| trust.read()),
        };
        let Some(Authorities { store, certificates }) = &*authorities else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = ParsedCertificate::try_from(certificate)?;
        let all = self.algorithms.all;
        match verify_server_cert_signed_by_trust_anchor(&parsed, store, intermediates, now, all) {
            // webpki checks the validity period before the CA flag.
            Err(Error::InvalidCertificate(CertificateError::Other(error)))
                if matches!(error.0.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
                    && certificates.iter().any(|trusted| trusted[..] == certificate[..]) => {}
            Err(error) => return Err(error),
            Ok(()) => self.check_depth(certificate, intermediates, store, now)?,
        }
        verify_server_name(&parsed, name)
            .or_else(|error| self.common_name.reconsider(error, certificate, name))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Holder, ca, leaf};
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
    use std::time::Duration;

    fn self_signed() -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["auth.example".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone()
    }

    #[test]
    fn listed_certificate_needs_the_right_name_and_a_current_validity() {
        let listed = self_signed();
        let mut store = RootCertStore::empty();
        store.add(listed.clone()).unwrap();
        let authorities = Authorities { store, certificates: vec![listed.clone()] };
        let verifier = ServerVerifier::of(Source::Fixed(Some(authorities).into()));
        let accepts = |certificate: &CertificateDer<'_>, name: &'static str, year: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 31_557_600));
            let name = ServerName::try_from(name).unwrap();
            verifier.verify_server_cert(certificate, &[], &name, &[], now).is_ok()
        };
        assert!(accepts(&listed, "auth.example", 2025));
        assert!(!accepts(&listed, "other.example", 2025));
        assert!(!accepts(&listed, "auth.example", 2035));
        assert!(!accepts(&self_signed(), "auth.example", 2025));
    }

    #[test]
    fn restrictions_limit_the_path_and_the_cipher_suites() {
        let root = Holder::root();
        let issuer = root.issue(ca("issuer"));
        let server = issuer.issue(leaf("server"));
        let sent = [issuer.der, root.der.clone()];
        let name = ServerName::try_from("localhost").unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_700_000_001));
        for depth in [0, 1] {
            let mut store = RootCertStore::empty();
            store.add(root.der.clone()).unwrap();
            let authorities = Authorities { store, certificates: Vec::new() };
            let suites = crate::suites::select(&[], &["TLS_AES_128_GCM_SHA256".into()]).unwrap();
            let verifier = ServerVerifier::of(Source::Fixed(Some(authorities).into()))
                .with_restrictions(Restrictions { depth, suites });
            let verified = verifier.verify_server_cert(&server.der, &sent, &name, &[], now);
            assert_eq!(verified.is_ok(), depth == 1, "{verified:?}");
            let config = verifier.client_config(None).unwrap();
            assert_eq!(config.crypto_provider().cipher_suites.len(), 1);
        }
    }
}
