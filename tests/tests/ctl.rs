//! Tests `leveret ctl` over the control socket and over HTTP, and online backups.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::path::Path;
use std::process::{Command, Output};

use leveret_tests::codec::{PropertiesWriter, TableWriter};
use leveret_tests::{
    Broker, Client, Folder, Management, Options, Outgoing, TIMEOUT, arguments, eventually,
    exchange, leveret, queue,
};
use serde_json::Value;

fn run(arguments: &[&str]) -> Output {
    // The Erlang cookie of an installed RabbitMQ would make ctl look for other nodes.
    let no_cookie = ["HOME", "LEVERET_CONTAINER_VOLUME"].map(|name| (name, "/nonexistent"));
    Command::new(leveret()).args(arguments).envs(no_cookie).output().unwrap()
}

#[track_caller]
fn succeeds(arguments: &[&str]) -> String {
    let output = run(arguments);
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{arguments:?} failed: {out}{err}");
    out
}

#[track_caller]
fn fails(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert!(!output.status.success(), "{arguments:?} succeeded: {}", text(&output.stdout));
    text(&output.stderr)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn ctl(data: &Path, arguments: &[&str]) -> String {
    let data = data.to_str().unwrap();
    succeeds(&[&["ctl", "--data-dir", data], arguments].concat())
}

fn durable(name: &str) -> queue::Declare {
    queue::Declare { queue: name.into(), durable: true, ..queue::Declare::default() }
}

fn publish(client: &mut Client, queue: &str, count: u64) {
    let properties = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
    for number in 0..count {
        let message = Outgoing::new("", queue, number.to_be_bytes().to_vec());
        client.publish_later(1, &message.with(&properties));
    }
    client.flush_publishes();
    client.all_confirmed(1, 1, count);
}

#[test]
fn ctl_supports_rabbitmqctl_change_and_list_commands() {
    let folder = Folder::new("verbs");
    let Some(broker) = folder.open() else { return };
    let data = folder.data();
    ctl(&data, &["await_startup"]);
    ctl(&data, &["enable_feature_flag", "all"]);
    ctl(&data, &["enable_feature_flag", "quorum_queue"]);
    assert!(ctl(&data, &["list_feature_flags"]).contains("quorum_queue\tenabled\n"));
    ctl(&data, &["add_user", "anna", "secret"]);
    ctl(&data, &["set_user_tags", "anna", "administrator", "ops"]);
    ctl(&data, &["add_vhost", "shop", "--description", "orders"]);
    ctl(&data, &["set_permissions", "-p", "shop", "anna", "^a", ".*", ""]);
    let policy = ["set_policy", "-p", "shop", "short", "^tmp\\.", "{\"max-length\":3}"];
    ctl(&data, &[&policy[..], &["--apply-to", "queues", "--priority", "7"]].concat());
    assert_eq!(
        ctl(&data, &["list_users", "--silent"]),
        "anna\t[administrator, ops]\nguest\t[administrator]\n"
    );
    assert_eq!(
        ctl(&data, &["list_permissions", "-p", "shop", "-q"]),
        "user\tconfigure\twrite\tread\nanna\t^a\t.*\t\n"
    );
    let policies = ctl(&data, &["list_policies", "-p", "shop", "--formatter", "json"]);
    let policies: Value = serde_json::from_str(&policies).unwrap();
    assert_eq!(policies[0]["definition"]["max-length"], 3);
    assert_eq!(policies[0]["priority"], 7);

    // HTTP access checks the password, and definitions exported over HTTP can be imported.
    let url = format!("http://anna:secret@{}", broker.management());
    succeeds(&["ctl", "--url", &url, "ping"]);
    ctl(&data, &["change_password", "anna", "changed"]);
    assert!(fails(&["ctl", "--url", &url, "ping"]).contains("user and password"));
    let url = format!("http://anna:changed@{}", broker.management());
    let file = folder.path().join("definitions.json");
    let file = file.to_str().unwrap();
    succeeds(&["ctl", "--url", &url, "export_definitions", file]);
    ctl(&data, &["delete_vhost", "shop"]);
    assert!(!ctl(&data, &["list_vhosts"]).contains("shop"));
    ctl(&data, &["import_definitions", file]);
    assert!(ctl(&data, &["list_vhosts", "name", "description"]).contains("shop\torders"));
}

#[test]
fn failures_use_rabbitmqctl_exit_codes() {
    let folder = Folder::new("codes");
    let Some(_broker) = folder.open() else { return };
    let data = folder.data();
    let exit_of = |arguments: &[&str]| {
        let output = run(&[&["ctl", "--data-dir", data.to_str().unwrap()], arguments].concat());
        (output.status.code().unwrap(), text(&output.stderr))
    };
    let users = ctl(&data, &["list_users"]);
    for (arguments, code, output_text) in [
        (&["add_user", "guest", "x"][..], 70, "User \"guest\" already exists"),
        (&["set_user_tags", "nobody", "x"], 67, "User \"nobody\" does not exist"),
        (&["set_user_limits", "nobody", "{\"max-channels\":1}"], 67, "does not exist"),
        (&["list_queues", "-p", "none"], 65, "Virtual host 'none' does not exist"),
        (&["list_vhosts", "name", "bogus"], 64, "Info key(s) bogus are not supported"),
        (&["list_queues", "bogus"], 64, "Info key(s) bogus are not supported"),
        (&["set_permissions", "guest", "*", "*", "*"], 70, "\"*\" is not a valid regular"),
        (&["set_policy", "p", "a", "{\"b\":1}"], 70, "Validation failed: \"b\": 1 are not"),
        (&["authenticate_user", "guest", "x"], 65, "failed to authenticate user \"guest\""),
        (&["no_such_verb"], 64, "no_such_verb"),
        (&["add_user"], 64, "Usage"),
        (&["-n", "rabbit@there", "set_cluster_name", "x"], 69, "neither this broker"),
        (&["reset"], 64, "stop it with `stop_app`"),
    ] {
        let (ended, error) = exit_of(arguments);
        assert!(ended == code && error.contains(output_text), "{arguments:?}: {ended} {error}");
    }
    assert_eq!(ctl(&data, &["list_users"]), users, "the password and tags of guest are as before");
    assert_ne!(exit_of(&["set_vhost_limits", r#"{"max-queues":1,"max-typos":1}"#]).0, 0);
    assert!(!ctl(&data, &["list_vhost_limits", "-s"]).contains("max-queues"), "none is set");
    ctl(&data, &["authenticate_user", "guest", "guest"]);
    ctl(&data, &["-n", "leveret@localhost", "delete_user", "nobody"]);
}

#[test]
fn vhost_metadata_update_keeps_other_fields() {
    let folder = Folder::new("metadata");
    let Some(_broker) = folder.open() else { return };
    let data = folder.data();
    ctl(&data, &["add_vhost", "shop", "--description", "orders", "--default-queue-type", "quorum"]);
    ctl(&data, &["set_vhost_tags", "shop", "a", "b"]);
    ctl(&data, &["enable_vhost_deletion_protection", "shop"]);
    ctl(&data, &["update_vhost_metadata", "shop", "--description", "all orders"]);
    let columns = ["description", "tags", "default_queue_type", "protected_from_deletion"];
    let shown = ctl(&data, &[&["list_vhosts", "-s", "name"], &columns[..]].concat());
    assert!(shown.contains("shop\tall orders\t[a, b]\tquorum\ttrue\n"), "{shown}");
}

#[test]
fn queues_are_listed_purged_and_deleted_and_connections_closed() {
    let folder = Folder::new("queues");
    let Some(broker) = folder.open() else { return };
    let data = folder.data();
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.call(1, durable("jobs"));
    publish(&mut client, "jobs", 5);
    assert_eq!(
        ctl(&data, &["list_queues", "-q"]),
        "name\tmessages\njobs\t5\n",
        "rabbitmqctl's columns"
    );
    assert_eq!(
        ctl(&data, &["list_queues", "-s", "name", "durable", "type"]),
        "jobs\ttrue\tclassic\n"
    );
    assert_eq!(ctl(&data, &["list_bindings", "-s"]), "\texchange\tjobs\tqueue\tjobs\t[]\n");
    assert!(ctl(&data, &["list_connections"]).contains("guest\t127.0.0.1\t"));
    assert_eq!(ctl(&data, &["purge_queue", "jobs"]), "Purging queue 'jobs' in vhost '/' ...\n");
    assert_eq!(ctl(&data, &["list_queues", "-s"]), "jobs\t0\n");
    let status = ctl(&data, &["status"]);
    for part in ["Queue count: 1", "Group commits: ", "protocol: amqp", "Alarms: (none)"] {
        assert!(status.contains(part), "{part} is not in\n{status}");
    }
    ctl(&data, &["close_all_connections", "enough"]);
    client.expect_close(0, 320, "CONNECTION_FORCED - enough");
    ctl(&data, &["delete_queue", "jobs"]);
    assert_eq!(
        ctl(&data, &["list_queues"]),
        "Timeout: 60.0 seconds ...\nListing queues for vhost / ...\n"
    );
    let data = data.to_str().unwrap();
    assert!(fails(&["ctl", "--data-dir", data, "delete_queue", "jobs"]).contains("no such"));
}

#[test]
fn status_counts_the_commit_log_as_disk_use() {
    let folder = Folder::new("ctl-disk");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.call(1, durable("jobs"));
    let properties = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
    client.publish_later(1, &Outgoing::new("", "jobs", vec![7; 2_000_000]).with(&properties));
    client.flush_publishes();
    client.all_confirmed(1, 1, 1);
    eventually("the message counts as disk use", TIMEOUT, || {
        let status = ctl(&folder.data(), &["status"]);
        let size = status.lines().find_map(|line| line.strip_prefix("On disk: "))?;
        (size.strip_suffix(" MB")?.parse::<f64>().unwrap() >= 2.0).then_some(())
    });
}

#[test]
fn delayed_messages_can_be_listed_and_cancelled() {
    let folder = Folder::new("ctl-delayed");
    let Some(broker) = folder.open() else { return };
    let data = folder.data();
    let mut client = Client::connect(&broker);
    client.confirms(1);
    let arguments = arguments([("x-delayed-type", leveret_tests::text("direct"))]);
    let declare = exchange::Declare {
        exchange: "later".into(),
        kind: "x-delayed-message".into(),
        durable: true,
        arguments,
        ..exchange::Declare::default()
    };
    client.call(1, declare);
    let mut headers = Vec::new();
    TableWriter::new(&mut headers).long("x-delay", 3_600_000);
    let properties = PropertiesWriter { headers: Some(&headers), ..PropertiesWriter::default() };
    client
        .publish_confirmed(1, &Outgoing::new("later", "mail", b"hello".to_vec()).with(&properties));
    let list = ctl(&data, &["list_delayed", "later", "-q"]);
    let (names, line) = list.trim_end().split_once('\n').unwrap();
    assert_eq!(names, "id\tdue\trouting_key\tpayload_bytes\tproperties");
    let cells: Vec<&str> = line.split('\t').collect();
    assert_eq!(cells[2..], ["mail", "5", "[{\"headers\",[{\"x-delay\",3600000}]}]"]);
    assert!(cells[1].starts_with("20") && cells[1].ends_with("+00:00"), "{line}");
    ctl(&data, &["cancel_delayed", "later", cells[0]]);
    let named = ["ctl", "--data-dir", data.to_str().unwrap()];
    let refused = |arguments: &[&str]| fails(&[&named[..], arguments].concat());
    assert!(refused(&["cancel_delayed", "later", cells[0]]).contains("already routed"));
    assert!(refused(&["list_delayed", "none"]).contains("'none' in vhost '/' does not exist"));
    assert!(refused(&["list_delayed", "amq.direct"]).contains("is not of type x-delayed"));
}

#[test]
fn queue_peek_shows_properties_as_json_and_ctl_peek_as_erlang_terms() {
    let folder = Folder::new("peek-notation");
    let Some(broker) = folder.open() else { return };
    let data = folder.data();
    Client::connect(&broker).call(1, durable("jobs"));
    let properties = r#"{"headers":{"path":[{"queue":"a\tb"}]}}"#;
    ctl(&data, &["publish", "amq.default", "jobs", "job", "--properties", properties]);
    let peek = |command, format| {
        let data = data.to_str().unwrap();
        succeeds(&[command, "--data-dir", data, "peek", "jobs", "--formatter", format])
    };
    for format in ["table", "pretty_table"] {
        let shown = peek("queue", format);
        assert!(shown.contains(properties), "{shown}");
        let shown = peek("ctl", format);
        assert!(shown.contains(r#"[{"headers",[{"path","#), "{shown}");
    }
    for format in ["json", "csv", "erlang"] {
        assert_eq!(peek("queue", format), peek("ctl", format));
    }
}

#[test]
fn peek_does_not_change_messages() {
    let folder = Folder::new("peek");
    let Some(broker) = folder.open() else { return };
    let data = folder.data();
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.call(1, durable("jobs"));
    publish(&mut client, "jobs", 3);
    let json = |arguments: &[&str]| -> Value {
        let shown = ctl(&data, &[arguments, &["--formatter", "json"]].concat());
        serde_json::from_str(&shown).unwrap()
    };
    for _ in 0..2 {
        let seen = json(&["peek", "jobs", "--count", "2"]);
        let seen = seen.as_array().unwrap();
        assert_eq!(seen.len(), 2);
        assert!(seen.iter().all(|message| message["redelivered"] == false), "{seen:?}");
    }
    assert_eq!(
        json(&["get", "jobs"])[0]["redelivered"],
        false,
        "peeking must not mark the message"
    );
    assert_eq!(json(&["peek", "jobs"])[0]["redelivered"], true, "RabbitMQ's get marks it");
    assert_eq!(ctl(&data, &["list_queues", "-s"]), "jobs\t3\n");
}

#[test]
fn runtime_settings_can_be_shown_and_changed() {
    let folder = Folder::new("machine");
    let Some(broker) = folder.open() else { return };
    let data = folder.data();
    let refuses = |arguments: &[&str]| {
        fails(&[&["ctl", "--data-dir", data.to_str().unwrap()], arguments].concat())
    };
    ctl(&data, &["authenticate_user", "guest", "guest"]);
    let wrong = refuses(&["authenticate_user", "guest", "wrong"]);
    assert!(wrong.contains("failed to authenticate user \"guest\""), "{wrong}");
    assert!(wrong.contains("user 'guest' - invalid credentials"), "{wrong}");
    ctl(&data, &["check_alarms"]);
    ctl(&data, &["set_vm_memory_high_watermark", "0"]);
    eventually("the memory alarm is on", TIMEOUT, || {
        ctl(&data, &["alarms"]).contains("Memory alarm on").then_some(())
    });
    ctl(&data, &["set_vm_memory_high_watermark", "absolute", "1TB"]);
    ctl(&data, &["set_disk_free_limit", "1MB"]);
    ctl(&data, &["set_log_level", "warning"]);
    assert!(refuses(&["set_log_level", "loud"]).contains("loud"));
    let shown = ctl(&data, &["environment"]);
    for line in
        ["vm_memory_high_watermark = 1000000000000", "level = \"warn\"", "default_pass = \"***\""]
    {
        assert!(shown.contains(line), "{line} is not in\n{shown}");
    }
    let report = ctl(&data, &["report"]);
    for part in ["Totals", "disk_free_limit = 1000000", "Listing exchanges for vhost / ..."] {
        assert!(report.contains(part), "{part} is not in\n{report}");
    }
    ctl(&data, &["stop"]);
    let (status, log) = broker.wait();
    assert!(status.success(), "{log}");
}

/// Waits until the only row of a status verb has `value` under `key`, and returns the row.
fn await_link(data: &Path, verb: &[&str], key: &str, value: impl Into<Value>) -> Value {
    let value = value.into();
    eventually(&format!("{verb:?} shows {key} {value}"), TIMEOUT, || {
        let rows = ctl(data, &[verb, &["--formatter", "json"]].concat());
        Some(serde_json::from_str::<Value>(&rows).unwrap()[0].clone()).filter(|it| it[key] == value)
    })
}

#[test]
fn shovel_is_watched_restarted_and_deleted() {
    let folder = Folder::new("shovel-verbs");
    let Some(broker) = folder.open() else { return };
    let data = folder.data();
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.call(1, durable("from"));
    publish(&mut client, "from", 3);
    let value = r#"{"src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://",
        "dest-queue": "to", "internal": true}"#;
    ctl(&data, &["set_parameter", "shovel", "move", value]);
    let row = await_link(&data, &["shovel_status"], "forwarded", 3);
    assert_eq!([&row["state"], &row["source_queue"]], ["running", "from"]);
    for verb in ["restart_shovel", "start_shovel"] {
        ctl(&data, &[verb, "move"]);
        await_link(&data, &["shovel_status"], "state", "running");
    }
    let with_data = |arguments: &[&str]| {
        run(&[&["ctl", "--data-dir", data.to_str().unwrap()], arguments].concat())
    };
    assert!(text(&with_data(&["delete_shovel", "move"]).stderr).contains("--force"));
    ctl(&data, &["delete_shovel", "move", "--force"]);
    await_link(&data, &["shovel_status"], "name", Value::Null);
    for verb in ["restart_shovel", "start_shovel", "delete_shovel", "restart_federation_link"] {
        assert_eq!(with_data(&[verb, "move"]).status.code(), Some(69), "{verb}");
    }
}

#[test]
fn failing_federation_link_is_reported_without_its_password() {
    let folder = Folder::new("federation-verbs");
    let Some(broker) = folder.open() else { return };
    let data = folder.data();
    Client::connect(&broker).call(1, durable("q"));
    let value = format!(r#"{{"uri": "amqp://nobody:s3cret@{}"}}"#, broker.amqp());
    ctl(&data, &["set_parameter", "federation-upstream", "old", &value]);
    ctl(&data, &["set_policy", "federate", "^q$", r#"{"federation-upstream": "old"}"#]);
    let down = ["federation_status", "--only-down"];
    let row = await_link(&data, &down, "queue", "q");
    let maps = ctl(&data, &down);
    assert!(maps.contains("status => error,type => queue") && !maps.contains("s3cret"), "{maps}");

    let doctor = run(&["doctor", &format!("http://guest:guest@{}", broker.management())]);
    let report = text(&doctor.stdout);
    assert_eq!(doctor.status.code(), Some(1), "{report}{}", text(&doctor.stderr));
    assert!(report.contains("[federation] failing: ") && !report.contains("s3cret"), "{report}");

    ctl(&data, &["restart_federation_link", row["id"].as_str().unwrap()]);
    assert!(!ctl(&data, &["start_federation_upstream", "old"]).contains("s3cret"));
    let report = ctl(&data, &["report"]);
    assert!(report.contains(&format!("amqp://{}", broker.amqp())), "{report}");
    assert!(!report.contains("s3cret"), "{report}");
}

#[test]
fn link_that_cannot_run_is_stored_with_a_warning() {
    let folder = Folder::new("link-warning");
    let Some(_broker) = folder.open() else { return };
    let data = folder.data();
    let shovel = |more: &str| {
        format!(r#"{{"src-uri": "amqp:///%2F?heartbeat=x", "src-queue": "q", {more}}}"#)
    };
    for (component, value, reason) in [
        ("shovel", shovel(r#""dest-uri": "amqp://", "dest-queue": "to""#), None),
        (
            "shovel",
            shovel(r#""dest-uri": "amqp:///me:s3cret@host""#),
            Some("dest-uri: invalid URI"),
        ),
        ("federation-upstream", r#"{"uri": "amqp://a amqp://b"}"#.into(), Some("several URIs")),
    ] {
        let set = ["set_parameter", component, "n", &value];
        let output = run(&[&["ctl", "--data-dir", data.to_str().unwrap()], &set[..]].concat());
        let warning = text(&output.stderr);
        assert!(output.status.success() && !warning.contains("s3cret"), "{warning}");
        assert_eq!(warning.contains("is stored, but cannot run"), reason.is_some(), "{warning}");
        assert!(warning.contains(reason.unwrap_or_default()), "{warning}");
    }
    assert!(ctl(&data, &["list_parameters"]).contains("amqp://a amqp://b"));
}

#[test]
fn hash_password_uses_the_algorithm_of_the_broker_or_else_of_the_configuration() {
    let folder = Folder::new("hash");
    let (data, config) = (folder.data(), folder.path().join("leveret.toml"));
    std::fs::write(&config, "[auth]\npassword_hashing = 'sha512'").unwrap();
    let mut offline = Command::new(leveret());
    offline.args(["ctl", "hash_password", "secret", "--data-dir"]).arg(&data);
    let hash = text(&offline.env("LEVERET_CONFIG", &config).output().unwrap().stdout);
    assert!(ctl(&data, &["hash_password", "secret"]).len() < hash.len(), "sha256 is the default");

    let Some(broker) = folder.broker(Options::default().set("LEVERET_CONFIG", &config)) else {
        return;
    };
    let url = format!("http://guest:guest@{}", broker.management());
    let remote = succeeds(&["ctl", "--url", &url, "hash_password", "secret"]);
    let local = ctl(&data, &["hash_password", "secret"]);
    for (user, hash) in [("offline", hash), ("local", local), ("remote", remote)] {
        ctl(&data, &["add_user", user, hash.trim(), "--pre-hashed-password"]);
        ctl(&data, &["authenticate_user", user, "secret"]);
    }
}

#[test]
fn password_checks_never_show_the_password() {
    let folder = Folder::new("eval");
    let Some(broker) = folder.broker(Options::default().set("LEVERET_LOG_LEVEL", "debug")) else {
        return;
    };
    let data = folder.data();
    ctl(&data, &["add_user", "anna", "s3cret"]);
    let check = |user: &str| {
        format!("rabbit_access_control:check_user_pass_login(<<\"{user}\">>, <<\"s3cret\">>).")
    };
    let mut shown = [check("anna"), check("guest")].map(|it| ctl(&data, &["eval", &it])).concat();
    assert!(shown.starts_with("{ok,") && shown.contains("\n{refused,"), "{shown}");
    let data = data.to_str().unwrap();
    shown += &fails(&["ctl", "--data-dir", data, "eval", &format!("{} halt().", check("anna"))]);
    let url = format!("http://guest:wrong@{}", broker.management());
    shown += &fails(&["ctl", "--url", &url, "eval", &check("anna")]);
    shown += &fails(&["ctl", "--url", &url, "hash_password", "s3cret"]);
    shown += &broker.log();
    assert!(!shown.contains("s3cret"), "{shown}");
}

#[test]
fn debug_level_logs_each_http_request_without_its_secrets() {
    let Some(broker) = Broker::own(&Options::default().set("LEVERET_LOG_LEVEL", "debug")) else {
        return;
    };
    let http = Management(broker.management());
    let hash = "/api/auth/hash_password/s3cret";
    assert_eq!(http.request("GET", "/api/vhosts/none?token=s3cret", "").0, 404);
    assert_eq!(http.request("GET", hash, "").0, 200);
    // The audit log has this request too.
    assert_eq!(http.request_as("guest:s3cret", "GET", hash).0, 401);
    let log = broker.log();
    for (path, status) in [("/api/vhosts/none", 404), ("/api/auth/hash_password/***", 200)] {
        let fields = format!("method=GET path=\"{path}\" status={status}");
        assert!(log.lines().any(|it| it.contains("HTTP request") && it.contains(&fields)), "{log}");
    }
    assert!(log.contains("refused by HTTP") && !log.contains("s3cret"), "{log}");
}

#[test]
fn queue_command_has_the_output_and_exit_codes_of_ctl() {
    let folder = Folder::new("queue-command");
    let Some(_broker) = folder.open() else { return };
    let (data, file) = (folder.data(), folder.path().join("queues.json"));
    let queues = r#"{"queues": [{"name": "orders", "vhost": "/", "durable": true}]}"#;
    std::fs::write(&file, queues).unwrap();
    ctl(&data, &["import_definitions", file.to_str().unwrap()]);
    ctl(&data, &["publish", "amq.default", "orders", "hello"]);
    let data = data.to_str().unwrap();
    for (verb, in_ctl, argument, succeeds) in [
        ("browse", "browse", "orders", true),
        ("export", "export_messages", "orders", true),
        ("explain", "explain_queue", "missing", false),
        ("explain", "explain_queue", "--no-such-flag", false),
    ] {
        let new = run(&["queue", verb, argument, "--data-dir", data]);
        let old = run(&["ctl", in_ctl, argument, "--data-dir", data]);
        assert_eq!((new.status, text(&new.stdout)), (old.status, text(&old.stdout)));
        assert_eq!(new.status.success(), succeeds, "{verb}: {}", text(&new.stderr));
    }
}

#[test]
fn mistyped_verb_is_a_usage_error_that_suggests_the_nearest_first() {
    let output = run(&["ctl", "list_queus"]);
    assert_eq!(output.status.code(), Some(64));
    assert!(text(&output.stderr).contains("exist: 'list_queues', "), "{output:?}");
}

#[test]
fn missing_broker_error_names_the_socket_path() {
    let error = fails(&["ctl", "--data-dir", "/nonexistent", "status"]);
    assert!(error.contains("/nonexistent/leveret.sock"), "{error}");
    assert!(error.contains("--data-dir") && error.contains("--url"), "{error}");
}

#[test]
fn online_backup_restores_all_confirmed_messages() {
    let folder = Folder::new("backup");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.call(1, durable("kept"));
    publish(&mut client, "kept", 1000);
    ctl(&folder.data(), &["add_user", "anna", "secret"]);
    let (data, copy) = (folder.data(), folder.path().join("copy"));
    let (data, copy) = (data.to_str().unwrap(), copy.to_str().unwrap());
    let output_text = succeeds(&["backup", "--data-dir", data, "--to", copy]);
    assert!(output_text.contains("leveret restore --from"), "{output_text}");
    assert!(fails(&["backup", "--data-dir", data, "--to", copy]).contains("exists"));
    // The backup does not contain later changes.
    client.call(1, durable("later"));
    broker.kill();

    assert!(fails(&["restore", "--from", copy, "--data-dir", data]).contains("new directory"));
    let restored = folder.path().join("restored");
    let path = restored.to_str().unwrap();
    succeeds(&["restore", "--from", copy, "--data-dir", path]);
    let broker =
        Broker::own(&Options { data_dir: Some(restored.clone()), ..Options::default() }).unwrap();
    ctl(&restored, &["await_startup"]);
    assert_eq!(ctl(&restored, &["list_queues", "-s"]), "kept\t1000\n");
    assert!(ctl(&restored, &["list_users"]).contains("anna"));
    let mut client = Client::connect(&broker);
    for number in 0..1000_u64 {
        let got = client.get(1, "kept", true).expect("the backup has every confirmed message");
        assert_eq!(got.body, number.to_be_bytes());
    }
    // The backup can be checked in place and is still intact.
    assert!(succeeds(&["check", "--data-dir", copy]).contains("as it was written"));
}

#[test]
fn missing_metadata_fails_startup_and_keeps_messages() {
    let folder = Folder::new("orphans");
    let Some(broker) = folder.open() else { return };
    let mut client = Client::connect(&broker);
    client.confirms(1);
    client.call(1, durable("kept"));
    publish(&mut client, "kept", 10);
    broker.kill();

    let (meta, aside) = (folder.data().join("meta"), folder.path().join("aside"));
    std::fs::rename(&meta, &aside).unwrap();
    let data = folder.data();
    let data = data.to_str().unwrap();
    let error = Broker::refusal(&Options { data_dir: Some(folder.data()), ..Options::default() });
    assert!(error.contains("`meta` is missing"), "{error}");
    fails(&["check", "--data-dir", data]);
    std::fs::rename(&aside, &meta).unwrap();
    let _broker = folder.open().unwrap();
    ctl(&folder.data(), &["await_startup"]);
    assert_eq!(ctl(&folder.data(), &["list_queues", "-s"]), "kept\t10\n");
}
