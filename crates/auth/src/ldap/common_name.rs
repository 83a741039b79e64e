//! Verifies an LDAP server whose certificate has its host name only as the common name.
// spec: RFC 4513, 3.1.3

use std::sync::Arc;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509_parser::extensions::GeneralName;

/// The usual verification, with a fallback to the common name.
#[derive(Debug)]
pub(super) struct CommonNameVerifier {
    pub(super) usual: Arc<dyn ServerCertVerifier>,
    /// Whether the fallback applies. Otherwise it only improves the error.
    pub(super) accepts: bool,
}

impl ServerCertVerifier for CommonNameVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.usual.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // The name is checked last, so the chain is valid.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if sole_name(certificate).is_some_and(|it| matches(&it, name)) => {
                let hint = "the certificate has the host name only as its common name; set \
                            auth.ldap.ssl_options.accept_common_name = true to accept it";
                let verified = self.accepts.then(ServerCertVerified::assertion);
                verified.ok_or_else(|| Error::General(hint.to_owned()))
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.usual.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

/// Returns the most specific common name, unless the certificate has a host name or an address
/// among its alternative names.
fn sole_name(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let is_host = |name: &GeneralName<'_>| {
        matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_))
    };
    let alternatives = certificate.subject_alternative_name().ok()?;
    if alternatives.is_some_and(|it| it.value.general_names.iter().any(is_host)) {
        return None;
    }
    certificate.subject().iter_common_name().last()?.as_str().ok().map(str::to_owned)
}

/// Compares without regard to case. A leading `*` stands for one label of a host name.
fn matches(common_name: &str, name: &ServerName<'_>) -> bool {
    let text = name.to_str();
    let text = text.trim_end_matches('.');
    match (common_name.strip_prefix("*."), name) {
        (Some(domain), ServerName::DnsName(_)) if domain.contains('.') => {
            text.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain))
        }
        _ => common_name.eq_ignore_ascii_case(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, KeyPair};

    #[test]
    fn common_name_counts_only_without_alternative_names() {
        for (alternative, common_name, host, is_match) in [
            (None, "DC1.example.com", "dc1.example.com", true),
            (None, "dc1.example.com", "dc2.example.com", false),
            (None, "*.example.com", "dc1.example.com", true),
            (None, "*.example.com", "a.dc1.example.com", false),
            (None, "*.com", "example.com", false),
            (None, "192.0.2.1", "192.0.2.1", true),
            (None, "*.0.2.1", "192.0.2.1", false),
            (Some("other.example.com".to_owned()), "dc1.example.com", "dc1.example.com", false),
        ] {
            let mut params = CertificateParams::new(Vec::from_iter(alternative)).unwrap();
            params.distinguished_name.push(DnType::CommonName, common_name);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let name = ServerName::try_from(host).unwrap();
            let found = sole_name(certificate.der()).is_some_and(|it| matches(&it, &name));
            assert_eq!(found, is_match, "{common_name} for {host}");
        }
    }
}
