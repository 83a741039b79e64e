//! The client certificate of a session, and the user name that it stands for.

use crate::config::{CertLoginFrom, SanType};
use leveret_tls::certificate::{self, Details, NameKind};

/// The fields of a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The subject in RFC 4514 form, most specific part first: `CN=client,O=Example`.
    pub subject: String,
    /// The issuer in the same form.
    pub issuer: String,
    /// The validity period, as `2025-01-01T00:00:00Z - 2026-01-01T00:00:00Z`.
    pub validity: String,
    /// The common name of the subject, if it has one. Several are joined with commas.
    pub common_name: Option<String>,
}

impl PeerCertificate {
    /// Parses a DER certificate. Returns `None` if it is malformed, which a verified one never is.
    #[must_use]
    pub fn read(der: &[u8]) -> Option<Self> {
        let Details { subject, issuer, validity, common_name } = Details::read(der)?;
        Some(Self { subject, issuer, validity, common_name })
    }

    /// Returns the user name for SASL EXTERNAL.
    #[must_use]
    pub fn login(&self, from: CertLoginFrom) -> Option<&str> {
        match from {
            CertLoginFrom::DistinguishedName => Some(&self.subject),
            CertLoginFrom::CommonName => self.common_name.as_deref(),
        }
    }
}

/// Returns the subject alternative name at `index` among those of one type.
pub(crate) fn alternative_name(der: &[u8], kind: SanType, index: usize) -> Option<String> {
    let kind = match kind {
        SanType::Dns => NameKind::Dns,
        SanType::Ip => NameKind::Ip,
        SanType::Email => NameKind::Email,
        SanType::Uri => NameKind::Uri,
        SanType::OtherName => NameKind::OtherName,
    };
    certificate::alternative_name(der, kind, index)
}
