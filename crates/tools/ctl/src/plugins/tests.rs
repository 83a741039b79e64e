//! Tests of `leveret plugins`. The expected phrases are those of RabbitMQ 4.3.

use super::*;
use clap::FromArgMatches as _;

/// An `enabled_plugins` file of one test.
struct Scratch(PathBuf);

impl Scratch {
    fn new(name: &str, text: &str) -> Self {
        let name = format!("leveret-plugins-{name}-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::write(&path, text).unwrap();
        Self(path)
    }

    fn try_run(&self, line: &str) -> anyhow::Result<String> {
        let words = ["plugins", "-n", "a@b", "--enabled-plugins-file", self.0.to_str().unwrap()];
        // No broker has a file as its data directory.
        let words = [&words[..], &["--data-dir", self.0.to_str().unwrap()]].concat();
        let command = PluginsArgs::augment_args(clap::Command::new("plugins"));
        let matches = command.try_get_matches_from(words.into_iter().chain(line.split(' ')));
        Ok(PluginsArgs::from_arg_matches(&matches.unwrap())
            .unwrap()
            .execute(LocalHost::default())?
            .join("\n"))
    }

    fn run(&self, line: &str) -> String {
        self.try_run(line).unwrap()
    }

    fn text(&self) -> String {
        std::fs::read_to_string(&self.0).unwrap()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

#[test]
fn lists_are_read_in_any_layout() {
    for text in ["[a,b].", "% c, d\n[ 'B' ,\n\n a % e\n] .\n", "[b, a]"] {
        assert_eq!(Vec::from_iter(parse_enabled(text).unwrap()), ["a", "b"], "{text}");
    }
    assert_eq!(parse_enabled("\n"), Some(BTreeSet::new()));
    assert_eq!(parse_enabled("[a, b"), None);
}

#[test]
fn verbs_keep_the_file_up_to_date() {
    let file = Scratch::new("verbs", "");
    for (line, expected) in [
        ("enable b,x-y", "[b,'x-y'].\n"),
        ("enable a b", "[a,b,'x-y'].\n"),
        ("disable x-y", "[a,b].\n"),
        ("set", "[].\n"),
        ("set a rabbitmq_shovel_management", "[a,rabbitmq_shovel_management].\n"),
        ("disable rabbitmq_web_dispatch", "[a].\n"),
        ("enable b", "[a,b].\n"),
        ("disable --all b", "[a].\n"),
        ("disable --all", "[].\n"),
    ] {
        file.run(line);
        assert_eq!(file.text(), expected, "{line}");
    }
    file.run("enable --all");
    assert_eq!(parse_enabled(&file.text()), Some(enabled::built_in()));
}

#[test]
fn concurrent_changes_all_last() {
    let file = &Scratch::new("concurrent", "[].");
    std::thread::scope(|scope| {
        for n in 0..32 {
            scope.spawn(move || file.run(&format!("enable p{n}")));
        }
    });
    assert_eq!(parse_enabled(&file.text()).unwrap().len(), 32);
}

#[test]
fn only_set_replaces_a_list_that_cannot_be_read() {
    let file = Scratch::new("invalid", "[a, b");
    file.run("enable c");
    assert_eq!(file.text(), "[a, b");
    file.run("set c");
    assert_eq!(file.text(), "[c].\n");
}

#[test]
fn changes_are_reported_in_rabbitmqs_words() {
    let file = Scratch::new("words", "[].");
    let expected = "\
Enabling plugins on node a@b:
rabbitmq_management_agent
The following plugins have been configured:
  rabbitmq_management_agent
  rabbitmq_web_dispatch
Applying plugin configuration to a@b...
The following plugins have been enabled:
  rabbitmq_management_agent
  rabbitmq_web_dispatch

set 2 plugins.
Offline change; changes will take effect at broker restart.";
    assert_eq!(file.run("enable --offline rabbitmq_management_agent"), expected);
    for (line, end) in [
        ("enable rabbitmq_management_agent", "...\nPlugin configuration unchanged."),
        ("enable rabbitmq_shovel", "changes will take effect at broker restart."),
        ("set rabbitmq_event_exchange", "...\nset 1 plugins."),
        ("disable rabbitmq_sharding", "...\nPlugin configuration unchanged."),
        ("disable rabbitmq_event_exchange", "rabbitmq_event_exchange: built in, stays available"),
    ] {
        let output = file.run(line);
        assert!(output.ends_with(end), "{line}: {output}");
    }
    assert!(
        file.run("enable rabbitmq_sharding")
            .contains("rabbitmq_sharding: not supported by leveret")
    );
}

#[test]
fn list_separates_explicit_implicit_and_built_in_plugins() {
    let file = Scratch::new("list", "[rabbitmq_management_agent,rabbitmq_sharding].");
    let explicit = "rabbitmq_management_agent\nrabbitmq_sharding";
    let banner = "Listing plugins with pattern \".*\" ...";
    assert_eq!(file.run("list -E -m"), format!("{banner}\n{explicit}"));
    assert_eq!(file.run("-q -m list -e"), format!("{explicit}\nrabbitmq_web_dispatch"));
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(
        file.run("list -s (sharding|shovel|dispatch)$"),
        format!(
            "[E ] rabbitmq_sharding     unsupported\n\
             [ *] rabbitmq_shovel       {version}\n\
             [e*] rabbitmq_web_dispatch {version}"
        )
    );
    assert!(file.run("list -v agent").contains("\n     Dependencies:\t[rabbitmq_web_dispatch]\n"));
    let json: serde_json::Value =
        serde_json::from_str(&file.run("list --formatter json dispatch")).unwrap();
    let plugin = &json["plugins"][0];
    assert_eq!((&plugin["enabled"], &plugin["running"]), (&json!("implicit"), &json!(true)));
}

#[test]
fn is_enabled_passes_for_built_in_plugins() {
    let file = Scratch::new("check", "[rabbitmq_federation_management].");
    assert_eq!(
        file.run("is_enabled rabbitmq_shovel"),
        "Asking node a@b if plugin rabbitmq_shovel is enabled...\n\
         Plugin rabbitmq_shovel is enabled on node a@b"
    );
    assert_eq!(
        file.run("-q is_enabled --offline rabbitmq_federation rabbitmq_management"),
        "Plugins rabbitmq_federation, rabbitmq_management are enabled"
    );
}

#[test]
fn rabbitmqs_variable_replaces_the_file() {
    let runs_mqtt = |replacing: Option<&str>, added: Option<&str>| {
        let (file, owned) =
            (["rabbitmq_mqtt".to_owned()].into(), |it: Option<&str>| it.map(str::to_owned));
        let enabled = Enabled::with_lists(file, owned(replacing), owned(added));
        enabled.running().contains("rabbitmq_mqtt")
    };
    assert!(runs_mqtt(None, Some("rabbitmq_stomp")) && runs_mqtt(Some("ALL"), None));
    assert!(!runs_mqtt(Some("rabbitmq_stomp"), None));
    assert!(runs_mqtt(Some("rabbitmq_stomp"), Some("rabbitmq_mqtt")));
}

#[test]
fn protocol_runs_only_while_it_is_enabled() {
    let file = Scratch::new("protocol", "[].");
    assert!(file.try_run("is_enabled rabbitmq_stomp").is_err());
    assert!(file.run("list -s q_stomp").starts_with("[  ] rabbitmq_stomp"));
    assert!(file.run("enable rabbitmq_web_stomp").ends_with("takes effect when the broker starts"));
    assert!(file.run("list -s q_stomp").starts_with("[e*] rabbitmq_stomp"));
    assert!(file.try_run("is_enabled rabbitmq_stomp").is_ok());
}

#[test]
fn online_change_without_a_broker_updates_the_list() {
    let file = Scratch::new("online", "[].");
    assert!(file.run("enable --online a").contains("Offline change"));
    file.run("enable --online --offline b");
    assert_eq!(file.text(), "[a,b].\n");
}

#[test]
fn failures_have_rabbitmqs_exit_codes() {
    let file = Scratch::new("failures", "[rabbitmq_sharding].");
    for (line, code, start) in [
        (
            "is_enabled rabbitmq_sharding rabbitmq_shovel",
            69,
            "Plugin rabbitmq_sharding is not enabled on",
        ),
        ("is_enabled --offline rabbitmq_shovel", 69, "Plugin rabbitmq_shovel is not enabled. "),
        ("is_enabled", 64, "not enough arguments"),
        ("enable", 64, "not enough arguments"),
        ("list (", 64, "invalid pattern"),
    ] {
        let error = file.try_run(line).unwrap_err();
        assert!(error.to_string().starts_with(start), "{error}");
        assert_eq!(Failure::code_of(&error), ExitCode::from(code), "{line}");
    }
    assert_eq!(file.text(), "[rabbitmq_sharding].");
}

#[test]
fn plugins_of_the_management_api_are_built_in() {
    for name in leveret_api::PLUGINS {
        assert_eq!(support(name), Support::BuiltIn, "{name}");
    }
}
