//! Tests the findings for directories, and for a mock of RabbitMQ's management API.

use super::*;
use axum::extract::{Query, Request};
use axum::http::StatusCode;
use clap::Parser as _;
use leveret_config::testing::{Pairs, Tree};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The server tests the checks that only it has.
pub(super) const HOST: Host = Host {
    check_parts: leveret_auth::check_settings,
    check_files: |_| Ok(()),
    examine_definitions: leveret_management::examine_definitions,
    memory_total: Some(8_000_000_000),
};

/// Returns the findings as lines of status, topic, summary and objects.
pub(super) fn lines(report: &Report) -> String {
    let report = report.json();
    let line = |it: &Value| {
        let [status, topic, summary] =
            ["status", "topic", "summary"].map(|key| features::text(it, key));
        assert_eq!(it["next_step"].is_null(), status == "works", "{it}");
        let objects: Vec<&str> =
            it["objects"].as_array().unwrap().iter().flat_map(Value::as_str).collect();
        format!("{status} {topic}: {summary}: {}\n", objects.join(", "))
    };
    report["findings"].as_array().unwrap().iter().map(line).collect()
}

pub(super) fn of_files(files: Pairs<'_>) -> (String, Report) {
    let (tree, mut report) = (Tree::with(files), Report::new(""));
    directory::examine(&tree.0, HOST, &mut report).unwrap();
    (lines(&report).replace(&format!("{}/", tree.0.display()), ""), report)
}

#[track_caller]
pub(super) fn assert_has(lines: &str, expected: &[(&str, &str)]) {
    for (start, part) in expected {
        let is_it = |line: &str| line.starts_with(start) && line.contains(part);
        assert!(lines.lines().any(is_it), "{start} ... {part}\n{lines}");
    }
}

fn parse(arguments: &[&str]) -> DoctorArgs {
    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        args: DoctorArgs,
    }
    Command::parse_from([&["doctor"], arguments].concat()).args
}

fn definitions() -> Value {
    let uri = "amqp://u:s3cret@old";
    json!({
        "users": [{"name": "u", "password_hash": "s3cret!", "tags": ""}],
        "vhosts": [{"name": "/"}],
        "exchanges": [{"name": "jms", "vhost": "/", "type": "x-jms-topic"},
                      {"name": "hash", "vhost": "/", "type": "x-consistent-hash"}],
        "queues": [{"name": "lazy", "vhost": "/", "arguments": {"x-queue-mode": "lazy"}}],
        "bindings": [{"source": "hash", "vhost": "/", "destination": "typo",
                      "destination_type": "queue", "routing_key": "1"}],
        "policies": [{"name": "ha", "vhost": "/", "pattern": "",
                      "definition": {"ha-mode": "all", "federation-upstream-set": "all"}}],
        "parameters": [{"name": "out", "vhost": "/", "component": "shovel", "value": {"src-uri": uri}}],
    })
}

const DEFINITIONS_FINDINGS: [(&str, &str); 8] = [
    ("unsupported definitions: refused", "jms in exchanges"),
    ("unsupported definitions: refused", "u in users"),
    ("works federation", "ha"),
    ("unsupported shovels: skipped", "out"),
    ("differs definitions: skipped", "typo"),
    ("differs policies", "not promoted"),
    ("differs queues: x-queue-mode", "lazy"),
    ("works exchanges", "x-consistent-hash"),
];

#[test]
fn source_of_the_3_series_gets_the_advice_to_keep_its_delivery_limit_rules() {
    for (version, is_advised) in [("3", true), ("3.13.7", true), ("4.3.6", false)] {
        let compose = format!("services:\n  mq:\n    image: rabbitmq:{version}-management\n");
        let dockerfile = format!("FROM rabbitmq:{version}\n");
        let export = json!({"rabbit_version": version, "vhosts": [{"name": "/"}], "queues": []});
        let export = export.to_string();
        let files = [
            ("compose.yaml", &*compose),
            ("Dockerfile", &dockerfile),
            ("definitions.json", &export),
        ];
        for file in files {
            let (_, report) = of_files(&[file]);
            assert_eq!(report.text().contains("amqp.product_version"), is_advised, "{file:?}");
        }
    }
}

