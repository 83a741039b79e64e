//! The route test agrees with routing, and explains near misses.

use super::*;
use crate::topology::route_test::{
    BINDINGS_MAX, HOPS_MAX, MATCHES_MAX, NEAR_MISSES_MAX, RouteReport, RouteTest,
};
use proptest::prelude::*;

fn test(topology: &Topology, exchange: &str, keys: &[&str], headers: &Table) -> RouteReport {
    let keys: Vec<_> = keys.iter().map(|key| key.as_bytes()).collect();
    let bytes = headers.to_bytes();
    let headers = Some(leveret_codec::TableView::new(&bytes));
    let message = Routable { headers, ..Routable::from_keys(&keys) };
    RouteTest::start(topology.vhost("/").unwrap(), exchange, &message).unwrap().explain(&message)
}

/// Returns `match`, `far` or the cause of the near miss, for a message and one binding.
fn compare(binding: BindingSpec, key: &str, headers: &Table) -> &'static str {
    let mut topology = topology();
    topology.queues(&["q"]);
    let source = Arc::clone(&binding.source);
    topology.bind_all(&[binding]);
    let report = test(&topology, &source, &[key], headers);
    assert_eq!(report.queues.len(), report.hops[0].n_matches);
    match report.hops[0].near_misses.first() {
        Some((_, miss)) => miss.cause.as_str(),
        None if report.queues.is_empty() => "far",
        None => "match",
    }
}

#[test]
fn near_miss_of_a_key_names_the_mistake() {
    for (exchange, binding, key, expected) in [
        ("amq.topic", "order.*", "order.created", "match"),
        ("amq.topic", "order.created", "order.craeted", "typo"),
        ("amq.topic", "orders.#", "order.created.eu", "typo"),
        ("amq.topic", "order.*", "Order.created", "case"),
        ("amq.topic", "*.created", "order.created\n", "whitespace"),
        ("amq.topic", "order.*", "order_created", "separator"),
        ("amq.topic", "order.*", "order.created.eu", "star_not_hash"),
        ("amq.topic", "order.created", "order.created.eu", "word_count"),
        ("amq.topic", "order.created", "eu.order.created", "word_count"),
        ("amq.topic", "order.created.eu.#", "order.created", "word_count"),
        ("amq.topic", "order.created", "order.paid", "far"),
        ("amq.topic", "invoice.#", "", "far"),
        ("amq.direct", "orders", "order", "typo"),
        ("amq.direct", "orders", "ORDERS", "case"),
        ("amq.direct", "order-eu", "order_eu", "separator"),
        ("amq.direct", "order.#", "order.created", "wildcard"),
        ("amq.direct", "eu", "us", "far"),
        ("amq.fanout", "eu", "us", "match"),
    ] {
        let found = compare(to_queue(exchange, "q", binding), key, &Table::new());
        assert_eq!(found, expected, "{binding} and {key}");
    }
}

#[test]
fn near_miss_of_headers_names_the_mistake() {
    let wanted = [("format", Value::from("pdf")), ("pages", Value::Int(5))];
    let (format, pages) = (wanted[0].clone(), wanted[1].clone());
    for (headers, expected) in [
        (vec![format.clone(), ("pages", Value::Long(5))], "match"),
        (vec![format.clone(), ("pages", "5".into())], "header_type"),
        (vec![format.clone(), ("pages", Value::Int(6))], "header_value"),
        (vec![("format", "PDF".into()), pages.clone()], "case"),
        (vec![("Format", "pdf".into()), pages.clone()], "case"),
        (vec![("fromat", "pdf".into()), pages], "typo"),
        (vec![format], "x_match"),
        (vec![], "far"),
    ] {
        let binding = BindingSpec { arguments: table(&wanted), ..to_queue("amq.headers", "q", "") };
        assert_eq!(compare(binding, "", &table(&headers)), expected, "{headers:?}");
    }
    let arguments = table(&[("x-match", "any".into()), ("x-kind", "a".into())]);
    let binding = BindingSpec { arguments, ..to_queue("amq.headers", "q", "") };
    assert_eq!(compare(binding, "", &table(&[("x-kind", "a".into())])), "x_match");
}

