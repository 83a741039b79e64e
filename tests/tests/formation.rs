//! Tests clusters that form from RabbitMQ's settings and join scripts, and nodes that move.
//!
//! Each test has private network and mount namespaces, in which only its own `/etc/hosts` resolves
//! names. Most hosts are addresses of the loopback interface there.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::fs;
use std::process::Command;
use std::sync::{Arc, Mutex};

use leveret_codec::PropertiesWriter;
use leveret_tests::network::{Machine, Network};
use leveret_tests::{
    Broker, Client, Folder, Management, Options, Outgoing, TIMEOUT, eventually, leveret, mirrored,
    web_server_with,
};
use serde_json::{Value, json};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

const CLASSIC: &str = "_.classic_config.nodes.1 = rabbit@a\n_.classic_config.nodes.2 = rabbit@b\n\
                       _.classic_config.nodes.3 = rabbit@c\n";

/// The test's `/etc/hosts`.
struct Hosts {
    folder: Folder,
    network: Network,
}

impl Hosts {
    fn of<T: Fn()>(test: T) -> Option<Self> {
        let (network, folder) = (Network::of(test)?, Folder::new("hosts"));
        for (name, text) in [("hosts", ""), ("nsswitch.conf", "hosts: files\n")] {
            let own = folder.path().join(name);
            fs::write(&own, text).unwrap();
            let mounted =
                Command::new("mount").arg("--bind").arg(own).arg(format!("/etc/{name}")).status();
            assert!(mounted.unwrap().success());
        }
        Some(Self { folder, network })
    }

    /// Replaces all entries. Each is a name and the last byte of a loopback address.
    fn set(&self, entries: &[(&str, u8)]) {
        let lines: Vec<_> = entries.iter().map(|(name, n)| format!("127.0.0.{n} {name}")).collect();
        self.write(&lines.join("\n"));
    }

    fn write(&self, text: &str) {
        fs::write(self.folder.path().join("hosts"), format!("{text}\n")).unwrap();
    }
}

/// A broker that has only RabbitMQ's settings, with the cookie in its home directory.
struct Rabbit {
    broker: Option<Broker>,
    home: Folder,
    name: String,
    /// The last byte of its loopback address, unless it runs on a machine.
    ip: u8,
    machine: Option<Machine>,
    /// The lines of `rabbitmq.conf`, in which `_.` stands for `cluster_formation.`.
    lines: String,
    variables: Vec<(&'static str, String)>,
}

impl Rabbit {
    fn new(host: &str, ip: u8, lines: &str) -> Self {
        let (home, name) = (Folder::new("formation"), format!("rabbit@{host}"));
        fs::write(home.path().join(".erlang.cookie"), "short\n").unwrap();
        let variables = vec![("RABBITMQ_NODENAME", name.clone())];
        Self { broker: None, home, name, ip, machine: None, lines: lines.into(), variables }
    }

    fn start(&mut self) {
        let file = self.home.path().join("rabbitmq.conf");
        let own = match self.machine {
            Some(_) => "loopback_users = none".to_owned(),
            None => format!("distribution.listener.interface = 127.0.0.{}", self.ip),
        };
        let lines = self.lines.replace("_.", "cluster_formation.");
        fs::write(&file, format!("{lines}\n{own}\n")).unwrap();
        let (node_name, data_dir) = (Some(self.name.clone()), Some(self.home.data()));
        let mut options =
            Options { node_name, data_dir, machine: self.machine, ..Options::default() }
                .set("RABBITMQ_CONFIG_FILE", file)
                .set("HOME", self.home.path())
                .set("RESOLV_MULTI", "on");
        for (name, value) in &self.variables {
            options = options.set(name, value);
        }
        self.broker = Some(Broker::begin(&options));
    }

    fn kill(&mut self) {
        self.broker.take().unwrap().kill();
    }

    fn lose_disk(&mut self) {
        self.kill();
        fs::remove_dir_all(self.home.data()).unwrap();
    }

    fn broker(&self) -> &Broker {
        self.broker.as_ref().unwrap()
    }

    fn http(&self) -> Management {
        Management(self.broker().management())
    }

    #[track_caller]
    fn logs(&self, text: &str) {
        eventually(text, TIMEOUT, || self.broker().log().contains(text).then_some(()));
    }

    /// Runs `leveret TOOL` with the words of `line`, and returns its exit code and output.
    fn run(&self, tool: &str, line: &str) -> (i32, String) {
        let mut command = Command::new(leveret());
        command.arg(tool).arg("--data-dir").arg(self.home.data()).args(line.split(' '));
        let output = command.env("HOME", self.home.path()).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code().unwrap(), text)
    }

