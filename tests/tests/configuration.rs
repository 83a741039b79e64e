//! Tests RabbitMQ-style configuration: `rabbitmq.conf`, the Docker image's variables, and
//! definitions loaded at startup.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::{Command, Output};

use leveret_tests::codec::ValueView;
use leveret_tests::{
    Broker, Client, Folder, Management, Options, Outgoing, TIMEOUT, eventually, free_address,
    leveret, tool_ok,
};

/// Returns the path of a RabbitMQ definitions export. Its users, one per hash algorithm, have the
/// password `secret`.
fn exported(version: &str) -> String {
    format!("{}/definitions/rabbitmq-{version}.json", env!("CARGO_MANIFEST_DIR"))
}

fn ctl_as(login: &str, broker: &Broker, arguments: &[&str]) -> Output {
    let url = format!("http://{login}@{}", broker.management());
    Command::new(leveret()).args(["ctl", "--url", &url]).args(arguments).output().unwrap()
}

fn ctl(folder: &Folder, arguments: &[&str]) -> String {
    tool_ok("ctl", &folder.data(), arguments)
}

/// Writes a `rabbitmq.conf` and returns options that use it.
fn configured(folder: &Folder, text: &str) -> Options {
    let file = folder.path().join("rabbitmq.conf");
    fs::write(&file, text).unwrap();
    // The file extension is optional.
    Options::default().set("RABBITMQ_CONFIG_FILE", file.with_extension(""))
}

#[test]
fn rabbitmq_conf_and_image_variables_configure_the_broker() {
    let folder = Folder::new("conf");
    let text = "default_user = file\ndefault_vhost = jobs\ndefault_user_tags.administrator = true\n\
                default_permissions.read = ^only\ncluster_name = hares\nstream.read_ahead = true\n";
    let options = configured(&folder, text)
        .set("RABBITMQ_DEFAULT_USER", "anna")
        .set("RABBITMQ_DEFAULT_PASS", "hush");
    let Some(broker) = folder.broker(options) else { return };
    let output = ctl_as("anna:hush", &broker, &["list_permissions", "-p", "jobs", "--silent"]);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "anna\t.*\t.*\t^only\n");
    assert!(!ctl_as("file:guest", &broker, &["list_vhosts"]).status.success());
    assert!(ctl(&folder, &["status"]).contains("Cluster name: hares"));
    assert!(
        broker.log().contains("have no effect in leveret: stream.read_ahead"),
        "{}",
        broker.log()
    );
}

#[test]
fn erlang_terms_and_bitnami_variables_configure_the_broker() {
    let folder = Folder::new("terms");
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
    write("advanced.config", "[{rabbitmq_prometheus, [{return_per_object_metrics, true}]}].");
    write("rabbitmq-env.conf", "SERVER_START_ARGS='-rabbit cluster_name <<\"hares\">>'\r\n");
    write("enabled_plugins", "[rabbitmq_management,rabbitmq_sharding].");
    write("queues.json", r#"{"queues": [{"name": "orders", "vhost": "b", "durable": true}]}"#);
    let options = configured(&folder, "")
        .set("RABBITMQ_USERNAME", "anna")
        .set("RABBITMQ_PASSWORD", "hush")
        .set("RABBITMQ_VHOSTS", "a b")
        .set("RABBITMQ_LOAD_DEFINITIONS", "yes")
        .set("RABBITMQ_DEFINITIONS_FILE", folder.path().join("queues.json"));
    let Some(broker) = folder.broker(options) else { return };
    let output = ctl_as("anna:hush", &broker, &["list_permissions", "-p", "b", "--silent"]);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "anna\t.*\t.*\t.*\n");
    assert!(!ctl_as("guest:guest", &broker, &["list_vhosts"]).status.success());
    assert!(ctl(&folder, &["status"]).contains("Cluster name: hares"));
    // The helper finds the metrics port as guest.
    ctl(&folder, &["add_user", "guest", "guest"]);
    ctl(&folder, &["set_user_tags", "guest", "administrator"]);
    assert!(leveret_tests::series::metrics(&broker, "/metrics").contains("queue=\"orders\""));
    assert!(
        broker.log().contains("not available in leveret: rabbitmq_sharding"),
        "{}",
        broker.log()
    );
}

