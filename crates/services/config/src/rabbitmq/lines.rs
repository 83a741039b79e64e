//! Parses the lines of `rabbitmq.conf` into keys and values: strips comments and quotes and
//! interpolates environment variables. Does not interpret keys.

// rabbitmq: cuttlefish's conf file grammar

/// The key of a line that includes other files. Its value is their pattern.
pub(super) const INCLUDE: &str = "include";

/// The delimiter of a value that may span lines and contain single quotes.
const LONG_QUOTE: &str = "'''";

/// A setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    /// The line number, starting at 1.
    pub(super) number: usize,
    /// The key's segments. `\.` in the file is a literal dot within a segment.
    pub(super) key: Vec<String>,
    /// The value, without quotes or surrounding whitespace.
    pub(super) value: String,
}

/// A syntax error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BadLine {
    /// The line number, starting at 1.
    pub(super) number: usize,
    /// The reason.
    pub(super) reason: String,
}

/// Parses a file. `variable` looks up environment variables.
pub(super) fn read(
    text: &str,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Vec<Line>, BadLine> {
    let mut lines = Vec::new();
    let mut rest = text;
    let mut number = 0;
    while !rest.is_empty() {
        number += 1;
        let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
        rest = after;
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let bad = |reason: &str| BadLine { number, reason: reason.to_owned() };
        let first_word = line.split_once(char::is_whitespace);
        let include = first_word.filter(|(word, _)| word.eq_ignore_ascii_case(INCLUDE));
        let (key, value) = include
            .map(|(_, pattern)| (INCLUDE, pattern))
            .or_else(|| line.split_once('='))
            .ok_or_else(|| bad("Syntax error: expected `key = value`"))?;
        let key =
            words(key.trim()).ok_or_else(|| bad("Syntax error: expected a dot-separated key"))?;
        let value = value.trim();
        if let Some(first) = value.strip_prefix(LONG_QUOTE) {
            let (value, after, n_lines) =
                long_value(first, rest).ok_or_else(|| bad("Syntax error: unterminated quote"))?;
            let value = interpolate(value.trim(), &variable)
                .map_err(|name| bad(&format!("environment variable {name} is not set")))?;
            lines.push(Line { number, key, value });
            (rest, number) = (after, number + n_lines);
            continue;
        }
        let value = match value.strip_prefix('\'') {
            Some(quoted) => quoted
                .split_once('\'')
                .filter(|(_, after)| after.trim().is_empty() || after.trim().starts_with('#'))
                .map(|(inside, _)| inside)
                .ok_or_else(|| bad("Syntax error: unterminated quote"))?,
            None => value.split('#').next().unwrap_or_default().trim_end(),
        };
        if value.is_empty() && !line.contains("''") {
            return Err(bad("Syntax error: missing value"));
        }
        let value = interpolate(value, &variable)
            .map_err(|name| bad(&format!("environment variable {name} is not set")))?;
        lines.push(Line { number, key, value });
    }
    Ok(lines)
}

/// Reads a value up to the closing [`LONG_QUOTE`]. `first` is its part on the key's line, and
/// `rest` the following lines. Returns the value, the lines after it, and how many it took.
fn long_value<'a>(first: &str, mut rest: &'a str) -> Option<(String, &'a str, usize)> {
    let mut value = String::new();
    let mut line = first;
    let mut n_lines = 0;
    loop {
        if let Some((last, after)) = line.split_once(LONG_QUOTE) {
            let is_clean = after.trim().is_empty() || after.trim().starts_with('#');
            return is_clean.then(|| (value + last, rest, n_lines));
        }
        if rest.is_empty() {
            return None;
        }
        value.extend([line, "\n"]);
        let (next, after) = rest.split_once('\n').unwrap_or((rest, ""));
        (line, rest, n_lines) = (next, after, n_lines + 1);
    }
}

