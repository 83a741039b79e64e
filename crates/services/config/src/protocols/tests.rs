//! Tests of the sources that open a protocol's listeners, and of its keys in RabbitMQ's files.

use crate::Config;
use crate::files::Files;
use crate::load::{Flags, merge_layers};
use crate::testing::{NO_PARTS, Tree};

/// Loads one file of RabbitMQ, with `plugins` enabled.
fn load(name: &str, text: &str, plugins: &str) -> Result<Config, String> {
    let directory = std::env::temp_dir().join(format!("leveret-{}-{name}", std::process::id()));
    std::fs::create_dir_all(&directory).unwrap();
    let path = directory.join(name);
    std::fs::write(&path, text).unwrap();
    let variables = vec![("RABBITMQ_ENABLED_PLUGINS".to_owned(), plugins.to_owned())];
    let merged = merge_layers(Some(&path), variables, &Flags::default(), None, &Files::default());
    std::fs::remove_dir_all(directory).unwrap();
    let validated = merged.and_then(|merged| merged.validate(NO_PARTS));
    validated.map(|validated| validated.config).map_err(|error| error.to_string())
}

#[test]
fn only_a_plugin_or_an_address_opens_a_listener() {
    for (text, plugins, expected) in [
        ("stomp.default_user = a\nweb_stomp.ws_path = /x", "rabbitmq_management", ["", ""]),
        ("", "rabbitmq_stomp", ["*:61613", ""]),
        ("", "rabbitmq_web_stomp", ["*:61613", "*:15674"]),
        (
            "stomp.listeners.tcp = none\nweb_stomp.tcp.listener = none",
            "rabbitmq_web_stomp",
            ["", ""],
        ),
        (
            "stomp.listeners.tcp.1 = ::1:7\nweb_stomp.tcp.ip = 10.0.0.1",
            "none",
            ["[::1]:7", "10.0.0.1:15674"],
        ),
    ] {
        let loaded = load("opens.conf", text, plugins).unwrap();
        assert_eq!(
            [loaded.stomp.listen.concat(), loaded.web_stomp.listener.listen.concat()],
            expected
        );
    }
}

#[test]
fn erlang_terms_set_the_same_keys() {
    let terms = r#"[{rabbitmq_stomp, [{tcp_listeners, [{"127.0.0.1", 7}]}, {max_frame_size, 5000},
          {default_user, [{login, "a"}, {passcode, "b"}]}]},
        {rabbitmq_web_stomp, [{allow_origins, ["https://a"]}, {ws_frame, binary}, {tcp_config, []},
          {ssl_config, [{port, 8}, {certfile, "/c"}]}]}]."#;
    let lines = "stomp.listeners.tcp.1 = 127.0.0.1:7\nstomp.max_frame_size = 5000
        stomp.default_user = a\nstomp.default_pass = b\nweb_stomp.allow_origins.1 = https://a
        web_stomp.ws_frame = binary\nweb_stomp.tcp.listener = none\nweb_stomp.ssl.port = 8
        web_stomp.ssl.certfile = /c";
    let loaded = load("same.config", terms, "rabbitmq_web_stomp").unwrap();
    assert_eq!(loaded, load("same.conf", lines, "rabbitmq_web_stomp").unwrap());
    let web = &loaded.web_stomp.listener;
    assert_eq!(
        (web.tls_listen.concat(), web.allow_origins.concat()),
        ("*:8".into(), "https://a".into())
    );
    let closed = load("same.config", "[{rabbitmq_stomp, [{default_user, []}]}].", "none").unwrap();
    assert_eq!(closed.stomp.default_user, "");
}

#[test]
fn restriction_without_effect_stops_only_a_broker_that_listens() {
    for line in ["stomp.tcp_listen_options.ip = 10.0.0.1", "web_stomp.ssl.eccs.1 = secp521r1"] {
        assert!(load("restricts.conf", line, "none").is_ok(), "{line}");
        let error = load("restricts.conf", line, "rabbitmq_web_stomp").unwrap_err();
        assert!(error.contains("restrict access"), "{error}");
    }
    let harmless = "stomp.tcp_listen_options.nodelay = true\nweb_stomp.ws_opts.compress = true";
    assert!(load("restricts.conf", harmless, "rabbitmq_web_stomp").is_ok());
}

