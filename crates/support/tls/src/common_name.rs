//! Matches a host name against a certificate's common name, as LDAP allows. webpki compares only
//! the subject alternative names.
// spec: RFC 4513, 3.1.3

use crate::certificate::parse;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{CertificateError, Error};
use x509_parser::extensions::GeneralName;

/// The treatment of a server certificate that has the host name only as its common name.
#[derive(Clone, Copy, Debug)]
pub enum CommonName {
    /// It is rejected like any certificate for another name.
    Ignored,
    /// It is rejected with a hint at this setting, which would accept it.
    Refused(&'static str),
    /// It is accepted.
    Accepted,
}

impl CommonName {
    /// Decides on a certificate whose chain is valid, and whose name check has failed with `error`.
    pub(crate) fn reconsider(
        self,
        error: Error,
        certificate: &[u8],
        name: &ServerName<'_>,
    ) -> Result<(), Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        let is_match = matches!(
            error,
            Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })
        ) && sole_name(certificate).is_some_and(|it| matches(&it, name));
        match self {
            Self::Accepted if is_match => Ok(()),
            Self::Refused(key) if is_match => Err(Error::General(format!(
                "the certificate has the host name only as its common name; set {key} = true to \
                 accept it"
            ))),
            _ => Err(error),
        }
    }
}

/// Returns the most specific common name, unless the certificate has a host name or an address
/// among its alternative names.
fn sole_name(certificate: &[u8]) -> Option<String> {
    let certificate = parse(certificate)?;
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