#[test]
fn default_queue_type_applies_to_the_default_vhost_and_new_vhosts() {
    let folder = Folder::new("conf-type");
    let Some(broker) = folder.broker(configured(&folder, "default_queue_type = quorum\n")) else {
        return;
    };
    ctl(&folder, &["add_vhost", "new"]);
    ctl(&folder, &["add_vhost", "old", "--default-queue-type", "classic"]);
    ctl(&folder, &["set_permissions_globally", "guest", ".*", ".*", ".*"]);
    for (vhost, kind) in [("%2F", "quorum"), ("new", "quorum"), ("old", "classic")] {
        let path = format!("/api/queues/{vhost}/jobs");
        assert_eq!(
            Management(broker.management()).request("PUT", &path, r#"{"durable":true}"#).0,
            201
        );
        let vhost = vhost.replace("%2F", "/");
        assert_eq!(ctl(&folder, &["list_queues", "-p", &vhost, "-s", "type"]), format!("{kind}\n"));
    }
}

#[test]
fn new_vhosts_get_the_default_users_policies_and_limits() {
    let folder = Folder::new("conf-new");
    let text = "default_users.anna.password = hush\ndefault_users.anna.tags = management\n\
                default_users.anna.read = ^only\ndefault_users.bert.vhost_pattern = ^new$\n\
                default_policies.operator.short.max_length = 10\n\
                default_limits.vhosts.1.pattern = ^new$\ndefault_limits.vhosts.1.max_queues = 3\n";
    let Some(broker) = folder.broker(configured(&folder, text)) else { return };
    assert!(ctl_as("anna:hush", &broker, &["list_queues"]).status.success());
    let permissions = |vhost: &str| ctl(&folder, &["list_permissions", "-p", vhost, "-s"]);
    assert!(permissions("/").contains("anna\t.*\t.*\t^only\n"), "{}", permissions("/"));
    assert!(!permissions("/").contains("bert"));
    ctl(&folder, &["change_password", "anna", "other"]);
    ctl(&folder, &["add_vhost", "new"]);
    assert!(permissions("new").contains("anna\t") && permissions("new").contains("bert\t"));
    assert!(ctl_as("anna:other", &broker, &["list_queues", "-p", "new"]).status.success());
    for vhost in ["/", "new"] {
        let policies = ctl(&folder, &["list_operator_policies", "-p", vhost, "-s"]);
        assert!(policies.contains("short") && policies.contains("max-length"), "{policies}");
    }
    assert!(ctl(&folder, &["list_vhost_limits", "-p", "new", "-s"]).contains("\"max-queues\":3"));
}

#[test]
fn unknown_rabbitmq_conf_key_fails_startup_with_its_line_number() {
    let folder = Folder::new("conf-typo");
    if !Broker::may_start() {
        return;
    }
    let options = configured(&folder, "# mine\nheartbaet = 30\n");
    let (status, log) = Broker::try_launch(&options).unwrap_err();
    assert!(!status.success());
    let output_text = "rabbitmq.conf:2: Conf file attempted to set unknown variable: heartbaet; did you mean `heartbeat`?";
    assert!(log.contains(output_text), "{log}");
}

#[test]
fn unsupported_restriction_stops_a_reload_the_check_and_the_start() {
    let folder = Folder::new("conf-unsupported");
    let Some(broker) = folder.broker(configured(&folder, "")) else { return };
    let options = configured(&folder, "credential_validator.min_length = 12\n");
    let refusal = "LEVERET_IGNORE_UNSUPPORTED=credential_validator.min_length";
    broker.signal(rustix::process::Signal::HUP);
    let expected = format!("{refusal}; nothing has been changed");
    eventually("the reload fails", TIMEOUT, || broker.log().contains(&expected).then_some(()));
    let mut check = Command::new(leveret());
    let output =
        check.args(["config", "check"]).envs(options.environment.clone()).output().unwrap();
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(refusal));
    assert!(Broker::try_launch(&options).unwrap_err().1.contains(refusal));
    let options = options.set("LEVERET_IGNORE_UNSUPPORTED", "credential_validator.min_length");
    assert!(Broker::try_launch(&options).unwrap().log().contains("are not enforced"));
}