#[test]
fn unusable_value_stops_only_a_broker_that_listens() {
    for (key, value) in [
        ("stomp.max_frame_size", "1073741824"),
        ("stomp.login_timeout", "0"),
        ("web_stomp.ws_path", "ws"),
    ] {
        let line = format!("{key} = {value}");
        assert!(load("unusable.conf", &line, "none").is_ok(), "{line}");
        let error = load("unusable.conf", &line, "rabbitmq_web_stomp").unwrap_err();
        assert!(error.contains(key), "{error}");
    }
}

#[test]
fn mqtt_listens_only_when_asked_and_enforces_its_restrictions() {
    let mqtt = |text: &str| load("mqtt.conf", text, "rabbitmq_management").map(|it| it.mqtt);
    assert!(mqtt("mqtt.ssl_cert_client_id_from = distinguished_name").unwrap().listen.is_empty());
    let listener = "mqtt.listeners.tcp.default = 1884\n";
    let text = "mqtt.allow_anonymous = false\nanonymous_login_user = none
        mqtt.default_user = old\nmqtt.subscription_ttl = 1500\nmqtt.max_connections = infinity";
    let read = mqtt(&format!("{listener}{text}")).unwrap();
    assert_eq!((&*read.listen[0], read.allow_anonymous), ("*:1884", false));
    assert_eq!((&*read.anonymous_user, read.max_session_expiry_interval_seconds), ("", 2));
    let text =
        "mqtt.ssl_cert_client_id_from = subject_alt_name\nmqtt.ssl_cert_login_san_type = uri";
    let read = mqtt(&format!("{listener}{text}")).unwrap();
    assert_eq!(
        read.ssl_cert_client_id_from,
        leveret_settings::mqtt::ClientIdFrom::SubjectAlternativeName
    );
    assert_eq!(read.ssl_cert_login_san_type, crate::SanType::Uri);
    for (key, expected) in [
        ("mqtt.ssl_cert_client_id_from", "mqtt.conf:2: unknown variant `false`"),
        ("mqtt.allow_anonymus", "mqtt.allow_anonymus"),
    ] {
        assert!(mqtt(&format!("{listener}{key} = false")).unwrap_err().contains(expected));
    }
    let terms = "[{rabbitmq_mqtt, [{tcp_listeners, [1885]}, {vhost, <<\"v\">>}]}].";
    let read = load("mqtt.config", terms, "rabbitmq_management").unwrap().mqtt;
    assert_eq!((&*read.listen[0], &*read.vhost), ("*:1885", "v"));
}

#[test]
fn undefined_term_turns_off_the_session_expiry_and_the_anonymous_user() {
    let terms = "[{rabbitmq_mqtt, [{subscription_ttl, undefined}, {default_user, undefined}]}].";
    let read = load("undefined.config", terms, "rabbitmq_mqtt").unwrap().mqtt;
    assert_eq!(read.max_session_expiry_interval_seconds, u32::MAX);
    assert_eq!(read.anonymous_user, "");
}

#[test]
fn keys_of_amqp_1_0_are_read() {
    let text =
        "session_max_per_connection = 9\nlink_max_per_session = 8\nanonymous_login_user = none
        deprecated_features.permit.amqp_address_v1 = true\nmqtt.default_pass = other";
    let Config { amqp10, web_amqp, .. } = load("amqp10.conf", text, "rabbitmq_amqp1_0").unwrap();
    assert_eq!((amqp10.session_max_per_connection, amqp10.link_max_per_session), (9, 8));
    assert_eq!((&*amqp10.anonymous_user, &*amqp10.anonymous_pass.0), ("", "guest"));
    assert!(amqp10.permit_address_v1 && web_amqp.listen.is_empty());
    assert_eq!(load("amqp10.conf", "", "rabbitmq_web_amqp").unwrap().web_amqp.listen, ["*:15678"]);
    for (line, named) in [
        ("link_max_per_session = 0", "link_max_per_session"),
        ("auth_mechanisms.1 = ANONYMOUS", "besides ANONYMOUS"),
    ] {
        assert!(load("amqp10.conf", line, "none").unwrap_err().contains(named), "{line}");
    }
}

