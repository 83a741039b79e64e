//! RabbitMQ's cluster settings, from files and variables to the `[cluster]` section.

use super::*;
use crate::Flags;
use crate::load::Validated;
use crate::testing::load;
use std::path::PathBuf;

const COOKIE: (&str, &str) = ("RABBITMQ_ERLANG_COOKIE", "a long cookie");

/// A directory that serves as the home directory and holds `rabbitmq.conf`.
struct Home(PathBuf);

impl Home {
    fn new(name: &str) -> Self {
        let name = format!("leveret-formation-{name}-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    /// Loads the lines, in which `_.` stands for `cluster_formation.`, as the node `name`.
    fn load(
        &self,
        name: &str,
        lines: &str,
        variables: &[(&str, &str)],
    ) -> Result<Validated, String> {
        let file = self.0.join("rabbitmq.conf");
        std::fs::write(&file, lines.replace("_.", "cluster_formation.") + "\n").unwrap();
        let home = self.0.to_str().unwrap();
        let places = [("HOME", home), (crate::data_location::VOLUME, home)];
        let variables = variables.iter().chain(&places);
        let variables = variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let (node_name, data_dir) = (Some(name.into()), Some(self.0.join("own")));
        let flags = Flags { node_name, data_dir, ..Flags::default() };
        load(Some(&file), variables, &flags, None).map_err(|error| error.to_string())
    }

    fn seeds(&self, name: &str, lines: &str) -> Vec<String> {
        self.load(name, lines, &[COOKIE]).unwrap().config.cluster.seeds
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).unwrap();
    }
}

#[test]
fn classic_list_becomes_seeds_under_every_spelling_of_the_backend() {
    let home = Home::new("classic");
    let list = "_.classic_config.nodes.1 = rabbit@b\n_.classic_config.nodes.x = hare@a";
    for backend in ["classic", "config", "classic_config", "rabbit_peer_discovery_classic_config"] {
        let lines = format!("_.peer_discovery_backend = {backend}\n{list}");
        assert_eq!(home.seeds("rabbit@b", &lines), ["a:25672", "b:25672"]);
    }
    let moved = [COOKIE, ("RABBITMQ_NODE_PORT", "5700")];
    let cluster = home.load("rabbit@b", list, &moved).unwrap().config.cluster;
    assert_eq!(cluster.seeds, ["a:25700", "b:25700"]);
    assert_eq!((&*cluster.listen, &*cluster.advertise), ("*:25700", "b:25700"));
    assert_eq!(cluster.secret.0, COOKIE.1);
    assert!(home.seeds("rabbit@b", "_.classic_config.nodes.1 = rabbit@b").is_empty());
}

#[test]
fn nodes_on_one_host_are_expected_on_consecutive_ports() {
    let home = Home::new("host");
    let list = "_.classic_config.nodes.1 = a@h\n_.classic_config.nodes.2 = b@h";
    assert_eq!(home.seeds("a@h", list), ["h:25672", "h:25673"]);
    let refused = home.load("a@h", list, &[COOKIE, ("RABBITMQ_DIST_PORT", "9")]).unwrap_err();
    assert!(refused.contains("as in a@h:9"), "{refused}");
}

#[test]
fn cluster_that_cannot_form_stops_only_a_new_node() {
    let home = Home::new("refused");
    let problems = [
        ("_.peer_discovery_backend = consul", "consul is not supported; list the nodes"),
        ("_.peer_discovery_backend = rabbit_peer_discovery_aws", "aws is not supported"),
        ("_.peer_discovery_backend = dns", "needs dns.hostname"),
        ("_.peer_discovery_backend = k8s\n_.k8s.address_type = name", "hostname or ip"),
        ("_.classic_config.nodes.1 = rabbit@b", "set RABBITMQ_ERLANG_COOKIE"),
        ("_.discovery_retry_limit = 0", "positive integer"),
    ];
    for (lines, reason) in problems {
        let refused = home.load("rabbit@a", lines, &[]).unwrap_err();
        assert!(
            refused.starts_with("cluster_formation: ") && refused.contains(reason),
            "{refused}"
        );
    }
    std::fs::create_dir_all(home.0.join("own/meta")).unwrap();
    for (lines, reason) in problems {
        let Validated { config, warnings, .. } = home.load("rabbit@a", lines, &[]).unwrap();
        assert!(config.cluster.listen.is_empty() && config.cluster.seeds.is_empty());
        assert!(warnings.iter().any(|warning| warning.contains(reason)), "{warnings:?}");
    }
}

#[test]
fn cookie_is_the_secret_wherever_it_comes_from() {
    let home = Home::new("cookie");
    let secret =
        |lines, variables| home.load("a@b", lines, variables).unwrap().config.cluster.secret.0;
    assert_eq!(secret("", &[]), "");
    std::fs::write(home.0.join(".erlang.cookie"), "from a file\r\n").unwrap();
    assert_eq!(secret("", &[]), "from a file");
    let utf16 = "\u{feff}from Notepad\r\n".encode_utf16().flat_map(u16::to_le_bytes);
    std::fs::write(home.0.join(".erlang.cookie"), Vec::from_iter(utf16)).unwrap();
    assert_eq!(secret("", &[]), "from Notepad");
    assert_eq!(secret("listeners.tcp.1 = 127.0.0.1:5672", &[]), "", "a local broker stays local");
    assert_eq!(secret("max_message_size = 200000000", &[]), "");
    assert_eq!(secret("", &[("RABBITMQ_ERL_COOKIE", "from Bitnami")]), "from Bitnami");
    assert_eq!(secret("distributed_cookie = from a key", &[COOKIE]), "from a key");
    assert_eq!(secret("", &[COOKIE, ("LEVERET_CLUSTER_SECRET", "leveret's own")]), "leveret's own");
    let Validated { config, warnings, .. } =
        home.load("a@b", "distributed_cookie = tiny", &[]).unwrap();
    assert!(warnings.iter().any(|warning| warning.contains("easy to guess")), "{warnings:?}");
    assert!(config.cluster.secret.0.len() >= SECRET_MIN);
    assert!(!format!("{:?}", config.without_secrets()).contains("tiny"));
}

#[test]
fn pod_of_a_stateful_set_knows_its_siblings_and_the_seed() {
    let home = Home::new("pods");
    let pod = |name: &str, lines: &str| {
        let lines = format!("_.peer_discovery_backend = kubernetes\n{lines}");
        let config = home.load(name, &lines, &[COOKIE]).unwrap().config;
        Pod::of(&config, 1).map(|pod| (pod.seed, pod.siblings.len()))
    };
    assert_eq!(pod("rabbit@mq-0.nodes.ns", ""), Some((None, 3)));
    let seed = |address: &str| Some(address.to_owned());
    let hint = "_.target_cluster_size_hint = 2";
    assert_eq!(pod("rabbit@mq-4.nodes.ns", hint), Some((seed("mq-0.nodes.ns:1"), 5)));
    assert_eq!(pod("rabbit@mq-1.nodes.ns", "_.k8s.ordinal_start = 1"), Some((None, 3)));
    assert_eq!(pod("rabbit@x", "_.k8s.seed_node = rabbit@y"), Some((seed("y:1"), 1)));
    for name in ["rabbit@10.0.0.7", "rabbit@10-0-0-7.ns.pod", "rabbit@mq-7d9f-24567"] {
        assert_eq!(pod(name, ""), None, "{name}");
    }
}

#[test]
fn long_name_comes_from_the_hosts_file() {
    let hosts = "127.0.0.1 localhost\n# 10.0.0.9 mq.old\n10.0.0.1\tmq2.example mq.example mq\n";
    assert_eq!(qualified("mq", hosts), "mq.example");
    assert_eq!(qualified("other", hosts), "other");
}

#[test]
fn pods_of_bitnamis_chart_start_in_order_unless_the_key_says_otherwise() {
    let home = Home::new("ordered");
    let is_ordered = |lines: &str, variables: &[(&str, &str)]| {
        let lines = format!("_.peer_discovery_backend = k8s\n{lines}");
        let loaded = home.load("rabbit@mq-0.nodes", &lines, variables);
        loaded.map(|loaded| Formation::of(&loaded.config).is_ordered)
    };
    let bitnami = [COOKIE, ("RABBITMQ_FORCE_BOOT", "no")];
    assert_eq!(is_ordered("", &[COOKIE]), Ok(false));
    assert_eq!(is_ordered("", &bitnami), Ok(true));
    assert_eq!(is_ordered("_.k8s.ordered_start = false", &bitnami), Ok(false));
    assert_eq!(is_ordered("_.k8s.ordered_start = true", &[COOKIE]), Ok(true));
    assert!(is_ordered("_.k8s.ordered_start = 1", &[COOKIE]).unwrap_err().contains("true or"));
}

#[test]
fn standalone_broker_keeps_starting_if_its_cluster_would_lack_tls() {
    let home = Home::new("tls");
    let variables = [COOKIE, ("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "-proto_dist inet_tls")];
    let load = || home.load("rabbit@a", "_.classic_config.nodes.1 = rabbit@b", &variables);
    assert!(load().unwrap_err().contains("proto_dist"));
    std::fs::create_dir_all(home.0.join("own/meta")).unwrap();
    let Validated { config, warnings, .. } = load().unwrap();
    assert_eq!(config.cluster.listen, "");
    assert!(warnings.concat().contains("set cluster.tls"), "{warnings:?}");
}

#[test]
fn credentials_of_discovery_backends_are_masked() {
    let keys = ["aws.secret_key", "consul.acl_token", "etcd.password", "k8s.tls.password"];
    let lines = keys.map(|key| format!("_.{key} = hush\n")).concat() + "_.k8s.token_path = /path";
    let config = Home::new("masked").load("rabbit@a", &lines, &[]).unwrap().config;
    let shown = format!("{:?}", config.without_secrets());
    assert!(!shown.contains("hush") && shown.contains("/path"), "{shown}");
}
