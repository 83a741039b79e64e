//! Splits the arguments of the Erlang runtime, such as `-rabbit KEY VALUE KEY VALUE`.

use crate::erlang::{self, Term};

/// The variables with the server's arguments, in their order on its command line.
pub(super) const VARIABLES: [&str; 3] =
    ["SERVER_ERL_ARGS", "SERVER_ADDITIONAL_ERL_ARGS", "SERVER_START_ARGS"];

const QUOTES: [char; 2] = ['"', '\''];

/// A flag with the words up to the next flag.
#[derive(Debug)]
pub(crate) struct Argument {
    /// The variable that has the flag, without RabbitMQ's prefix.
    pub(crate) variable: &'static str,
    /// The flag with its sign.
    pub(crate) flag: String,
    pub(crate) words: Vec<String>,
}

/// Splits the value of a variable into flags.
pub(super) fn split(variable: &'static str, text: &str) -> Vec<Argument> {
    let text = text.replace("\\\"", "\"").replace("\\'", "'");
    // Compose and `--env-file` keep the quotes around a whole value.
    let inside = unquoted(text.trim());
    let mut rest = if is_flag(inside) { inside } else { text.trim() };
    let mut arguments: Vec<Argument> = Vec::new();
    while !rest.is_empty() {
        let (word, after) = rest.split_at(word_length(rest));
        rest = after.trim_start();
        if is_flag(word) {
            arguments.push(Argument { variable, flag: word.to_owned(), words: Vec::new() });
        } else if word != "\\"
            && let Some(argument) = arguments.last_mut()
        {
            argument.words.push(word.to_owned());
        }
    }
    arguments
}

/// Parses a word as a term. Quotes that were meant for a shell are removed, and a word without
/// Erlang's punctuation, such as a path, is a string.
pub(crate) fn term(word: &str) -> Option<Term> {
    let inside = unquoted(word);
    let is_compound = |text: &str| text.starts_with(['[', '{', '<', '#', '"']);
    let from_inside = is_compound(inside).then(|| erlang::parse(inside).ok()).flatten();
    let plain = || (!is_compound(word)).then(|| Term::String(word.to_owned()));
    from_inside.or_else(|| erlang::parse(word).ok()).or_else(plain)
}

/// Removes one pair of quotes around a text.
pub(crate) fn unquoted(text: &str) -> &str {
    QUOTES.iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote)).unwrap_or(text)
}

fn is_flag(word: &str) -> bool {
    word.strip_prefix(['-', '+']).is_some_and(|name| name.starts_with(char::is_alphabetic))
}

/// Returns the length of the first word. A word that starts with a bracket or a quote extends over
/// whitespace until that is closed.
fn word_length(text: &str) -> usize {
    let plain = text.find(char::is_whitespace).unwrap_or(text.len());
    if !text.starts_with(['[', '{', '<', '#', '"', '\'']) {
        return plain;
    }
    let mut depth = 0_usize;
    let mut quote = None;
    for (at, letter) in text.char_indices() {
        match (quote, letter) {
            (Some(open), _) => quote = (letter != open).then_some(open),
            (None, '"' | '\'') => quote = Some(letter),
            (None, '[' | '{') => depth += 1,
            (None, ']' | '}') => depth = depth.saturating_sub(1),
            (None, _) if letter.is_whitespace() && depth == 0 => return at,
            (None, _) => {}
        }
    }
    // An unclosed word must not hide the flags after it.
    if depth == 0 && quote.is_none() { text.len() } else { plain }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_keep_their_terms_together() {
        let text = r#""+S 2:2 -setcookie '[ -rabbit a [{b, "c d"}] e -1 \ -pa""#;
        let found = split("", text).into_iter().map(|it| [vec![it.flag], it.words].concat());
        let found: Vec<String> = found.map(|words| words.join("|")).collect();
        assert_eq!(found, ["+S|2:2", "-setcookie|'[", r#"-rabbit|a|[{b, "c d"}]|e|-1"#, "-pa"]);
    }

    #[test]
    fn quotes_for_a_shell_are_removed() {
        for (word, printed) in [
            (r#"'"/a b"'"#, r#""/a b""#),
            (r#""[]""#, "[]"),
            ("'[{a,'B'}]'", "[{a, 'B'}]"),
            ("/etc/a.json", r#""/etc/a.json""#),
            ("'PLAIN'", "'PLAIN'"),
            (r#"<<"a">>"#, r#"<<"a">>"#),
        ] {
            assert_eq!(term(word).unwrap().to_string(), printed);
        }
        assert_eq!(term("[{a,"), None);
    }
}
