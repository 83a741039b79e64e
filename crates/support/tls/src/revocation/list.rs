//! One certificate revocation list: parsing, and the status that it gives a certificate.
//!
//! x509-parser reads it, because webpki's parser refuses version 1, delta and indirect lists, and
//! does not expose a list's validity period.

use crate::{normalize_pem, signed};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::OnceLock;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateRevocationListDer, UnixTime};
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{
    CertificateRevocationList, DistributionPointName, FromDer as _, GeneralName, ParsedExtension,
    X509Certificate, X509Extension,
};

/// The position of a certificate in its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Client,
    Authority,
}

/// The answer of a list. Of several answers, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Status {
    Unknown,
    Good,
    Revoked,
}

/// A parsed list of version 1 or 2. Its signature is checked when its issuer's key is known.
#[derive(Debug)]
pub(crate) struct List {
    der: Vec<u8>,
    issuer: Vec<u8>,
    /// The key that has been found to sign the list, so that a large list is hashed only once.
    signer: OnceLock<Vec<u8>>,
    /// The time in which the list is current, in seconds since the Unix epoch.
    validity: Range<i64>,
    revoked: BTreeSet<BigUint>,
    scope: Scope,
}

/// The certificates of the issuer for which absence from the list means that they are good.
#[derive(Debug, Default)]
struct Scope {
    excludes_clients: bool,
    excludes_authorities: bool,
    /// If set, only certificates that name one of these distribution points.
    urls: Option<Vec<String>>,
}

impl List {
    /// Parses one list in DER, or any number in PEM.
    pub(crate) fn parse_all(bytes: &[u8]) -> Result<Vec<Self>, &'static str> {
        if let Some(list) = Self::parse(bytes) {
            return Ok(vec![list]);
        }
        let text = normalize_pem(bytes);
        let sections = CertificateRevocationListDer::pem_slice_iter(&text);
        let lists: Option<Vec<Self>> = sections.map(|der| Self::parse(&der.ok()?)).collect();
        lists.filter(|lists| !lists.is_empty()).ok_or("not a revocation list in PEM or DER")
    }

    fn parse(der: &[u8]) -> Option<Self> {
        let (rest, list) = CertificateRevocationList::from_der(der).ok()?;
        let until = list.next_update().map_or(i64::MAX, |time| time.timestamp());
        rest.is_empty().then(|| Self {
            der: der.to_vec(),
            issuer: list.issuer().as_raw().to_vec(),
            signer: OnceLock::new(),
            validity: list.last_update().timestamp()..until,
            revoked: list.iter_revoked_certificates().map(|one| one.serial().clone()).collect(),
            scope: Scope::of(list.extensions()),
        })
    }

    /// Returns the status of a certificate that `issuer_key` has signed. A list that is outdated or
    /// partial still revokes.
    pub(super) fn status(
        &self,
        certificate: &X509Certificate<'_>,
        role: Role,
        issuer_key: &[u8],
        now: UnixTime,
    ) -> Status {
        if self.issuer != certificate.issuer().as_raw() || !self.is_signed_by(issuer_key) {
            return Status::Unknown;
        }
        if self.revoked.contains(&certificate.serial) {
            return Status::Revoked;
        }
        let is_current = i64::try_from(now.as_secs()).is_ok_and(|now| self.validity.contains(&now));
        if is_current && self.scope.covers(certificate, role) {
            Status::Good
        } else {
            Status::Unknown
        }
    }

    fn is_signed_by(&self, key: &[u8]) -> bool {
        if self.signer.get().is_some_and(|signer| signer == key) {
            return true;
        }
        let is_signed = signed::is_signed_by(&self.der, key);
        if is_signed {
            self.signer.get_or_init(|| key.to_vec());
        }
        is_signed
    }
}

impl Scope {
    // spec: RFC 5280, 5.2.5
    fn of(extensions: &[X509Extension<'_>]) -> Self {
        let mut scope = Self::default();
        for extension in extensions {
            let is_partial = match extension.parsed_extension() {
                ParsedExtension::IssuingDistributionPoint(point) => {
                    scope.excludes_clients |= point.only_contains_ca_certs;
                    scope.excludes_authorities |= point.only_contains_user_certs;
                    scope.urls = (point.distribution_point.as_ref())
                        .map(|name| urls(name).map(str::to_owned).collect());
                    point.only_some_reasons.is_some() || point.only_contains_attribute_certs
                }
                ParsedExtension::AuthorityKeyIdentifier(_) | ParsedExtension::CRLNumber(_) => false,
                // This includes the indicator of a delta list.
                _ => extension.critical,
            };
            scope.excludes_clients |= is_partial;
            scope.excludes_authorities |= is_partial;
        }
        scope
    }

    fn covers(&self, certificate: &X509Certificate<'_>, role: Role) -> bool {
        let is_excluded = match role {
            Role::Client => self.excludes_clients,
            Role::Authority => self.excludes_authorities,
        };
        let names_one_of = |own: &Vec<String>| {
            distribution_points(certificate).iter().any(|url| own.iter().any(|own| own == url))
        };
        !is_excluded && self.urls.as_ref().is_none_or(names_one_of)
    }
}

/// Returns the URLs of a certificate's CRL distribution points.
pub(super) fn distribution_points<'a>(certificate: &'a X509Certificate<'_>) -> Vec<&'a str> {
    let mut found = Vec::new();
    for extension in certificate.extensions() {
        if let ParsedExtension::CRLDistributionPoints(points) = extension.parsed_extension() {
            let names = points.iter().filter_map(|point| point.distribution_point.as_ref());
            found.extend(names.flat_map(urls));
        }
    }
    found
}

fn urls<'a>(name: &'a DistributionPointName<'a>) -> impl Iterator<Item = &'a str> {
    let names = match name {
        DistributionPointName::FullName(names) => names.as_slice(),
        DistributionPointName::NameRelativeToCRLIssuer(_) => &[],
    };
    names.iter().filter_map(|name| if let GeneralName::URI(url) = name { Some(*url) } else { None })
}
