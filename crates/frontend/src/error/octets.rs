//! Formats bytes as Erlang's `~p` prints a binary, for the texts of RabbitMQ's frame errors.

use std::fmt::Write as _;

use leveret_codec::SHORT_STRING_MAX;

/// The number of payload bytes that RabbitMQ shows of an invalid frame.
const SHOWN_MAX: usize = 16;

/// Formats a payload as `all octets = <<...>>`, or as `first 16 octets = <<...>>` if it is longer.
#[must_use]
pub fn format_octets(payload: &[u8]) -> String {
    match payload.get(..SHOWN_MAX) {
        Some(first) if payload.len() > SHOWN_MAX => {
            format!("first 16 octets = {}", format_binary(first))
        }
        _ => format!("all octets = {}", format_binary(payload)),
    }
}

/// Formats bytes as `<<"text">>` if all are printable, and otherwise as `<<1,2,3>>`. Omits the
/// bytes that cannot fit in a reply text.
pub(super) fn format_binary(bytes: &[u8]) -> String {
    let mut text = String::from("<<");
    let printable = !bytes.is_empty() && bytes.iter().all(|byte| is_printable(*byte));
    let bytes = bytes.get(..SHORT_STRING_MAX).unwrap_or(bytes);
    if printable {
        text.push('"');
        bytes.iter().for_each(|byte| push_escaped(&mut text, *byte));
        text.push('"');
    } else {
        for (at, byte) in bytes.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            // Writing to a string cannot fail.
            let _ = write!(text, "{comma}{byte}");
        }
    }
    text.push_str(">>");
    text
}

fn is_printable(byte: u8) -> bool {
    matches!(byte, b' '..=b'~' | 8..=13 | 27)
}

fn push_escaped(text: &mut String, byte: u8) {
    let escape = match byte {
        8 => 'b',
        b'\t' => 't',
        b'\n' => 'n',
        11 => 'v',
        12 => 'f',
        b'\r' => 'r',
        27 => 'e',
        b'"' => '"',
        b'\\' => '\\',
        plain => return text.push(char::from(plain)),
    };
    text.push('\\');
    text.push(escape);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binaries_print_as_in_erlang() {
        assert_eq!(format_binary(b""), "<<>>");
        assert_eq!(format_binary(b"abc"), "<<\"abc\">>");
        assert_eq!(format_binary(b"a\"\\\n"), "<<\"a\\\"\\\\\\n\">>");
        assert_eq!(format_binary(&[0, 20, 255]), "<<0,20,255>>");
        assert_eq!(format_octets(b"x"), "all octets = <<\"x\">>");
        let long: Vec<u8> = (0..40).collect();
        let shown = "first 16 octets = <<0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15>>";
        assert_eq!(format_octets(&long), shown);
    }
}
