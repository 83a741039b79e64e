//! Formats the names in a client certificate exactly as RabbitMQ does. The subject is the user name
//! for SASL EXTERNAL, so any difference would lock users out.

use crate::config::CertLoginFrom;
use leveret_engine::Timestamp;
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Name};

/// The fields of a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The subject in RFC 4514 form, most specific part first: `CN=client,O=Example`.
    pub subject: String,
    /// The issuer in the same form.
    pub issuer: String,
    /// The validity period, as `2025-01-01T00:00:00Z - 2026-01-01T00:00:00Z`.
    pub validity: String,
    /// The common name of the subject, if it has one.
    pub common_name: Option<String>,
}

impl PeerCertificate {
    /// Parses a DER certificate. Returns `None` if it is malformed, which a verified one never is.
    #[must_use]
    pub fn read(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let common_name = certificate
            .subject()
            .iter_common_name()
            .next()
            .and_then(|name| name.as_str().ok())
            .map(str::to_owned);
        let validity = certificate.validity();
        Some(Self {
            subject: rfc4514(certificate.subject()),
            issuer: rfc4514(certificate.issuer()),
            validity: format!(
                "{} - {}",
                format_time(&validity.not_before),
                format_time(&validity.not_after)
            ),
            common_name,
        })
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

/// Returns the expiry time of a DER certificate.
pub(super) fn not_after(der: &[u8]) -> Option<Timestamp> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let seconds = certificate.validity().not_after.timestamp();
    Some(Timestamp(u64::try_from(seconds).unwrap_or(0) * 1000))
}

fn format_time(time: &x509_parser::time::ASN1Time) -> String {
    let time = time.to_datetime();
    let date = time.date();
    let (hour, minute, second) = time.time().as_hms();
    format!(
        "{:04}-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}Z",
        date.year(),
        u8::from(date.month()),
        date.day()
    )
}

// rabbitmq: ssl_cert_login_from = distinguished_name
fn rfc4514(name: &X509Name<'_>) -> String {
    let mut parts: Vec<String> = Vec::new();
    for relative in name.iter_rdn() {
        let values: Vec<String> = relative
            .iter()
            .map(|attribute| {
                let kind = attribute.attr_type().to_id_string();
                let value = attribute.as_str().map_or_else(|_| String::from("?"), escape);
                format!("{}={value}", short_name(&kind))
            })
            .collect();
        parts.push(values.join("+"));
    }
    parts.reverse();
    parts.join(",")
}

/// Returns RabbitMQ's short name for an attribute OID, or the OID itself if there is none.
fn short_name(oid: &str) -> &str {
    match oid {
        "2.5.4.3" => "CN",
        "2.5.4.4" => "SN",
        "2.5.4.5" => "serialNumber",
        "2.5.4.6" => "C",
        "2.5.4.7" => "L",
        "2.5.4.8" => "ST",
        "2.5.4.10" => "O",
        "2.5.4.11" => "OU",
        "2.5.4.12" => "title",
        "2.5.4.42" => "givenName",
        "2.5.4.43" => "initials",
        "2.5.4.44" => "generationQualifier",
        "2.5.4.46" => "dnQualifier",
        "2.5.4.65" => "pseudonym",
        "0.9.2342.19200300.100.1.1" => "UID",
        "0.9.2342.19200300.100.1.25" => "DC",
        "1.2.840.113549.1.9.1" => "emailAddress",
        other => other,
    }
}

fn escape(value: &str) -> String {
    let last = value.chars().count().saturating_sub(1);
    let mut out = String::with_capacity(value.len());
    for (i, c) in value.chars().enumerate() {
        let special = matches!(c, ',' | '+' | '"' | '\\' | '<' | '>' | ';')
            || (c == '#' && i == 0)
            || (c == ' ' && (i == 0 || i == last));
        if special {
            out.push('\\');
        }
        out.push(c);
    }
    out
}