/// Checks that a definitions export is fully imported, and that a restart changes nothing.
fn assert_imports(version: &str) {
    let folder = Folder::new("definitions");
    let text = format!("load_definitions = {}\nloopback_users = none\n", exported(version));
    let Some(broker) = folder.broker(configured(&folder, &text)) else { return };
    for user in ["md5", "sha256", "sha512"] {
        let output = ctl_as(&format!("{user}:secret"), &broker, &["list_queues", "-p", "shop"]);
        assert!(output.status.success(), "{user}: {}", String::from_utf8_lossy(&output.stderr));
        let wrong = ctl_as(&format!("{user}:guess"), &broker, &["list_queues", "-p", "shop"]);
        assert!(!wrong.status.success(), "{user}");
    }
    let before = everything(&folder);
    let queues = ctl(&folder, &["list_queues", "-p", "shop", "-s", "name", "durable", "policy"]);
    let mut queues: Vec<&str> = queues.lines().collect();
    queues.sort_unstable();
    assert_eq!(
        queues.join("\n"),
        "orders\ttrue\tshort\norders-dead\ttrue\tshort\npassing\tfalse\t\nreplicated\ttrue\t"
    );
    assert_eq!(
        ctl(&folder, &["list_user_limits", "--user", "sha256", "-s"]),
        "{\"max-channels\":20}\n"
    );
    assert_eq!(
        ctl(&folder, &["list_vhost_limits", "-p", "shop", "-s"]),
        "{\"max-connections\":-1,\"max-queues\":50}\n"
    );
    let bindings =
        ctl(&folder, &["list_bindings", "-p", "shop", "-s", "source_name", "destination_name"]);
    assert!(bindings.contains("events\torders\n"), "{bindings}");
    assert!(bindings.contains("events\tunrouted\n"), "{bindings}");
    // A second import succeeds and creates no duplicates.
    broker.signal(rustix::process::Signal::TERM);
    let (status, log) = broker.wait();
    assert!(status.success(), "{log}");
    let again = folder.broker(configured(&folder, &text)).unwrap();
    let without_passing = |text: &str| {
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.retain(|line| !line.contains("passing"));
        lines.sort_unstable();
        lines
    };
    assert_eq!(without_passing(&everything(&folder)), without_passing(&before));
    drop(again);
}

fn everything(folder: &Folder) -> String {
    [
        "list_queues",
        "list_exchanges",
        "list_bindings",
        "list_policies",
        "list_permissions",
        "list_topic_permissions",
        "list_operator_policies",
    ]
    .iter()
    .map(|verb| ctl(folder, &[verb, "-p", "shop", "-s"]))
    .chain([ctl(folder, &["list_users", "-s"]), ctl(folder, &["list_vhosts", "-s"])])
    .collect()
}

#[test]
fn rabbitmq_3_10_definitions_are_imported_at_startup() {
    assert_imports("3.10");
}

#[test]
fn rabbitmq_4_3_definitions_are_imported_at_startup() {
    assert_imports("4.3");
}

#[test]
fn a_new_broker_with_definitions_has_no_default_user() {
    let folder = Folder::new("no-guest");
    let file = folder.path().join("definitions.json");
    let text = "{\"vhosts\":[{\"name\":\"/\"}],\"users\":[{\"name\":\"anna\",\"password\":\"pw\",\"tags\":\"\"}]}";
    fs::write(&file, text).unwrap();
    let options = Options::default().set("LEVERET_DEFINITIONS_LOAD", file);
    let Some(_broker) = folder.broker(options) else { return };
    assert_eq!(ctl(&folder, &["list_users", "-s"]), "anna\t[]\n");
}

#[test]
fn unchanged_definitions_can_be_skipped_and_invalid_ones_fail_startup() {
    let folder = Folder::new("skip");
    let file = folder.path().join("definitions.json");
    let user = |name: &str| {
        format!(
            "{{\"vhosts\":[{{\"name\":\"/\"}}],\"users\":[{{\"name\":\"{name}\",\"password\":\"pw\",\"tags\":\"\"}}]}}"
        )
    };
    fs::write(&file, user("anna")).unwrap();
    let options = || {
        Options::default()
            .set("LEVERET_DEFINITIONS_LOAD", file.clone())
            .set("LEVERET_DEFINITIONS_SKIP_IF_UNCHANGED", "true")
    };
    let Some(broker) = folder.broker(options()) else { return };
    ctl(&folder, &["delete_user", "anna"]);
    broker.kill();
    let broker = folder.broker(options()).unwrap();
    assert_eq!(ctl(&folder, &["list_users", "-s"]), "");
    broker.kill();
    fs::write(&file, user("bert")).unwrap();
    let broker = folder.broker(options()).unwrap();
    assert_eq!(ctl(&folder, &["list_users", "-s"]), "bert\t[]\n");
    broker.kill();
    fs::write(&file, "{\"users\":[{\"name\":\"carl\"}]}").unwrap();
    let options = Options { data_dir: Some(folder.data()), ..options() };
    let (status, log) = Broker::try_launch(&options).unwrap_err();
    assert!(!status.success());
    assert!(log.contains("tags_not_present"), "{log}");
}

