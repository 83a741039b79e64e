//! Tests of filters and actions on the AMQP 1.0 form of a message.

use super::Amqp10Reader;
use leveret_amqp10 as amqp;
use leveret_codec::{Properties, PropertiesWriter, Table, TableView, Value};
use leveret_model::auth::{HashAlgorithm, PasswordHash};
use leveret_model::command::ArgumentsSpec;
use leveret_model::exchange::rules::{
    Correlation, FAULT_REASON, Filter, Rule, RuleCopy, RuleInput, Sql, TYPE,
};
use leveret_model::record::sections::{SectionKind, Sections};
use leveret_model::record::{Body, NewRecord};
use leveret_model::topology::default_commands;
use leveret_model::topology::route_test::RouteTest;
use leveret_model::{
    Applied, BindingSpec, Block, Command, Destination, ExchangeDeclare, ExchangeState, Outcome,
    QueueDeclare, QueueMeta, Routable, RouteDecision, Routed, Timestamp, Topology, TopologyCommand,
    TopologyConfig,
};
use std::sync::Arc;

const NOW: Timestamp = Timestamp(1);

fn topology() -> Topology {
    let mut topology = Topology::new(TopologyConfig::default());
    let password = PasswordHash::new(HashAlgorithm::Sha256, b"guest", [0; 4]);
    for command in default_commands(&"/".into(), &"guest".into(), password, Vec::new()) {
        run(&mut topology, command);
    }
    topology.set_rule_reader(&Amqp10Reader);
    topology
}

fn declare(topology: &mut Topology, queue: QueueDeclare) -> Arc<QueueMeta> {
    match run(topology, Command::DeclareQueue(queue)).outcome {
        Outcome::QueueDeclared { queue, .. } => queue,
        other => panic!("{other:?}"),
    }
}

fn table(fields: &[(&str, Value)]) -> Table {
    Table(fields.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect())
}

fn to_queue(source: &str, queue: &str, key: &str) -> BindingSpec {
    BindingSpec {
        vhost: "/".into(),
        source: source.into(),
        destination: Destination::Queue(queue.into()),
        key: key.as_bytes().into(),
        arguments: Table::new(),
    }
}

fn topic(arguments: &[(&str, Value)]) -> Command {
    let arguments = table(arguments);
    Command::DeclareExchange(ExchangeDeclare {
        vhost: "/".into(),
        name: "t".into(),
        kind: TYPE.into(),
        durable: true,
        auto_delete: false,
        internal: false,
        arguments,
        user: "guest".into(),
    })
}

fn durable(name: &str, arguments: &[(&str, Value)]) -> QueueDeclare {
    QueueDeclare {
        vhost: "/".into(),
        name: name.into(),
        server_named: false,
        durable: true,
        exclusive_owner: None,
        auto_delete: false,
        arguments: table(arguments),
        user: "guest".into(),
        id: None,
    }
}

fn bind(queue: &str, name: &str, filter: Filter, action: Option<&str>) -> Command {
    let arguments = Rule { name: name.into(), filter, action: action.map(Sql::new) }.arguments();
    Command::Bind(BindingSpec { arguments, ..to_queue("t", queue, name) })
}

fn sql(text: &str) -> Filter {
    Filter::Sql(Sql::new(text))
}

fn run(topology: &mut Topology, command: impl Into<TopologyCommand>) -> Applied {
    topology.apply_command(&command.into()).unwrap()
}

/// Has the topic `t`, and the queue `s` with the dead-letter queue `dead`.
fn with_rules(rules: impl IntoIterator<Item = Command>) -> Topology {
    let mut topology = topology();
    run(&mut topology, topic(&[]));
    declare(&mut topology, durable("dead", &[]));
    let letters =
        [("x-dead-letter-exchange", "".into()), ("x-dead-letter-routing-key", "dead".into())];
    declare(&mut topology, durable("s", &letters));
    for rule in rules {
        run(&mut topology, rule);
    }
    topology
}

