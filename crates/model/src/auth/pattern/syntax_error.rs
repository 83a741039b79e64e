//! Diagnoses invalid regular expressions with PCRE's error texts, which users search for and tools
//! compare.

/// An error text, and the byte offset at which parsing stopped.
type SyntaxError = (&'static str, usize);

/// Returns the first syntax error, or `None` if the pattern has none of the errors detected here.
pub(super) fn diagnose(source: &str) -> Option<SyntaxError> {
    scan(source.as_bytes()).err()
}

fn scan(bytes: &[u8]) -> Result<(), SyntaxError> {
    let mut at = 0;
    let mut open = 0;
    // Whether a quantifier may follow.
    let mut repeatable = false;
    while let Some(byte) = bytes.get(at) {
        at += 1;
        let after_item = match byte {
            b'\\' if at == bytes.len() => return Err(("\\ at end of pattern", at)),
            b'\\' => {
                at += 1;
                true
            }
            b'[' => {
                at = class_end(bytes, at)?;
                true
            }
            b'(' => {
                open += 1;
                at = group_start(bytes, at)?;
                false
            }
            b')' if open == 0 => return Err(("unmatched closing parenthesis", at)),
            b')' => {
                open -= 1;
                true
            }
            b'|' | b'^' => false,
            b'*' | b'+' | b'?' if !repeatable => {
                return Err(("quantifier does not follow a repeatable item", at));
            }
            b'{' => {
                repetition(bytes, at)?;
                true
            }
            _ => true,
        };
        repeatable = after_item;
    }
    if open > 0 { Err(("missing closing parenthesis", at)) } else { Ok(()) }
}

/// Returns the offset after the character class whose content starts at `at`.
fn class_end(bytes: &[u8], at: usize) -> Result<usize, SyntaxError> {
    let negated = usize::from(bytes.get(at) == Some(&b'^'));
    let first = at + negated;
    let mut end = first;
    loop {
        match bytes.get(end) {
            None => return Err(("missing terminating ] for character class", bytes.len())),
            Some(b']') if end > first => return Ok(end + 1),
            Some(b'\\') => end += 2,
            Some(low) => {
                if let [b'-', high, ..] = bytes.get(end + 1..).unwrap_or_default()
                    && *high != b']'
                    && high < low
                {
                    return Err(("range out of order in character class", end + 3));
                }
                end += 1;
            }
        }
    }
}

/// Returns the offset of the content of the group whose opening parenthesis precedes `at`.
fn group_start(bytes: &[u8], at: usize) -> Result<usize, SyntaxError> {
    let rest = bytes.get(at..).unwrap_or_default();
    let named = rest.starts_with(b"?<") && !matches!(rest.get(2), Some(b'=' | b'!'));
    if named && !rest.contains(&b'>') {
        let message = "syntax error in subpattern name (missing terminator?)";
        return Err((message, bytes.len()));
    }
    // A `?` here introduces the group type and is not a quantifier.
    Ok(if rest.first() == Some(&b'?') { at + 1 } else { at })
}

/// Checks the `n,m}` after an opening brace.
fn repetition(bytes: &[u8], at: usize) -> Result<(), SyntaxError> {
    let rest = bytes.get(at..).unwrap_or_default();
    let Some(end) = rest.iter().position(|byte| *byte == b'}') else { return Ok(()) };
    let inside = rest.get(..end).and_then(|inside| str::from_utf8(inside).ok());
    let numbers = inside.and_then(|inside| inside.split_once(','));
    let numbers = numbers.and_then(|(n, m)| Some((n.parse::<u32>().ok()?, m.parse::<u32>().ok()?)));
    match numbers {
        Some((least, most)) if most < least => {
            Err(("numbers out of order in {} quantifier", at + end))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rabbitmq: seen on 4.3
    #[test]
    fn syntax_errors_match_pcre() {
        for (source, at, text) in [
            ("[", 1, "missing terminating ] for character class"),
            ("(", 1, "missing closing parenthesis"),
            (")", 1, "unmatched closing parenthesis"),
            ("*", 1, "quantifier does not follow a repeatable item"),
            ("a{2,1}", 5, "numbers out of order in {} quantifier"),
            ("[b-a]", 4, "range out of order in character class"),
            ("(?<n", 4, "syntax error in subpattern name (missing terminator?)"),
            ("\\", 1, "\\ at end of pattern"),
        ] {
            assert_eq!(diagnose(source), Some((text, at)), "{source}");
        }
        for source in ["^(?!amq\\.).*", "[]a]", "[a-z]+", "(a|b)*", "x{1,2}", "(?<name>a)", "\\("] {
            assert_eq!(diagnose(source), None, "{source}");
        }
    }
}
