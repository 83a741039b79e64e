//! Tests which configurations are refused, the message, and the ways to override it.

use crate::Flags;
use crate::testing::load;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

type Pairs<'a> = &'a [(&'a str, &'a str)];

/// Loads `files` from a directory that `RABBITMQ_CONFIG_FILE` points into, with `leveret.toml` as
/// leveret's own file. `DIR` stands for the directory. Returns the warnings or the error.
fn warnings(files: Pairs<'_>, variables: Pairs<'_>) -> Result<String, String> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let n = NEXT.fetch_add(1, Ordering::Relaxed);
    let dir = std::env::temp_dir().join(format!("leveret-unsupported-{}-{n}", std::process::id()));
    let dir_text = dir.to_str().unwrap();
    std::fs::create_dir_all(&dir).unwrap();
    for (name, text) in [("rabbitmq.conf", ""), ("leveret.toml", "")].iter().chain(files) {
        std::fs::write(dir.join(name), text.replace("DIR", dir_text)).unwrap();
    }
    let variables = [("RABBITMQ_CONFIG_FILE", "DIR/rabbitmq")].iter().chain(variables);
    let variables = variables.copied().collect::<BTreeMap<_, _>>().into_iter();
    let variables = variables.map(|(name, value)| (name.into(), value.replace("DIR", dir_text)));
    let loaded = load(Some(&dir.join("leveret.toml")), variables, &Flags::default(), None);
    std::fs::remove_dir_all(&dir).unwrap();
    loaded
        .map(|loaded| loaded.warnings.join("\n").replace(dir_text, "DIR"))
        .map_err(|error| error.to_string().replace(dir_text, "DIR"))
}

/// Returns the names that the refusal offers for `ignore_unsupported`, after checking that they
/// let the broker start. Returns an empty string if it starts anyway.
#[track_caller]
fn refused(files: Pairs<'_>, variables: Pairs<'_>) -> String {
    let Err(error) = warnings(files, variables) else { return String::new() };
    let (_, names) = error.split_once("LEVERET_IGNORE_UNSUPPORTED=").expect(&error);
    let variables = [variables, &[("LEVERET_IGNORE_UNSUPPORTED", names)]].concat();
    assert!(warnings(files, &variables).unwrap().contains("are not enforced"));
    names.to_owned()
}

const STRICT: &str = "log.dir = /x\ntrust_store.directory = /y\nranch_connection_max = 9\n";

#[test]
fn refusal_names_each_key_its_line_and_the_override() {
    assert_eq!(
        warnings(&[("rabbitmq.conf", STRICT)], &[]).unwrap_err(),
        "configuration: these settings restrict access, but would have no effect in leveret: \
         ranch_connection_max (DIR/rabbitmq.conf:3), trust_store.directory (DIR/rabbitmq.conf:2); \
         replace or remove them, or start without their protection by listing them in \
         ignore_unsupported: LEVERET_IGNORE_UNSUPPORTED=ranch_connection_max,trust_store.directory"
    );
}

#[test]
fn every_source_can_override_by_name_or_prefix() {
    let conf = format!("{STRICT}leveret.ignore_unsupported = trust_store.*, ranch_connection_max");
    let toml = "ignore_unsupported = ['trust_store.directory', 'ranch_connection_max']";
    for files in
        [&[("rabbitmq.conf", &*conf)][..], &[("rabbitmq.conf", STRICT), ("leveret.toml", toml)]]
    {
        let warnings = warnings(files, &[]).unwrap();
        assert!(warnings.ends_with("not enforced: ranch_connection_max, trust_store.directory"));
    }
    let partly =
        [("rabbitmq.conf", STRICT), ("leveret.toml", "ignore_unsupported = 'trust_store.*'")];
    assert_eq!(refused(&partly, &[]), "trust_store.*,ranch_connection_max");
    let everything = warnings(&[], &[("LEVERET_IGNORE_UNSUPPORTED", "*")]).unwrap_err();
    assert!(everything.starts_with("ignore_unsupported: expected names"), "{everything}");
}

#[test]
fn key_is_accepted_if_other_settings_achieve_its_purpose() {
    let of = |text: &str| refused(&[("rabbitmq.conf", text)], &[]);
    assert_eq!(of("auth_mechanisms.1 = RABBIT-CR-DEMO"), "auth_mechanisms.1");
    assert_eq!(of("auth_mechanisms.1 = ANONYMOUS\nauth_mechanisms.2 = PLAIN"), "");
    let only_1_3 = "auth_http.ssl_options.versions.1 = tlsv1.3\n";
    assert_eq!(of(only_1_3), "auth_http.ssl_options.versions.1");
    assert_eq!(of(&format!("{only_1_3}auth_http.ssl_options.versions.2 = tlsv1.2")), "");
}

#[test]
fn config_files_variable_never_skips_a_file() {
    let files = [("more.conf", STRICT)];
    let of = |pattern| refused(&files, &[("RABBITMQ_CONFIG_FILES", pattern)]);
    assert_eq!(of("DIR/more.conf"), "ranch_connection_max,trust_store.directory");
    assert_eq!(of("DIR/m*.conf"), "ranch_connection_max,trust_store.directory");
    assert_eq!(of("DIR/{more,less}.conf"), "RABBITMQ_CONFIG_FILES");
}

#[test]
fn erlang_arguments_are_judged_by_key_and_value() {
    let of = |text| refused(&[], &[("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", text)]);
    assert_eq!(of(r#"+S 2 -rabbit log [{console, [{level, debug}]}] loopback_users "[]""#), "");
    assert_eq!(of("-proto_dist inet_tls -rabbit consumer_timeout -1"), "");
    assert_eq!(of(r#"-rabbit motd "a b" channel_max_per_node 9 +P 9"#), "channel_max_per_node");
    assert_eq!(of("-args_file /vm.args"), "args_file");
}

#[test]
fn unread_variables_are_judged_by_name_and_value() {
    for (name, value, is_refused) in [
        ("RABBITMQ_DEFAULT_PASSWORD", "guest", false),
        ("RABBITMQ_DEFAULT_PASSWORD", "hush", true),
        ("RABBITMQ_LDAP_ENABLE", "yes", true),
        ("RABBITMQ_LDAP_ENABLE", "no", false),
        ("RABBITMQ_SSL_VERFY", "verify_peer", true),
        ("RABBITMQ_SSL_SERVICE_HOST", "10.0.0.1", false),
        ("RABBITMQ_ERLANG_COOKIE", "hush", false),
        ("LEVERET_TLS_VERFY", "verify_peer", true),
        ("LEVERET_AUHT_DEFAULT_PASS", "hush", true),
        ("LEVERET_TLS_PORT", "tcp://10.0.0.1:5671", false),
        ("LEVERET_TLS_PORT_5671_TCP_ADDR", "10.0.0.1", false),
    ] {
        assert_eq!(refused(&[], &[(name, value)]), if is_refused { name } else { "" }, "{value}");
    }
    let both = [("RABBITMQ_DEFAULT_PASSWORD", "hush"), ("RABBITMQ_DEFAULT_PASS", "hush")];
    assert_eq!(refused(&[], &both), "");
}