#[test]
fn config_check_validates_without_starting_a_broker() {
    let folder = Folder::new("conf-check");
    if !Broker::may_start() {
        return;
    }
    let run = |text: &str, verb: &str| {
        let file = folder.path().join("leveret.toml");
        fs::write(&file, text).unwrap();
        let mut command = Command::new(leveret());
        let output = command.args(["config", verb, "--config"]).arg(&file).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.success(), text(&output.stdout) + &text(&output.stderr))
    };
    let (good, output_text) = run("[amqp]\nlisten = '127.0.0.1:5'\n", "check");
    assert!(
        good && output_text.contains("can start") && output_text.contains("127.0.0.1:5"),
        "{output_text}"
    );
    for (wrong, wanted) in [
        ("[amqp]\nlisen = '127.0.0.1:5'\n", "did you mean `amqp.listen`"),
        ("[amqp]\nheartbeat = 'often'\n", "heartbeat"),
        ("[amqp]\ntls_listen = '127.0.0.1:5'\n", "needs tls.certfile"),
        ("[definitions]\nload = '/nowhere.json'\n", "/nowhere.json"),
    ] {
        let (good, output_text) = run(wrong, "check");
        assert!(!good && output_text.contains(wanted), "{wrong}: {output_text}");
    }
    let definitions = folder.path().join("definitions.json");
    let load = format!("[definitions]\nload = '{}'\n", definitions.display());
    for (ttl, fits) in [("5", true), ("\"abc\"", false)] {
        let queue =
            format!("{{\"name\":\"q\",\"arguments\":{{\"x-message-ttl\":{ttl}}},\"vhost\":\"/\"}}");
        fs::write(
            &definitions,
            format!("{{\"vhosts\":[{{\"name\":\"/\"}}],\"queues\":[{queue}]}}"),
        )
        .unwrap();
        let (good, output_text) = run(&load, "check");
        assert!(good == fits && output_text.contains("definitions.json"), "{output_text}");
    }
    let elsewhere = "{\"queues\":[{\"name\":\"q\",\"vhost\":\"elsewhere\"}]}";
    fs::write(&definitions, elsewhere).unwrap();
    let data = folder.path().join("old");
    let load = format!("data_dir = '{}'\n{load}", data.display());
    assert!(!run(&load, "check").0, "a new broker has no such vhost");
    fs::create_dir_all(data.join("meta")).unwrap();
    let (good, output_text) = run(&load, "check");
    assert!(good, "existing data may contain the vhost: {output_text}");
    let (good, output_text) = run("[auth]\ndefault_pass = 'hush'\n", "show");
    assert!(
        good && output_text.contains("heartbeat = 60") && !output_text.contains("hush"),
        "{output_text}"
    );
}

#[test]
fn audit_log_names_user_and_change_but_no_password() {
    let folder = Folder::new("audit");
    let Some(broker) = folder.broker(Options::default()) else { return };
    let output = ctl_as("guest:guest", &broker, &["add_user", "anna", "hush"]);
    assert!(output.status.success(), "{output:?}");
    assert!(!ctl_as("anna:hush", &broker, &["delete_user", "guest"]).status.success());
    assert!(!ctl_as("anna:guessed", &broker, &["list_users"]).status.success());
    ctl(&folder, &["set_user_tags", "anna", "monitoring"]);
    let log = broker.log();
    let line =
        |words: &[&str]| log.lines().any(|line| words.iter().all(|word| line.contains(word)));
    assert!(line(&["INFO", "user=\"guest\"", "PUT", "/api/users/anna", "status=201"]), "{log}");
    assert!(line(&["WARN", "user=\"anna\"", "DELETE", "/api/users/guest", "status=401"]), "{log}");
    assert!(line(&["WARN", "claimed=\"anna\"", "GET", "status=401"]), "{log}");
    assert!(line(&["INFO", "the broker's own account", "/api/users/anna", "204"]), "{log}");
    assert!(!log.contains("hush"), "{log}");
}

#[test]
fn request_is_applied_and_audited_after_the_client_disconnects() {
    let Some(broker) = Broker::own(&Options::default()) else { return };
    let body = r#"{"password":"hush","tags":""}"#;
    let mut socket = TcpStream::connect(broker.management()).unwrap();
    write!(
        socket,
        "PUT /api/users/anna HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
    .unwrap();
    drop(socket);
    eventually("the change is in the log", TIMEOUT, || {
        let log = broker.log();
        let mut lines = log.lines().filter(|line| line.contains("/api/users/anna"));
        lines.any(|line| line.contains("user=\"guest\"") && line.contains("201")).then_some(())
    });
    assert_eq!(Management(broker.management()).get("/api/users/anna")["name"], "anna");
}

#[test]
fn reference_lists_no_working_policy_key_as_without_effect() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/generated/arguments.md");
    let page = fs::read_to_string(page).unwrap();
    let between = |start, end| page.split_once(start).unwrap().1.split_once(end).unwrap().0;
    let without_effect = between("## Accepted without effect", "\n## ");
    let generated = between("<!-- generated: policy-only keys -->", "<!-- end generated -->");
    for row in generated.lines() {
        let Some(key) = row.split('`').nth(1) else { continue };
        assert_eq!(
            without_effect.contains(&format!("`{key}`")),
            row.contains("No effect"),
            "{key}"
        );
    }
}