/// Returns the properties and sections of an AMQP 1.0 message with a subject and `Amount`.
fn order(subject: &str, amount: i32) -> (Vec<u8>, Vec<u8>) {
    let application = amqp::MapBuf::new(|map| {
        map.string_entry("Amount", amqp::Value::Int(amount));
        map.string_entry("id", amqp::Value::Uuid([7; 16]));
    });
    let properties = amqp::Properties { subject: Some(subject), ..Default::default() };
    let (application_properties, mut sent) = (application.view(), Vec::new());
    amqp::Head { properties, application_properties, ..Default::default() }.encode(&mut sent);
    amqp::put_data(&mut sent, b"body");
    let (message, mut inbound) = (amqp::Message::decode(&sent).unwrap(), amqp::Inbound::default());
    let converted = inbound.convert(&message, &amqp::InboundOptions::default()).unwrap();
    (converted.properties.to_vec(), converted.encoded_section.to_vec())
}

fn publish(topology: &Topology, (properties, sections): &(Vec<u8>, Vec<u8>)) -> Routed {
    let (sections, mut routed) = (Sections::parse(sections).unwrap(), Routed::new(0));
    let input = || RuleInput { properties, body: b"body", sections, now: NOW };
    let (vhost, message) = (topology.vhost("/").unwrap(), Routable::from_keys(&[b""]));
    assert!(vhost.route_with("t", &message, input, |_| RouteDecision::Route, &mut routed));
    routed
}

/// Makes the copies of a message that was [published](publish).
fn make_copies(routed: &Routed, (properties, sections): &(Vec<u8>, Vec<u8>)) -> Vec<RuleCopy> {
    let record = NewRecord {
        address: b"\x01t\x00",
        properties,
        persistent: false,
        priority: 0,
        expires_at: None,
        body: Body::Inline(b"body"),
    };
    let sections = Sections::parse(sections).unwrap();
    routed.copies().iter().map(|copy| copy.make(&record, sections)).collect()
}

fn delivered(copy: &RuleCopy) -> Vec<u8> {
    let section = copy.sections.view().get(SectionKind(amqp::SECTION_KIND)).map(|it| it.content);
    let stored =
        amqp::Stored { properties: &copy.properties, body: b"body", section, ..Default::default() };
    amqp::Outbound::default().convert(&stored, &amqp::Additions::default()).parts().concat()
}

fn headers(copy: &RuleCopy) -> Table {
    Table::try_from(Properties::new(&copy.properties).headers().unwrap()).unwrap()
}

#[test]
fn filters_see_the_subject_and_match_once() {
    let red = Correlation {
        system: table(&[("Label", "order".into()), ("To", Value::Void)]),
        properties: table(&[("amount", Value::Long(5))]),
    };
    let topology = with_rules([
        bind("s", "a", Filter::Correlation(red), None),
        bind("s", "b", sql("sys.Label LIKE 'ord%' AND amount >= 5"), None),
        bind("dead", "never", Filter::False, None),
    ]);
    for (subject, amount, n) in [("order", 5, 1), ("ordinal", 9, 1), ("order", 4, 0), ("x", 5, 0)] {
        let routed = publish(&topology, &order(subject, amount));
        assert_eq!((routed.queues().len(), routed.copies().len()), (n, 0), "{subject} {amount}");
        assert!(!routed.depends_only_on_keys());
    }
}

#[test]
fn each_action_changes_its_own_copy_in_both_forms() {
    let topology = with_rules([
        bind("s", "plain", Filter::True, None),
        bind("s", "a", Filter::True, Some("SET amount = amount + 1; SET sys.Label = 'big'")),
        bind("s", "b", Filter::True, Some("REMOVE AMOUNT; SET sys.SessionId = 'g'")),
    ]);
    let routed = publish(&topology, &order("order", 5));
    let ([queue], [a, b]) = (routed.queues(), routed.copies()) else { panic!("{routed:?}") };
    assert_eq!([a.queue, b.queue], [*queue; 2]);
    let [a, b] = &make_copies(&routed, &order("order", 5))[..] else { unreachable!() };
    assert_eq!(headers(a).get("Amount"), Some(&Value::Int(6)));
    assert_eq!(headers(b).get("Amount"), None);
    assert_eq!(Properties::new(&b.properties).app_id(), Some(&b"g"[..]));
    for (copy, subject, amount) in [(a, "big", Some(amqp::Value::Int(6))), (b, "order", None)] {
        let bytes = delivered(copy);
        let amqp::Message { head, body, .. } = amqp::Message::decode(&bytes).unwrap();
        assert_eq!(
            (head.properties.subject, body.only_data()),
            (Some(subject), Some(&b"body"[..]))
        );
        assert_eq!(head.application_properties.get("Amount"), amount);
        assert_eq!(head.application_properties.get("id"), Some(amqp::Value::Uuid([7; 16])));
    }
}

