//! Tests that clients which do not read hold up nobody, and get all their messages later.

use leveret_tests::codec::PropertiesWriter;
use leveret_tests::{Client, FieldTable, Outgoing};

use super::nodes::Nodes;
use super::{MIB, SMALL_LIMIT};

const REPLY_TO: &str = "amq.rabbitmq.reply-to";

fn pattern(size: usize) -> Vec<u8> {
    Vec::from_iter(0..251).repeat(size / 251)
}

#[test]
fn workers_publish_their_results_before_they_read_their_jobs() {
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let connect = || Client::connect(nodes.brokers()[0]);
    let body = pattern(9 * MIB);
    let mut publisher = connect();
    publisher.confirms(1);
    publisher.declare_durable(1, "jobs", FieldTable::default());
    let mut workers = [(); 12].map(|()| connect());
    nodes.beside_bystanders(|| {
        for worker in &mut workers {
            worker.prefetch(1, 1);
            worker.consume(1, "jobs", "", false);
            publisher.publish_confirmed(1, &Outgoing::new("", "jobs", body.clone()));
        }
        for worker in &mut workers {
            worker.publish(1, &Outgoing::new("amq.fanout", "", body.clone()));
        }
        for worker in &mut workers {
            assert!(worker.next_message(1).body == body);
        }
    });
}

#[test]
fn direct_replies_beyond_the_budget_wait_for_their_reader() {
    const N_CALLS: usize = 20;
    let Some(nodes) = Nodes::start(1, SMALL_LIMIT) else { return };
    let [mut server, mut caller] = [(); 2].map(|()| Client::connect(nodes.brokers()[0]));
    let body = pattern(4 * MIB);
    server.confirms(1);
    server.declare(1, "calls");
    server.consume(1, "calls", "", true);
    caller.consume(1, REPLY_TO, "", true);
    let properties = PropertiesWriter { reply_to: Some(REPLY_TO.as_bytes()), ..Default::default() };
    nodes.beside_bystanders(|| {
        for _ in 0..N_CALLS {
            caller.publish(1, &Outgoing::new("", "calls", "").with(&properties));
            let call = server.next_message(1);
            let address = std::str::from_utf8(call.properties().reply_to().unwrap()).unwrap();
            server.publish_confirmed(1, &Outgoing::new("", address, body.clone()));
        }
        for _ in 0..N_CALLS {
            assert!(caller.next_message(1).body == body);
        }
    });
}
