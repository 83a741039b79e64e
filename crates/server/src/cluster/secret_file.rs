//! Decodes the file that `cluster.secret_file` names.

use leveret_management::decode_text;
use tracing::warn;

/// Returns the text of the file. UTF-8 is taken as it is, even with a byte order mark: older
/// releases count the mark as part of the secret, and an upgraded node must still match them.
pub(super) fn decode(bytes: Vec<u8>) -> String {
    let text =
        String::from_utf8(bytes).unwrap_or_else(|it| decode_text(it.as_bytes()).into_owned());
    if text.starts_with('\u{feff}') || text.contains('\0') {
        warn!(
            "cluster.secret_file has a UTF-8 byte order mark or NUL bytes, which count as part of \
             the secret; save it in the same way on every node"
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_is_decoded_and_utf8_is_unchanged() {
        let text = "\u{feff}sécret\r\n";
        assert_eq!(decode(text.encode_utf16().flat_map(u16::to_le_bytes).collect()), "sécret\n");
        assert_eq!(decode(text.into()), text);
    }
}
