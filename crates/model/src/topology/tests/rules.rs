//! Tests of Service Bus topics, of changed arguments, and of the arguments of forwarding.

use super::*;
use crate::command::{ArgumentsSpec, TopologyCommand};
use crate::exchange::ExchangeState;
use crate::exchange::rules::{
    Correlation, FAULT_REASON, Filter, RULES_PER_TOPIC_MAX, Rule, RuleCopy, RuleInput,
    SQL_RULES_PER_TOPIC_MAX, SUBSCRIPTIONS_PER_TOPIC_MAX, Sql, TYPE,
};
use crate::record::sections::{SectionKind, Sections};
use crate::topology::route_test::RouteTest;
use leveret_amqp10 as amqp;
use leveret_codec::{Properties, PropertiesWriter, TableView};

fn topic(arguments: &[(&str, Value)]) -> Command {
    let arguments = table(arguments);
    Command::DeclareExchange(ExchangeDeclare { durable: true, arguments, ..exchange("t", TYPE) })
}

fn durable(name: &str, arguments: &[(&str, Value)]) -> QueueDeclare {
    QueueDeclare { durable: true, arguments: table(arguments), ..queue(name) }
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

fn refusal(topology: &mut Topology, command: impl Into<TopologyCommand>) -> String {
    topology.apply_command(&command.into()).unwrap_err().to_string()
}

/// Has the topic `t`, and the queue `s` with the dead-letter queue `dead`.
fn with_rules(rules: impl IntoIterator<Item = Command>) -> Topology {
    let mut topology = topology();
    run(&mut topology, topic(&[]));
    topology.declare(durable("dead", &[]));
    let letters =
        [("x-dead-letter-exchange", "".into()), ("x-dead-letter-routing-key", "dead".into())];
    topology.declare(durable("s", &letters));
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
fn route_is_cached_only_while_every_rule_matches_everything() {
    let mut topology = with_rules([Command::Bind(to_queue("t", "s", "any"))]);
    let bytes = topology.vhost("/").unwrap().object_bytes;
    let Command::Bind(spec) = bind("dead", "r", sql("a = 1"), None) else { unreachable!() };
    run(&mut topology, Command::Bind(spec.clone()));
    assert!(!publish(&topology, &order("", 0)).depends_only_on_keys());
    run(&mut topology, Command::Unbind(spec));
    let routed = publish(&topology, &order("", 0));
    assert!(routed.depends_only_on_keys() && routed.queues().len() == 1);
    assert_eq!(topology.vhost("/").unwrap().object_bytes, bytes);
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
    let routed = publish(&topology, &(properties.clone(), Vec::new()));
    let ([], [copy]) = (routed.queues(), routed.copies()) else { panic!("{routed:?}") };
    let wanted = [("n", Value::Byte(1)), ("nested", nested), ("size", "large".into())];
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
    assert_eq!(headers(letter).get("x-dead-letter-reason"), Some(&FAULT_REASON.into()));
    let routed = publish(&topology, &order("wanted", 0));
    assert_eq!((routed.queues().len(), routed.copies().len()), (1, 0));

    let queue = Arc::clone(topology.queue("/", "s").unwrap());
    let mut arguments = queue.arguments.clone();
    arguments.insert("x-dead-letter-filter-errors", Value::Bool(false));
    run(&mut topology, ArgumentsSpec::of_queue(&queue, arguments));
    assert_eq!(publish(&topology, &order("other", 0)).copies(), []);
}

#[test]
fn invalid_rules_and_topics_are_refused() {
    let mut topology = with_rules([]);
    let unknown = Correlation { system: table(&[("Size", "1".into())]), ..Default::default() };
    let scheduling = Some("SET sys.ScheduledEnqueueTimeUtc = 1");
    let arguments = table(&[("x-sql-action", "SET a = 1".into())]);
    let to_fanout = BindingSpec { arguments, ..to_exchange("t", "amq.fanout", "") };
    let marked = table(&[("x-leveret-exchange-type", TYPE.into())]);
    let marked = ExchangeDeclare { arguments: marked, ..exchange("u", "fanout") };
    for (command, text) in [
        (bind("s", "r", sql("a ="), None), "invalid filter"),
        (bind("s", "r", Filter::Correlation(unknown), None), "the system properties are"),
        (bind("s", "r", Filter::True, scheduling), "not supported"),
        (Command::Bind(to_fanout), "must be a queue"),
        (
            Command::DeclareExchange(ExchangeDeclare { durable: false, ..exchange("u", TYPE) }),
            "durable",
        ),
        (Command::DeclareExchange(marked), "reserved"),
        (Command::DeclareExchange(exchange("t", "fanout")), "inequivalent arg 'type'"),
        (topic(&[("x-message-deduplication", Value::Bool(true))]), "inequivalent"),
    ] {
        let refusal = refusal(&mut topology, command);
        assert!(refusal.contains(text), "{refusal}");
    }
    let legacy = TopologyCommand::from(topic(&[])).into_legacy().unwrap_err();
    assert!(legacy.to_string().contains("needs feature level 2"));
}

#[test]
fn rules_and_subscriptions_beyond_the_limits_are_refused() {
    let rule = |n: usize, filter| bind("s", &n.to_string(), filter, None);
    let mut topology = with_rules((0..SQL_RULES_PER_TOPIC_MAX).map(|n| rule(n, sql("a = 1"))));
    assert!(refusal(&mut topology, rule(0, sql("a = 2"))).ends_with("2000 rules with SQL"));
    for n in 1..=SUBSCRIPTIONS_PER_TOPIC_MAX {
        topology.declare(queue(&n.to_string()));
        let result = topology.apply_command(&bind(&n.to_string(), "", Filter::True, None).into());
        assert_eq!(result.is_ok(), n < SUBSCRIPTIONS_PER_TOPIC_MAX);
    }
    for n in topology.vhost("/").unwrap().count_rules("t").0..RULES_PER_TOPIC_MAX {
        run(&mut topology, rule(n, Filter::False));
    }
    assert!(refusal(&mut topology, rule(0, Filter::False)).ends_with("10000 rules"));
}

#[test]
fn topic_drops_duplicates_before_its_rules() {
    let mut topology = topology();
    let on = ("x-message-deduplication", Value::Bool(true));
    run(&mut topology, topic(&[on, ("x-deduplication-property", "message_id".into())]));
    topology.declare(durable("s", &[]));
    run(&mut topology, bind("s", "r", Filter::True, Some("SET a = 1")));
    let (vhost, mut routed) = (topology.vhost("/").unwrap(), Routed::new(0));
    let mut state = ExchangeState::new(vhost.exchange("t").unwrap()).unwrap();
    let writer = PropertiesWriter { message_id: Some(b"1"), ..Default::default() };
    let properties = &writer.to_bytes().unwrap();
    for n_copies in [1, 0] {
        let message = Routable { properties, ..Routable::from_keys(&[b""]) };
        vhost.route(
            "t",
            &message,
            |_| state.admit(properties, NOW, crate::Block::new),
            &mut routed,
        );
        assert_eq!(routed.copies().len(), n_copies);
    }
}

#[test]
fn changed_arguments_reconfigure_and_reach_snapshots_events_and_the_timeline() {
    let rules = || [bind("s", "r", sql("a = 1"), None)];
    let (mut topology, mut behind) = (with_rules(rules()), with_rules(rules()));
    let queue = Arc::clone(topology.queue("/", "dead").unwrap());
    let update = |name, value| ArgumentsSpec::of_queue(&queue, table(&[(name, value)]));
    assert!(
        refusal(&mut topology, update("x-max-priority", Value::Int(3))).contains("inequivalent")
    );
    assert!(
        refusal(&mut topology, update("x-message-ttl", Value::Int(-1))).contains("invalid arg")
    );
    let later = ArgumentsSpec { id: Some(QueueId(99)), ..update("x-message-ttl", Value::Int(1)) };
    assert!(refusal(&mut topology, later).contains("no queue"));
    let of_topic = table(&[("x-cache-ttl", Value::Int(9))]);
    let of_topic = ArgumentsSpec::of_topic(topology.exchange("/", "t").unwrap(), of_topic);
    let of_queue = update("x-message-ttl", Value::Int(7));
    for (spec, event) in [(of_queue, "queue.updated"), (of_topic, "exchange.updated")] {
        let command = TopologyCommand::from(spec);
        let applied = run(&mut topology, command.clone());
        assert_eq!(command.events(&applied, &topology, "node").len(), 1);
        assert_eq!(command.note(&applied, &topology, NOW).unwrap().event, event);
        assert!(run(&mut topology, command.clone()).changes.is_empty());
        assert!(command.into_legacy().is_err());
    }
    assert_eq!(topology.queue_by_id(queue.id).unwrap().settings.message_ttl, Some(7));

    let (snapshot, mut restored) = (topology.snapshot(), Topology::new(TopologyConfig::default()));
    for command in &snapshot {
        restored.execute_command(command).unwrap();
        if let Some(update) = behind.update_towards(command) {
            behind.execute_command(&update).unwrap();
        }
    }
    assert!(restored.exchange("/", "t").unwrap().is_service_bus_topic());
    assert_eq!([restored.snapshot(), behind.snapshot()], [snapshot.clone(), snapshot]);
}

#[test]
fn forwarding_that_could_lose_messages_is_refused() {
    let all = [
        ("x-queue-type", "quorum".into()),
        ("x-service-bus", Value::Bool(true)),
        ("x-dead-letter-exchange", "".into()),
        ("x-dead-letter-strategy", "at-least-once".into()),
        ("x-forward-exchange", "".into()),
        ("x-forward-routing-key", "next".into()),
    ];
    let mut topology = topology();
    for (name, _) in &all[1..] {
        let mut declare = durable("q", &all);
        declare.arguments.remove(name);
        let refusal = refusal(&mut topology, Command::DeclareQueue(declare));
        assert!(refusal.contains("forwarding needs"), "{name}: {refusal}");
    }
    let queue = topology.declare(durable("q", &all));
    assert_eq!(queue.forward_target().unwrap().routing_key.as_deref(), Some("next"));
    assert!(queue.effective_settings(Default::default()).forwards);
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
    let sessions = topology.declare(durable("sessions", &arguments)).id;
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
    assert_eq!(headers(&routed.copies()[2]).get("x-dead-letter-reason"), Some(&reason));
}

#[test]
fn timestamp_in_a_rule_is_stored_in_a_form_that_json_keeps() {
    let properties = table(&[("at", Value::Timestamp(7))]);
    let filter = Filter::Correlation(Correlation { properties, ..Default::default() });
    let rule = Rule { name: "r".into(), filter, action: None };
    let arguments = rule.arguments();
    let wanted = table(&[("at", Value::Table(table(&[("timestamp", Value::Long(7))])))]);
    assert_eq!(arguments.get("x-correlation-properties"), Some(&Value::Table(wanted)));
    assert_eq!(Rule::from_binding(b"r", &arguments), Ok(rule));
}
