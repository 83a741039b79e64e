//! Keeps credentials out of the findings. A loader's message may quote the value that it refuses.

use std::collections::BTreeSet;

/// The parts of the names of variables and keys that hold a secret.
const SECRET_NAMES: [&str; 5] = ["COOKIE", "PASS", "SECRET", "TOKEN", "BINDPW"];

/// Returns whether a variable or key holds a secret, or the name of a user.
pub(super) fn is_login(name: &str) -> bool {
    is_secret(name) || name.contains("USER")
}

pub(super) fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    SECRET_NAMES.iter().any(|part| name.contains(part))
}

/// Returns the secrets in a file of `KEY = VALUE` lines. On a line with a mistake, any word after
/// such a key may be one.
pub(super) fn in_file(text: &str) -> impl Iterator<Item = String> {
    text.lines().flat_map(|line| {
        let (key, rest) = line.trim().split_once(['=', ':', ' ', '\t']).unwrap_or_default();
        let value = if is_secret(key) { rest.trim_start_matches(['=', ' ', '\t']) } else { "" };
        let words = value.split_whitespace().chain([value]);
        words.map(|word| word.trim_matches(['"', '\'', ',']).to_owned())
    })
}

/// Replaces the secrets in a message. A part of a longer word or path stays, because hiding the
/// password `rabbitmq` in `/etc/rabbitmq` would disclose it.
pub(super) fn hide(message: &str, secrets: &BTreeSet<String>) -> String {
    let is_word = |letter: char| letter.is_alphanumeric() || "_-/.".contains(letter);
    // These are the values of switches such as `RABBITMQ_SECURE_PASSWORD`.
    let is_switch = |value: &str| matches!(value, "" | "yes" | "no" | "true" | "false");
    let mut longest_first: Vec<&String> = secrets.iter().filter(|it| !is_switch(it)).collect();
    longest_first.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    let mut result = String::new();
    let mut rest = message;
    while let Some(letter) = rest.chars().next() {
        let mut after =
            longest_first.iter().filter_map(|secret| rest.strip_prefix(secret.as_str()));
        if !result.ends_with(is_word)
            && let Some(after) = after.find(|after| !after.starts_with(is_word))
        {
            result.push_str("***");
            rest = after;
        } else {
            result.push(letter);
            rest = &rest[letter.len_utf8()..];
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_secrets_are_hidden() {
        let secrets =
            in_file("default_pass: rabbitmq\nheartbeat = 9\nb.pass = no\na.secret = 'x y'")
                .collect();
        let message = "/etc/rabbitmq/a.conf: `rabbitmq`, `x y` and no 9";
        assert_eq!(hide(message, &secrets), "/etc/rabbitmq/a.conf: `***`, `***` and no 9");
    }
}