    /// Runs `leveret ctl` for each command of `script`, which must succeed.
    #[track_caller]
    fn script(&self, script: &str) -> String {
        let mut all = String::new();
        for line in script.split("; ") {
            let (code, text) = self.run("ctl", line);
            assert_eq!(code, 0, "{line} on {}: {text}", self.name);
            all += &text;
        }
        all
    }

    fn status(&self) -> Value {
        serde_json::from_str(&self.run("cluster", "status --json").1).unwrap_or_default()
    }

    /// Declares the queue that the mirroring policy applies to, and publishes one message.
    fn publish(&self) {
        let mut client = Client::connect(self.broker());
        client.declare_durable(1, mirrored::QUEUE, leveret_tests::FieldTable::default());
        client.confirms(1);
        let persistent = PropertiesWriter { delivery_mode: Some(2), ..PropertiesWriter::default() };
        client.publish_confirmed(1, &Outgoing::number(mirrored::QUEUE, 1).with(&persistent));
    }

    #[track_caller]
    fn has_message(&self) {
        let path = format!("/api/queues/%2f/{}", mirrored::QUEUE);
        eventually("the message is there", TIMEOUT, || {
            (self.http().request("GET", &path, "").1["messages"] == 1).then_some(())
        });
    }
}

/// Waits until the nodes are up and connected in one cluster, and returns its id.
#[track_caller]
fn one_cluster(nodes: &[Rabbit]) -> Value {
    eventually("the nodes form one cluster", TIMEOUT, || {
        let cluster = nodes[0].status()["cluster"].clone();
        let is_whole = |node: &Rabbit| {
            let status = node.status();
            let members = status["nodes"].as_array().cloned().unwrap_or_default();
            let is_up = |it: &Value| it["state"] == "up" && it["connected"] == true;
            let has =
                |other: &Rabbit| members.iter().any(|it| it["name"] == other.name && is_up(it));
            let n_voters = members.iter().filter(|it| it["voter"] == true && is_up(it)).count();
            status["cluster"] == cluster && nodes.iter().all(has) && 2 * n_voters >= nodes.len()
        };
        nodes.iter().all(is_whole).then_some(cluster)
    })
}

fn abc(lines: &str) -> [Rabbit; 3] {
    [("a", 11), ("b", 12), ("c", 13)].map(|(host, ip)| Rabbit::new(host, ip, lines))
}

const ABC: [(&str, u8); 3] = [("a", 11), ("b", 12), ("c", 13)];

#[test]
fn listed_nodes_wait_for_each_other_and_for_their_cluster_after_a_lost_disk() {
    let test = listed_nodes_wait_for_each_other_and_for_their_cluster_after_a_lost_disk;
    let Some(hosts) = Hosts::of(test) else { return };
    let definitions = hosts.folder.path().join("definitions.json");
    let queue = json!({"name": "q", "vhost": "/", "durable": true, "auto_delete": false,
        "arguments": {"x-queue-type": "quorum"}});
    let user = json!({"name": "guest", "password": "guest", "tags": "administrator"});
    let all =
        json!({"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"});
    let document = json!({"vhosts": [{"name": "/"}], "users": [user], "permissions": [all], "queues": [queue]});
    fs::write(&definitions, document.to_string()).unwrap();
    let lines = format!(
        "{CLASSIC}_.target_cluster_size_hint = 3\nload_definitions = {}",
        definitions.display()
    );
    let mut nodes = abc(&lines);
    nodes.iter_mut().for_each(Rabbit::start);
    nodes[0].logs("waiting to form a cluster: no node answers at b:25672");
    nodes[0].logs("easy to guess");
    assert_eq!(nodes[0].run("ctl", "check_running").0, 69);
    hosts.set(&ABC);
    let cluster = one_cluster(&nodes);
    eventually("the imported queue has three replicas", TIMEOUT, || {
        let online = nodes[1].http().get("/api/queues/%2f/q")["online"].as_array()?.len();
        (online == 3).then_some(())
    });
    let probe = "eval rabbit_nodes:reached_target_cluster_size().";
    assert_eq!(nodes[1].script(probe), "true\n");
    nodes[0].lose_disk();
    eventually("a node is missing", TIMEOUT, || {
        (nodes[1].script(probe) == "false\n").then_some(())
    });
    nodes[0].lines += "\n_.discovery_retry_limit = 1\n_.discovery_retry_interval = 1";
    hosts.set(&ABC[..1]);
    nodes[0].start();
    eventually("the node reports that it waits", TIMEOUT, || {
        nodes[0].run("ctl", "check_running").1.contains("waiting for other nodes").then_some(())
    });
    nodes[0].script("ping");
    hosts.set(&ABC);
    assert_eq!(one_cluster(&nodes), cluster);
}

