//! Finds restrictions in RabbitMQ's Erlang-term configuration, which leveret does not apply. A
//! setting is named by its application and key, as in `rabbit.loopback_users`.
//!
//! The scanner only follows tuples and accepts any text, so a syntax error hides nothing.

use super::{IsRedundant, NEVER, Unsupported, is_wildcard, read_if_present};
use crate::config::ConfigError;
use crate::config::environment::Environment;
use std::path::{Path, PathBuf};

const EXTENSION: &str = ".config";

/// The deepest setting that a rule needs: application, key and option.
const DEPTH_MAX: usize = 3;

/// Examines `rabbitmq.config` and `advanced.config`.
// rabbitmq: rabbitmq.config is used even if rabbitmq.conf exists
pub(super) fn scan_files(
    found: &mut Unsupported,
    main_file: Option<&Path>,
    environment: &Environment,
) -> Result<(), ConfigError> {
    let classic = main_file.map(|file| with_extension(&file.with_extension("").to_string_lossy()));
    let named = environment.get("ADVANCED_CONFIG_FILE").map(with_extension);
    let advanced = named.or_else(|| main_file.map(|file| file.with_file_name("advanced.config")));
    classic.iter().chain(&advanced).try_for_each(|path| scan_file(found, path))
}

/// Examines one file, if it exists.
pub(super) fn scan_file(found: &mut Unsupported, path: &Path) -> Result<(), ConfigError> {
    let Some(text) = read_if_present(path)? else { return Ok(()) };
    let origin = path.display().to_string();
    let names = scan_terms(found, &text, &origin);
    if !names.is_empty() {
        found.warnings.push(format!(
            "{origin} is not read, so these settings have no effect: {}; use rabbitmq.conf",
            names.join(", ")
        ));
    }
    Ok(())
}

/// Examines arguments of the Erlang runtime, such as `-rabbit KEY VALUE KEY VALUE`.
pub(super) fn scan_arguments(
    found: &mut Unsupported,
    arguments: &str,
    origin: &str,
) -> Result<(), ConfigError> {
    let words = shell_words(arguments);
    let is_flag = |word: &str| {
        word.strip_prefix(['-', '+']).is_some_and(|name| name.starts_with(char::is_alphabetic))
    };
    for group in words.chunk_by(|_, next| !is_flag(next)) {
        let [flag, rest @ ..] = group else { continue };
        match flag.trim_start_matches('-') {
            "config" => rest.iter().try_for_each(|file| scan_file(found, &with_extension(file)))?,
            "proto_dist" if rest.iter().any(|protocol| protocol.ends_with("_tls")) => {
                found.add("proto_dist", origin, |config| {
                    config.cluster.listen.is_empty() || config.cluster.tls.certfile.is_some()
                });
            }
            application => {
                for pair in rest.chunks(2) {
                    let term = format!("{{{application},[{{{}}}]}}", pair.join(","));
                    scan_terms(found, &term, origin);
                }
            }
        }
    }
    Ok(())
}

/// Returns the path of a file that may be named without its extension.
pub(super) fn with_extension(named: &str) -> PathBuf {
    let is_complete = named.ends_with(EXTENSION) || Path::new(named).is_file();
    if is_complete { named.into() } else { format!("{named}{EXTENSION}").into() }
}

/// Adds the restrictions in `text`, and returns the names of all its settings.
fn scan_terms(found: &mut Unsupported, text: &str, origin: &str) -> Vec<String> {
    let mut names = Vec::new();
    for (path, value) in settings(&tokens(text)) {
        if let Some(is_redundant) = restriction(&path, &value) {
            found.add(&path.join("."), origin, is_redundant);
        }
        if path.len() == 2 {
            names.push(path.join("."));
        }
    }
    names
}

