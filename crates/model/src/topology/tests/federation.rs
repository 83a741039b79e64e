//! Tests of the `x-federation-upstream` exchange, the federation policy keys and binding watches.

use super::*;
use crate::command::ApplyTo;
use crate::exchange::federation::{DOWNSTREAM_NAME, DOWNSTREAM_VHOST, MAX_HOPS, TYPE};
use leveret_codec::TableView;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Wake, Waker};

fn upstream_exchange(max_hops: Option<Value>) -> Command {
    let mut arguments = table(&[(DOWNSTREAM_NAME, "down".into()), (DOWNSTREAM_VHOST, "v".into())]);
    arguments.0.extend(max_hops.map(|hops| (MAX_HOPS.to_owned(), hops)));
    let declare = ExchangeDeclare { arguments, ..exchange("link", TYPE) };
    Command::DeclareExchange(declare)
}

fn error_of(topology: &mut Topology, command: &Command) -> String {
    topology.apply(command, NOW).unwrap_err().to_string()
}

fn apply_all<const N: usize>(topology: &mut Topology, commands: [Command; N]) {
    for command in commands {
        topology.apply(&command, NOW).unwrap();
    }
}

#[test]
fn upstream_exchange_drops_messages_at_the_hop_limit_or_from_its_downstream() {
    let mut topology = topology();
    apply_all(
        &mut topology,
        [
            upstream_exchange(Some(Value::Long(2))),
            Command::DeclareQueue(queue("q")),
            Command::Bind(to_queue("link", "q", "")),
            Command::Bind(to_exchange("amq.fanout", "link", "")),
        ],
    );
    let hop = |name: &str, vhost: &str| {
        Value::Table(table(&[("cluster-name", name.into()), ("vhost", vhost.into())]))
    };
    for (header, is_routed) in [
        (Value::Void, true),
        (Value::Array(vec![hop("other", "v")]), true),
        (Value::Array(vec![hop("down", "other")]), true),
        (Value::Array(vec!["no table".into()]), true),
        (Value::Array(vec![hop("down", "v")]), false),
        (Value::Array(vec![hop("a", "v"), hop("b", "v")]), false),
    ] {
        let headers = table(&[("x-received-from", header.clone())]).to_bytes();
        let headers = Some(TableView::new(&headers));
        let message = Routable { headers, ..Routable::from_keys(&[b"k"]) };
        let (vhost, mut routed) = (topology.vhost("/").unwrap(), Routed::new(0));
        vhost.route("amq.fanout", &message, |_| RouteDecision::Route, &mut routed);
        assert_eq!(!routed.is_empty(), is_routed, "{header:?}");
        assert!(!routed.depends_only_on_keys(), "the route must not be cached");
    }
}

#[test]
fn upstream_exchange_keeps_its_type_and_arguments_in_a_snapshot() {
    let mut original = topology();
    apply_all(&mut original, [upstream_exchange(Some(Value::Long(1)))]);
    let restored = original.deferred_clone()();
    let exchange = restored.exchange("/", "link").unwrap();
    assert_eq!(&*exchange.declaration().kind, TYPE);
    assert_eq!(exchange.type_name(), TYPE);
    let arguments = exchange.declaration().arguments;
    let names: Vec<_> = arguments.iter().map(|(name, _)| name).collect();
    assert_eq!(names, [DOWNSTREAM_NAME, DOWNSTREAM_VHOST, MAX_HOPS]);
}

#[test]
fn upstream_exchange_requires_an_equivalent_hop_limit() {
    let mut topology = topology();
    let error = error_of(&mut topology, &upstream_exchange(None));
    assert!(error.contains("Argument x-max-hops missing"), "{error}");
    let error = error_of(&mut topology, &upstream_exchange(Some("1".into())));
    assert!(error.contains("Argument x-max-hops must be of type long"), "{error}");
    let one = || upstream_exchange(Some(Value::Long(1)));
    apply_all(&mut topology, [one(), one()]);
    let error = error_of(&mut topology, &upstream_exchange(Some(Value::Long(2))));
    assert!(error.contains("inequivalent arg 'x-max-hops'"), "{error}");
    let fanout = Command::DeclareExchange(exchange("link", "fanout"));
    let error = error_of(&mut topology, &fanout);
    assert!(error.contains("inequivalent arg 'type'") && error.contains(TYPE), "{error}");
    assert!(topology.apply_committed(&fanout, NOW).is_ok(), "0.1.0 accepts it in a log");
}

#[test]
fn invalid_federation_policy_is_refused_but_replayed_from_a_log() {
    let policy = |fields: &[(&str, &str)]| {
        Command::PutPolicy(PolicySpec {
            vhost: "/".into(),
            name: "p".into(),
            pattern: "x".into(),
            apply_to: ApplyTo::All,
            priority: 0,
            definition: fields.iter().map(|&(key, value)| (key.into(), value.into())).collect(),
        })
    };
    let mut topology = topology();
    apply_all(&mut topology, [policy(&[("federation-upstream-pattern", "^a")])]);
    for (command, text) in [
        (policy(&[("federation-upstream", "a"), ("federation-upstream-set", "all")]), "together"),
        (policy(&[("federation-upstream-pattern", "(a")]), "could not compile pattern (a"),
    ] {
        let error = error_of(&mut topology, &command);
        assert!(error.contains(text), "{error}");
        assert!(topology.apply_committed(&command, NOW).is_ok());
    }
}

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn watch_counts_the_bindings_of_its_exchange_until_it_is_deleted() {
    let mut topology = topology();
    apply_all(
        &mut topology,
        [
            Command::DeclareExchange(exchange("x", "topic")),
            Command::DeclareQueue(queue("q")),
            Command::DeclareQueue(QueueDeclare { durable: false, ..queue("t") }),
            Command::Bind(to_queue("x", "q", "a")),
            Command::Bind(to_exchange("x", "amq.direct", "a")),
        ],
    );
    let watch = topology.vhost("/").unwrap().watch_bindings("x").unwrap();
    let changes = || {
        let changes = watch.take().unwrap().into_iter();
        changes.map(|(pattern, n)| (pattern.key().to_vec(), n)).collect::<Vec<_>>()
    };
    assert_eq!(changes(), [(b"a".to_vec(), 2)]);

    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(Arc::clone(&wakes));
    assert!(watch.poll_changed(&mut Context::from_waker(&waker)).is_pending());
    apply_all(&mut topology, [Command::Bind(to_queue("amq.topic", "q", "other"))]);
    assert_eq!(wakes.0.load(Ordering::Relaxed), 0);
    let brief = || to_queue("x", "q", "brief");
    let transient = Command::Bind(to_queue("x", "t", "b"));
    apply_all(&mut topology, [Command::Bind(brief()), Command::Unbind(brief()), transient]);
    assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    assert_eq!(changes(), [(b"b".to_vec(), 1)]);

    let delete = Command::DeleteQueue { vhost: "/".into(), name: "t".into(), id: None };
    apply_all(&mut topology, [delete]);
    assert_eq!(changes(), [(b"b".to_vec(), -1)]);
    let delete = Command::DeleteExchange { vhost: "/".into(), name: "x".into(), if_unused: false };
    apply_all(&mut topology, [delete, Command::DeclareExchange(exchange("x", "topic"))]);
    assert!(watch.take().is_none());
}