#[test]
fn nodes_of_a_dns_name_find_each_other_after_all_have_moved() {
    let Some(hosts) = Hosts::of(nodes_of_a_dns_name_find_each_other_after_all_have_moved) else {
        return;
    };
    let lines =
        "_.peer_discovery_backend = dns\n_.dns.hostname = mq\n_.target_cluster_size_hint = 3";
    let mut nodes = abc(lines);
    let mut cluster = Value::Null;
    // In the last round, two nodes swap their addresses and DNS lists none.
    for (ips, n_listed) in [([11, 12, 13], 3), ([21, 22, 23], 3), ([22, 21, 23], 0)] {
        hosts.set(&ips.map(|ip| ("mq", ip))[..n_listed]);
        for (node, ip) in nodes.iter_mut().zip(ips) {
            (node.ip, node.name) = (ip, format!("rabbit@127.0.0.{ip}"));
            node.start();
        }
        let formed = one_cluster(&nodes);
        if cluster.is_null() {
            nodes[0].publish();
            cluster = formed.clone();
        }
        assert_eq!(formed, cluster);
        nodes[2].has_message();
        eventually("the addresses are stored", TIMEOUT, || {
            let stored =
                |node: &Rabbit| fs::read_to_string(node.home.data().join("cluster.json")).unwrap();
            let has_all = |text: String| ips.iter().all(|ip| text.contains(&format!(".{ip}:")));
            nodes.iter().map(stored).all(has_all).then_some(())
        });
        nodes.iter_mut().for_each(Rabbit::kill);
    }
}

