//! Tests of many queues with backlogs of small messages, whose consumers do not take them.

use leveret_engine::Value;
use leveret_frontend::memory::MemoryLimits;

use super::*;
use crate::testing::amqp::queue;
use crate::testing::{Client, bodies};

const KIB: usize = 1024;
const N_QUEUES: usize = 40;
const N_MESSAGES: usize = 150;

/// The memory of the queues, and the total of the budget.
const LIMIT: usize = 256 * KIB;
const TOTAL: usize = 1024 * KIB;

/// A node whose memory is checked every 20 ms, as in the server.
struct Backlogs {
    bench: Bench,
    queues: Vec<Arc<QueueCell>>,
    now: Timestamp,
    /// The most memory that the queues' blocks have taken since they were filled.
    peak: usize,
}

impl Backlogs {
    fn new(kind: &str) -> Self {
        let bench = Bench::new();
        bench.node.set_memory_limits(MemoryLimits::new(TOTAL, TOTAL));
        let mut backlogs = Self { bench, queues: Vec::new(), now: NOW, peak: 0 };
        for n in 0..N_QUEUES {
            backlogs.add_queue(&format!("q{n}"), kind);
            backlogs.pass_check();
        }
        backlogs.peak = 0;
        backlogs
    }

    fn add_queue(&mut self, name: &str, kind: &str) {
        let node = &self.bench.node;
        let declare = Command::DeclareQueue(queue(name, &[("x-queue-type", Value::from(kind))]));
        node.propose(declare, NOW, Box::new(|_| {})).unwrap().unwrap();
        let id = node.find_queue("/", name).unwrap().id;
        let messages = messages();
        Client::new(node, NOW).publish(id, &Vec::from_iter(messages.iter().map(String::as_str)));
        self.queues.push(node.state().queues().get(id).unwrap());
    }

    fn consume(&self, cell: &QueueCell) -> Client {
        let mut client = Client::new(&self.bench.node, NOW);
        let mut spec = client.spec(0);
        spec.read.from = leveret_engine::StreamOffset::First;
        client.consume(cell.id, spec);
        client
    }

    fn pass_check(&mut self) {
        self.now = self.now.plus(20);
        self.bench.commit();
        self.bench.node.limit_memory(LIMIT);
        self.bench.node.chunk_loader().review_stalled_consumers(self.now);
        self.bench.commit();
        self.bench.read_all();
        self.peak = self.peak.max(self.memory());
    }

    fn memory(&self) -> usize {
        self.queues.iter().map(|cell| cell.queue.lock().block_memory()).sum()
    }

    /// Takes messages until `n` have arrived, and returns their bodies.
    fn read(&mut self, client: &mut Client, n: usize) -> Vec<String> {
        let mut received = Vec::new();
        for _ in 0..1000 {
            client.look();
            if client.has_ready() {
                received.extend(bodies(&client.take()));
            }
            if received.len() >= n {
                break;
            }
            self.pass_check();
        }
        received
    }
}

fn messages() -> Vec<String> {
    (0..N_MESSAGES).map(|n| format!("{n:3000}")).collect()
}

#[test]
fn stalled_consumers_keep_no_messages_in_memory_and_get_all_of_them_later() {
    for kind in ["classic", "quorum", "stream"] {
        let mut backlogs = Backlogs::new(kind);
        let clients = Vec::from_iter(backlogs.queues.iter().map(|cell| backlogs.consume(cell)));
        (0..200).for_each(|_| backlogs.pass_check());
        assert!(backlogs.memory() <= TOTAL, "{kind}: {} bytes stay", backlogs.memory());
        for mut client in clients {
            assert!(backlogs.read(&mut client, N_MESSAGES) == messages(), "{kind}");
        }
        assert!(backlogs.peak < 4 * TOTAL, "{kind}: a peak of {} bytes", backlogs.peak);
    }
}

#[test]
fn messages_of_a_stalled_consumer_go_to_one_that_reads() {
    let mut backlogs = Backlogs::new("classic");
    let _stalled = Vec::from_iter(backlogs.queues.iter().map(|cell| backlogs.consume(cell)));
    let mut reader = backlogs.consume(&backlogs.queues[0]);
    let mut received = backlogs.read(&mut reader, N_MESSAGES);
    received.sort();
    assert!(received == messages(), "{} messages", received.len());
}
