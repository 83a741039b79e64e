//! Reads the names and the expiry of a certificate, which webpki exposes as raw DER or not at all.
//!
//! Names are formatted exactly as RabbitMQ does. The subject is the user name for SASL EXTERNAL, so
//! any difference would lock users out.

use crate::NamedFile;
use std::fmt::Write as _;
use std::net::IpAddr;
use std::sync::Arc;
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate, X509Name};

/// The fields of a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Details {
    /// The subject in RFC 4514 form, most specific part first: `CN=client,O=Example`.
    pub subject: String,
    /// The issuer in the same form.
    pub issuer: String,
    /// The validity period, as `2025-01-01T00:00:00Z - 2026-01-01T00:00:00Z`.
    pub validity: String,
    /// The common name of the subject, if it has one. Several are joined with commas.
    pub common_name: Option<String>,
}

impl Details {
    /// Parses a DER certificate. Returns `None` if it is malformed, which a verified one never is.
    #[must_use]
    pub fn read(der: &[u8]) -> Option<Self> {
        let certificate = parse(der)?;
        let names = certificate.subject().iter_common_name().map(|name| text(name.attr_value()));
        let names = names.collect::<Option<Vec<_>>>().filter(|names| !names.is_empty());
        let common_name = names.map(|names| names.join(","));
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
}

/// The end of a certificate's validity.
#[derive(Clone, Debug)]
pub struct Expiry {
    /// The file that contains the certificate.
    pub file: Arc<str>,
    /// The time in seconds since the Unix epoch.
    pub not_after_s: u64,
}

impl Expiry {
    /// Returns the expiry of each certificate of a file that is not malformed.
    pub(crate) fn all<'a>(
        file: NamedFile<'_>,
        certificates: impl Iterator<Item = &'a CertificateDer<'static>>,
    ) -> Vec<Self> {
        let file: Arc<str> = file.path.display().to_string().into();
        let expiry = |certificate: X509Certificate<'_>| Self {
            file: Arc::clone(&file),
            not_after_s: certificate.validity().not_after.timestamp().try_into().unwrap_or(0),
        };
        certificates.filter_map(|der| parse(der)).map(expiry).collect()
    }
}

/// The type of a subject alternative name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameKind {
    /// A host name.
    Dns,
    /// An IP address.
    Ip,
    /// An email address.
    Email,
    /// A URI.
    Uri,
    /// A string with an object identifier.
    OtherName,
}

/// Returns the subject alternative name at `index` among those of one type.
// rabbitmq: ssl_cert_login_from = subject_alternative_name
pub fn alternative_name(der: &[u8], kind: NameKind, index: usize) -> Option<String> {
    let certificate = parse(der)?;
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    let mut values = names.iter().filter_map(|name| match (kind, name) {
        (NameKind::Dns, GeneralName::DNSName(name))
        | (NameKind::Email, GeneralName::RFC822Name(name))
        | (NameKind::Uri, GeneralName::URI(name)) => Some(Some((*name).to_owned())),
        (NameKind::Ip, GeneralName::IPAddress(bytes)) => Some(ip_address(bytes)),
        (NameKind::OtherName, GeneralName::OtherName(_, value)) => Some(other_name(value)),
        _ => None,
    });
    // A malformed name would shift the positions of the others.
    if names.iter().any(|name| matches!(name, GeneralName::Invalid(..))) {
        return None;
    }
    values.nth(index).flatten()
}

/// Parses a certificate of any X.509 version.
pub(crate) fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

pub(crate) fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

fn ip_address(bytes: &[u8]) -> Option<String> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    Some(address.ok()?.to_string())
}

/// Decodes the value of an `otherName`: a string inside an explicit tag.
fn other_name(tagged: &[u8]) -> Option<String> {
    let (_, tagged) = Any::from_der(tagged).ok()?;
    text(&Any::from_der(tagged.data).ok()?.1)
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
                let value = attribute.attr_value();
                let value = text(value).map_or_else(|| hexadecimal(value), |text| escape(&text));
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
        "2.5.4.5" => "SERIALNUMBER",
        "2.5.4.6" => "C",
        "2.5.4.7" => "L",
        "2.5.4.8" => "ST",
        "2.5.4.10" => "O",
        "2.5.4.11" => "OU",
        "2.5.4.12" => "TITLE",
        "2.5.4.42" => "GIVENNAME",
        "2.5.4.43" => "INITIALS",
        "2.5.4.44" => "GENERATIONQUALIFIER",
        "2.5.4.65" => "PSEUDONYM",
        "0.9.2342.19200300.100.1.1" => "UID",
        "0.9.2342.19200300.100.1.25" => "DC",
        "1.2.840.113549.1.9.1" => "EMAILADDRESS",
        other => other,
    }
}

/// Decodes an ASN.1 string of any type. Returns `None` for other values and invalid encodings.
fn text(value: &Any<'_>) -> Option<String> {
    let characters = |width: usize| {
        if !value.data.len().is_multiple_of(width) {
            return None;
        }
        let code = |unit: &[u8]| unit.iter().fold(0, |code, byte| (code << 8) | u32::from(*byte));
        value.data.chunks(width).map(|unit| char::from_u32(code(unit))).collect()
    };
    match value.tag() {
        _ if value.class() != Class::Universal => None,
        Tag::Utf8String
        | Tag::PrintableString
        | Tag::Ia5String
        | Tag::NumericString
        | Tag::VisibleString => String::from_utf8(value.data.to_vec()).ok(),
        // rabbitmq: a TeletexString is Latin-1
        Tag::T61String => characters(1),
        Tag::BmpString => characters(2),
        Tag::UniversalString => characters(4),
        _ => None,
    }
}

/// Formats the tag and content of a value that is not a string, so that different values never
/// yield the same user name. No string looks like this, because [`escape`] quotes a leading `#`.
fn hexadecimal(value: &Any<'_>) -> String {
    value.data.iter().fold(format!("#{:02X}", value.tag().0), |mut out, byte| {
        let _ = write!(out, "{byte:02X}");
        out
    })
}

// rabbitmq: also escapes `~`, control characters and each byte of a non-ASCII character
fn escape(value: &str) -> String {
    let mut out = String::with_capacity(value.len());
    for (i, byte) in value.bytes().enumerate() {
        let is_special = b",+\"\\<>;".contains(&byte)
            || (byte == b'#' && i == 0)
            || (byte == b' ' && (i == 0 || i + 1 == value.len()));
        if is_special {
            out.push('\\');
        }
        if (b' '..b'~').contains(&byte) {
            out.push(char::from(byte));
        } else {
            let _ = write!(out, "\\{byte:02X}");
        }
    }
    out
}
