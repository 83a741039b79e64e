//! Tests of an exchange's link against scripted brokers, in virtual time.

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_codec::{Properties, PropertiesWriter, Table};
use leveret_model::auth::PasswordHash;
use leveret_model::topology::{BindingWatch, TopologyConfig, default_commands};
use leveret_model::view::{LinkKind, LinkState};
use leveret_model::{BindingSpec, Command, Destination, Timestamp, Topology};
use tokio::task::JoinHandle;

use super::route::BATCH_MAX;
use super::session::{BLOCKING_PATTERNS_MAX, CHECK_INTERVAL};
use super::*;
use crate::testing::{Harness, Peer, Script, Seen};
use crate::{Host, Identity, Transport};

const QUEUE: &str = "federation: amq.topic -> here";

/// A host with a real topology, whose connections go to the harness.
struct Local {
    inner: Arc<dyn Host>,
    topology: Mutex<Topology>,
    cluster_name: Mutex<&'static str>,
}

impl Host for Local {
    fn connect(&self, identity: Identity) -> BoxFuture<'_, Result<Box<dyn Transport>, LinkError>> {
        self.inner.connect(identity)
    }

    fn cluster_name(&self) -> String {
        (*self.cluster_name.lock()).to_owned()
    }

    fn cluster_id(&self) -> String {
        self.inner.cluster_id()
    }

    fn node_name(&self) -> Arc<str> {
        self.inner.node_name()
    }

    fn unix_millis(&self) -> u64 {
        self.inner.unix_millis()
    }

    fn watch_bindings(&self, exchange: &str) -> Option<BindingWatch> {
        self.topology.lock().vhost("/")?.watch_bindings(exchange)
    }
}

/// A link to `amq.topic`, and the names of the queues and exchanges that its upstream has.
struct Fixture {
    harness: Harness,
    local: Arc<Local>,
    existing: Arc<Mutex<BTreeSet<String>>>,
    /// Whether the link's user may declare a lock and a marker.
    may_claim: bool,
}

impl Fixture {
    /// `existing` is abbreviated as by [`summary`].
    fn new(existing: &[&str]) -> Self {
        let harness = Harness::new(LinkKind::FederatedExchange);
        let mut topology = Topology::new(TopologyConfig::default());
        let password = PasswordHash::new(Default::default(), b"pw", [1; 4]);
        for command in default_commands(&"/".into(), &"guest".into(), password, Vec::new()) {
            topology.apply(&command, Timestamp(0)).unwrap();
        }
        let (inner, topology) = (Arc::clone(&harness.cx.host), Mutex::new(topology));
        let local = Arc::new(Local { inner, topology, cluster_name: Mutex::new("here") });
        let existing = existing.iter().map(|name| name.replace('Q', QUEUE)).collect();
        Self { harness, local, existing: Arc::new(Mutex::new(existing)), may_claim: false }
    }

    fn change(&self, command: fn(BindingSpec) -> Command, destination: &str, key: &str) {
        let command = command(BindingSpec {
            vhost: "/".into(),
            source: "amq.topic".into(),
            destination: Destination::Exchange(destination.into()),
            key: key.as_bytes().into(),
            arguments: Table::new(),
        });
        self.local.topology.lock().apply(&command, Timestamp(0)).unwrap();
    }

    fn spawn(&self, options: &[(&str, ParameterValue)]) -> JoinHandle<Result<Ending, LinkError>> {
        let (link, cx) = self.link(options);
        tokio::spawn(async move { link.run(&cx).await })
    }

    fn link(&self, options: &[(&str, ParameterValue)]) -> (ExchangeLink, LinkContext) {
        let mut fields = vec![("uri".into(), "amqp://".into())];
        fields.extend(options.iter().map(|(key, value)| ((*key).into(), value.clone())));
        let selected = Selected { name: "u".into(), value: ParameterValue::Object(fields) };
        let exchange = self.local.topology.lock().exchange("/", "amq.topic").cloned().unwrap();
        let link = ExchangeLink::new(&exchange, &selected).unwrap();
        let LinkContext { id, status, stop, .. } = &*self.harness.cx;
        let (host, status) = (Arc::clone(&self.local), Arc::clone(status));
        let cx = LinkContext { id: id.clone(), host, status, stop: stop.clone() };
        (link, cx)
    }

    /// Accepts the connections of a session, and returns the downstream and the upstream.
    async fn accept(&mut self) -> (Peer, Peer) {
        let (downstream, upstream) = (self.harness.accept().await, self.harness.accept().await);
        let (existing, may_claim) = (Arc::clone(&self.existing), self.may_claim);
        upstream.refuse(move |request| {
            let mut existing = existing.lock();
            match request {
                Request::DeclareQueue { exclusive: true, .. } if !may_claim => return Some(403),
                Request::CheckQueue { name } | Request::CheckExchange { name } => {
                    return (!existing.contains(name)).then_some(404);
                }
                Request::DeclareQueue { name, .. } | Request::DeclareExchange { name, .. } => {
                    existing.insert(name.clone())
                }
                Request::DeleteQueue { name } | Request::DeleteExchange { name } => {
                    existing.remove(name)
                }
                _ => false,
            };
            None
        });
        (downstream, upstream)
    }
}

