//! Hides the secrets of URLs in logs, errors and the shown configuration.

/// The text that replaces a secret.
const HIDDEN: &str = "***";

/// Replaces the credentials and the query of a URL with `***`, even if the URL is invalid.
/// Everything up to the last `@` counts as credentials, because an unescaped `/`, `?` or `#` in a
/// password is a common mistake.
pub fn redact(text: &str) -> String {
    let is_scheme = |end: &usize| text[..*end].bytes().all(|byte| byte.is_ascii_alphanumeric());
    let (scheme, rest) = text.split_at(text.find("://").filter(is_scheme).map_or(0, |end| end + 3));
    let (login, address) = match rest.rsplit_once('@') {
        // The `@` may be part of the query, and the text after it may be too.
        Some((before, _)) if before.contains('?') => return format!("{scheme}{HIDDEN}"),
        Some((_, address)) => (format!("{HIDDEN}@"), address),
        None => (String::new(), rest),
    };
    match address.split_once('?') {
        Some((address, _)) => format!("{scheme}{login}{address}?{HIDDEN}"),
        None => format!("{scheme}{login}{address}"),
    }
}

/// Like [`redact`], and also hides the path and the fragment, where webhooks have their tokens.
pub fn redact_path(text: &str) -> String {
    let is_scheme = |end: &usize| text[..*end].bytes().all(|byte| byte.is_ascii_alphanumeric());
    let (scheme, rest) = text.split_at(text.find("://").filter(is_scheme).map_or(0, |end| end + 3));
    let (authority, tail) = rest.split_at(rest.find(['/', '\\', '?', '#']).unwrap_or(rest.len()));
    // The `@` may end a password with a slash, or be part of a token. Neither side can be shown.
    if tail.contains('@') {
        return format!("{scheme}{HIDDEN}");
    }
    let tail = if matches!(tail, "" | "/") { tail.to_owned() } else { format!("/{HIDDEN}") };
    format!("{scheme}{}{tail}", redact(authority))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_in_a_path_is_hidden() {
        for (text, shown) in [
            ("https://u:s3cret@host:1/a/s3cret?k=s3cret", "https://***@host:1/***"),
            ("https://host/webhookb2/s3cret@s3cret/x", "https://***"),
            ("https://host#s3cret", "https://host/***"),
            ("host/s3cret", "host/***"),
            ("http://host/", "http://host/"),
            ("", ""),
        ] {
            assert_eq!(redact_path(text), shown);
        }
    }
}
