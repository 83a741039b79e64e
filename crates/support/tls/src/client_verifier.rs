//! Verifies client certificates. webpki validates the path, as it does for rustls's own verifier.
//!
//! That verifier cannot be used: it has no depth limit, its revocation lists are fixed when it is
//! built, and version 1 certificates need signature algorithms that differ per handshake. rustls
//! keeps its conversion of webpki's errors private, so that is repeated here.

use crate::certificate::{is_self_issued, parse};
use crate::revocation::{Issued, Revocation, RevocationOptions};
use crate::version1::Upgraded;
use crate::{TlsError, provider, signed};
use std::sync::Arc;
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::prelude::X509Version;

/// The settings of a [`ClientVerifier`].
#[derive(Debug)]
pub struct Verification {
    /// Whether a client without a certificate is rejected.
    pub is_mandatory: bool,
    /// The maximum number of intermediate CAs in a client's path.
    pub depth: u8,
    /// The revocation check, if there is one.
    pub revocation: Option<RevocationOptions>,
}

/// The client verification of one listener.
#[derive(Debug)]
pub struct ClientVerifier {
    roots: RootCertStore,
    /// The configured CAs that a configured root has issued, directly or not. They are not roots,
    /// so that their expiry, depth and revocation count.
    intermediates: Vec<CertificateDer<'static>>,
    /// The names of all configured CAs, by which clients choose a certificate.
    subjects: Vec<DistinguishedName>,
    is_mandatory: bool,
    depth: usize,
    revocation: Option<Revocation>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    /// Creates a verifier that trusts `authorities`.
    ///
    /// # Errors
    /// Fails if there is no CA, or a CA certificate or revocation list is invalid.
    pub fn new(
        settings: Verification,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Self, TlsError> {
        if authorities.is_empty() {
            return Err(TlsError::Unset("tls.cacertfile"));
        }
        let mut all = RootCertStore::empty();
        let mut roots = RootCertStore::empty();
        let mut intermediates = Vec::new();
        for authority in &authorities {
            all.add(authority.clone())?;
            if is_intermediate(authority, &authorities) {
                intermediates.push(authority.clone());
            } else {
                roots.add(authority.clone())?;
            }
        }
        Ok(Self {
            subjects: all.subjects(),
            // CAs that have only signed each other have no root above them.
            roots: if roots.is_empty() { all } else { roots },
            intermediates,
            is_mandatory: settings.is_mandatory,
            depth: usize::from(settings.depth),
            revocation: settings.revocation.map(Revocation::new).transpose()?,
            algorithms: provider().signature_verification_algorithms,
        })
    }

    fn verify_chain(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let own = EndEntityCert::try_from(own).map_err(rejection)?;
        let known = self.intermediates.iter().map(|der| &**der);
        let candidates: Vec<CertificateDer<'_>> =
            known.chain(sent.iter().map(|der| &**der)).map(CertificateDer::from).collect();
        let check_depth = depth_check(self.depth);
        let roots = &self.roots.roots;
        let usage = KeyUsage::client_auth();
        let path = own
            .verify_for_usage(algorithms, roots, &candidates, now, usage, None, Some(&check_depth))
            .map_err(rejection)?;
        if let Some(revocation) = &self.revocation {
            revocation.check(&with_issuers(&path), now)?;
        }
        Ok(ClientCertVerified::assertion())
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Some(upgraded) = Upgraded::new(own) else {
            return self.verify_chain(own, sent, self.algorithms.all, now);
        };
        let adapted: Vec<_> = self.algorithms.all.iter().map(|one| upgraded.adapt(*one)).collect();
        let adapted: Vec<&dyn SignatureVerificationAlgorithm> =
            adapted.iter().map(|one| one as _).collect();
        self.verify_chain(&upgraded.certificate, sent, &adapted, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, &as_version_3(own), signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, &as_version_3(own), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns a certificate with the same public key that webpki can parse.
fn as_version_3<'a>(own: &'a CertificateDer<'_>) -> CertificateDer<'a> {
    Upgraded::new(own).map_or_else(|| CertificateDer::from(&**own), |copy| copy.certificate)
}

/// Returns whether another of `authorities` has issued `der`. A version 1 CA cannot be part of a
/// path, so it is trusted only as a root.
fn is_intermediate(der: &[u8], authorities: &[CertificateDer<'_>]) -> bool {
    let Some(own) = parse(der) else { return false };
    own.version() == X509Version::V3
        && !is_self_issued(&own)
        && authorities.iter().filter_map(|issuer| parse(issuer)).any(|issuer| {
            issuer.subject().as_raw() == own.issuer().as_raw()
                && signed::is_signed_by(der, issuer.public_key().raw)
        })
}

/// Pairs each certificate of a path with its issuer's key, starting with the client's own.
fn with_issuers<'p>(path: &'p VerifiedPath<'p>) -> Vec<Issued> {
    let above = || path.intermediate_certificates();
    let certificates = std::iter::once(path.end_entity().der()).chain(above().map(|ca| ca.der()));
    let root_key = webpki::spki_for_anchor(path.anchor());
    let keys = above().map(|ca| ca.subject_public_key_info()).chain([root_key]);
    let issued = |(certificate, issuer_key): (CertificateDer<'_>, _)| Issued {
        certificate: certificate.into_owned(),
        issuer_key,
    };
    certificates.zip(keys).map(issued).collect()
}

/// Returns a check that a path has at most `depth` intermediate CAs.
pub(crate) fn depth_check(depth: usize) -> impl Fn(&VerifiedPath<'_>) -> Result<(), webpki::Error> {
    move |path| {
        let is_short = path.intermediate_certificates().count() <= depth;
        is_short.then_some(()).ok_or(webpki::Error::MaximumPathDepthExceeded)
    }
}

/// Converts webpki's verdict, which determines the alert that the client receives.
pub(crate) fn rejection(error: webpki::Error) -> Error {
    use webpki::Error as E;
    Error::InvalidCertificate(match error {
        E::BadDer | E::BadDerTime | E::TrailingData(_) => CertificateError::BadEncoding,
        E::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        E::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        E::UnknownIssuer => CertificateError::UnknownIssuer,
        E::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        E::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}
