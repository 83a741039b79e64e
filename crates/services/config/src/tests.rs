//! Tests the precedence of the configuration layers and the error messages.

use super::load::Validated;
use super::testing::load;
use super::*;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// A temporary file that is removed on drop.
pub(super) struct TempFile(pub(super) PathBuf);

impl TempFile {
    pub(super) fn new(name: &str, text: &str) -> Self {
        let path = std::env::temp_dir().join(format!("leveret-{}-{name}.toml", std::process::id()));
        std::fs::File::create(&path).unwrap().write_all(text.as_bytes()).unwrap();
        Self(path)
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

fn variables(list: &[(&str, &str)]) -> Vec<(String, String)> {
    list.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
}

pub(super) fn with(
    file: Option<&Path>,
    environment: &[(&str, &str)],
    flags: &Flags,
) -> Result<Validated, String> {
    load(file, variables(environment), flags, None).map_err(|error| error.to_string())
}

fn of_file(name: &str, text: &str) -> Result<Config, String> {
    let file = TempFile::new(name, text);
    with(Some(&file.0), &[], &Flags::default()).map(|loaded| loaded.config)
}

#[test]
fn defaults_apply_without_settings() {
    let config = with(None, &[], &Flags::default()).unwrap().config;
    assert_eq!(config.data_dir, Path::new("./data"));
    assert_eq!(config.amqp.listen, ["*:5672"]);
    assert_eq!(config.management.listen, ["*:15672"]);
    assert_eq!(config.prometheus.listen, ["*:15692"]);
    assert!(config.node_name.starts_with("rabbit@"), "{}", config.node_name);
}

#[test]
fn environment_overrides_file_and_flags_override_both() {
    let file = TempFile::new(
        "order",
        "data_dir = '/file'\nnode_name = 'file@h'\n[amqp]\nlisten = '127.0.0.1:1'\nheartbeat = 7\n",
    );
    let environment =
        [("LEVERET_NODE_NAME", "env@h"), ("LEVERET_AMQP_LISTEN", "127.0.0.1:2, [::1]:2")];
    let flags = Flags { amqp_listen: vec!["127.0.0.1:3".to_owned()], ..Flags::default() };
    let config = with(Some(&file.0), &environment, &Flags::default()).unwrap().config;
    assert_eq!(config.data_dir, Path::new("/file"));
    assert_eq!(config.node_name, "env@h");
    assert_eq!(config.amqp.listen, ["127.0.0.1:2", "[::1]:2"]);
    assert_eq!(config.amqp.heartbeat, 7);
    let config = with(Some(&file.0), &environment, &flags).unwrap().config;
    assert_eq!(config.amqp.listen, ["127.0.0.1:3"]);
    assert_eq!(config.node_name, "env@h");
}

#[test]
fn unknown_key_is_rejected_with_a_suggestion() {
    for (name, text, key, meant) in [
        ("typo", "[amqp]\nlistn = 'x'\n", "amqp.listn", "amqp.listen"),
        ("place", "listen = 'x'\n", "listen", "amqp.listen"),
        (
            "words",
            "[resources]\nmemory_high_watermark = 0.4\n",
            "resources.memory_high_watermark",
            "resources.vm_memory_high_watermark",
        ),
    ] {
        let error = of_file(name, text).unwrap_err();
        assert!(
            error.ends_with(&format!("unknown key `{key}`; did you mean `{meant}`?")),
            "{error}"
        );
    }
    let error = of_file("far", "[zzz]\nq = 1\n").unwrap_err();
    assert!(error.ends_with("unknown key `zzz`"), "{error}");
}

#[test]
fn file_is_read_in_any_encoding_and_keys_in_any_case() {
    let file = TempFile::new("encoding", "");
    let text = "\u{feff}log.format = 'JSON'\r[AMQP]\rHeartbeat = 7\r[auth.oauth2.scope_aliases]\rAdmin = 'é'";
    std::fs::write(&file.0, Vec::from_iter(text.encode_utf16().flat_map(u16::to_be_bytes)))
        .unwrap();
    let config = with(Some(&file.0), &[], &Flags::default()).unwrap().config;
    assert_eq!((config.amqp.heartbeat, &*config.auth.oauth2.scope_aliases["Admin"]), (7, "é"));
    assert_eq!(config.log.format, LogFormat::Json);
}

#[test]
fn error_does_not_quote_a_secret() {
    for value in [r#""31337\E""#, "31337", "'31337"] {
        let error = of_file("secret", &format!("[cluster]\nsecret = {value}\n")).unwrap_err();
        let (_, text) = error.split_once(".toml").unwrap();
        assert!(text.contains("line 2") && !text.contains("31337"), "{error}");
    }
}

#[test]
fn no_error_quotes_a_value_whatever_its_key() {
    for (text, wanted) in [
        ("[traces]\nheader = 31337", "for `traces.header`"),
        ("[traces]\nheader = 'x-key: 31337", "line 2"),
        ("[traces]\nheader = x31337", "line 2"),
        ("[events]\nwebhook = 'host/31337'", "for `events.webhook`"),
        ("[EVENTS]\nwebhook = 'host/31337'", "events.webhook"),
        ("[cluster]\nsecret = [\n31337]", "line 2"),
        ("[cluster]\nsecret = \"\"\"\n31337\\E\"\"\"", "line 3"),
        ("[auth.oauth2.inline_keys]\na = 31337", "expected a string"),
        ("traces = { header = 'k: 31337', share = 'x' }", "for `traces.share`"),
        ("[tls]\nverify = 'a, expected 31337'", "verify_peer"),
        ("[amqp]\nmax_message_size = 'x31337'", "not a size"),
    ] {
        let error = of_file("values", text).unwrap_err();
        let (_, error) = error.split_once(".toml").unwrap();
        assert!(error.contains(wanted) && !error.contains("31337"), "{text}: {error}");
    }
    let error = with(None, &[("LEVERET_AMQP_HEARTBEAT", "x31337")], &Flags::default()).unwrap_err();
    assert!(!error.contains("31337"), "{error}");
}

#[test]
fn type_error_names_the_expected_value_and_its_unit() {
    for (text, expected) in [
        ("amqp.send_timeout = '30s'", "a whole number of milliseconds for `amqp.send_timeout`"),
        ("amqp.send_timeout = -1", "a whole number of milliseconds"),
        ("amqp.heartbeat = 70000", "a whole number of seconds up to 65535"),
        ("amqp.frame_max = '128kB'", "a whole number of bytes"),
        ("AMQP.heartbeat = 1.5", "a whole number of seconds"),
        ("ignore_rabbitmq_data = true\namqp.heartbeat = ''", "a whole number of seconds"),
        ("limits.vhost_max = 'many'", "a whole number for `limits.vhost_max`"),
        ("traces.share = 'half'", "a number"),
        ("amqp.proxy_protocol = 'yes'", "true or false"),
        ("data_dir = 1", "a path"),
        ("amqp = 1", "a table"),
    ] {
        let error = of_file("unit", text).unwrap_err();
        assert!(error.contains(&format!(", expected {expected}")), "{text}: {error}");
    }
    let error = with(None, &[("LEVERET_AMQP_SEND_TIMEOUT", "30s")], &Flags::default()).unwrap_err();
    assert!(error.ends_with("expected a whole number of milliseconds"), "{error}");
}

#[test]
fn type_error_shows_its_line() {
    let error = of_file("kind", "\n[amqp]\nheartbeat = 'often'\n").unwrap_err();
    assert!(error.contains("line 3"), "{error}");
    let error = with(None, &[("LEVERET_AMQP_HEARTBEAT", "often")], &Flags::default()).unwrap_err();
    assert!(error.contains("heartbeat") || error.contains("invalid type"), "{error}");
}

#[test]
fn user_with_the_default_password_of_bitnami_is_local() {
    let config = with(None, &[("RABBITMQ_USERNAME", "anna")], &Flags::default()).unwrap().config;
    assert_eq!(config.auth.loopback_users, ["anna", "guest"]);
}

#[test]
fn unknown_variable_is_a_warning() {
    let loaded = with(
        None,
        &[("LEVERET_SERVICE_HOST", "10.0.0.1"), ("LEVERET_AMQP_LISTN", "x"), ("HOME", "/")],
        &Flags::default(),
    )
    .unwrap();
    assert_eq!(loaded.warnings.len(), 2);
    assert!(loaded.warnings[1].contains("did you mean `LEVERET_AMQP_LISTEN`"));
}

#[test]
fn variables_are_parsed_as_the_type_of_their_key() {
    let config = with(
        None,
        &[
            ("LEVERET_TLS_FAIL_IF_NO_PEER_CERT", "true"),
            ("LEVERET_TLS_VERIFY", "verify_peer"),
            ("LEVERET_TLS_CACERTFILE", "/ca.pem"),
            ("LEVERET_RESOURCES_DISK_FREE_LIMIT", "2GB"),
            ("LEVERET_RESOURCES_VM_MEMORY_HIGH_WATERMARK", "0.4"),
            ("LEVERET_AUTH_LOOPBACK_USERS", ""),
            ("LEVERET_WORKER_THREADS", "3"),
        ],
        &Flags::default(),
    )
    .unwrap()
    .config;
    assert!(config.tls.fail_if_no_peer_cert);
    assert_eq!(config.resources.disk_free_limit, ByteSize(2_000_000_000));
    assert_eq!(config.resources.vm_memory_high_watermark, MemoryWatermark::Share(0.4));
    assert!(config.auth.loopback_users.is_empty());
    assert_eq!(config.worker_threads, 3);
}

#[test]
fn sizes_use_rabbitmq_units() {
    for (text, bytes) in [
        ("0", 0),
        ("512", 512),
        ("50MB", 50_000_000),
        ("2GiB", 2 << 30),
        ("64 kB", 64_000),
        ("1k", 1000),
    ] {
        assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text}");
    }
    for text in ["", "MB", "5 miles", "-1", "99999999999TB"] {
        assert!(text.parse::<ByteSize>().is_err(), "{text}");
    }
    assert_eq!("4GB".parse(), Ok(MemoryWatermark::Bytes(4_000_000_000)));
    assert_eq!(MemoryWatermark::Share(0.5).bytes(1000), 500);
    assert!(of_file("share", "[resources]\nvm_memory_high_watermark = 1.5\n").is_err());
}

#[test]
fn invalid_ranges_and_combinations_are_rejected() {
    for (name, text, word) in [
        ("cert", "[amqp]\ntls_listen = '127.0.0.1:0'\n", "tls.certfile"),
        (
            "ca",
            "[amqp]\ntls_listen='127.0.0.1:0'\n[tls]\ncertfile='a'\nkeyfile='b'\nverify='verify_peer'\n",
            "tls.cacertfile",
        ),
        ("fail", "[tls]\nfail_if_no_peer_cert = true\n", "verify_peer"),
        ("frame", "[amqp]\nframe_max = 100\n", "4096"),
        ("initial", "[amqp]\ninitial_frame_max = 100\n", "4096 to 1048576"),
        ("ratio", "[traces]\nsample_ratio = 7\n", "0 to 1"),
        ("nan", "[traces]\nsample_ratio = nan\n", "0 to 1"),
        ("name", "node_name = 'a b'\n", "node name"),
        ("hasty", "[cluster]\nnode_timeout = 3999\n", "4000 to 3600000"),
        ("patient", "[cluster]\nnode_timeout = 3600001\n", "4000 to 3600000"),
        (
            "size",
            "[amqp]\nmax_message_size = 134217729\n[cluster]\nlisten = '127.0.0.1:0'\n",
            "in a cluster",
        ),
    ] {
        let error = of_file(name, text).unwrap_err();
        assert!(error.contains(word), "{error}");
    }
}

#[test]
fn debug_output_hides_passwords() {
    let config = of_file("secret", "[auth]\ndefault_pass = 'hunter2'\n").unwrap();
    assert_eq!(config.auth.default_pass.0, "hunter2");
    assert!(!format!("{config:?}").contains("hunter2"));
}

#[test]
fn secrets_in_urls_are_masked() {
    let keys = [
        "traces.url",
        "events.webhook.url",
        "auth.oauth2.issuer",
        "auth.oauth2.jwks_url",
        "auth.oauth2.oauth_providers.a.jwks_url",
    ];
    let text = keys.map(|key| format!("{key} = 'https://u:s3cret@host/x?key=s3cret'\n")).concat();
    let text = text + "auth.oauth2.discovery_endpoint_params.key = 's3cret'";
    let shown = toml::to_string(&of_file("urls", &text).unwrap().without_secrets()).unwrap();
    let count = |url| shown.matches(url).count();
    assert_eq!((count("https://***@host/***"), count("https://***@host/x?***")), (2, 3), "{shown}");
    assert!(!shown.contains("s3cret"), "{shown}");
}
