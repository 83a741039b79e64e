//! Turns the `reason` of a management API error into a sentence.
//!
//! The API answers as RabbitMQ does: with atoms, Erlang terms in text, and tuples as JSON lists in
//! which a string may be a list of code points. Any other text is kept as it is.

mod term;

use serde_json::Value;
use term::Term;

/// The maximum length of a reason in bytes, in case the peer is not a broker. The rest is cut off.
const REASON_BYTES_MAX: usize = 16 * 1024;

/// Describes the `reason` in the response to `path`. Returns an empty string for null.
pub(crate) fn describe(reason: &Value, path: &str) -> String {
    let mut text = match reason {
        Value::Null => return String::new(),
        Value::String(text) => text.trim().to_owned(),
        other => other.to_string(),
    };
    if text.len() > REASON_BYTES_MAX {
        text.truncate(text.floor_char_boundary(REASON_BYTES_MAX));
        text.push('…');
    }
    if text.chars().all(|c| c.is_ascii_lowercase() || c == '_') {
        return describe_atom(&text, path);
    }
    let text = replace_terms(&text);
    // rabbitmq: one problem per line, below a heading
    match text.split_once("Validation failed\n\n") {
        Some((before, problems)) => {
            let problems = problems.replace("\n (", " (").replace('\n', "; ");
            format!("{before}Validation failed: {problems}")
        }
        None => text,
    }
}

fn describe_atom(atom: &str, path: &str) -> String {
    let path = path.split_once('?').map_or(path, |(path, _)| path);
    let decode = |part| percent_encoding::percent_decode_str(part).decode_utf8_lossy();
    let parts: Vec<_> = path.trim_start_matches("/api").split('/').skip(1).map(decode).collect();
    let parts: Vec<&str> = parts.iter().map(|part| &**part).collect();
    match (atom, &parts[..]) {
        ("vhost_or_user_not_found", [_, vhost, user, ..]) => {
            format!("user \"{user}\" or virtual host '{vhost}' does not exist")
        }
        ("exchange_not_found", ["exchanges", vhost, name, ..]) => {
            format!("there is no such exchange: '{name}' in virtual host '{vhost}'")
        }
        ("queue_not_found", ["queues", vhost, name, ..] | [_, "queues", vhost, name, ..]) => {
            format!("there is no such queue: '{name}' in virtual host '{vhost}'")
        }
        ("unsupported", ["feature-flags", name, ..]) => format!("there is no feature flag {name}"),
        ("not_json" | "failed_to_parse_json", _) => "the request is not a JSON object".into(),
        ("payload_not_string", _) => "the payload is not a string".into(),
        ("tags_not_present", _) => "the user's tags are missing".into(),
        ("null_not_allowed", _) => "a value must not be null".into(),
        _ => atom.replace('_', " "),
    }
}

/// Replaces each term in `text` that is a known error or contains a binary. Other brackets may be
/// part of a name or a pattern.
fn replace_terms(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(['[', '{', '#', '<']) {
        let (before, candidate) = rest.split_at(at);
        out.push_str(before);
        let Some((after, term)) = term::parse(candidate) else {
            out.push_str(&candidate[..1]);
            rest = &candidate[1..];
            continue;
        };
        let source = &candidate[..candidate.len() - after.len()];
        let is_whole_reason = source.len() == text.len();
        match describe_error(&term) {
            Some(sentence) => out.push_str(&sentence),
            None if source.contains("<<") || is_whole_reason => out.push_str(&plain(&term)),
            None => out.push_str(source),
        }
        rest = after;
    }
    out + rest
}

/// Describes a term that is an error rather than a value.
fn describe_error(term: &Term) -> Option<String> {
    let (Term::List(items) | Term::Tuple(items)) = term else { return None };
    match (term, &items[..]) {
        (_, [Term::Text(tag) | Term::Word(tag), pattern, Term::List(why) | Term::Tuple(why)])
            if tag == "invalid_regexp" =>
        {
            let pattern = string(pattern)?;
            let hint = if pattern == "*" { "; \".*\" matches every name" } else { "" };
            let why = pattern_problem(why)?;
            Some(format!("\"{pattern}\" is not a valid regular expression: {why}{hint}"))
        }
        (Term::Tuple(_), [Term::Text(why), Term::Word(_)]) if why.contains(' ') => {
            pattern_problem(items)
        }
        (_, [Term::Text(tag) | Term::Word(tag), value]) => {
            let name = string(value).unwrap_or_else(|| plain(value));
            Some(match &**tag {
                "key_missing" => format!("the field \"{name}\" is missing"),
                "no_such_user" => format!("User \"{name}\" does not exist"),
                "not_a_table" => format!("the field \"{name}\" must be an object"),
                "not_boolean" => format!("{} is neither true nor false", plain(value)),
                "not_int" => format!("the field \"{name}\" must be an integer"),
                "not_integer" => format!("{} is not an integer", plain(value)),
                "not_string" => format!("the field \"{name}\" must be a string"),
                "unknown" => format!("unknown value {}", plain(value)),
                "unsupported_encoding" => format!("the encoding \"{name}\" is not supported"),
                _ => return None,
            })
        }
        (Term::List(_), [Term::Tuple(_), ..]) => {
            // A setting that a user named like an error has a binary as its key, not an atom.
            let is_tagged = |item: &Term| matches!(item, Term::Tuple(pair) if is_atom_first(pair));
            if !items.iter().all(is_tagged) {
                return None;
            }
            let errors = items.iter().map(describe_error);
            Some(errors.collect::<Option<Vec<_>>>()?.join("; "))
        }
        _ => None,
    }
}