/// Lists the requests that change the upstream. `Q` stands for the name of the queue.
fn summary(seen: &[Seen]) -> Vec<String> {
    let lines = seen.iter().filter_map(|seen| match seen {
        Seen::Request(Request::DeclareQueue { exclusive: true, .. }) => None,
        Seen::Request(Request::DeclareQueue { name, .. })
        | Seen::Request(Request::DeclareExchange { name, .. }) => Some(format!("declare {name}")),
        Seen::Request(Request::DeleteQueue { name } | Request::DeleteExchange { name }) => {
            Some(format!("delete {name}"))
        }
        Seen::Request(Request::BindQueue(it)) => Some(format!("attach {}", it.source)),
        Seen::Request(Request::BindExchange(it)) => {
            Some(format!("bind {} {}", it.destination, it.routing_key))
        }
        Seen::Request(Request::UnbindExchange(it)) => {
            Some(format!("unbind {} {}", it.destination, it.routing_key))
        }
        Seen::Consume { queue, .. } => Some(format!("consume {queue}")),
        _ => None,
    });
    lines.map(|line| line.replace(QUEUE, "Q")).collect()
}

/// Returns the requests with which a link with one binding connects.
async fn setup(existing: &[&str]) -> String {
    let mut fixture = Fixture::new(existing);
    fixture.change(Command::Bind, "amq.direct", "k");
    let _link = fixture.spawn(&[]);
    let (_downstream, mut upstream) = fixture.accept().await;
    summary(&upstream.until_consume().await).join(", ")
}

#[tokio::test(start_paused = true)]
async fn first_connection_declares_the_missing_upstream_exchange() {
    assert_eq!(
        setup(&[]).await,
        "declare Q, declare amq.topic, declare Q B, attach Q B, bind Q B k, delete Q A, consume Q"
    );
}

#[tokio::test(start_paused = true)]
async fn old_exchange_is_deleted_only_after_the_other_is_complete() {
    assert_eq!(
        setup(&["amq.topic", "Q", "Q B"]).await,
        "declare Q, declare Q A, attach Q A, bind Q A k, delete Q B, consume Q"
    );
    assert_eq!(
        setup(&["amq.topic", "Q", "Q A", "Q B"]).await,
        "declare Q, attach Q A, bind Q A k, delete Q B, \
         declare Q B, attach Q B, bind Q B k, delete Q A, consume Q"
    );
}

#[tokio::test(start_paused = true)]
async fn shared_key_is_bound_once_and_unbound_with_its_last_binding() {
    let mut fixture = Fixture::new(&[]);
    let _link = fixture.spawn(&[]);
    let (_downstream, mut upstream) = fixture.accept().await;
    upstream.until_consume().await;
    fixture.change(Command::Bind, "amq.direct", "k");
    assert_eq!(summary(&upstream.quiet().await), ["bind Q B k"]);
    fixture.change(Command::Bind, "amq.fanout", "k");
    fixture.change(Command::Unbind, "amq.direct", "k");
    assert_eq!(summary(&upstream.quiet().await), [""; 0]);
    fixture.change(Command::Unbind, "amq.fanout", "k");
    fixture.change(Command::Bind, "amq.fanout", "next");
    assert_eq!(summary(&upstream.quiet().await), ["bind Q B next", "unbind Q B k"]);
}

#[tokio::test(start_paused = true)]
async fn backlog_does_not_wait_for_many_bindings() {
    const N: usize = BLOCKING_PATTERNS_MAX + BATCH_MAX;
    let mut fixture = Fixture::new(&["amq.topic", "Q", "Q A"]);
    (0..N).for_each(|n| fixture.change(Command::Bind, "amq.direct", &n.to_string()));
    let _link = fixture.spawn(&[]);
    let (_downstream, mut upstream) = fixture.accept().await;
    upstream.set_n_messages(1);
    assert_eq!(summary(&upstream.until_consume().await), ["declare Q", "consume Q"]);
    let rest = summary(&upstream.quiet().await);
    assert_eq!(rest.iter().filter(|line| line.starts_with("bind Q B")).count(), N);
    assert_eq!(rest.last().unwrap(), "delete Q A");
}

#[tokio::test(start_paused = true)]
async fn check_repeats_bindings_and_declares_a_deleted_route_again() {
    let mut fixture = Fixture::new(&[]);
    fixture.change(Command::Bind, "amq.direct", "k");
    let link = fixture.spawn(&[]);
    let (_downstream, mut upstream) = fixture.accept().await;
    upstream.until_consume().await;
    tokio::time::sleep(CHECK_INTERVAL).await;
    assert_eq!(summary(&upstream.quiet().await), ["bind Q B k"]);

    fixture.existing.lock().remove(&format!("{QUEUE} B"));
    let (_downstream, mut upstream) = fixture.accept().await;
    assert!(summary(&upstream.until_consume().await).contains(&"bind Q B k".to_owned()));
    assert!(!link.is_finished());
}

