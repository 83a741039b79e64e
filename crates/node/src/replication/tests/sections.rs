//! Tests that extension sections cross nodes with their message.

use leveret_engine::Settlement;
use leveret_engine::record::sections::{Section, SectionKind, SectionsBuf};
use leveret_engine::{Body, NewRecord};
use leveret_frontend::contract::Broker;

use super::annotations::{consumer, next, queues};
use super::wait_for_leader;
use crate::testing::Client;

#[test]
fn sections_survive_forwarding_failover_and_dead_lettering() {
    let (mut world, queue, dead) = queues();
    let section = Section { kind: SectionKind::FIRST_CARRIED, version: 1, content: b"original" };
    let sections = SectionsBuf::new(&[section]).unwrap();
    let mut publisher = Client::new(world.node(1).unwrap(), world.time());
    publisher.broker(|broker| {
        let (address, properties, body) = (b"\x00\x04main", &[0, 0], Body::Inline(b"a"));
        let record = NewRecord {
            address,
            properties,
            persistent: true,
            priority: 0,
            expires_at: None,
            body,
        };
        broker.set_sections(sections.view());
        broker.publish(queue, &record, None);
    });
    world.run_for(100);
    world.crash(0, 0);
    wait_for_leader(&mut world, queue);

    let mut client = consumer(&mut world, 1, queue);
    let delivery = next(&mut world, &mut client);
    assert_eq!(delivery.block.record(delivery.first).sections(), sections.view());
    client.settle(queue, &delivery, Settlement::Reject);
    let mut client = consumer(&mut world, 1, dead);
    let letter = next(&mut world, &mut client);
    assert_eq!(letter.block.record(letter.first).sections().carried(), sections.view());
}