#[test]
fn files_of_a_directory_are_judged_together() {
    let conf = "load_definitions = /opt/defs.json\nchannel_max_per_node = 9\nhipe_compile = true
        auth_backends.1 = http\nauth_http.user_path = http://u:s3cret@auth/user
        cluster_formation.classic_config.nodes.1 = rabbit@a
        cluster_formation.classic_config.nodes.2 = rabbit@b";
    let (lines, report) = of_files(&[
        ("mq/rabbitmq.conf", conf),
        ("mq/defs.json", &format!("{:#}", definitions())),
        ("mq/enabled_plugins", "[rabbitmq_management,rabbitmq_trust_store,rabbitmq_shovel]."),
        ("web/conf.d/site.conf", "server { listen 80; }"),
    ]);
    assert_has(&lines, &DEFINITIONS_FINDINGS);
    assert_has(
        &lines,
        &[
            ("unsupported configuration", "channel_max_per_node (mq/rabbitmq.conf:2)"),
            ("unsupported definitions", "(mq/defs.json:"),
            ("unsupported plugins", "rabbitmq_trust_store"),
            ("works plugins", "rabbitmq_shovel"),
            ("differs cluster", "two nodes"),
            ("differs configuration", "no effect: hipe_compile"),
            ("works authentication", "http"),
        ],
    );
    assert_eq!(lines.matches("unsupported configuration").count(), 1, "{lines}");
    assert!(!format!("{}{}", report.text(), report.json()).contains("s3cret"));
}

#[test]
fn compose_services_get_their_variables_mounts_and_builds() {
    let compose = "x-base: &base\n  build: ./mq\n  env_file: [mq.env]\nservices:
  a:\n    <<: *base\n    environment:\n      RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS: -rabbit ${KEY} 9
    volumes: ['./my.conf:/etc/rabbitmq/conf.d/20.conf:ro', 'data:/var/lib/rabbitmq']
  b:\n    image: docker.io/bitnami/rabbitmq:4\n    environment: [RABBITMQ_NODE_PORT_NUMBER=1]
    configs: [{source: more, target: /bitnami/rabbitmq/conf/custom.conf}]
  metrics:\n    image: kbudde/rabbitmq-exporter\n    environment: [RABBITMQ_PLUGINS=other]
configs:\n  more: {file: ./custom.txt}";
    let dockerfile =
        "FROM rabbitmq:3 AS mq\nCOPY --chown=a old.config /etc/rabbitmq/advanced.config
        RUN apt-get update && \\\n rabbitmq-plugins enable --offline rabbitmq_trust_store && true";
    let (lines, _) = of_files(&[
        ("compose.yaml", compose),
        (".env", "KEY=ranch_connection_max # why\nRABBITMQ_PLUGINS=unused"),
        ("mq.env", "RABBITMQ_ERLANG_COOKIE=${COOKIE}"),
        ("my.conf", "hipe_compile = true"),
        ("custom.txt", "\nheartbeat = often"),
        ("mq/Dockerfile", dockerfile),
        ("mq/old.config", "[{rabbit, [{fhc_read_buffering, true}]}]."),
    ]);
    assert_has(
        &lines,
        &[
            ("unsupported configuration", "ranch_connection_max (RABBITMQ_SERVER_ADDITIONAL"),
            ("unsupported configuration: custom.txt:2", "b in compose.yaml"),
            ("unsupported plugins", ": rabbitmq_trust_store"),
            ("differs cluster", "two nodes"),
            ("differs configuration", "fhc_read_buffering, hipe_compile"),
        ],
    );
    assert!(!lines.contains("other") && !lines.contains("unused"), "{lines}");
}

#[test]
fn compose_service_may_have_several_merge_keys() {
    let compose = "x-a: &a\n  image: rabbitmq\n  environment: [RABBITMQ_PLUGINS=rabbitmq_mqtt]
x-b: &b\n  environment: [RABBITMQ_PLUGINS=rabbitmq_trust_store]
services:\n  mq:\n    <<: *a\n    <<: *b\n";
    let (lines, _) = of_files(&[("compose.yaml", compose)]);
    assert_has(&lines, &[("unsupported plugins", ": rabbitmq_trust_store")]);
    assert!(!lines.contains("rabbitmq_mqtt"), "{lines}");
}