#[test]
fn client_id_annotation_takes_effect_in_both_formats() {
    let key = "mqtt.message_interceptors.incoming.set_client_id_annotation.enabled";
    let terms = "[{rabbitmq_mqtt, [{message_interceptors, [{rabbit_mqtt_msg_interceptor_client_id, #{}}]}]}].";
    for (file, text, is_set) in [
        ("id.conf", format!("{key} = true"), true),
        ("id.conf", format!("{key} = false"), false),
        ("id.config", terms.to_owned(), true),
    ] {
        let loaded = load(file, &text, "rabbitmq_mqtt").unwrap();
        assert_eq!(loaded.mqtt.set_client_id_annotation, is_set, "{text}");
    }
}

#[test]
fn default_user_of_the_old_amqp_1_0_plugin_takes_effect() {
    for (file, text, user) in [
        ("old.conf", "amqp1_0.default_user = none", ""),
        ("old.conf", "amqp1_0.default_user = a\nanonymous_login_user = b", "b"),
        ("old.config", "[{rabbitmq_amqp1_0, [{default_user, none}]}].", ""),
    ] {
        assert_eq!(load(file, text, "none").unwrap().amqp10.anonymous_user, user, "{text}");
    }
}

#[test]
fn protections_that_leveret_lacks_stop_the_start() {
    let load = |file, text: &str| load(file, text, "rabbitmq_web_mqtt");
    for (key, harmless, restricting) in [
        ("mqtt.tcp_listen_options.ip", "0.0.0.0", "10.0.0.1"),
        ("mqtt.message_interceptors.incoming.other.enabled", "false", "true"),
        ("message_interceptors.incoming.other.overwrite", "false", "true"),
    ] {
        assert!(load("lacks.conf", &format!("{key} = {harmless}")).is_ok(), "{key}");
        let error = load("lacks.conf", &format!("{key} = {restricting}")).unwrap_err();
        assert!(error.contains("restrict access") && error.contains(key), "{error}");
    }
    for terms in [
        r#"[{rabbitmq_mqtt, [{tcp_listen_options, [{bind_to_device, <<"eth1">>}]}]}]."#,
        "[{rabbitmq_web_mqtt, [{tcp_config, [{ifaddr, {10,0,0,1}}]}]}].",
        "[{rabbitmq_mqtt, [{message_interceptors, [{own_module, #{}}]}]}].",
    ] {
        assert!(load("lacks.config", terms).unwrap_err().contains("restrict access"), "{terms}");
    }
}

#[test]
fn prometheus_listener_takes_an_address() {
    let loaded = load("metrics.conf", "prometheus.tcp.listener = 127.0.0.1:7", "none").unwrap();
    assert_eq!(loaded.prometheus.listen, ["127.0.0.1:7"]);
}

#[test]
fn hsts_policies_take_effect_and_are_one_line() {
    let text = "management.hsts.policy = max-age=1; includeSubDomains
        web_mqtt.hsts.policy = max-age=2\nweb_amqp.hsts.policy = max-age=3";
    let loaded = load("hsts.conf", text, "rabbitmq_web_mqtt").unwrap();
    assert_eq!(loaded.management.hsts_policy, "max-age=1; includeSubDomains");
    assert_eq!(
        [loaded.web_mqtt.hsts_policy, loaded.web_amqp.hsts_policy],
        ["max-age=2", "max-age=3"]
    );
    let terms = r#"[{rabbitmq_web_stomp, [{strict_transport_security, "a\nb: c"}]}]."#;
    assert!(load("hsts.config", terms, "none").unwrap_err().contains("web_stomp.hsts_policy"));
}

#[test]
fn tls_keys_of_web_amqp_open_its_listener() {
    let text = "web_amqp.tls.port = 7\nweb_amqp.tls.certfile = /c\nweb_amqp.tls.keyfile = /k
        web_amqp.tcp.listener = none";
    let section = load("web-tls.conf", text, "rabbitmq_web_amqp").unwrap().web_amqp;
    assert_eq!([section.listen.concat(), section.tls_listen.concat()], ["", "*:7"]);
    assert_eq!(section.tls.keyfile, Some("/k".into()));
}

