//! Tests the translation of realistic `rabbitmq.conf` files and the error texts.

use super::*;
use crate::load::Validated;
use crate::testing::load;
use crate::{Config, DefaultQueueType, Flags, LogFormat, MemoryWatermark};

/// A temporary directory that is removed on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new(name: &str, files: &[(&str, &str)]) -> Self {
        let folder = std::env::temp_dir().join(format!("leveret-{}-{name}", std::process::id()));
        for (file, text) in files {
            let path = folder.join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        Self(folder)
    }

    fn load(&self, file: &str, environment: &[(&str, &str)]) -> Result<Validated, String> {
        let environment = environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        load(Some(&self.0.join(file)), environment, &Flags::default(), Some(8_000_000_000))
            .map_err(|error| error.to_string())
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn loaded(name: &str, text: &str) -> Result<Validated, String> {
    TempDir::new(name, &[("rabbitmq.conf", text)]).load("rabbitmq.conf", &[])
}

fn of(name: &str, text: &str) -> Config {
    loaded(name, text).unwrap().config
}

#[test]
fn common_keys_are_translated() {
    let config = of(
        "usual",
        "listeners.tcp.default = 5673\nlisteners.tcp.local = 127.0.0.1:5674\nlisteners.tcp.v6 = ::1:5675
heartbeat = 20\nframe_max = 65536\nchannel_max = 0\nconnection_max = infinity
max_message_size = 1048576\nconsumer_timeout = undefined\nhandshake_timeout = 5000
tcp_listen_options.backlog = 4096\nvhost_max = 10\ncluster_name = hares
tcp_listen_options.send_timeout = 15000
tcp_listen_options.keepalive = false\nmqtt.tcp_listen_options.keepalive = true
default_queue_type = quorum
quorum_queue.property_equivalence.relaxed_checks_on_redeclaration = true
default_user = anna\ndefault_pass = 'se#cret'\ndefault_vhost = jobs
default_user_tags.monitoring = true\ndefault_user_tags.administrator = false
default_permissions.write = ^jobs\\.
loopback_users.anna = true\nloopback_users.guest = false
vm_memory_high_watermark.relative = 0.5\ndisk_free_limit.relative = 1.5
log.console.level = warning\nlog.console.formatter = json\nlog.file.level = debug
auth_mechanisms.1 = PLAIN\nauth_backends.1 = internal
management.tcp.port = 15680\nprometheus.tcp.ip = 127.0.0.1
cluster_formation.peer_discovery_backend = classic_config
cluster_formation.classic_config.nodes.1 = rabbit@a
distributed_cookie = hush
load_definitions = /etc/rabbitmq/definitions.json\n",
    );
    assert_eq!(config.amqp.listen, ["*:5673", "127.0.0.1:5674", "[::1]:5675"]);
    assert_eq!((config.amqp.heartbeat, config.amqp.frame_max), (20, 65_536));
    assert_eq!((config.amqp.channel_max, config.amqp.connection_max), (65_535, 0));
    assert_eq!(config.amqp.max_message_size.0, 1_048_576);
    assert_eq!((config.amqp.consumer_timeout, config.amqp.handshake_timeout), (0, 5000));
    assert_eq!((config.amqp.backlog, config.limits.vhost_max), (4096, 10));
    assert_eq!(config.amqp.send_timeout, 15_000);
    assert!(config.amqp.tcp_keepalive);
    assert_eq!(config.cluster_name, "hares");
    assert_eq!(config.default_queue_type, DefaultQueueType::Quorum);
    assert!(config.quorum_relaxed_checks_on_redeclaration);
    let auth = &config.auth;
    assert_eq!((auth.default_user.as_str(), auth.default_pass.0.as_str()), ("anna", "se#cret"));
    assert_eq!(auth.default_vhost, "jobs");
    assert_eq!(auth.default_user_tags, ["monitoring"]);
    assert_eq!(auth.default_permissions.write, "^jobs\\.");
    assert_eq!(auth.default_permissions.read, ".*");
    assert_eq!(auth.loopback_users, ["anna"]);
    let resources = &config.resources;
    assert_eq!(resources.vm_memory_high_watermark, MemoryWatermark::Share(0.5));
    assert_eq!(resources.disk_free_limit.0, 12_000_000_000);
    assert_eq!((config.log.level.as_str(), config.log.format), ("warn", LogFormat::Json));
    assert_eq!(config.amqp.auth_mechanisms, ["PLAIN"]);
    assert_eq!(config.management.listen, ["*:15680"]);
    assert_eq!(config.prometheus.listen, ["127.0.0.1:15692"]);
    assert_eq!(config.cluster_formation["classic_config.nodes.1"], "rabbit@a");
    assert_eq!(config.definitions.load, ["/etc/rabbitmq/definitions.json"]);
}

#[test]
fn none_disables_a_listener_and_tls_replaces_plain_http() {
    let config = of(
        "tls",
        "listeners.tcp = none\nlisteners.ssl.1 = 5671\nssl_options.cacertfile = /ca.pem
ssl_options.certfile = /cert.pem\nssl_options.keyfile = /key.pem\nssl_options.verify = verify_peer
ssl_options.fail_if_no_peer_cert = true\nssl_cert_login_from = common_name
management.ssl.port = 15671\nmanagement.ssl.certfile = /other.pem\nprometheus.ssl.ip = ::1\n",
    );
    assert!(config.amqp.listen.is_empty());
    assert_eq!(config.amqp.tls_listen, ["*:5671"]);
    assert_eq!(config.tls.certfile, Some(PathBuf::from("/cert.pem")));
    assert!(config.tls.fail_if_no_peer_cert);
    assert!(config.management.listen.is_empty());
    assert_eq!(config.management.tls_listen, ["*:15671"]);
    assert!(config.prometheus.listen.is_empty());
    assert_eq!(config.prometheus.tls_listen, ["[::1]:15691"]);
}

#[test]
fn absolute_limits_override_relative_ones() {
    let config = of(
        "absolute",
        "vm_memory_high_watermark.relative = 0.4\nvm_memory_high_watermark.absolute = 2GB
disk_free_limit.relative = 1.0\ndisk_free_limit.absolute = 1GB\n",
    );
    let resources = config.resources;
    assert_eq!(resources.vm_memory_high_watermark, MemoryWatermark::Bytes(2_000_000_000));
    assert_eq!(resources.disk_free_limit.0, 1_000_000_000);
}

#[test]
fn errors_have_line_numbers_and_suggestions() {
    for (name, text, error) in [
        (
            "typo",
            "# x\nlisteners.tpc.default = 5672\n",
            "rabbitmq.conf:2: Conf file attempted to set unknown variable: listeners.tpc.default; did you mean `listeners.tcp.default`?",
        ),
        (
            "far",
            "zzzzzz = 1\n",
            "rabbitmq.conf:1: Conf file attempted to set unknown variable: zzzzzz",
        ),
        (
            "number",
            "\n\nheartbeat = often\n",
            "rabbitmq.conf:3: invalid type: string \"often\", expected a whole number of seconds up to 65535",
        ),
        (
            "truth",
            "default_user_tags.monitoring = no\n",
            "rabbitmq.conf:1: expected true or false, found no",
        ),
        (
            "level",
            "log.file.level = loud\n",
            "rabbitmq.conf:1: loud is not a level: expected debug, info, warning, error or none",
        ),
        ("line", "heartbeat\n", "rabbitmq.conf:1: Syntax error: expected `key = value`"),
        (
            "secret",
            "default_pass = encrypted:abc\n",
            "rabbitmq.conf:1: default_pass: cannot decrypt the value: config_entry_decoder in advanced.config has no passphrase",
        ),
        (
            "https",
            "definitions.import_backend = https\n",
            "rabbitmq.conf:1: the import backend https needs definitions.https.url",
        ),
    ] {
        let found = loaded(name, text).unwrap_err();
        assert!(found.ends_with(error), "{found}\n{error}");
    }
}

#[test]
fn authentication_backends_are_translated() {
    let config = of(
        "backends",
        "auth_backends.10 = internal\nauth_backends.2.authn = rabbit_auth_backend_ldap
auth_backends.2.authz = cache\nauth_cache.cached_backend = http\nauth_http.http_method = post
auth_http.user_path = https://u:hidden@h/user\nauth_ldap.servers.10 = b\nauth_ldap.servers.9 = ::1
auth_ldap.dn_lookup_bind = anon\nauth_ldap.other_bind.user_dn = cn=a\nauth_ldap.timeout = infinity
auth_ldap.other_bind.password = hidden\nauth_ldap.queries.tags = [{management, {constant, true}}]
management.disable_basic_auth = true\nprometheus.authentication.enabled = true",
    );
    let auth = &config.auth;
    assert_eq!(auth.backends, ["rabbit_auth_backend_ldap:cache", "internal"]);
    assert_eq!((&*auth.cache.cached_backend, &*auth.http.http_method), ("http", "post"));
    assert_eq!(auth.ldap.servers, ["::1", "b"]);
    assert!(auth.ldap.dn_lookup_bind.anonymous);
    assert!(config.management.disable_basic_auth && config.prometheus.authentication.enabled);
    assert!(!toml::to_string(&config.without_secrets()).unwrap().contains("hidden"));
}

#[test]
fn keys_without_effect_are_listed_in_one_warning() {
    let loaded = loaded(
        "nothing",
        "num_acceptors.tcp = 10\nmqtt.sparkplug = false\nlog.console = false
deprecated_features.permit.transient_nonexcl_queues = true\nlog.file = /var/log/x.log\n",
    )
    .unwrap();
    assert_eq!(
        loaded.warnings,
        ["these RabbitMQ keys have no effect in leveret: \
          deprecated_features.permit.transient_nonexcl_queues, log.console = false, log.file, mqtt.sparkplug, num_acceptors.tcp"]
    );
}

#[test]
fn conf_d_files_override_in_name_order() {
    let folder = TempDir::new(
        "conf-d",
        &[
            ("rabbitmq.conf", "heartbeat = 1\nframe_max = 8192\nvhost_max = 5\n"),
            ("conf.d/20-b.conf", "heartbeat = 3\n"),
            ("conf.d/10-a.conf", "heartbeat = 2\nframe_max = 16384\n"),
            ("conf.d/90-not.txt", "heartbeat = 4\n"),
        ],
    );
    let config = folder.load("rabbitmq.conf", &[]).unwrap().config;
    assert_eq!(
        (config.amqp.heartbeat, config.amqp.frame_max, config.limits.vhost_max),
        (3, 16_384, 5)
    );
    let other = TempDir::new("conf-e", &[("x.conf", "heartbeat = 9\n")]);
    let pattern = format!("{}/*.conf", other.0.display());
    let config =
        folder.load("rabbitmq.conf", &[("RABBITMQ_CONFIG_FILES", &pattern)]).unwrap().config;
    assert_eq!((config.amqp.heartbeat, config.amqp.frame_max), (9, 8192));
}

#[test]
fn vhost_defaults_are_translated() {
    let config = of(
        "new-vhosts",
        "default_limits.vhosts.1.pattern = ^b\ndefault_limits.vhosts.1.max_queues = 10
default_policies.operator.short.vhost_pattern = ^b\ndefault_policies.operator.short.queue_pattern = ^q
default_policies.operator.short.message_ttl = 5s\ndefault_policies.operator.short.max_length_bytes = 1kB
default_policies.operator.short.classic_queues.ha_mode = all
default_users.a\\.b.password = hush\ndefault_users.a\\.b.tags = monitoring, policymaker
default_users.a\\.b.read = ^r\n",
    );
    let new = &config.new_vhosts;
    assert_eq!((&*new.limits["1"].vhost_pattern, new.limits["1"].max_queues), ("^b", Some(10)));
    let policy = &new.operator_policies["short"];
    assert_eq!((&*policy.queue_pattern, &*policy.apply_to), ("^q", "all"));
    assert_eq!(policy.definition["message-ttl"], 5000.into());
    assert_eq!(policy.definition["max-length-bytes"], 1000.into());
    assert_eq!(policy.definition["ha-mode"], "all".into());
    let user = &new.users["a.b"];
    assert_eq!((&*user.password.0, user.tags.len()), ("hush", 2));
    assert_eq!((&*user.permissions.read, &*user.permissions.write), ("^r", ".*"));
    assert_eq!(config.without_secrets().new_vhosts.users["a.b"].password.0, "***");
    assert!(loaded("no-unit", "default_policies.operator.a.expires = 5\n").is_err());
    assert!(loaded("no-regexp", "default_users.a.vhost_pattern = (\n").is_err());
}

#[test]
fn docker_image_variables_are_translated() {
    let folder = TempDir::new(
        "docker",
        &[
            ("rabbitmq.conf", "default_user = file\nheartbeat = 5\ndefault_pass = $(SEED)\n"),
            ("secret", "hush\n"),
            ("own.toml", "[amqp]\nheartbeat = 6\n"),
        ],
    );
    // The extension may be omitted.
    let named = folder.0.join("rabbitmq").to_string_lossy().into_owned();
    let secret = folder.0.join("secret").to_string_lossy().into_owned();
    let variables = [
        ("RABBITMQ_CONFIG_FILE", named.as_str()),
        ("RABBITMQ_DEFAULT_USER", "anna"),
        ("RABBITMQ_DEFAULT_VHOST", "jobs"),
        ("RABBITMQ_NODENAME", "hare"),
        ("RABBITMQ_NODE_PORT", "5700"),
        ("RABBITMQ_MNESIA_BASE", "/var/lib/rabbitmq/mnesia"),
        ("RABBITMQ_LOG", "connection=debug,warning"),
        ("RABBITMQ_ADVANCED_CONFIG_FILE", "/nowhere/advanced.config"),
        ("SEED", "from-a-variable"),
    ];
    let loaded = folder.load("own.toml", &variables).unwrap();
    let config = loaded.config;
    assert_eq!((config.auth.default_user.as_str(), config.amqp.heartbeat), ("anna", 6));
    assert_eq!(config.auth.default_pass.0, "from-a-variable");
    assert_eq!(config.auth.default_vhost, "jobs");
    assert!(config.node_name.starts_with("hare@"), "{}", config.node_name);
    assert_eq!(config.amqp.listen, ["*:5700"]);
    assert_eq!(config.data_dir, Path::new("/var/lib/rabbitmq/mnesia").join(&config.node_name));
    assert_eq!(config.log.level, "warn");
    assert!(loaded.warnings[0].contains("/nowhere/advanced.config"), "{:?}", loaded.warnings);
    let more = [
        ("RABBITMQ_DEFAULT_PASS_FILE", secret.as_str()),
        ("LEVERET_AMQP_HEARTBEAT", "8"),
        ("RABBITMQ_CONFIG_FILE", "/nowhere/rabbitmq.conf"),
    ];
    let loaded = folder.load("own.toml", &more).unwrap();
    assert_eq!(loaded.config.auth.default_pass.0, "hush");
    assert_eq!(loaded.config.amqp.heartbeat, 8);
    assert!(loaded.warnings[0].starts_with("skipping /nowhere/"), "{:?}", loaded.warnings);
}

#[test]
fn every_key_without_effect_is_listed_once_and_in_order() {
    let keys: Vec<String> = keys::known_keys_like(&[]);
    let listed: Vec<&String> = keys.iter().skip_while(|key| *key != "amqp10_client.*").collect();
    assert!(listed.len() > 250, "{}", listed.len());
    assert!(listed.is_sorted(), "without_effect.txt must be sorted");
    let mut unique = keys.clone();
    unique.sort();
    unique.dedup();
    assert_eq!(unique.len(), keys.len());
}

#[test]
fn overlong_key_gets_no_spelling_hint() {
    let has_hint = |n_bytes: usize| {
        let name = "a".repeat(n_bytes - "default_users..pasword".len());
        unknown(&["default_users", &name, "pasword"]).contains("did you mean")
    };
    assert!(has_hint(128) && !has_hint(129) && !has_hint(1_000_000));
}

#[test]
fn limits_of_retained_messages_and_ranges_of_log_levels_are_read() {
    let store = "mqtt.retained_message_store";
    let text = format!(
        "{store}.max_messages = 7\n{store}.max_size_bytes = infinity\nlog.file.level = <=notice\n"
    );
    let config = of("retained", &text);
    assert_eq!((config.mqtt.max_retained_messages, config.mqtt.max_retained_bytes.0), (7, 0));
    assert_eq!(config.log.level, "debug");
    assert!(loaded("none-retained", &format!("{store}.max_messages = 0\n")).is_err());
}

#[test]
fn mqtt_tls_port_without_a_certificate_is_named() {
    let error = loaded("mqtt-tls", "mqtt.listeners.ssl.1 = 8883\n").err().unwrap();
    assert!(error.contains("mqtt.tls_listen"), "{error}");
}
