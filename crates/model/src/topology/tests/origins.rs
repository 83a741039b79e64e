//! Tests which entries of `x-death` the dead-letter routes confirm.

use super::*;
use crate::block::Block;
use crate::dead_letter::may_come_from;
use crate::record::{Body, NewRecord};
use leveret_codec::PropertiesWriter;

/// Returns whether a message from `exchange` may come from the last of the queues in its `x-death`.
fn is_confirmed(topology: &Topology, exchange: &str, queues: &[&str]) -> bool {
    let death = |queue: &&str| {
        let keys = vec![Value::from("own-key")];
        Value::from(table(&[("queue", (*queue).into()), ("routing-keys", keys.into())]))
    };
    let headers = table(&[("x-death", Vec::from_iter(queues.iter().map(death)).into())]).to_bytes();
    let properties = PropertiesWriter { headers: Some(&headers), ..PropertiesWriter::default() };
    let mut block = Block::new();
    block.push(&NewRecord {
        address: &[&[exchange.len() as u8], exchange.as_bytes(), b"\x01k"].concat(),
        properties: &properties.to_bytes().unwrap(),
        persistent: false,
        priority: 0,
        expires_at: None,
        body: Body::Inline(b""),
    });
    may_come_from(&block.record(0), queues.last().unwrap(), topology.vhost("/").unwrap())
}

#[test]
fn only_queues_on_a_dead_letter_route_are_origins() {
    let mut topology = topology();
    topology.exchanges(&[("dlx", "direct")]);
    topology.queues(&["dead", "plain"]);
    for (name, exchange, key) in [
        ("wait", "dlx", Some("dead")),
        ("sibling", "dlx", Some("dead")),
        ("work", "dlx", None),
        ("intake", "", Some("work")),
    ] {
        let mut arguments = table(&[("x-dead-letter-exchange", exchange.into())]);
        if let Some(key) = key {
            arguments.insert("x-dead-letter-routing-key", key);
        }
        topology.declare(QueueDeclare { arguments, ..queue(name) });
    }
    topology.bind_all(&[to_queue("dlx", "dead", "dead"), to_queue("dlx", "wait", "own-key")]);
    for (exchange, queues, expected) in [
        ("dlx", &["wait"][..], true),
        ("dlx", &["wait", "work"], true),
        ("dlx", &["wait", "work", "intake"], true),
        ("dlx", &["wait", "plain", "work"], true),
        ("", &["plain"], true),
        // A publisher has written the last entry.
        ("dlx", &["wait", "plain"], false),
        ("dlx", &["wait", "sibling"], false),
        ("dlx", &["wait", "intake"], false),
        ("", &["intake", "plain"], false),
        // A publisher has written all entries.
        ("dlx", &["plain"], false),
        ("amq.direct", &["wait"], false),
        ("amq.direct", &["wait", "work"], false),
    ] {
        assert_eq!(is_confirmed(&topology, exchange, queues), expected, "{exchange} {queues:?}");
    }
}
