//! Tests that a change invalidates every route that it affects, and spares unrelated ones.

use super::*;
use crate::command::{ApplyTo, TopicPermissionSpec};
use proptest::prelude::*;

/// A route as a channel caches it.
struct Cached {
    address: (String, &'static str),
    /// `None` if the exchange does not exist.
    queues: Option<Vec<QueueId>>,
    dependencies: RouteDependencies,
    version: u64,
}

impl Cached {
    fn new(topology: &Topology, exchange: &str, key: &'static str) -> Self {
        let (mut out, keys) = (Routed::new(0), [key.as_bytes()]);
        let message = Routable::from_keys(&keys);
        let vhost = topology
            .vhost("/")
            .filter(|vhost| vhost.route(exchange, &message, |_| RouteDecision::Route, &mut out));
        let mut queues = out.queues().to_vec();
        queues.sort_unstable();
        Self {
            address: (exchange.into(), key),
            queues: vhost.map(|_| queues),
            dependencies: vhost
                .map(|vhost| RouteDependencies::of_route(vhost, keys[0], &out))
                .unwrap_or_default(),
            version: topology.routing_version.load(Ordering::Relaxed),
        }
    }

    fn is_invalid(&self, topology: &Topology) -> bool {
        topology.route_versions().has_changed(&self.dependencies, self.version)
    }
}

const EXCHANGES: [&str; 6] = ["", "x1", "x2", "x3", "x4", "amq.direct"];
const KINDS: [&str; 5] = ["direct", "fanout", "topic", "x-modulus-hash", "x-consistent-hash"];
/// The names of the queues, which are also the routing keys.
const KEYS: [&str; 3] = ["1", "2", "3"];

#[derive(Clone, Debug)]
enum Step {
    Apply(Box<Command>),
    MarkDeleting(&'static str),
    Unmark,
}

fn alternate_policy(pattern: &str, alternate: &str) -> Command {
    Command::PutPolicy(PolicySpec {
        vhost: "/".into(),
        name: "p".into(),
        pattern: pattern.into(),
        apply_to: ApplyTo::Exchanges,
        priority: 0,
        definition: [("alternate-exchange".into(), ParameterValue::String(alternate.into()))]
            .into(),
    })
}

fn delete_queue(name: &str) -> Command {
    Command::DeleteQueue { vhost: "/".into(), name: name.into(), id: None }
}

fn command() -> impl Strategy<Value = Command> {
    let name = || prop::sample::select(&EXCHANGES[1..]);
    let key = || prop::sample::select(&KEYS[..]);
    let binding = move || {
        let binding_key = || prop_oneof![4 => key(), 1 => Just("#")];
        prop_oneof![
            (name(), key(), binding_key()).prop_map(|(from, to, key)| to_queue(from, to, key)),
            (name(), name(), binding_key()).prop_map(|(from, to, key)| to_exchange(from, to, key)),
        ]
    };
    let new_queue = (key(), 0..3).prop_map(|(name, kind)| {
        let exclusive_owner = (kind == 2).then_some(ConnectionId(1));
        Command::DeclareQueue(QueueDeclare { durable: kind == 0, exclusive_owner, ..queue(name) })
    });
    let kind = prop::sample::select(&KINDS[..]);
    let new_exchange = (name(), kind, prop::option::of(name()), any::<(bool, bool)>()).prop_map(
        |(name, kind, alternate, (durable, auto_delete))| {
            let fields = alternate.map(|name| ("alternate-exchange", Value::from(name)));
            let arguments = table(fields.as_slice());
            let declare = exchange(name, kind);
            Command::DeclareExchange(ExchangeDeclare { durable, auto_delete, arguments, ..declare })
        },
    );
    let rare = prop_oneof![
        (name(), name()).prop_map(|(of, alternate)| alternate_policy(of, alternate)),
        Just(Command::DeletePolicy { vhost: "/".into(), name: "p".into() }),
        Just(Command::DeleteOwned { connection: ConnectionId(1) }),
        Just(Command::PutVhost(VhostSpec { name: "/".into(), ..VhostSpec::default() })),
    ];
    prop_oneof![
        20 => new_queue,
        20 => new_exchange,
        60 => binding().prop_map(Command::Bind),
        30 => binding().prop_map(Command::Unbind),
        5 => key().prop_map(delete_queue),
        5 => name().prop_map(|name| {
            Command::DeleteExchange { vhost: "/".into(), name: name.into(), if_unused: false }
        }),
        12 => rare,
        1 => Just(Command::DeleteVhost { name: "/".into() }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => command().prop_map(|command| Step::Apply(Box::new(command))),
        1 => prop::sample::select(&KEYS[..]).prop_map(Step::MarkDeleting),
        1 => Just(Step::Unmark),
    ]
}

proptest! {
    /// Committed commands skip admission, so they also replace transient queues and exchanges, as
    /// Raft entries and snapshots from other nodes do.
    #[test]
    fn valid_route_equals_a_fresh_one(
        steps in prop::collection::vec((step(), any::<bool>()), 1..120),
    ) {
        let mut topology = topology();
        let addresses = EXCHANGES.into_iter().flat_map(|name| KEYS.map(|key| (name, key)));
        let mut cache: Vec<_> =
            addresses.map(|(name, key)| Cached::new(&topology, name, key)).collect();
        for (step, is_committed) in steps {
            match &step {
                Step::Apply(command) if is_committed => _ = topology.apply_committed(command, NOW),
                Step::Apply(command) => _ = topology.apply(command, NOW),
                Step::MarkDeleting(name) => {
                    if let Some(id) = topology.queue("/", name).map(|queue| queue.id) {
                        topology.mark_queue_deleting(id, delete_queue(name));
                    }
                }
                Step::Unmark => _ = topology.unmark_deleting_queues(|_, _| true),
            }
            for cached in &mut cache {
                let fresh = Cached::new(&topology, &cached.address.0, cached.address.1);
                if cached.is_invalid(&topology) {
                    *cached = fresh;
                } else {
                    prop_assert_eq!(&cached.queues, &fresh.queues, "{:?} {:?}", fresh.address, step);
                }
            }
        }
    }
}

#[test]
fn churn_of_other_queues_and_exchanges_spares_a_route() {
    let mut topology = topology();
    topology.queues(&["steady"]);
    topology
        .bind_all(&[to_queue("amq.direct", "steady", "k"), to_queue("amq.topic", "steady", "#")]);
    let addresses = [("", "steady"), ("amq.direct", "k"), ("amq.topic", "a.b")];
    let mut n_invalid = 0;
    for n in 0..100 {
        let routes = addresses.map(|(name, key)| Cached::new(&topology, name, key));
        let name = format!("temporary-{n}");
        let owner = ConnectionId(n);
        let id = topology.declare(QueueDeclare { exclusive_owner: Some(owner), ..queue(&name) }).id;
        let own = ExchangeDeclare { durable: false, auto_delete: true, ..exchange(&name, "topic") };
        topology.apply_ok(Command::DeclareExchange(own));
        topology.bind_all(&[to_queue(&name, &name, "#"), to_queue("amq.direct", &name, &name)]);
        topology.mark_queue_deleting(id, delete_queue(&name));
        topology.apply_ok(Command::DeleteOwned { connection: owner });
        n_invalid += routes.iter().filter(|route| route.is_invalid(&topology)).count();
    }
    assert!(n_invalid < 10, "{n_invalid} of 300 routes, more than hash collisions explain");
}

#[test]
fn change_of_access_or_tracing_invalidates_every_route() {
    let (user, vhost) = (Arc::<str>::from("guest"), Arc::<str>::from("/"));
    let commands = [
        Command::SetTopicPermission(TopicPermissionSpec {
            user: user.clone(),
            vhost: vhost.clone(),
            exchange: "amq.topic".into(),
            write: "^a".into(),
            read: "^a".into(),
        }),
        Command::SetPermission(PermissionSpec {
            user: user.clone(),
            vhost: vhost.clone(),
            configure: "".into(),
            write: "".into(),
            read: "".into(),
        }),
        Command::ClearPermission { user: user.clone(), vhost: vhost.clone() },
        Command::PutUser(UserSpec { name: user.clone(), password: None, tags: Vec::new() }),
        Command::DeleteUser { name: user },
        Command::SetTracing { vhost: vhost.clone(), on: true },
        Command::DeleteVhost { name: vhost },
    ];
    let mut topology = topology();
    for command in commands {
        let route = Cached::new(&topology, "amq.topic", "k");
        topology.apply_ok(command.clone());
        assert!(route.is_invalid(&topology), "{command:?}");
        assert!(topology.route_versions().global() > route.version, "{command:?}");
    }
}

#[test]
fn route_through_many_exchanges_depends_on_every_change() {
    let mut topology = topology();
    for n in 0..12 {
        topology.exchanges(&[(&format!("x{n}"), "fanout")]);
        topology.bind_all(&[to_exchange("amq.fanout", &format!("x{n}"), "")]);
    }
    let route = Cached::new(&topology, "amq.fanout", "k");
    assert!(!route.is_invalid(&topology));
    topology.queues(&["unrelated"]);
    assert!(route.is_invalid(&topology));
}