#[test]
fn action_keeps_what_only_amqp_0_9_1_can_express() {
    let action = "SET size = 'large'; SET sys.TimeToLive = '00:02:00'; SET sys.To = 'far'";
    let topology = with_rules([bind("s", "a", sql("n = 1"), Some(action))]);
    let nested = Value::Table(table(&[("k", Value::Short(1))]));
    let sent = table(&[("n", Value::Byte(1)), ("nested", nested.clone())]).to_bytes();
    let writer = PropertiesWriter { headers: Some(&sent), type_: Some(b"t"), ..Default::default() };
    let properties = writer.to_bytes().unwrap();
    let message = (properties.clone(), Vec::new());
    let routed = publish(&topology, &message);
    let copies = make_copies(&routed, &message);
    let ([], [copy]) = (routed.queues(), &copies[..]) else { panic!("{routed:?}") };
    let wanted = [
        ("n", Value::Byte(1)),
        ("nested", nested),
        ("RuleName", "a".into()),
        ("size", "large".into()),
    ];
    assert_eq!(headers(copy), table(&wanted));
    let changed = Properties::new(&copy.properties);
    assert_eq!((changed.type_(), changed.expiration()), (Some(&b"t"[..]), Some(&b"120000"[..])));
    assert_eq!(amqp::Message::decode(&delivered(copy)).unwrap().head.properties.to, Some("far"));

    let headers = Some(TableView::new(&sent));
    let message = Routable { routing_keys: &[b""], headers, properties: &properties };
    let test = RouteTest::start(topology.vhost("/").unwrap(), "t", &message).unwrap();
    assert_eq!(test.explain(&message).queues, ["s".into()]);
}

#[test]
fn failed_rule_dead_letters_unless_the_message_arrives_or_that_is_off() {
    let mut topology = with_rules([
        bind("s", "divide", sql("10 / amount = 1"), None),
        bind("s", "label", sql("sys.Label = 'wanted'"), None),
    ]);
    let routed = publish(&topology, &order("other", 0));
    let ([], [letter]) = (routed.queues(), routed.copies()) else { panic!("{routed:?}") };
    assert_eq!(letter.queue, topology.queue("/", "dead").unwrap().id);
    let letter = &make_copies(&routed, &order("other", 0))[0];
    assert_eq!(headers(letter).get("x-dead-letter-reason"), Some(&FAULT_REASON.into()));
    let routed = publish(&topology, &order("wanted", 0));
    assert_eq!((routed.queues().len(), routed.copies().len()), (1, 0));

    let queue = Arc::clone(topology.queue("/", "s").unwrap());
    let mut arguments = queue.arguments.clone();
    arguments.insert("x-dead-letter-filter-errors", Value::Bool(false));
    run(&mut topology, ArgumentsSpec::of_queue(&queue, arguments));
    assert!(publish(&topology, &order("other", 0)).copies().is_empty());
}

#[test]
fn topic_drops_duplicates_before_its_rules() {
    let mut topology = topology();
    let on = ("x-message-deduplication", Value::Bool(true));
    run(&mut topology, topic(&[on, ("x-deduplication-property", "message_id".into())]));
    declare(&mut topology, durable("s", &[]));
    run(&mut topology, bind("s", "r", Filter::True, Some("SET a = 1")));
    let (vhost, mut routed) = (topology.vhost("/").unwrap(), Routed::new(0));
    let mut state = ExchangeState::new(vhost.exchange("t").unwrap()).unwrap();
    let writer = PropertiesWriter { message_id: Some(b"1"), ..Default::default() };
    let properties = &writer.to_bytes().unwrap();
    for n_copies in [1, 0] {
        let message = Routable { properties, ..Routable::from_keys(&[b""]) };
        vhost.route("t", &message, |_| state.admit(properties, NOW, Block::new), &mut routed);
        assert_eq!(routed.copies().len(), n_copies);
    }
}