/// Classifies a setting. `value` has no whitespace. Returns `None` if the setting is harmless.
fn restriction(path: &[&str], value: &str) -> Option<IsRedundant> {
    let is_set = !matches!(value, "[]" | "false" | "none" | "undefined" | "infinity" | "0");
    let restricts = match path {
        ["rabbit", "loopback_users"] if value == r#"[<<"guest">>]"# => {
            return Some(|config| config.auth.loopback_users.iter().any(|user| user == "guest"));
        }
        ["rabbit", key] => core_key_restricts(key, value, is_set),
        ["rabbit", "tcp_listen_options", "ip"]
        | ["rabbitmq_management" | "rabbitmq_prometheus", "listener" | "tcp_config", "ip"] => {
            !is_wildcard(value.trim_matches('"'))
        }
        ["rabbitmq_management", "listener", "ssl" | "ssl_opts"]
        | ["rabbitmq_management" | "rabbitmq_prometheus", "ssl_config"]
        | ["rabbitmq_management", "disable_basic_auth" | "load_definitions"]
        | ["rabbitmq_management", "require_auth_for_api_reference" | "strict_transport_security"]
        | ["rabbitmq_web_dispatch", "auth_backends"] => is_set,
        ["rabbitmq_management", "restrictions"] | ["rabbitmq_prometheus", "authentication"] => {
            value.contains("true")
        }
        ["rabbitmq_prometheus", "tcp_config"] => !is_set,
        ["rabbitmq_event_exchange", "vhost"] => value != r#"<<"/">>"#,
        // leveret has no TLS version below 1.2.
        ["ssl", "protocol_version" | "versions"] => is_set && !value.contains("tlsv1.2"),
        [application, _] => {
            application.starts_with("rabbitmq_auth_backend_")
                || *application == "rabbitmq_trust_store"
        }
        _ => false,
    };
    restricts.then_some(NEVER)
}

/// Returns whether a key of the application `rabbit` restricts access.
fn core_key_restricts(key: &str, value: &str, is_set: bool) -> bool {
    match key {
        "default_user" | "default_pass" => value != r#"<<"guest">>"#,
        "default_user_tags" => value != "[administrator]",
        "default_permissions" => value != r#"[<<".*">>,<<".*">>,<<".*">>]"#,
        "auth_backends" => value != "[rabbit_auth_backend_internal]",
        "auth_mechanisms" => !value.contains("PLAIN"),
        "tcp_listeners" => {
            let mut addresses = value.split('"').skip(1).step_by(2);
            !is_set || value.contains("{{") || addresses.any(|address| !is_wildcard(address))
        }
        "classic_queues_enabled"
        | "local_random_exchange_enabled"
        | "quorum_queues_enabled"
        | "stream_queues_enabled" => !is_set,
        "credential_validator" => is_set && !value.contains("accept_everything"),
        "channel_max_per_node"
        | "cluster_exchange_limit"
        | "cluster_queue_limit"
        | "connection_max"
        | "consumer_max_per_channel"
        | "default_limits"
        | "default_policies"
        | "definitions"
        | "load_definitions"
        | "loopback_users"
        | "proxy_protocol"
        | "ranch_connection_max"
        | "runtime_parameters"
        | "ssl_listeners"
        | "ssl_options"
        | "vhost_max" => is_set,
        _ => key.starts_with("ssl_cert_login_"),
    }
}

/// Returns the path and the value of each `{name, Value}` tuple, down to [`DEPTH_MAX`].
fn settings<'a>(tokens: &[&'a str]) -> Vec<(Vec<&'a str>, String)> {
    let (mut found, mut path) = (Vec::new(), Vec::new());
    // For each open tuple, the position of its value if it has a name.
    let mut open: Vec<Option<usize>> = Vec::new();
    let mut at = 0;
    // The end of the text closes all tuples.
    while at < tokens.len() || !open.is_empty() {
        match tokens[at..] {
            ["{", name, ",", ..] if name.starts_with(char::is_lowercase) => {
                path.push(name);
                open.push(Some(at + 3));
            }
            ["{", ..] => open.push(None),
            ["}", ..] | [] => {
                if let Some(start) = open.pop().flatten() {
                    if path.len() <= DEPTH_MAX {
                        found.push((path.clone(), tokens[start..at].concat()));
                    }
                    path.pop();
                }
            }
            _ => {}
        }
        at = tokens.len().min(at + 1);
    }
    found
}

/// Splits text into words, strings and punctuation. Drops comments and the quotes of atoms.
fn tokens(text: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '@');
    let (mut found, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '%' => rest.find('\n'),
            '"' | '\'' => Some(quoted_length(rest, first)),
            // A character literal, such as `$"` or `$\"`.
            '$' => {
                let n_chars = if rest.starts_with("$\\") { 3 } else { 2 };
                rest.char_indices().nth(n_chars).map(|(at, _)| at)
            }
            _ if is_word(first) => rest.find(|c| !is_word(c)),
            _ => Some(first.len_utf8()),
        };
        let (token, after) = rest.split_at(end.unwrap_or(rest.len()));
        if first != '%' {
            found.push(token.trim_matches('\''));
        }
        rest = after.trim_start();
    }
    found
}

