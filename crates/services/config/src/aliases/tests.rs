//! Tests former key names in each layer, and their precedence.

use super::*;
use crate::tests::{TempFile, with};
use crate::{Config, Flags};

fn load(test: &str, file: &str, environment: &[(&str, &str)]) -> (Config, Vec<String>) {
    let file = TempFile::new(test, file);
    let loaded = with(Some(&file.0), environment, &Flags::default()).unwrap();
    (loaded.config, loaded.warnings)
}

const CURRENT: &str = "events.webhook.url = 'current'\ntraces.sample_ratio = 0.25\n";
const FORMER: &str = "notices.webhook.url = 'former'\ntraces.share = 0.5\n";
const CURRENT_VARIABLES: [(&str, &str); 2] =
    [("LEVERET_EVENTS_WEBHOOK_URL", "current"), ("LEVERET_TRACES_SAMPLE_RATIO", "0.25")];
const FORMER_VARIABLES: [(&str, &str); 2] =
    [("LEVERET_NOTICES_WEBHOOK_URL", "former"), ("LEVERET_TRACES_SHARE", "0.5")];

fn values(config: &Config) -> (&str, f64) {
    (&config.notices.webhook.url, config.traces.share)
}

#[test]
fn either_name_works_and_the_environment_overrides_the_file() {
    for (file, environment, expected) in [
        (CURRENT, &[][..], ("current", 0.25)),
        (FORMER, &[], ("former", 0.5)),
        ("", &CURRENT_VARIABLES, ("current", 0.25)),
        ("", &FORMER_VARIABLES, ("former", 0.5)),
        (FORMER, &CURRENT_VARIABLES, ("current", 0.25)),
        (CURRENT, &FORMER_VARIABLES, ("former", 0.5)),
    ] {
        let (config, warnings) = load("alias-layers", file, environment);
        assert_eq!((values(&config), &*warnings), (expected, &[][..]), "{file} {environment:?}");
    }
}

#[test]
fn current_name_wins_within_a_layer_with_a_warning() {
    let forward = [FORMER_VARIABLES, CURRENT_VARIABLES].concat();
    let backward = [CURRENT_VARIABLES, FORMER_VARIABLES].concat();
    let both = format!("{FORMER}{CURRENT}");
    for (file, environment, ignored) in [
        (&*both, &[][..], "`notices.webhook.url`"),
        ("", &forward, "`LEVERET_NOTICES_WEBHOOK_URL`"),
        ("", &backward, "`LEVERET_NOTICES_WEBHOOK_URL`"),
    ] {
        let (config, warnings) = load("alias-conflict", file, environment);
        assert_eq!((values(&config), warnings.len()), (("current", 0.25), 2), "{warnings:?}");
        assert!(warnings[0].contains(ignored), "{warnings:?}");
    }
}

#[test]
fn both_sections_are_merged_by_key() {
    let file = "[notices.webhook]\nurl = 'u'\nsecret = 's'\n[events.webhook]\nurl = 'u'\n";
    let (config, warnings) = load("alias-merge", file, &[]);
    let webhook = config.notices.webhook;
    assert_eq!((&*webhook.url, &*webhook.secret.0, &*warnings), ("u", "s", &[][..]));
}

#[test]
fn errors_are_reported_under_former_names() {
    for (file, expected) in [
        ("\n[traces]\nshare = 'half'\n", "line 3"),
        ("notices.webhook.ur = 'u'\n", "did you mean `events.webhook.url`"),
        ("notices.webhook.url = 1\nevents.webhook.secret = 's'\n", "invalid type"),
    ] {
        let file = TempFile::new("alias-errors", file);
        let error = with(Some(&file.0), &[], &Flags::default()).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let variable = [("LEVERET_TRACES_SHARE", "half")];
    assert!(with(None, &variable, &Flags::default()).unwrap_err().contains("invalid type"));
}

#[test]
fn renaming_a_key_in_the_file_is_not_a_change_on_reload() {
    let renamed = FORMER.replace("notices", "events").replace("share", "sample_ratio");
    assert_eq!(load("alias-before", FORMER, &[]), load("alias-after", &renamed, &[]));
}

#[test]
fn output_with_former_names_loads_unchanged() {
    // The Erlang cookie of an installed RabbitMQ would add settings that the output lacks.
    let no_cookie = [(crate::data_location::VOLUME, "/nonexistent")];
    let (config, _) = load("alias-output", CURRENT, &no_cookie);
    let mut table = Table::try_from(&config).unwrap();
    add_former_names(&mut table);
    assert_eq!(table["notices"]["webhook"]["url"].as_str(), Some("current"));
    assert_eq!(table["traces"]["share"].as_float(), Some(0.25));
    assert_eq!(load("alias-input", &table.to_string(), &no_cookie), (config, Vec::new()));
}
