//! Tests which data directory the broker and the commands choose for each state of a volume.

use super::*;
use crate::Flags;
use crate::load::Validated;
use crate::testing::load;

/// A temporary directory that stands in for the image's volume.
struct Volume(PathBuf);

impl Volume {
    fn with(test: &str, directories: &[&str]) -> Self {
        let path = std::env::temp_dir().join(format!("leveret-{test}-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        for directory in directories {
            std::fs::create_dir_all(path.join(directory)).unwrap();
        }
        Self(path)
    }

    /// Returns the image's environment plus variables whose values are paths in the volume.
    fn environment(&self, paths: &[(&str, &str)]) -> Vec<(String, String)> {
        let all = [(VOLUME, "")].into_iter().chain(paths.iter().copied());
        let mut all: Vec<_> = all
            .map(|(name, path)| (name.into(), self.0.join(path).display().to_string()))
            .collect();
        all.push(("RABBITMQ_NODENAME".into(), "rabbit".into()));
        all
    }

    fn load(&self, paths: &[(&str, &str)]) -> Result<Validated, ConfigError> {
        let environment = self.environment(paths);
        let file = variable(&environment, "LEVERET_CONFIG").map(PathBuf::from);
        load(file.as_deref(), environment, &Flags::default(), None)
    }

    /// Asserts that the broker and the commands choose `expected`, and returns the broker's
    /// warnings.
    #[track_caller]
    fn expect(&self, paths: &[(&str, &str)], expected: &str) -> String {
        let loaded = self.load(paths).unwrap();
        assert_eq!(loaded.config.data_dir, self.0.join(expected));
        assert_eq!(candidates(&self.environment(paths)), [self.0.join(expected)]);
        loaded.warnings.join("\n")
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

const BASE: (&str, &str) = ("RABBITMQ_MNESIA_BASE", "base");

#[test]
fn new_data_goes_below_mnesia_or_where_rabbitmq_variables_point() {
    let volume = Volume::with("new-volume", &["data"]);
    assert_eq!(volume.expect(&[], "mnesia/leveret"), "");
    volume.expect(&[BASE], "base/leveret");
    volume.expect(&[BASE, ("RABBITMQ_MNESIA_DIR", "node")], "node");
}

#[test]
fn a_volume_of_the_old_image_keeps_its_directory() {
    let volume = Volume::with("old-volume", &["data/meta", "mnesia/leveret"]);
    assert_eq!(volume.expect(&[], "data"), "");
    assert!(volume.expect(&[BASE], "data").contains("move the data there"));
}

#[test]
fn data_in_both_directories_stops_the_start_until_one_is_chosen() {
    let volume = Volume::with("both", &["data/meta", "mnesia/leveret/messages"]);
    let refused = volume.load(&[]).unwrap_err().to_string();
    assert!(refused.contains("/data and") && refused.contains("mnesia/leveret"), "{refused}");
    assert_eq!(candidates(&volume.environment(&[])).len(), 2);
    let chosen = volume.load(&[("LEVERET_DATA_DIR", "data")]).unwrap();
    assert_eq!((chosen.config.data_dir, chosen.warnings), (volume.0.join("data"), Vec::new()));
    // Two paths to the same directory do not conflict.
    volume.expect(&[("RABBITMQ_MNESIA_DIR", "data")], "data");
}

#[test]
fn an_explicit_directory_wins_and_unused_data_is_reported() {
    let volume = Volume::with("explicit", &["data/meta"]);
    let file = format!("data_dir = '{}'", volume.0.join("own").display());
    std::fs::write(volume.0.join("own.toml"), file).unwrap();
    let warnings = volume.expect(&[BASE, ("LEVERET_CONFIG", "own.toml")], "own");
    assert!(warnings.contains("/data is not used"), "{warnings}");
    let flags = Flags { data_dir: Some("/flag".into()), ..Flags::default() };
    let loaded = load(None, volume.environment(&[("LEVERET_DATA_DIR", "own")]), &flags, None);
    assert_eq!(loaded.unwrap().config.data_dir, Path::new("/flag"));
}

#[test]
fn an_empty_volume_mounted_on_data_is_used_unless_mnesia_is_mounted_too() {
    let volume = Volume::with("mounted", &["data", "mnesia"]);
    for (mounts, expected) in [(&["data"][..], "data"), (&["data", "mnesia"], "mnesia/leveret")] {
        let mut container = Container::of(&volume.environment(&[])).unwrap();
        container.mount_points = mounts.iter().map(|mount| volume.0.join(mount)).collect();
        assert_eq!(container.data_dir(None, &mut Vec::new()).unwrap(), volume.0.join(expected));
    }
}

#[test]
fn volume_on_a_node_directory_gets_the_data_unless_older_data_lies_beside_it() {
    let choose = |directories: &[&str], mounts: &[&str]| {
        let volume = Volume::with("node-mount", directories);
        let mut container = Container::of(&volume.environment(&[])).unwrap();
        container.mount_points = mounts.iter().map(|mount| volume.0.join(mount)).collect();
        let mut warnings = Vec::new();
        let chosen = match container.data_dir(None, &mut warnings) {
            Ok(chosen) => chosen.strip_prefix(&volume.0).unwrap().display().to_string(),
            Err(error) => error.to_string(),
        };
        format!("{chosen};{}", warnings.concat())
    };
    let (node, other) = ("mnesia/rabbit@mq", "mnesia/rabbit@other");
    assert_eq!(choose(&[], &[node]), "mnesia/rabbit@mq/leveret;");
    assert_eq!(choose(&[], &[node, "mnesia/rabbit"]), "mnesia/rabbit/leveret;");
    assert_eq!(choose(&[], &[node, "mnesia/leveret"]), "mnesia/leveret;");
    assert_eq!(choose(&[], &["mnesia/rabbit@mq-plugins-expand"]), "mnesia/leveret;");
    let used = "mnesia/rabbit@mq/leveret/meta";
    assert_eq!(choose(&[used], &[other, node]), "mnesia/rabbit@mq/leveret;");
    assert!(choose(&[], &[other, node]).contains("choose one with LEVERET_DATA_DIR"));
    assert_eq!(choose(&["mnesia/leveret/meta"], &[other, node]), "mnesia/leveret;");
    for earlier in ["mnesia/leveret", "data"] {
        let meta = format!("{earlier}/meta");
        let chosen = choose(&[&meta], &[node]);
        assert!(chosen.starts_with(earlier) && chosen.ends_with("rabbit@mq/leveret"), "{chosen}");
        assert!(choose(&[&meta, used], &[node]).contains("hold data"));
    }
}

#[test]
fn data_of_rabbitmq_is_reported_at_every_start() {
    let volume = Volume::with("rabbitmq", &["mnesia/rabbit@old/msg_stores"]);
    let warnings = volume.expect(&[], "mnesia/leveret");
    assert!(warnings.contains("rabbit@old") && warnings.contains("leveret migrate"), "{warnings}");
    assert_eq!(warnings.lines().count(), 1, "{warnings}");
    std::fs::create_dir_all(volume.0.join("mnesia/leveret/meta")).unwrap();
    assert_eq!(volume.expect(&[], "mnesia/leveret"), warnings);
    // A leftover mount, such as Bitnami's, puts leveret's data on another volume.
    assert_eq!(
        volume.expect(&[("RABBITMQ_MNESIA_BASE", "a/b")], "a/b/leveret").lines().last(),
        Some(&*warnings)
    );
}

#[test]
fn node_directories_are_recognised_in_every_layout() {
    for (data_dir, node, marker) in [
        ("mnesia/leveret", "mnesia/rabbit@mnesia", "schema.DAT"),
        ("mnesia/leveret", "mnesia/rabbit@khepri", "coordination/rabbit@khepri"),
        ("mnesia/leveret", "mnesia/rabbit@ancient", "msg_store_persistent"),
        ("data", "mnesia/rabbit@first-image", "msg_stores"),
        ("mnesia/rabbit@chart", "mnesia/rabbit@chart", "msg_stores"),
        ("lib/leveret", "lib/rabbitmq/mnesia/rabbit@debian", "msg_stores"),
    ] {
        let others =
            ["mnesia/rabbit@reset", "mnesia/rabbit@reset-plugins-expand", "mnesia/own@h/meta"];
        let volume = Volume::with("layouts", &others);
        std::fs::create_dir_all(volume.0.join(node).join(marker)).unwrap();
        assert_eq!(rabbitmq_nodes::near(&volume.0.join(data_dir)), [volume.0.join(node)]);
    }
}

#[test]
fn the_newest_of_several_nodes_is_named() {
    let volume = Volume::with("several", &["mnesia/r@a/msg_stores", "mnesia/r@b/msg_stores"]);
    for (seconds, older, newest) in [(2, "mnesia/r@a", "r@b"), (1, "mnesia/r@b", "r@a")] {
        let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
        std::fs::File::open(volume.0.join(older)).unwrap().set_modified(time).unwrap();
        let warnings = volume.expect(&[], "mnesia/leveret");
        assert!(warnings.contains(&format!("{newest} (and 1 more) holds")), "{warnings}");
    }
}

#[test]
fn node_name_from_arguments_does_not_move_a_broker_to_an_empty_directory() {
    let base = Volume::with("moved", &[]);
    let environment = vec![
        ("RABBITMQ_MNESIA_BASE".to_owned(), base.0.display().to_string()),
        ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS".to_owned(), "-sname hare@h".to_owned()),
    ];
    let expect = |name: &str| {
        let loaded = load(None, environment.clone(), &Flags::default(), None).unwrap();
        assert_eq!(loaded.config.data_dir, base.0.join(name));
        assert_eq!(candidates(&environment), [base.0.join(name)]);
        loaded.warnings.concat().contains("the existing data in")
    };
    assert!(!expect("hare@h"));
    std::fs::create_dir_all(base.0.join("rabbit").join(META)).unwrap();
    assert!(expect("rabbit"));
    std::fs::create_dir_all(base.0.join("hare@h").join(META)).unwrap();
    assert!(!expect("hare@h"));
}