#[test]
fn env_file_that_expands_without_bound_is_not_read() {
    let variables =
        format!("RABBITMQ_PLUGINS=rabbitmq_trust_store\nA=a\n{}", "A=$A$A\n".repeat(64));
    let compose = "services:\n  mq: {image: rabbitmq, env_file: mq.env}";
    let (lines, _) = of_files(&[("compose.yaml", compose), ("mq.env", &variables)]);
    assert!(!lines.contains("rabbitmq_trust_store"), "{lines}");
}

#[test]
fn brokers_cannot_share_a_data_mount() {
    let compose = "x: &mq {image: rabbitmq, volumes: ['./data:/var/lib/rabbitmq/mnesia/']}
services:\n  a: *mq\n  b: *mq\n  c: {<<: *mq, environment: [RABBITMQ_MNESIA_DIR=/var/lib/rabbitmq/mnesia/c]}";
    let (lines, _) = of_files(&[("compose.yaml", compose)]);
    assert_has(&lines, &[("unsupported data", ": a in compose.yaml, b in compose.yaml")]);
    let mut refusals = lines.lines().filter(|line| line.starts_with("unsupported"));
    assert!(!refusals.any(|line| line.contains("c in compose.yaml")), "{lines}");
}

#[test]
fn health_checks_that_need_erlang_are_unsupported() {
    let compose = "services:\n  mq:\n    image: rabbitmq
    healthcheck: {test: [CMD, rabbitmqctl, -q, eval, 'rabbit:other().']}";
    let dockerfile = "ARG BASE=rabbitmq:4\nFROM ${BASE}\nRUN perl -v\nHEALTHCHECK CMD epmd -names";
    let (lines, _) = of_files(&[("compose.yaml", compose), ("other/Dockerfile", dockerfile)]);
    assert_has(
        &lines,
        &[
            ("unsupported commands: `rabbitmqctl eval`", "mq in compose.yaml"),
            ("unsupported commands: `epmd -names`", "other/Dockerfile"),
        ],
    );
    assert!(!lines.contains("`erl`"), "{lines}");
}

#[test]
fn scripts_are_warned_only_of_calls_that_fail() {
    let script = r#"#!/bin/sh
echo "waiting for rabbitmqctl to start"
# rabbitmqctl force_gc
rabbitmqctl -n rabbit@a add_user anna s3_cret && rabbitmqctl eval 'ssl:clear_pem_cache().'
/usr/sbin/rabbitmq-streams -q \
  restart_stream orders"#;
    let (lines, report) = of_files(&[("setup.sh", script)]);
    assert_has(&lines, &[("works commands", ": add_user, eval")]);
    assert_has(&lines, &[("unsupported commands: `rabbitmq-streams restart_stream`", "setup.sh")]);
    assert_eq!(report.count(Status::Unsupported), 1, "{lines}");
}

#[test]
fn testcontainers_gets_the_line_that_selects_the_image() {
    let java = "import org.testcontainers.containers.RabbitMQContainer;";
    let substitute = "parse(\"leveret\").asCompatibleSubstituteFor(\"rabbitmq\")";
    let go = "import \"github.com/testcontainers/testcontainers-go/modules/rabbitmq\"";
    for (file, text, status, step) in [
        ("A.java", java.to_owned(), "differs", "asCompatibleSubstituteFor"),
        ("A.java", format!("{java} \"leveret\""), "unsupported", "asCompatibleSubstituteFor"),
        ("A.java", format!("{java} {substitute}"), "works", ""),
        ("a_test.go", go.to_owned(), "differs", "rabbitmq.Run"),
    ] {
        let (lines, report) = of_files(&[(file, &text)]);
        assert!(lines.starts_with(status) && report.text().contains(step), "{text}: {lines}");
    }
}

