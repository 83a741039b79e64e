//! Tests the user names in certificates. The expected subjects are the output of RabbitMQ 4.2.5.

use crate::certificate::{self, Details, NameKind};
use crate::testing::ALL_NAMES;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;

fn der(text: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(text.as_bytes()).unwrap()
}

#[test]
fn subject_is_spelled_as_in_rabbitmq() {
    let certificate = Details::read(&der(ALL_NAMES)).unwrap();
    let subject = concat!(
        r"EMAILADDRESS=a@b.c,CN=two,CN=\#\C3\BC\ ,1.3.6.1.4.1.311.60.2.1.3=DE,",
        r"1.2.840.113549.1.9.2=un,2.5.4.97=oi,2.5.4.15=bc,2.5.4.13=de,2.5.4.41=nm,1.2.3.4=mine,",
        r"UID=u,SERIALNUMBER=7,PSEUDONYM=p,2.5.4.46=q,GENERATIONQUALIFIER=g,INITIALS=i,",
        r"GIVENNAME=gn,SN=sn,TITLE=t,OU=x+OU=y,O=a\7Eb=c,2.5.4.17=12,2.5.4.9=st,",
        r"L=M\C3\BCnchen,ST=s,C=DE,DC=org",
    );
    assert_eq!(certificate.subject, subject);
    assert_eq!(certificate.common_name.as_deref(), Some("#ü ,two"));
}

#[test]
fn legacy_string_types_are_converted_to_utf8() {
    let text = include_str!("../../fixtures/legacy-strings.pem");
    let certificate = Details::read(&der(text)).unwrap();
    assert_eq!(certificate.subject, r"CN=\CE\BBx,O=M\C3\BCnchen");
    assert_eq!(certificate.common_name.as_deref(), Some("λx"));
}

#[test]
fn alternative_name_is_chosen_by_type_and_index() {
    for (kind, index, expected) in [
        (NameKind::Dns, 0, Some("a.b")),
        (NameKind::Dns, 1, None),
        (NameKind::Ip, 0, Some("10.1.2.3")),
        (NameKind::Ip, 1, Some("::1")),
        (NameKind::Email, 0, Some("e@x")),
        (NameKind::Uri, 0, Some("spiffe://a/b")),
        (NameKind::OtherName, 0, Some("upn@example.com")),
        (NameKind::OtherName, 1, Some("ia5")),
    ] {
        let name = certificate::alternative_name(&der(ALL_NAMES), kind, index);
        assert_eq!(name.as_deref(), expected, "{kind:?} {index}");
    }
}