#[test]
fn message_without_a_session_goes_to_the_dead_letters_of_a_session_subscription() {
    let mut topology = with_rules([bind("s", "plain", Filter::True, None)]);
    let arguments = [
        ("x-queue-type", "quorum".into()),
        ("x-requires-session", Value::Bool(true)),
        ("x-dead-letter-exchange", "".into()),
        ("x-dead-letter-routing-key", "dead".into()),
    ];
    let sessions = declare(&mut topology, durable("sessions", &arguments)).id;
    let [plain, dead] = ["s", "dead"].map(|name| topology.queue("/", name).unwrap().id);
    run(&mut topology, bind("sessions", "plain", Filter::True, None));
    let writer = PropertiesWriter { app_id: Some(b"g"), ..Default::default() };
    let routed = publish(&topology, &(writer.to_bytes().unwrap(), Vec::new()));
    assert!(routed.queues().len() == 2 && !routed.depends_only_on_keys());

    run(&mut topology, bind("sessions", "a", Filter::True, Some("SET sys.SessionId = 'g'")));
    run(&mut topology, bind("sessions", "b", Filter::True, Some("SET b = 1")));
    let routed = publish(&topology, &order("", 0));
    assert_eq!(routed.queues(), [plain]);
    assert_eq!(Vec::from_iter(routed.copies().iter().map(|it| it.queue)), [sessions, dead, dead]);
    let reason = Value::from("Session id is null");
    let copies = make_copies(&routed, &order("", 0));
    assert_eq!(headers(&copies[2]).get("x-dead-letter-reason"), Some(&reason));
}

#[test]
fn clone_of_a_topology_keeps_the_reader() {
    let topology = with_rules([bind("s", "r", sql("sys.Label = 'order'"), None)]);
    let clone = topology.deferred_clone()();
    assert_eq!(publish(&clone, &order("order", 1)).queues().len(), 1);
}

#[test]
fn copy_has_the_name_of_its_rule_unless_the_action_replaces_it() {
    let topology = with_rules([
        bind("s", "large", Filter::True, Some("SET seen = 1")),
        bind("s", "urgent", Filter::True, Some("SET RuleName = rulename + '-' + amount")),
    ]);
    let routed = publish(&topology, &order("order", 5));
    let copies = make_copies(&routed, &order("order", 5));
    let names = copies.iter().map(|copy| headers(copy).get("RuleName").cloned());
    assert_eq!(Vec::from_iter(names), [Some("large".into()), Some("urgent-5".into())]);
}

#[test]
fn filter_reads_the_time_spans_and_times_of_dotnet() {
    let application = amqp::MapBuf::new(|map| {
        for (key, descriptor, ticks) in [
            ("span", "com.microsoft:timespan", 20_000),
            ("at", "com.microsoft:datetime-offset", 621_355_968_000_030_000),
        ] {
            map.string(key);
            map.described_by(amqp::Value::Symbol(descriptor), |out| {
                out.value(amqp::Value::Long(ticks));
            });
        }
    });
    let mut sent = Vec::new();
    amqp::Head { application_properties: application.view(), ..Default::default() }
        .encode(&mut sent);
    amqp::put_data(&mut sent, b"body");
    let (message, mut inbound) = (amqp::Message::decode(&sent).unwrap(), amqp::Inbound::default());
    let converted = inbound.convert(&message, &amqp::InboundOptions::default()).unwrap();
    let stored = (converted.properties.to_vec(), converted.encoded_section.to_vec());
    let topology = with_rules([bind("s", "r", sql("at - span = sys.EnqueuedTimeUtc"), None)]);
    assert_eq!(publish(&topology, &stored).queues().len(), 1);
}