/// Returns the length of the quoted text that `text` starts with. A quote that is never closed
/// stands alone.
fn quoted_length(text: &str, quote: char) -> usize {
    let mut is_escaped = false;
    let end = text.char_indices().skip(1).find(|(_, c)| {
        let is_end = *c == quote && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        is_end
    });
    end.map_or(1, |(at, _)| at + 1)
}

/// Splits arguments at whitespace outside brackets and strings, and removes the shell's quoting.
fn shell_words(arguments: &str) -> Vec<String> {
    let (mut depth, mut is_string) = (0_usize, false);
    let unquoted = arguments.replace(['\'', '\\'], "");
    let words = unquoted.split(|c: char| {
        match c {
            '"' => is_string = !is_string,
            '[' | '{' => depth += 1,
            ']' | '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        c.is_whitespace() && depth == 0 && !is_string
    });
    words.filter(|word| !word.is_empty()).map(|word| word.trim_matches('"').to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    fn restrictions(text: &str) -> Vec<String> {
        let mut found = Unsupported::default();
        scan_terms(&mut found, text, "");
        found.restrictions.into_iter().map(|found| found.name).collect()
    }

    #[test]
    fn comments_strings_and_open_values_restrict_nothing() {
        let text = r#"%% {rabbit, [{auth_backends, [ldap]}]}
            [{rabbit, [{loopback_users, [ ]}, {tcp_listeners, [5672, {"0.0.0.0", 5673}]},
                       {default_user, <<"guest">>}, {auth_mechanisms, ['PLAIN', 'EXTERNAL']},
                       {motd, "{ssl_options, [a]} \" {ssl_options, [a]}"}, {heartbeat, 5}]},
             {ssl, [{versions, ['tlsv1.2', 'tlsv1.3']}]},
             {rabbitmq_mqtt, [{default_user, <<"anna">>}, {ssl_listeners, [8883]}]},
             {rabbitmq_management, [{listener, [{port, 15672}, {ssl, false}]}]}]."#;
        assert_eq!(restrictions(text), [""; 0]);
    }

    #[test]
    fn restrictions_are_found_at_any_position() {
        for (text, name) in [
            (
                r#"[{rabbit, [{a, "50%"}, {'loopback_users', [<<"a">>]}]}]."#,
                "rabbit.loopback_users",
            ),
            (r#"[{rabbit, [{a, $"}, {tcp_listeners, [{"::1", 1}]}]}]."#, "rabbit.tcp_listeners"),
            ("[{ssl, [{protocol_version, ['tlsv1.3']}]}].", "ssl.protocol_version"),
            ("[{rabbit, [{tcp_listeners, []}]}].", "rabbit.tcp_listeners"),
            (r#"[{rabbit, [{a, "b}, {auth_mechanisms, ['EXTERNAL'"#, "rabbit.auth_mechanisms"),
            (
                "[{rabbitmq_management, [{listener, [{ip, {127,0,0,1}}]}]}].",
                "rabbitmq_management.listener.ip",
            ),
            (
                "[{rabbitmq_auth_backend_ldap, [{tag_queries, [{a, {constant, false}}]}]}].",
                "rabbitmq_auth_backend_ldap.tag_queries",
            ),
        ] {
            assert_eq!(restrictions(text), [name], "{text}");
        }
    }

    #[test]
    fn random_text_is_scanned_without_a_panic() {
        let pieces = [
            "{",
            "}",
            "[",
            "]",
            ",",
            "\"",
            "'",
            "\\",
            "$",
            "%",
            "\n",
            " ",
            "-",
            "é",
            "rabbit",
            "tcp_listeners",
            "{rabbit,",
        ];
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let n = random.random_range(0..24);
            let text: String =
                (0..n).map(|_| pieces[random.random_range(0..pieces.len())]).collect();
            assert!(restrictions(&text).iter().all(|name| name.starts_with("rabbit.")), "{text}");
            scan_arguments(&mut Unsupported::default(), &text, "").unwrap();
        }
    }
}
