//! Makes PEM text readable, however it was saved or joined.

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
    use tokio_rustls::rustls::pki_types::CertificateDer;
    use tokio_rustls::rustls::pki_types::pem::PemObject as _;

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