fn is_atom_first(items: &[Term]) -> bool {
    matches!(items, [Term::Word(_), ..])
}

/// Describes the reason and position at which a regular expression failed to compile.
fn pattern_problem(items: &[Term]) -> Option<String> {
    let [why, Term::Word(at)] = items else { return None };
    Some(format!("{} at position {at}", string(why)?.replace("\\\\", "\\")))
}

/// Returns the text of a string, which may be a list of code points.
fn string(term: &Term) -> Option<String> {
    let character = |item: &Term| match item {
        Term::Word(number) => char::from_u32(number.parse().ok()?),
        _ => None,
    };
    match term {
        Term::Text(text) | Term::Word(text) => Some(text.clone()),
        Term::List(items) => items.iter().map(character).collect(),
        Term::Tuple(_) | Term::Map(_) => None,
    }
}

/// Formats a value without Erlang's notation.
fn plain(term: &Term) -> String {
    let pair = |key, value| format!("{}: {}", plain(key), plain(value));
    let joined = |items: &[Term]| items.iter().map(plain).collect::<Vec<_>>().join(", ");
    let is_pair = |item: &Term| matches!(item, Term::Tuple(items) if items.len() == 2);
    match term {
        Term::Word(word) => word.clone(),
        Term::Text(text) => format!("\"{text}\""),
        Term::List(items) if !items.is_empty() && items.iter().all(is_pair) => joined(items),
        Term::List(items) => format!("[{}]", joined(items)),
        Term::Tuple(items) => match &items[..] {
            [key, value] => pair(key, value),
            _ => format!("({})", joined(items)),
        },
        Term::Map(fields) => {
            let fields: Vec<_> = fields.iter().map(|(key, value)| pair(key, value)).collect();
            format!("{{{}}}", fields.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn invalid_pattern_is_decoded_from_its_code_points() {
        let why: Vec<u32> = "nothing to repeat".chars().map(u32::from).collect();
        assert_eq!(
            describe(&json!(["invalid_regexp", [42], [why, 1]]), ""),
            r#""*" is not a valid regular expression: nothing to repeat at position 1; ".*" matches every name"#
        );
        let topic = describe(&json!(["invalid_regexp", "+é", [why, 0]]), "");
        assert!(topic.starts_with("\"+é\" is not a valid regular expression: nothing"), "{topic}");
    }

    #[test]
    fn tuples_and_terms_become_sentences() {
        for (reason, expected) in [
            (json!(["not_int", "priority"]), r#"the field "priority" must be an integer"#),
            (json!(["not_boolean", {"a": [1]}]), r#"{"a": [1]} is neither true nor false"#),
            (
                json!(r#"["not_boolean","x"] (queue q)"#),
                r#""x" is neither true nor false (queue q)"#,
            ),
            (json!(r#"{not_string,<<"tags">>}"#), r#"the field "tags" must be a string"#),
            (
                json!("[{key_missing,a},{key_missing,b}]"),
                r#"the field "a" is missing; the field "b" is missing"#,
            ),
            (
                json!(
                    "Validation failed\n\n[{<<\"unknown\">>,1}] are odd\nbad: {\"no end\",\n  1}\n\n"
                ),
                r#"Validation failed: "unknown": 1 are odd; bad: no end at position 1"#,
            ),
            (
                json!(r#"was #{<<"a">> => [<<>>,<<97,1>>]} here"#),
                "was {\"a\": [\"\", \"a\u{1}\"]} here",
            ),
            (json!(r#"was [<<"a\"b\\\n">>,0.5]"#), r#"was ["a\"b\\\n", 0.5]"#),
            (json!(r#"was <<"a\u{a0}\\u{b}">>"#), "was \"a\u{a0}\\\\u{b}\""),
            (json!("some_new_atom"), "some new atom"),
        ] {
            assert_eq!(describe(&reason, "/api/x"), expected);
        }
    }

    #[test]
    fn atoms_name_the_object_in_the_path() {
        let missing = describe(&json!("vhost_or_user_not_found"), "/api/permissions/%2F/anna");
        assert_eq!(missing, "user \"anna\" or virtual host '/' does not exist");
        let missing = describe(&json!("queue_not_found"), "/queues/v/q/get?a=b");
        assert_eq!(missing, "there is no such queue: 'q' in virtual host 'v'");
        let missing = describe(&json!("unsupported"), "/api/feature-flags/x/enable");
        assert_eq!(missing, "there is no feature flag x");
    }

    #[test]
    fn names_with_brackets_are_unchanged() {
        for text in
            ["no queue 'a[1,2]{b}#<c' in vhost '/'", "pattern '^[a-z]{2,3}$'", "Not_Authorized"]
        {
            assert_eq!(describe(&json!(text), ""), text);
        }
    }

    #[test]
    fn long_and_deeply_nested_reasons_are_bounded() {
        let text = describe(&json!("{".repeat(100) + &"é".repeat(REASON_BYTES_MAX)), "");
        assert!(text.starts_with("{{{") && text.ends_with("é…"));
        assert_eq!(text.len(), REASON_BYTES_MAX + '…'.len_utf8());
    }
}
