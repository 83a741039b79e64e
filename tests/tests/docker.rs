//! Checks that the files in `docker` parse and are consistent, and runs the image's scripts without
//! a container. `cargo xtask installed` builds and runs the image itself, which needs a Docker
//! daemon.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use leveret_tests::node::{Node, SECRET};
use leveret_tests::series::{exported, metrics, queried};
use leveret_tests::{Folder, Options, TIMEOUT, eventually, leveret};
use serde_json::Value;
use yaml_rust2::{Yaml, YamlLoader};

use crate::tls::Certificates;

fn docker() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("docker")
}

fn read(path: &str) -> String {
    let path = docker().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn yaml(path: &str) -> Yaml {
    YamlLoader::load_from_str(&read(path)).unwrap_or_else(|e| panic!("{path}: {e}")).remove(0)
}

/// Returns the arguments of all Dockerfile instructions called `name`.
fn instruction(name: &str) -> Vec<String> {
    let text = read("Dockerfile").replace("\\\n", " ");
    let lines = text.lines().filter_map(|line| line.strip_prefix(&format!("{name} ")));
    lines.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

fn dashboard() -> Value {
    serde_json::from_str(&read("grafana/dashboards/leveret.json")).unwrap()
}

/// Returns the rules of all alert groups.
fn alert_rules() -> Vec<Yaml> {
    let groups = yaml("prometheus-alerts.yaml")["groups"].clone();
    groups.into_iter().flat_map(|group| group["rules"].clone()).collect()
}

#[test]
fn dashboard_and_alerts_query_only_exported_series() {
    let dashboard = dashboard();
    let mut wanted = BTreeSet::new();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            wanted.extend(queried(target["expr"].as_str().unwrap()));
        }
    }
    wanted.extend(alert_rules().iter().flat_map(|rule| queried(rule["expr"].as_str().unwrap())));
    assert!(wanted.len() > 50, "{wanted:?}");
    let certificates = Certificates::for_nodes("dashboard");
    let node = |id| Node::with(id, SECRET, &certificates.node_settings());
    let Some((first, second)) = node(1).zip(node(2)) else { return };
    first.cluster_ok(&["init"]);
    second.cluster_ok(&["join", &first.address.to_string()]);
    let shown = eventually("the first round trip of the link", TIMEOUT, || {
        let shown = exported(&metrics(first.broker(), "/metrics"));
        shown.contains("leveret_cluster_link_round_trip_seconds").then_some(shown)
    });
    let missing: Vec<&String> = wanted.difference(&shown).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn every_stat_panel_has_thresholds() {
    // Without them, Grafana shows a value in green below 80 and in red from there on.
    let dashboard = dashboard();
    let panels = dashboard["panels"].as_array().unwrap();
    for panel in panels.iter().filter(|panel| panel["type"] == "stat") {
        let steps = &panel["fieldConfig"]["defaults"]["thresholds"]["steps"];
        assert!(steps[0]["color"].is_string(), "{}", panel["title"]);
    }
}

#[test]
fn every_dashboard_query_is_limited_to_the_nodes_of_the_selected_cluster() {
    let dashboard = dashboard();
    let variables = dashboard["templating"]["list"].as_array().unwrap();
    let node = variables.iter().find(|variable| variable["name"] == "node").unwrap();
    assert!(node["query"]["query"].as_str().unwrap().contains(r#"rabbitmq_cluster="$cluster""#));
    // With a wildcard for `All`, the nodes of other clusters would match.
    assert!(node["allValue"].is_null());
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let query = target["expr"].as_str().unwrap();
            for series in queried(query) {
                assert!(query.contains(&format!(r#"{series}{{instance=~"$node""#)), "{query}");
            }
        }
    }
}

#[test]
fn reference_lists_every_alert() {
    let page = read("../docs/reference/metrics.md");
    let (_, table) = page.split_once("\n## Alerts\n").unwrap();
    for rule in alert_rules() {
        let name = rule["alert"].as_str().unwrap().strip_prefix("Leveret").unwrap();
        assert!(table.contains(&format!("`{name}`")), "{name} is not listed");
    }
}

#[test]
fn every_alert_has_a_passing_promtool_test() {
    let tests = read("prometheus-alerts.test.yaml");
    for rule in alert_rules() {
        let name = rule["alert"].as_str().unwrap();
        assert!(tests.contains(&format!("- alertname: {name}\n")), "{name} has no test");
    }
    let mut promtool = Command::new("promtool");
    promtool.args(["test", "rules", "prometheus-alerts.test.yaml"]).current_dir(docker());
    let done = promtool.output().expect("`cargo xtask setup` installs promtool");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

#[test]
fn prometheus_scrapes_every_broker_and_loads_the_alerts() {
    for (compose, config) in
        [("compose.yaml", "prometheus.yaml"), ("compose.cluster.yaml", "prometheus.cluster.yaml")]
    {
        let (services, settings) = (yaml(compose)["services"].clone(), yaml(config));
        let rules = settings["rule_files"][0].as_str().unwrap();
        for mount in [
            format!("./{config}:/etc/prometheus/prometheus.yml:ro"),
            format!("./helm/leveret/files/prometheus-alerts.yaml:/etc/prometheus/{rules}:ro"),
        ] {
            let mounts = services["prometheus"]["volumes"].as_vec().unwrap();
            assert!(mounts.contains(&Yaml::String(mount)), "{compose}: {mounts:?}");
        }
        let hosts = services.as_hash().unwrap().values().filter_map(|it| it["hostname"].as_str());
        let targets = hosts.map(|host| Yaml::String(format!("{host}:15692"))).collect();
        assert_eq!(
            settings["scrape_configs"][0]["static_configs"][0]["targets"],
            Yaml::Array(targets)
        );
    }
}

#[test]
fn compose_prometheus_and_grafana_files_are_consistent() {
    let compose = yaml("compose.yaml");
    let service = |name: &str| compose["services"][name].clone();
    let exposed = instruction("EXPOSE");
    let ports = service("leveret")["ports"].clone();
    for port in ports.as_vec().unwrap() {
        let inside = port.as_str().unwrap().rsplit(':').next().unwrap();
        assert!(exposed.contains(&inside.to_owned()), "{inside}");
        assert!(
            port.as_str().unwrap().starts_with("127.0.0.1:"),
            "ports must be published on loopback only"
        );
    }
    let target =
        yaml("prometheus.yaml")["scrape_configs"][0]["static_configs"][0]["targets"][0].clone();
    assert_eq!(target.as_str(), Some("leveret:15692"));
    assert!(exposed.contains(&"15692".to_owned()));
    let volume = service("leveret")["volumes"][0].clone();
    assert_eq!(volume.as_str(), Some("messages:/var/lib/rabbitmq"));
    assert_eq!(instruction("VOLUME"), ["/var/lib/rabbitmq"]);
    // Grafana has the dashboard's datasource, and the dashboard is mounted where its provider
    // looks.
    let source = yaml("grafana/provisioning/datasources/prometheus.yaml")["datasources"][0].clone();
    assert_eq!(source["type"].as_str(), Some("prometheus"));
    assert_eq!(source["url"].as_str(), Some("http://prometheus:9090"));
    let provider = yaml("grafana/provisioning/dashboards/leveret.yaml")["providers"][0].clone();
    let folder = provider["options"]["path"].as_str().unwrap();
    let mounts = service("grafana")["volumes"].clone();
    let mounted =
        |mount: &Yaml| mount.as_str().unwrap() == format!("./grafana/dashboards:{folder}:ro");
    assert!(mounts.as_vec().unwrap().iter().any(mounted), "{mounts:?}");
    for mount in mounts.as_vec().unwrap() {
        let here = mount.as_str().unwrap().split(':').next().unwrap();
        assert!(docker().join(here).exists(), "{here}");
    }
}

#[test]
fn cluster_compose_file_gives_each_node_seeds_and_a_volume() {
    let compose = yaml("compose.cluster.yaml");
    let services = compose["services"].as_hash().unwrap().iter();
    let services: Vec<_> = services.filter(|(_, it)| it["profiles"].is_badvalue()).collect();
    assert_eq!(services.len(), 3);
    let exposed = instruction("EXPOSE");
    let mut outside = BTreeSet::new();
    for (name, service) in services {
        let name = name.as_str().unwrap();
        assert_eq!(service["hostname"].as_str(), Some(name));
        // The YAML parser does not resolve merge keys.
        let environment = &service["<<"]["environment"];
        let seeds = environment["LEVERET_CLUSTER_SEEDS"].as_str().unwrap();
        assert!(seeds.split(',').any(|seed| seed == format!("{name}:25672")), "{seeds}");
        assert_eq!(seeds.split(',').count(), 3);
        assert_eq!(environment["LEVERET_CLUSTER_LISTEN"].as_str(), Some("0.0.0.0:25672"));
        assert!(environment["LEVERET_CLUSTER_SECRET"].as_str().is_some());
        for port in service["ports"].as_vec().unwrap() {
            let (here, inside) = port.as_str().unwrap().rsplit_once(':').unwrap();
            assert!(here.starts_with("127.0.0.1:"), "ports must be published on loopback only");
            assert!(exposed.contains(&inside.to_owned()), "{inside}");
            assert!(outside.insert(here.to_owned()), "{here} is taken twice");
        }
        let volume = service["volumes"][0].as_str().unwrap().to_owned();
        assert_eq!(volume, format!("{name}:/var/lib/rabbitmq"));
        assert!(compose["volumes"].as_hash().unwrap().contains_key(&Yaml::String(name.into())));
    }
}

#[test]
fn dockerfile_copies_only_existing_files() {
    let root = docker().parent().unwrap().to_owned();
    for from in instruction("COPY").iter().filter(|word| word.starts_with("docker/")) {
        assert!(root.join(from).exists(), "{from}");
    }
}

#[test]
fn entrypoint_runs_leveret_and_rabbitmq_commands() {
    let entrypoint = |arguments: &[&str]| {
        let path = std::env::var("PATH").unwrap();
        let path =
            format!("{}:{}:{path}", leveret().parent().unwrap().display(), docker().display());
        let script = docker().join("docker-entrypoint.sh");
        let output = Command::new(script).args(arguments).env("PATH", path).output().unwrap();
        assert!(output.status.success(), "{arguments:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(instruction("ENTRYPOINT"), ["[\"docker-entrypoint.sh\"]"]);
    assert!(entrypoint(&["--version"]).starts_with("leveret "));
    assert!(entrypoint(&["rabbitmq-server", "--help"]).contains("--amqp-listen"));
    assert!(entrypoint(&["rabbitmqctl", "help"]).contains("list_queues"));
    let enable = "rabbitmq-plugins enable --offline --enabled-plugins-file /dev/null \
        rabbitmq_management rabbitmq_sharding";
    let plugins = entrypoint(&enable.split(' ').collect::<Vec<_>>());
    assert!(plugins.contains("\n  rabbitmq_management\n"), "{plugins}");
    assert!(plugins.contains("rabbitmq_sharding: not supported by leveret"), "{plugins}");
    assert_eq!(entrypoint(&["sh", "-c", "echo shell"]), "shell\n");
    assert!(entrypoint(&["rabbitmqadmin", "--help"]).contains("declare queue"));
    let help = entrypoint(&["--help"]);
    let commands = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let commands = commands.take_while(|line| !line.is_empty());
    let commands = commands.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    for command in commands.filter(|name| !matches!(*name, "" | "help")) {
        assert!(entrypoint(&[command, "--help"]).contains("Usage:"), "{command}");
    }
}

#[test]
fn rabbitmq_server_ignores_unknown_arguments_and_keeps_flags() {
    let folder = Folder::new("extra-arguments");
    let path =
        format!("{}:{}", leveret().parent().unwrap().display(), std::env::var("PATH").unwrap());
    // A missing file ends the start, and its name in the error shows that the flag has arrived.
    let missing = folder.path().join("no such=file.toml").display().to_string();
    let joined = format!("--config={missing}");
    let cases: [(&[&str], Option<u32>); 4] = [
        (&["--config", &missing], None),
        (&["anything", "--config", &missing], Some(1)),
        (&[&joined, "--hostname", "hush", ""], Some(3)),
        (&["-setcookie", "hush", "--log-level", "error", &joined], Some(2)),
    ];
    for (arguments, n_ignored) in cases {
        let mut script = Command::new(docker().join("rabbitmq-server"));
        let output = script.args(arguments).env("PATH", &path).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(1) && text.contains(&missing), "{text}");
        let count = text.split_once("ignoring ").and_then(|(_, it)| it.split(' ').next());
        assert_eq!(count.map(|it| it.parse().unwrap()), n_ignored, "{text}");
        assert!(!text.contains("hush"), "{text}");
    }
    let strict = Command::new(leveret()).args(["serve", "anything"]).output().unwrap();
    assert_eq!(strict.status.code(), Some(2));
}

#[test]
fn install_script_creates_the_user_and_directories() {
    if !rustix::process::geteuid().is_root() {
        eprintln!("not run: creating users and changing owners needs root");
        return;
    }
    let folder = Folder::new("image");
    fs::create_dir_all(folder.path().join("etc")).unwrap();
    for file in ["etc/passwd", "etc/group"] {
        fs::write(folder.path().join(file), "").unwrap();
    }
    let localtime = folder.path().join("etc/localtime");
    std::os::unix::fs::symlink("/usr/share/zoneinfo/Etc/UTC", &localtime).unwrap();
    // The script is idempotent.
    for _ in 0..2 {
        let script = docker().join("install.sh");
        let done = Command::new("sh").arg(script).env("ROOT", folder.path()).status().unwrap();
        assert!(done.success());
    }
    assert!(!localtime.is_symlink());
    let logging = folder.path().join("opt/bitnami/scripts/liblog.sh");
    let init = Command::new("sh").args(["-ec", ". \"$0\"; info copying"]).arg(logging).output();
    assert_eq!(init.unwrap().stderr, b"INFO copying\n");
    let users = fs::read_to_string(folder.path().join("etc/passwd")).unwrap();
    assert_eq!(users.lines().count(), 1, "{users}");
    assert!(users.starts_with("rabbitmq:x:999:999:"), "{users}");
    use std::os::unix::fs::MetadataExt as _;
    let data = fs::metadata(folder.path().join("var/lib/rabbitmq/mnesia")).unwrap();
    assert_eq!((data.uid(), data.mode() & 0o7777), (999, 0o1777));
}

#[test]
fn image_configuration_allows_remote_guest_and_passes_the_health_check() {
    let folder = Folder::new("image-run");
    let environment = instruction("ENV");
    assert!(environment.contains(&"RABBITMQ_CONFIG_FILES=/etc/rabbitmq/conf.d".to_owned()));
    let options = Options::default()
        .set("RABBITMQ_CONFIG_FILE", docker().join("rabbitmq.conf"))
        .set("RABBITMQ_CONFIG_FILES", docker().join("conf.d"));
    let Some(broker) = folder.broker(options) else { return };
    // The banner is printed once all listeners are open.
    eventually("the banner", TIMEOUT, || {
        broker.log().contains("may log in from everywhere").then_some(())
    });
    assert!(!broker.log().contains("have no effect"), "{}", broker.log());
    // Runs the HEALTHCHECK and the commands that scripts use in RabbitMQ's image.
    let check: Vec<String> = serde_json::from_str(
        read("Dockerfile").split("CMD ").nth(1).unwrap().lines().next().unwrap(),
    )
    .unwrap();
    let run = |mut command: Command| {
        let path =
            format!("{}:{}", leveret().parent().unwrap().display(), std::env::var("PATH").unwrap());
        let output =
            command.env("LEVERET_DATA_DIR", folder.data()).env("PATH", path).output().unwrap();
        assert!(
            output.status.success(),
            "{command:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    };
    let mut health = Command::new(leveret());
    health.args(&check[1..]);
    assert_eq!(check[0], "leveret");
    run(health);
    for arguments in [
        &["-q", "ping"][..],
        &["check_running"],
        &["-q", "check_port_connectivity"],
        &["check_local_alarms"],
        &["check_virtual_hosts"],
        &["list_queues", "-q", "name", "messages"],
    ] {
        let mut script = Command::new(docker().join("rabbitmqctl"));
        script.args(arguments);
        run(script);
    }
}