/// Splits a key into segments. Returns `None` if the key is invalid.
fn words(key: &str) -> Option<Vec<String>> {
    let mut words = vec![String::new()];
    let mut letters = key.chars();
    while let Some(letter) = letters.next() {
        match letter {
            '.' => words.push(String::new()),
            '\\' if letters.next() == Some('.') => words.last_mut()?.push('.'),
            letter if letter.is_ascii_alphanumeric() || matches!(letter, '_' | '-') => {
                words.last_mut()?.push(letter);
            }
            _ => return None,
        }
    }
    words.iter().all(|word| !word.is_empty()).then_some(words)
}

/// Replaces each `$(NAME)` with the variable's value. Fails with the name of an unset variable.
// rabbitmq: environment variable interpolation in rabbitmq.conf
fn interpolate(value: &str, variable: impl Fn(&str) -> Option<String>) -> Result<String, String> {
    let mut result = String::with_capacity(value.len());
    let mut rest = value;
    while let Some((before, after)) = rest.split_once("$(") {
        let Some((name, behind)) = after.split_once(')') else { break };
        result.push_str(before);
        result.push_str(&variable(name.trim()).ok_or_else(|| name.to_owned())?);
        rest = behind;
    }
    result.push_str(rest);
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> Result<Vec<(usize, String, String)>, String> {
        let variable = |name: &str| (name == "SEED").then(|| "hare".to_owned());
        let line = |line: Line| (line.number, line.key.join("/"), line.value);
        read(text, variable)
            .map(|lines| lines.into_iter().map(line).collect())
            .map_err(|bad| format!("{}: {}", bad.number, bad.reason))
    }

    fn one(text: &str) -> String {
        let lines = of(text).unwrap();
        assert_eq!(lines.len(), 1, "{lines:?}");
        lines[0].2.clone()
    }

    #[test]
    fn comments_and_blank_lines_are_skipped() {
        let lines = of("## a\n\n heartbeat = 7 \r\n#x = 1\nlisteners.tcp.1=127.0.0.1:1").unwrap();
        assert_eq!(
            lines,
            [
                (3, "heartbeat".to_owned(), "7".to_owned()),
                (5, "listeners/tcp/1".to_owned(), "127.0.0.1:1".to_owned())
            ]
        );
        assert_eq!(of(r"loopback_users.a\.b = true").unwrap()[0].1, "loopback_users/a.b");
    }

    #[test]
    fn a_hash_ends_a_value_unless_it_is_quoted() {
        assert_eq!(one("default_pass = a b # why"), "a b");
        assert_eq!(one("default_pass = 'e9#s=d' # why"), "e9#s=d");
        assert_eq!(one("default_pass = ''"), "");
    }

    #[test]
    fn triple_quoted_value_may_span_lines() {
        assert_eq!(one("a = '''{'x', #}''' # why"), "{'x', #}");
        let lines = of("a = '''\n {'or',\n []}\n'''\nb = 1").unwrap();
        assert_eq!((&*lines[0].2, lines[1].0), ("{'or',\n []}", 5));
        assert_eq!(of("a = '''\nx").unwrap_err(), "1: Syntax error: unterminated quote");
    }

    #[test]
    fn variables_are_interpolated() {
        assert_eq!(one("default_user = $(SEED)-$(SEED)"), "hare-hare");
        assert_eq!(one("default_user = $(SEED"), "$(SEED");
        assert_eq!(of("\na = $(NONE)").unwrap_err(), "2: environment variable NONE is not set");
    }

    #[test]
    fn syntax_errors_have_line_numbers() {
        for (text, reason) in [
            ("heartbeat 7", "1: Syntax error: expected `key = value`"),
            ("\n[a]\n", "2: Syntax error: expected `key = value`"),
            ("a..b = 1", "1: Syntax error: expected a dot-separated key"),
            ("a/b = 1", "1: Syntax error: expected a dot-separated key"),
            ("a = 'x", "1: Syntax error: unterminated quote"),
            ("a = ", "1: Syntax error: missing value"),
            ("a = # x", "1: Syntax error: missing value"),
        ] {
            assert_eq!(of(text).unwrap_err(), reason, "{text}");
        }
    }
}