#[test]
fn configuration_management_is_warned_of_the_package_and_the_service() {
    let install = "- name: Install it\n  apt:\n    name:\n      - rabbitmq-server\n";
    let service = "- name: Start it\n  ansible.builtin.service:\n    name: rabbitmq-server\n";
    let users = "- name: Add to rabbitmq-server\n  community.rabbitmq.rabbitmq_user: {user: a}\n";
    let class = "class { 'rabbitmq':\n  service_name => 'leveret',\n}";
    for (file, text, expected) in [
        ("tasks.yml", install, [true, false]),
        ("tasks.yml", service, [false, true]),
        ("tasks.yml", users, [false, false]),
        ("init.sls", "rabbitmq-server:\n  pkg.installed: []\n  service.running: []", [true, true]),
        ("site.pp", "include ::rabbitmq", [true, true]),
        ("site.pp", class, [true, false]),
    ] {
        let (lines, _) = of_files(&[(file, text)]);
        assert_eq!(["the package", "the service"].map(|it| lines.contains(it)), expected, "{text}");
    }
    let (lines, _) =
        of_files(&[("a.pp", "rabbitmq_plugin { 'rabbitmq_trust_store': ensure => present }")]);
    assert_has(&lines, &[("unsupported plugins", ": rabbitmq_trust_store")]);
}

#[test]
fn volume_of_rabbitmq_gets_the_steps_at_any_level() {
    let tree = Tree::with(&[("data/mnesia/rabbit@mq/msg_stores/vhosts/a", ""), ("other/a", "")]);
    for path in ["data", "data/mnesia", "data/mnesia/rabbit@mq"] {
        let path = tree.0.join(path).display().to_string();
        let report = examine(&parse(&[&path]), HOST).unwrap();
        let refusal = refuse_as_source(&path).unwrap_err().to_string();
        assert_eq!(report.count(Status::Unsupported), 1, "{path}");
        for text in [report.text(), refusal] {
            assert!(text.contains("RABBITMQ_NODENAME=rabbit@mq") && text.contains("@mq:15672"));
        }
    }
    let other = refuse_as_source(tree.0.join("other").to_str().unwrap());
    assert!(other.unwrap_err().to_string().contains("is a path"));
    refuse_as_source("http://old:15672").unwrap();
}

#[test]
fn volume_that_does_not_hold_the_data_directory_is_reported() {
    for (rest, is_reported) in [
        ("volumes: ['mq:/data']", true),
        ("volumes: ['mq:/var/lib/rabbitmq/mnesia/rabbit@mq/msg_stores']", true),
        ("volumes: ['mq:/var/lib/rabbitmq'], environment: {RABBITMQ_MNESIA_BASE: /data}", true),
        ("volumes: ['mq:/data'], environment: {RABBITMQ_MNESIA_BASE: /data}", false),
        ("volumes: ['mq:/var/lib/rabbitmq/mnesia/rabbit@mq']", false),
        ("volumes: ['./definitions.json:/definitions.json']", false),
    ] {
        let compose = format!("services:\n  mq: {{image: rabbitmq, {rest}}}");
        let (lines, _) = of_files(&[("compose.yaml", &compose)]);
        assert_eq!(lines.contains("is on no volume"), is_reported, "{rest}\n{lines}");
    }
}

#[test]
fn persistent_volume_is_reported_unless_leveret_has_written_it() {
    for (image, volume, is_reported) in [
        ("rabbitmq", "data:/var/lib/rabbitmq", true),
        ("bitnami/rabbitmq", "data:/bitnami", true),
        ("rabbitmq", "data:/bitnami", false),
        ("rabbitmq", "logs:/var/log/rabbitmq", false),
        ("leveret", "data:/var/lib/rabbitmq", false),
    ] {
        let compose = format!("services:\n  mq: {{image: {image}, volumes: ['{volume}']}}");
        let (lines, _) = of_files(&[("compose.yaml", &compose)]);
        assert_eq!(lines.contains("differs data: a persistent"), is_reported, "{compose}");
    }
}

#[test]
fn single_sign_on_works_unless_it_is_incomplete() {
    let conf = "auth_oauth2.resource_server_id = mq
        auth_oauth2.issuer = https://id
        management.oauth_enabled = true
        management.oauth_response_type = token
        management.enable_uaa = true\n";
    let (lines, _) = of_files(&[("rabbitmq.conf", conf)]);
    for text in ["client_id is not set", "always uses the code flow", "older UAA keys"] {
        assert!(lines.contains(text), "{text}: {lines}");
    }
    let works = "single sign-on, if the broker can reach the provider";
    assert!(!lines.contains(works), "{lines}");
    let complete = format!("{conf}management.oauth_client_id = ui");
    let (lines, _) = of_files(&[("rabbitmq.conf", &complete)]);
    assert!(lines.contains(works) && !lines.contains("client_id is not set"), "{lines}");
}