#[test]
fn stream_protocol_is_off_until_a_plugin_or_an_address_opens_it() {
    for (text, plugins, expected) in [
        ("stream.advertised_host = a", "rabbitmq_management", ""),
        ("", "rabbitmq_stream", "*:5552"),
        ("", "rabbitmq_stream_management", "*:5552"),
        ("stream.listeners.tcp = none", "rabbitmq_stream", ""),
        ("stream.listeners.tcp.1 = 127.0.0.1:7", "none", "127.0.0.1:7"),
    ] {
        assert_eq!(load("stream.conf", text, plugins).unwrap().stream.listen.concat(), expected);
    }
}

#[test]
fn stream_keys_come_from_lines_terms_and_erlang_arguments() {
    let lines = "stream.listeners.tcp.1 = 7\nstream.advertised_host = a\nstream.frame_max = 5000
        stream.initial_credits = 1\nstream.max_connections = infinity";
    let terms = r#"[{rabbitmq_stream,
        [{tcp_listeners, [7]}, {advertised_host, <<"a">>}, {frame_max, 5000}]}]."#;
    let loaded = load("keys.conf", lines, "none").unwrap().stream;
    assert_eq!((loaded.advertised_host.as_str(), loaded.frame_max.0), ("a", 5000));
    assert_eq!(loaded, load("keys.config", terms, "none").unwrap().stream);

    let arguments = "-rabbitmq_stream advertised_host localhost advertised_port 8".to_owned();
    let variables = vec![("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS".to_owned(), arguments)];
    let merged = merge_layers(None, variables, &Flags::default(), None, &Files::default());
    let loaded = merged.unwrap().validate(NO_PARTS).unwrap().config.stream;
    assert_eq!((loaded.advertised_host.as_str(), loaded.advertised_port), ("localhost", 8));
}

#[test]
fn stream_listener_refuses_settings_that_it_cannot_apply() {
    for line in ["stream.tcp_listen_options.ip = 10.0.0.1", "stream.frame_max = wide"] {
        assert!(load("unusable-stream.conf", line, "rabbitmq_stream").is_err(), "{line}");
    }
}

#[test]
fn stream_keys_take_the_extreme_values_of_rabbitmqs_schema() {
    for (name, value, expected) in [
        ("max_super_stream_partitions", "infinity", 65_535),
        ("max_super_stream_partitions", "0", 0),
        ("max_uncompressed_sub_entry_batch_size", "infinity", 513 << 20),
        ("max_connections", "9999999999", i64::from(u32::MAX)),
        ("frame_max", "2147483647", 513 << 20),
        ("frame_max", "-1", 1 << 20),
        ("frame_max", "63", 1 << 20),
        ("heartbeat", "86400", 60),
        ("advertised_port", "-1", 0),
    ] {
        let line = format!("stream.{name} = {value}");
        let section = load("extreme.conf", &line, "rabbitmq_stream").unwrap().stream;
        let section = toml::Table::try_from(section).unwrap();
        assert_eq!(section[name].as_integer(), Some(expected), "{line}");
    }
}

#[test]
fn tls_port_of_streams_or_web_amqp_opens_only_with_a_certificate() {
    for (certificate, open, n_warnings) in [("", "", 2), ("ssl_options.certfile = /c", "*:7*:8", 0)]
    {
        let text = format!("stream.listeners.ssl.1 = 7\nweb_amqp.tls.port = 8\n{certificate}");
        let loaded = Tree::with(&[("etc/rabbitmq/rabbitmq.conf", &text)]).load(&[]).unwrap();
        let Config { stream, web_amqp, .. } = loaded.config;
        assert_eq!(stream.tls_listen.concat() + &web_amqp.tls_listen.concat(), open);
        assert!(stream.listen.is_empty() && web_amqp.listen.is_empty());
        assert_eq!(loaded.warnings.concat().matches("not listening on").count(), n_warnings);
    }
}