#[test]
fn interceptors_stamp_every_message_of_a_batch_before_it_is_routed() {
    let folder = Folder::new("conf-stamps");
    let text = "message_interceptors.incoming.set_header_timestamp.overwrite = false\n\
                message_interceptors.incoming.set_header_routing_node.overwrite = true\n";
    let Some(broker) = folder.broker(configured(&folder, text)) else { return };
    let mut client = Client::connect(&broker);
    client.declare(1, "q");
    let binding = r#"{"arguments": {"x-match": "all-with-x", "x-routed-by": "leveret@localhost"}}"#;
    let path = "/api/bindings/%2F/e/amq.headers/q/q";
    assert_eq!(Management(broker.management()).request("POST", path, binding).0, 201);
    // Messages without properties to one queue would otherwise be published as a run.
    for exchange in ["", "", "", "amq.headers"] {
        client.publish_later(1, &Outgoing::new(exchange, "q", "body"));
    }
    client.flush_publishes();
    for _ in 0..4 {
        let message = client.get(1, "q", true).unwrap();
        assert_eq!(message.header_text("x-routed-by").as_deref(), Some("leveret@localhost"));
        let Some(ValueView::Long(ms)) = message.headers().get("timestamp_in_ms") else {
            panic!("no timestamp_in_ms");
        };
        assert_eq!(message.properties().timestamp(), Some(ms as u64 / 1000));
    }
}

#[test]
fn interceptors_replace_the_claims_of_stomp_and_mqtt_publishers() {
    let folder = Folder::new("conf-claims");
    let (stomp, mqtt) = (free_address(), free_address());
    let text = format!(
        "message_interceptors.incoming.set_header_routing_node.overwrite = true\n\
         stomp.listeners.tcp.1 = {stomp}\nmqtt.listeners.tcp.1 = {mqtt}\n"
    );
    let Some(broker) = folder.broker(configured(&folder, &text)) else { return };
    let mut client = Client::connect(&broker);
    client.declare(1, "q");
    let (path, binding) = ("/api/bindings/%2F/e/amq.topic/q/q", r#"{"routing_key": "t"}"#);
    assert_eq!(Management(broker.management()).request("POST", path, binding).0, 201);
    client.consume(1, "q", "tag", true);
    let stomp_frames = b"CONNECT\nlogin:guest\npasscode:guest\n\n\0\
                         SEND\ndestination:/topic/t\nx-routed-by:me\n\n\0";
    // CONNECT of MQTT 5, and a PUBLISH with a user property.
    let mqtt_packets = b"\x10\x1c\0\x04MQTT\x05\xc2\0\0\0\0\x01c\0\x05guest\0\x05guest\
                         \x30\x16\0\x01t\x12\x26\0\x0bx-routed-by\0\x02me";
    for (address, bytes) in [(stomp, &stomp_frames[..]), (mqtt, mqtt_packets)] {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(bytes).unwrap();
        let node = client.next_message(1).header_text("x-routed-by");
        assert_eq!(node.as_deref(), Some("leveret@localhost"), "{address}");
    }
}

#[test]
fn hsts_policy_is_sent_by_the_api_and_by_a_websocket_listener() {
    let folder = Folder::new("conf-hsts");
    let websocket = free_address();
    let text = format!(
        "management.hsts.policy = max-age=1\nweb_stomp.hsts.policy = max-age=2\n\
         web_stomp.tcp.listener = {websocket}\n"
    );
    let Some(broker) = folder.broker(configured(&folder, &text)) else { return };
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";
    for (address, path, headers, age) in [
        (broker.management().to_string(), "/api/overview", "", 1),
        (websocket.to_string(), "/ws", upgrade, 2),
    ] {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        let lines = BufReader::new(stream).lines().map(|line| line.unwrap().to_ascii_lowercase());
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert!(head.contains(&format!("strict-transport-security: max-age={age}")), "{head:?}");
    }
}