#[tokio::test(start_paused = true)]
async fn renamed_cluster_forwards_the_old_queue_before_it_deletes_it() {
    let mut fixture = Fixture::new(&["amq.topic"]);
    let _link = fixture.spawn(&[]);
    let (_downstream, mut upstream) = fixture.accept().await;
    upstream.until_consume().await;
    *fixture.local.cluster_name.lock() = "here2";

    let (_downstream, mut upstream) = fixture.accept().await;
    upstream.set_n_messages(1);
    assert_eq!(
        summary(&upstream.until_consume().await).join(", "),
        "declare Q2, declare Q2 B, attach Q2 B, delete Q2 A, delete Q A, delete Q B, consume Q"
    );
    upstream.set_n_messages(0);
    let _deleting = fixture.accept().await;
    let (_downstream, mut upstream) = fixture.accept().await;
    assert_eq!(summary(&upstream.until_consume().await).last().unwrap(), "consume Q2");
    assert!(!fixture.existing.lock().contains(QUEUE));
}

#[tokio::test(start_paused = true)]
async fn message_gets_its_hop_unless_it_has_made_too_many() {
    let mut fixture = Fixture::new(&[]);
    let link = fixture.spawn(&[]);
    let (mut downstream, mut upstream) = fixture.accept().await;
    upstream.until_consume().await;
    let properties = PropertiesWriter { user_id: Some(b"alice"), ..Default::default() };
    upstream.deliver("up", "k", &properties.to_bytes().unwrap(), b"body");
    let published = downstream.published().await;
    assert_eq!((&*published.exchange, &*published.routing_key), ("amq.topic", "k"));
    assert_eq!(fixture.harness.state(), LinkState::Running);
    let properties = Properties::new(&published.properties);
    assert_eq!(properties.user_id(), None);
    let hop = Table(vec![
        ("uri".into(), "amqp://".into()),
        ("exchange".into(), "amq.topic".into()),
        ("redelivered".into(), false.into()),
        ("cluster-name".into(), "there".into()),
        ("vhost".into(), "/".into()),
    ]);
    let headers = Table(vec![("x-received-from".into(), Value::Array(vec![hop.into()]))]);
    assert_eq!(Table::try_from(properties.headers().unwrap()).unwrap(), headers);
    downstream.confirm(1, false);

    let tag = upstream.deliver("up", "k", &published.properties, b"again");
    let seen = upstream.quiet().await;
    assert!(seen.iter().any(|it| matches!(it, Seen::Ack { tag: acked, .. } if *acked == tag)));
    assert_eq!(downstream.quiet().await, []);
    fixture.harness.stop.send_replace(true);
    assert_eq!(link.await.unwrap(), Ok(Ending::Stopped));
}

#[test]
fn unknown_exchange_type_is_recognised_in_all_versions() {
    let text = "unknown exchange type 'x-federation-upstream'";
    assert!(is_unknown_type(&LinkError::closed(503, text)));
    assert!(is_unknown_type(&LinkError::closed(406, text)));
    assert!(!is_unknown_type(&LinkError::closed(406, "inequivalent arg 'x-expires'")));
}

#[tokio::test(start_paused = true)]
async fn quorum_upstream_queue_at_rabbitmq_gets_a_warning() {
    for queue_type in ["classic", "quorum"] {
        let mut fixture = Fixture::new(&[]);
        let _link = fixture.spawn(&[("queue-type", queue_type.into())]);
        let _downstream = fixture.harness.accept().await;
        let script = Script { version: Some("4.3.0"), ..Script::default() };
        fixture.harness.accept_with(script).await.quiet().await;
        let has_warning = fixture.harness.cx.status.fields().iter().any(|it| it.0 == "warning");
        assert_eq!(has_warning, queue_type == "quorum");
    }
}

#[tokio::test(start_paused = true)]
async fn queue_of_another_broker_is_never_shared() {
    for may_claim in [false, true] {
        let mut fixture = Fixture { may_claim, ..Fixture::new(&["amq.topic", "Q", "Q A"]) };
        let (link, cx) = fixture.link(&[]);
        let _attempts = tokio::spawn(async move {
            while let Err(error) = link.run(&cx).await {
                assert!(error.to_string().contains("has another consumer"), "{error}");
                tokio::time::sleep(PREDECESSOR_WAIT).await;
            }
        });
        for is_late in [false, true] {
            let (_downstream, mut upstream) = fixture.accept().await;
            upstream.change(|script| script.n_consumers = 1);
            tokio::time::sleep(CHECK_INTERVAL / 2).await;
            let changes = summary(&upstream.quiet().await);
            assert_eq!(changes.is_empty(), !(may_claim && is_late), "{changes:?}");
            assert!(changes.iter().all(|it| it.contains("Q (") || it.contains("federation-")));
        }
    }
}