#[test]
fn absent_certificates_are_named() {
    let conf = ("rabbitmq.conf", "listeners.ssl.1 = 5671\nssl_options.certfile = /tls/cert.pem");
    let (_, report) = of_files(&[conf]);
    assert_eq!(report.count(Status::Unsupported), 0);
    assert!(report.text().contains("not in this directory: /tls/cert.pem"));
}

#[test]
fn exit_code_tells_findings_from_failures() {
    let too_deep = "a/".repeat(directory::DEPTH_MAX + 1) + "rabbitmq.conf";
    for (path, text, flags, code) in [
        ("rabbitmq.conf", "hipe_compile = true", &[][..], 0),
        ("rabbitmq.conf", "hipe_compile = true", &["--strict"], 1),
        (".env", "RABBITMQ_PLUGINS=rabbitmq_trust_store", &["--format", "json"], 1),
        ("rabbitmq-test.config", "[{rabbit, [{channel_max_per_node, 1}]}].", &[], 1),
        ("rabbitmq.conf", "trust_store.a = b\nleveret.ignore_unsupported = trust_store.*", &[], 0),
        ("compose.yml", "rabbitmq: [", &[], NOT_EXAMINED),
        (&too_deep, "", &[], NOT_EXAMINED),
    ] {
        let tree = Tree::with(&[(path, text)]);
        let args = parse(&[flags, &[tree.0.to_str().unwrap()]].concat());
        assert_eq!(exit_code(&args, &examine(&args, HOST)), code, "{path} {flags:?}");
    }
}

#[test]
fn every_argument_without_effect_has_a_finding() {
    let page = include_str!("../../../../docs/generated/arguments.md");
    let rows = page.lines().filter(|line| line.contains("| No effect.") && !line.contains("disk"));
    let names: Vec<&str> = rows.filter_map(|row| row.split('`').nth(1)).collect();
    let is_known = |name: &&str| {
        features::TUNING.contains(&name.trim_start_matches("x-"))
            || matches!(*name, "routing-key" | "shards-per-node")
    };
    assert!(names.len() > 5 && names.iter().all(is_known), "{names:?}");
}

#[test]
fn mqtt_stomp_and_streams_do_not_block_a_switch() {
    let (lines, report) = of_files(&[
        (
            "mq/rabbitmq.conf",
            "stomp.default_user = web\nweb_stomp.ws_path = /stomp\nmqtt.vhost = v\n\
             stream.listeners.tcp.1 = 5552\nstream.advertised_host = mq",
        ),
        (
            "mq/enabled_plugins",
            "[rabbitmq_mqtt,rabbitmq_stomp,rabbitmq_web_mqtt,rabbitmq_web_stomp,\
             rabbitmq_stream,rabbitmq_stream_management].",
        ),
    ]);
    assert_has(&lines, &[("works plugins", "rabbitmq_mqtt")]);
    assert_eq!(report.count(Status::Unsupported), 0, "{lines}");
}

/// Answers as a RabbitMQ with two nodes, whose second page of connections has an AMQP 1.0 client.
async fn mock(
    Query(query): Query<BTreeMap<String, String>>,
    request: Request,
) -> (StatusCode, String) {
    assert_eq!(request.method(), "GET");
    let page = |n_pages, item| json!({"page_count": n_pages, "items": [item]});
    let node = json!({"enabled_plugins": ["rabbitmq_stream", "my_plugin"]});
    let body = match (request.uri().path(), query.get("page").map(String::as_str)) {
        ("/api/overview" | "/viewer/api/overview", _) => json!({"management_version": "4.2.5"}),
        ("/api/definitions", _) => definitions(),
        ("/api/nodes", _) => json!([node, node]),
        ("/api/connections", Some("1")) => {
            page(3, json!({"protocol": "AMQP 0-9-1", "user": "a", "ssl_protocol": "tlsv1.1"}))
        }
        ("/api/connections", Some("2")) => {
            page(3, json!({"protocol": "AMQP 1.0", "user": "b", "auth_mechanism": "ANONYMOUS"}))
        }
        ("/api/connections", Some("3")) => page(3, json!({"protocol": "stream", "user": "c"})),
        ("/api/queues", Some("1")) => {
            page(1, json!({"name": "s", "type": "stream", "messages": 1}))
        }
        _ => return (StatusCode::UNAUTHORIZED, json!({"reason": "Not administrator"}).to_string()),
    };
    (StatusCode::OK, body.to_string())
}

