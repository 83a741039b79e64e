//! Reads PEM files, however they were saved or joined. No error quotes their content.
//!
//! rustls parses the sections. It silently skips one that is indented, follows a byte order mark or
//! is in UTF-16, so the text is normalised first.

use crate::TlsError;
use std::fmt::Display;
use std::path::Path;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::{Error, PemObject as _};

/// A file, with the setting or flag that names it.
#[derive(Clone, Copy, Debug)]
pub struct NamedFile<'a> {
    /// The setting or flag, for errors.
    pub key: &'static str,
    /// The path of the file.
    pub path: &'a Path,
}

impl NamedFile<'_> {
    /// Returns the bytes of a file that should contain `what`.
    pub(crate) fn read(self, what: &'static str) -> Result<Vec<u8>, TlsError> {
        std::fs::read(self.path).map_err(|error| self.error(what, error))
    }

    /// Returns the error for a file that does not yield `what`.
    pub(crate) fn error(self, what: &'static str, reason: impl Display) -> TlsError {
        TlsError::Pem { key: self.key, what, path: self.path.into(), reason: reason.to_string() }
    }
}

/// Reads the certificates of a PEM file. `key` names the setting or flag in errors.
///
/// # Errors
/// Fails if the file is unreadable, is malformed or contains no certificate.
pub fn certificates(
    key: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let file = NamedFile { key, path };
    let what = "certificates";
    certificates_in(&file.read(what)?).map_err(|reason| file.error(what, reason))
}

/// Returns the certificates in the contents of a PEM file.
///
/// # Errors
/// Fails with the reason if the text is malformed or contains no certificate.
pub fn certificates_in(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    match CertificateDer::pem_slice_iter(&normalize_pem(text)).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err("the file contains none"),
        Err(Error::MissingSectionEnd { .. }) => Err("an END line is missing; the file is cut off"),
        Err(Error::IllegalSectionStart { .. }) => Err("a BEGIN line is malformed"),
        Err(_) => Err("a section is not valid Base64"),
    }
}

/// Returns the text without byte order marks and indentation, with UTF-16 converted, and with each
/// section on lines of its own. A parser would otherwise skip a section without an error.
#[must_use]
pub fn normalize_pem(bytes: &[u8]) -> Vec<u8> {
    // PEM is ASCII, so this also decodes parts of a file that differ in their encoding.
    let ascii = bytes.iter().filter(|byte| (1..0x80).contains(*byte)).map(|byte| char::from(*byte));
    let text = ascii.collect::<String>().replace("\r\n", "\n");
    let text = text.replace("----------BEGIN ", "-----\n-----BEGIN ");
    text.split(['\n', '\r']).flat_map(|line| line.trim().bytes().chain(*b"\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECTION: &str = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";

    fn count(bytes: &[u8]) -> usize {
        let text = normalize_pem(bytes);
        let all = CertificateDer::pem_slice_iter(&text);
        all.inspect(|found| assert_eq!(**found.as_ref().unwrap(), [1, 2, 3])).count()
    }

    #[test]
    fn no_section_of_a_bundle_is_skipped() {
        let marked = format!("\u{feff}{}", SECTION.replace('\n', "\r\n"));
        let forms = [
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            marked.into_bytes(),
            SECTION.trim_end().into(),
            SECTION.replace('\n', "\r").into_bytes(),
            format!("\n  {}", SECTION.replace('\n', " \n\t")).into_bytes(),
            format!("\n# Zürich\n{SECTION}").into_bytes(),
        ];
        for first in &forms {
            for second in &forms {
                assert_eq!(count(&[&first[..], second].concat()), 2, "{first:?} {second:?}");
            }
        }
    }

    #[test]
    fn commented_section_stays_a_comment() {
        let commented = format!("# {}\n", SECTION.replace('\n', "\n# "));
        assert_eq!(count(format!("{commented}{SECTION}").as_bytes()), 1);
    }
}