#[test]
fn default_exchange_suggests_similar_queues_and_follows_further_keys() {
    let mut topology = topology();
    topology.queues(&["orders", "audit", "other"]);
    let report = test(&topology, "", &["ordres", "audit"], &Table::new());
    assert_eq!(report.queues, ["audit".into()]);
    let [(binding, miss)] = &report.hops[0].near_misses[..] else { panic!("{report:?}") };
    assert_eq!(binding.destination, Destination::Queue("orders".into()));
    assert_eq!(miss.text, "The message has 'ordres' instead of 'orders'.");
    assert_eq!((report.hops[0].n_bindings, report.hops[0].n_compared), (3, 3));
}

#[test]
fn route_follows_exchange_bindings_alternates_and_every_random_choice() {
    let mut topology = topology();
    topology.queues(&["a", "b"]);
    topology.exchanges(&[("dice", "x-random")]);
    for (name, alternate) in [("first", "absent"), ("second", "dice"), ("lonely", "absent")] {
        let arguments = table(&[("alternate-exchange", alternate.into())]);
        let declare = ExchangeDeclare { arguments, ..exchange(name, "direct") };
        topology.apply_ok(Command::DeclareExchange(declare));
    }
    let to_second = to_exchange("first", "second", "k");
    topology.bind_all(&[to_second, to_queue("dice", "a", ""), to_queue("dice", "b", "")]);
    let report = test(&topology, "first", &["k"], &Table::new());
    let hops = report.hops.iter().map(|hop| (&*hop.exchange.name, hop.alternate.as_deref()));
    assert_eq!(Vec::from_iter(hops), [("first", None), ("second", Some("dice")), ("dice", None)]);
    assert_eq!(report.queues, ["a".into(), "b".into()]);
    let notes = &test(&topology, "lonely", &["k"], &Table::new()).hops[0].notes;
    assert_eq!(notes, &["It has no bindings.", "Its alternate exchange 'absent' does not exist."]);
}

#[test]
fn report_is_bounded_but_its_queues_are_complete() {
    let mut topology = topology();
    topology.queues(&["q", "near", "last"]);
    let names = Vec::from_iter((0..=HOPS_MAX).map(|n| format!("x{n}")));
    for name in &names {
        topology.exchanges(&[(name, "fanout")]);
        topology.bind_all(&[to_exchange("amq.direct", name, "key-1")]);
    }
    let keys = (2..BINDINGS_MAX).map(|n| to_queue("amq.direct", "near", &format!("key-{n}")));
    topology.bind_all(&Vec::from_iter(keys));
    topology.bind_all(&[to_queue("amq.direct", "last", "key-1"), to_queue("x100", "q", "")]);
    let report = test(&topology, "amq.direct", &["key-1"], &Table::new());
    assert_eq!(report.queues, ["last".into(), "q".into()]);
    assert_eq!((report.hops.len(), report.n_exchanges), (HOPS_MAX, HOPS_MAX + 2));
    let hop = &report.hops[0];
    assert_eq!((hop.matches.len(), hop.near_misses.len()), (MATCHES_MAX, NEAR_MISSES_MAX));
    assert_eq!((hop.n_compared, hop.n_bindings), (BINDINGS_MAX, BINDINGS_MAX + HOPS_MAX));

    let long = "k".repeat(255);
    let report = test(&topology, "amq.direct", &[long.as_str(); 100], &Table::new());
    assert!(report.hops[0].n_compared < BINDINGS_MAX / 10, "long keys use up the work");
}

proptest! {
    #[test]
    fn topic_binding_is_listed_exactly_if_it_routes(
        pattern in proptest::collection::vec("[ab*#]?", 0..5),
        key in proptest::collection::vec("[ab]?", 0..5),
    ) {
        let found = compare(to_queue("amq.topic", "q", &pattern.join(".")), &key.join("."), &Table::new());
        prop_assert_ne!(found, "queue_deleted");
    }
}