#[test]
fn running_broker_is_read_in_pages() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("http://admin:s3cret@{}", listener.local_addr().unwrap());
    runtime.spawn(async move {
        loop {
            let socket = hyper_util::rt::TokioIo::new(listener.accept().await.unwrap().0);
            let router = axum::Router::new().fallback(mock);
            let service = hyper_util::service::TowerToHyperService::new(router);
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(socket, service),
            );
        }
    });
    let report = examine(&parse(&[&url]), HOST).unwrap();
    let lines = lines(&report);
    assert_has(&lines, &DEFINITIONS_FINDINGS);
    assert_has(
        &lines,
        &[
            ("works protocols: clients use AMQP 1.0", "user b"),
            ("unsupported tls", "user a"),
            ("unsupported plugins", "my_plugin"),
            ("works plugins", "rabbitmq_stream"),
            ("works protocols: clients use stream", "user c"),
            ("differs messages: `leveret migrate` copies neither stored offsets", "user c"),
            ("differs messages: `leveret migrate` does not carry", "user b"),
            ("differs cluster", "two nodes"),
            ("differs messages", "streams"),
        ],
    );
    assert!(!format!("{}{}", report.text(), report.json()).contains("s3cret"));
    let error = format!("{:#}", examine(&parse(&[&format!("{url}/viewer")]), HOST).unwrap_err());
    assert!(error.contains("administrator tag") && !error.contains("s3cret"), "{error}");
}

#[test]
fn addresses_of_3_x_are_reported_unless_they_are_permitted() {
    let plugins = ("enabled_plugins", "[rabbitmq_amqp1_0].");
    let (lines, report) = of_files(&[plugins]);
    assert_has(&lines, &[("differs protocols", "addresses of 3.x")]);
    assert!(report.text().contains("amqp_address_v1") && !lines.contains("works plugins"));
    let permitted = ("rabbitmq.conf", "deprecated_features.permit.amqp_address_v1 = true");
    let (lines, report) = of_files(&[plugins, permitted]);
    assert_has(&lines, &[("works plugins", "rabbitmq_amqp1_0")]);
    assert!(!report.text().contains("addresses of 3.x"));
    for (tag, is_listed) in [("4.1-management", true), ("4.3", false)] {
        // The name of a Compose file does not matter.
        let compose = format!("services: {{mq: {{image: 'rabbitmq:{tag}'}}}}");
        let report = of_files(&[("mq.yml", &compose)]).1;
        assert_eq!(report.text().contains("amqp_address_v1"), is_listed, "{tag}");
    }
}

#[test]
fn ignored_settings_that_applications_notice_have_their_own_findings() {
    let text = "management.cors.allow_origins.1 = *\nlog.exchange = true
        message_interceptors.outgoing.timestamp.enabled = true";
    assert_has(
        &of_files(&[("rabbitmq.conf", text)]).0,
        &[
            ("differs configuration: web pages of other origins", "management.cors"),
            ("differs configuration: the log is not published", "log.exchange"),
            ("differs configuration: deliveries have no", "outgoing.timestamp"),
        ],
    );
}

#[test]
fn remote_definitions_and_an_absent_passphrase_are_not_examined() {
    let remote = "definitions.import_backend = https\ndefinitions.https.url = https://example.test";
    let encrypted = r#"[{rabbit, [{default_pass, {encrypted, <<"AAAA">>}},
        {config_entry_decoder, [{passphrase, {file, "/run/secrets/passphrase"}}]}]}]."#;
    for (file, gap) in [
        (("rabbitmq.conf", remote), "which is not fetched"),
        (("advanced.config", encrypted), "whose passphrase is not here"),
    ] {
        let (lines, report) = of_files(&[file]);
        assert!(report.text().contains(gap) && !lines.contains("unsupported"), "{}", report.text());
    }
}