/// Serves `endpoints` as the Kubernetes API does, and returns the lines that lead to it.
fn kubernetes_api(folder: &Folder, endpoints: Arc<Mutex<Value>>) -> String {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(identity.signing_key.serialize_der()).unwrap();
    let tls = ServerConfig::builder_with_provider(Arc::new(leveret_tls::ring_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key)
        .unwrap();
    let address = web_server_with(Some(Arc::new(tls)), move |request| {
        let is_expected = request.head.starts_with("get /api/v1/namespaces/shop/endpoints/nodes ")
            && request.head.contains("authorization: bearer a-token\r");
        if is_expected {
            (200, endpoints.lock().unwrap().to_string())
        } else {
            (403, String::new())
        }
    });
    let mut lines = format!(
        "_.peer_discovery_backend = rabbit_peer_discovery_k8s\n_.k8s.host = 127.0.0.1\n_.k8s.port = {}\n",
        address.port()
    );
    for (key, text) in
        [("token", "a-token\n"), ("namespace", "shop"), ("cert", &identity.cert.pem())]
    {
        let path = folder.path().join(key);
        fs::write(&path, text).unwrap();
        lines += &format!("_.k8s.{key}_path = {}\n", path.display());
    }
    lines
}

#[test]
fn pods_that_the_kubernetes_api_lists_by_ip_form_a_cluster_in_parallel() {
    let test = pods_that_the_kubernetes_api_lists_by_ip_form_a_cluster_in_parallel;
    let Some(hosts) = Hosts::of(test) else { return };
    let pods = [11, 12, 13].map(|ip| json!({"ip": format!("127.0.0.{ip}")}));
    let endpoints = json!({"subsets": [{"notReadyAddresses": pods}]});
    let lines = kubernetes_api(&hosts.folder, Arc::new(Mutex::new(endpoints)));
    let lines = lines + "_.k8s.service_name = nodes\n_.target_cluster_size_hint = 3";
    let mut nodes = [11, 12, 13].map(|ip| Rabbit::new(&format!("127.0.0.{ip}"), ip, &lines));
    nodes.iter_mut().for_each(Rabbit::start);
    one_cluster(&nodes);
}

#[test]
fn first_pod_starts_alone_and_gives_way_to_its_old_cluster_after_a_lost_volume() {
    let test = first_pod_starts_alone_and_gives_way_to_its_old_cluster_after_a_lost_volume;
    let Some(hosts) = Hosts::of(test) else { return };
    let endpoints = Arc::new(Mutex::new(Value::Null));
    let lines =
        kubernetes_api(&hosts.folder, Arc::clone(&endpoints)) + "_.k8s.address_type = hostname";
    let names = [("mq-0.nodes.shop", 11), ("mq-1.nodes.shop", 12), ("mq-2.nodes.shop", 13)];
    let mut nodes = names.map(|(host, ip)| Rabbit::new(host, ip, &lines));
    let start = |nodes: &mut [Rabbit], ordinal: usize| {
        let pod = |n| json!({"ip": format!("127.0.0.{}", 11 + n), "hostname": format!("mq-{n}")});
        let pods: Vec<_> = (0..=ordinal).map(pod).collect();
        *endpoints.lock().unwrap() = json!({"subsets": [{"addresses": pods}]});
        hosts.set(&names[..=ordinal]);
        let variables = [("K8S_SERVICE_NAME", "nodes"), ("K8S_HOSTNAME_SUFFIX", ".nodes.shop")];
        nodes[ordinal].variables.extend(variables.map(|(name, value)| (name, value.to_owned())));
        nodes[ordinal].start();
    };
    for ordinal in 0..3 {
        start(&mut nodes, ordinal);
        nodes[ordinal].script("await_startup");
    }
    let cluster = one_cluster(&nodes);
    nodes[0].logs("this cluster has two nodes: it survives the loss of rabbit@mq-1");
    // This queue has its only replica on the first pod, which must not keep that pod out.
    nodes[0].publish();
    nodes[1..].iter_mut().for_each(Rabbit::kill);
    nodes[0].lose_disk();
    start(&mut nodes, 0);
    nodes[0].script("await_startup");
    nodes[0].publish();
    (1..3).for_each(|ordinal| start(&mut nodes, ordinal));
    nodes[0].logs("has 1 messages of its own, so it is out of service");
    assert_eq!(nodes[0].http().request("GET", "/api/health/checks/is-in-service", "").0, 503);
    nodes[0].script(&format!("purge_queue {}", mirrored::QUEUE));
    assert_eq!(one_cluster(&nodes), cluster);
    assert!(nodes[1].status().to_string().contains("rabbit@mq-0.nodes.shop-lost-1"));
}

#[test]
fn join_script_makes_a_cluster_and_keeps_messages_when_it_runs_again() {
    let test = join_script_makes_a_cluster_and_keeps_messages_when_it_runs_again;
    let Some(hosts) = Hosts::of(test) else { return };
    hosts.set(&ABC);
    let join = "stop_app; reset; join_cluster --ram rabbit@a; start_app";
    let mut nodes = abc("");
    nodes.iter_mut().for_each(Rabbit::start);
    nodes[1].script(join);
    let remote = join.replace("; ", " -n rabbit@c; ") + " -n rabbit@c";
    nodes[1].script(&remote);
    let cluster = one_cluster(&nodes);
    nodes[1].publish();
    nodes.iter_mut().for_each(Rabbit::kill);
    nodes.iter_mut().for_each(Rabbit::start);
    std::thread::scope(|scope| {
        for node in &nodes[1..] {
            scope.spawn(move || assert!(node.script(join).contains("already a member")));
        }
    });
    assert_eq!(one_cluster(&nodes), cluster);
    nodes[0].has_message();

    // The queue's only replica is on `b`, so only `c` may leave.
    nodes[1].script("stop_app; ping; force_boot; change_cluster_node_type disc; reset");
    assert_eq!(nodes[1].run("ctl", "list_queues").0, 64);
    let (code, text) = nodes[1].run("ctl", "start_app");
    assert!(code == 70 && text.contains("only in-sync replica of 1 queues"), "{code} {text}");
    one_cluster(&nodes);
    nodes[0].has_message();
    nodes[2].script("stop_app; reset; start_app");
    assert_eq!(nodes[2].status()["cluster"], Value::Null);
    assert_eq!(nodes[0].status()["nodes"].as_array().unwrap().len(), 2);
}

#[test]
fn broker_with_messages_stays_standalone_until_it_is_reset_or_joined() {
    let test = broker_with_messages_stays_standalone_until_it_is_reset_or_joined;
    let Some(hosts) = Hosts::of(test) else { return };
    hosts.set(&ABC);
    let mut nodes = abc("");
    for node in &mut nodes[..2] {
        node.start();
        node.script("await_startup");
        node.publish();
        node.script("stop");
        assert!(node.broker.take().unwrap().wait().0.success());
        node.lines = CLASSIC.into();
        node.start();
        node.logs("has run standalone before");
        node.script("await_startup");
        node.has_message();
    }
    assert_eq!(nodes[1].run("ctl", "reset").0, 64);
    nodes[1].script("stop_app");
    for (line, code, reason) in [
        ("join_cluster rabbit@a", 70, "has 1 messages"),
        ("join_cluster rabbit@b", 70, "with itself"),
        ("--erlang-cookie another -n rabbit@a ping", 69, "secret"),
    ] {
        let refused = nodes[1].run("ctl", line);
        assert!(refused.0 == code && refused.1.contains(reason), "{line}: {refused:?}");
    }
    nodes[1].script("reset");
    nodes[2].lines = CLASSIC.into();
    nodes[2].start();
    // Now new, `b` uses its list, and `a` brings its data into the cluster.
    nodes[1].script("start_app");
    one_cluster(&nodes);
    nodes[2].has_message();
}

#[test]
fn node_whose_name_does_not_resolve_is_reached_where_it_connects_from() {
    let test = node_whose_name_does_not_resolve_is_reached_where_it_connects_from;
    let Some(hosts) = Hosts::of(test) else { return };
    hosts.write(&format!("{} a", hosts.network.machines[0].at(0).ip()));
    let mut nodes = abc("");
    for (node, machine) in nodes.iter_mut().zip(hosts.network.machines) {
        node.machine = Some(machine);
        node.start();
    }
    nodes[1].script("join_cluster rabbit@a");
    nodes[2].script("stop_app; join_cluster rabbit@a; start_app; await_online_nodes 3");
    one_cluster(&nodes);
}

#[test]
fn join_script_works_beside_a_list_of_nodes() {
    let Some(hosts) = Hosts::of(join_script_works_beside_a_list_of_nodes) else { return };
    let mut nodes = abc(CLASSIC);
    nodes.iter_mut().for_each(Rabbit::start);
    nodes[1..].iter().for_each(|node| drop(node.script("stop_app")));
    hosts.set(&ABC);
    nodes[1..].iter().for_each(|node| drop(node.script("join_cluster rabbit@a; start_app")));
    one_cluster(&nodes);
}

#[test]
fn first_pod_of_a_parallel_start_founds_no_cluster_alone() {
    let Some(hosts) = Hosts::of(first_pod_of_a_parallel_start_founds_no_cluster_alone) else {
        return;
    };
    let lines = "_.peer_discovery_backend = k8s\n_.target_cluster_size_hint = 3\n\
                 _.discovery_retry_limit = 1\n_.discovery_retry_interval = 100";
    let names = [("mq-0.nodes", 11), ("mq-1.nodes", 12)];
    let mut nodes = names.map(|(host, ip)| Rabbit::new(host, ip, lines));
    hosts.set(&names);
    nodes[0].start();
    nodes[0].logs("only 1 of the 3 pods");
    nodes[1].start();
    one_cluster(&nodes);
}

#[test]
fn join_is_refused_for_messages_that_arrive_while_it_retries() {
    let test = join_is_refused_for_messages_that_arrive_while_it_retries;
    let Some(hosts) = Hosts::of(test) else { return };
    hosts.set(&ABC);
    let [mut a, mut b, _] = abc("");
    b.start();
    b.script("await_startup");
    // This socket shows that the join has begun.
    let absent = std::net::TcpListener::bind("127.0.0.11:25672").unwrap();
    std::thread::scope(|scope| {
        let join = scope.spawn(|| b.run("ctl", "join_cluster rabbit@a"));
        let attempt = absent.accept().unwrap();
        b.publish();
        drop((absent, attempt));
        a.start();
        let (code, text) = join.join().unwrap();
        assert!(code == 70 && text.contains("has 1 messages"), "{code} {text}");
    });
    b.has_message();
}

#[test]
fn cluster_of_one_that_is_stopped_while_it_starts_keeps_its_messages() {
    let test = cluster_of_one_that_is_stopped_while_it_starts_keeps_its_messages;
    let Some(hosts) = Hosts::of(test) else { return };
    hosts.set(&ABC);
    let mut nodes = abc("");
    for node in &mut nodes[..2] {
        node.start();
        node.script("await_startup");
    }
    let node = &mut nodes[1];
    node.publish();
    assert_eq!(node.run("cluster", "init").0, 0);
    node.kill();
    node.start();
    node.script("stop_app");
    let (code, text) = node.run("ctl", "join_cluster rabbit@a");
    assert!(code == 70 && text.contains("has 1 messages"), "{code} {text}");
}
