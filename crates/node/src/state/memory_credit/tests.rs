//! Tests of the accounts and of the order of their waiters.

use leveret_engine::ConnectionId;
use leveret_frontend::memory::MemoryLimits;

use super::account::{ARRIVED_MS, STALLED_MS};
use super::*;
use crate::testing::World;

const SHARE: usize = 800;

#[derive(Default)]
struct Origin {
    line: CreditLine,
    unconfirmed: Vec<Arc<Block>>,
    now: Timestamp,
}

fn producer(connection: u64, queue: u64) -> ProducerKey {
    ProducerKey { connection: ConnectionId(connection), queue: QueueId(queue) }
}

impl Origin {
    fn send(&mut self, producer: ProducerKey, nodes: &[u64], bytes: usize) -> bool {
        let block = Arc::new(Block::new());
        self.unconfirmed.push(Arc::clone(&block));
        let receivers = Receivers::new(nodes.iter().copied().map(NodeId), bytes, SHARE, usize::MAX);
        let unsent = UnsentBlock { block: &block, bytes, is_urgent: false };
        self.line.take(producer, receivers, unsent, SHARE, self.now)
    }

    fn ask(&mut self) -> Vec<u64> {
        self.line.begin_requests(self.now).iter().map(|node| node.0).collect()
    }

    /// Confirms everything, and gets the grants of these nodes.
    fn granted_by(&mut self, nodes: &[u64]) {
        self.unconfirmed.clear();
        self.ask();
        nodes.iter().for_each(|node| self.line.note_grant(NodeId(*node)));
    }

    fn next(&mut self) -> Option<ProducerKey> {
        self.line.next(self.now).map(|resumed| resumed.producer)
    }
}

#[test]
fn connections_share_the_credit_and_need_the_grant_of_every_replica() {
    let mut origin = Origin::default();
    assert!(origin.send(producer(1, 1), &[1, 2], 10 * SHARE));
    assert!(!origin.send(producer(2, 2), &[1, 2], SHARE));
    assert!(origin.ask().is_empty(), "a request must not overtake its block");
    origin.granted_by(&[1]);
    assert_eq!(origin.next(), None);
    origin.granted_by(&[2]);
    assert_eq!(origin.next(), Some(producer(2, 2)));
    assert!(origin.send(producer(2, 2), &[1, 2], SHARE) && !origin.line.has_waiters());
}

#[test]
fn credit_of_a_stalled_queue_is_requested_without_its_confirm() {
    let mut origin = Origin::default();
    assert!(origin.send(producer(1, 1), &[1, 2], SHARE));
    origin.now = Timestamp(ARRIVED_MS);
    assert_eq!(origin.ask(), [1, 2]);
    assert!(origin.ask().is_empty());
}

#[test]
fn light_block_passes_heavy_ones() {
    let mut origin = Origin::default();
    assert!(origin.send(producer(1, 1), &[1], SHARE) && !origin.send(producer(1, 1), &[1], SHARE));
    assert!(!origin.send(producer(2, 2), &[1], 100));
    assert_eq!(origin.next(), Some(producer(2, 2)));
    assert_eq!(origin.next(), None);
}

#[test]
fn fan_out_does_not_keep_another_connection_waiting() {
    let mut origin = Origin::default();
    for queue in 0..100 {
        assert_eq!(origin.send(producer(1, queue), &[1], SHARE), queue == 0);
    }
    assert!(!origin.send(producer(2, 0), &[1], SHARE));
    origin.granted_by(&[1]);
    assert_eq!([origin.next(), origin.next()], [Some(producer(1, 1)), Some(producer(2, 0))]);
}

#[test]
fn earlier_waiter_keeps_its_credit_unless_its_member_has_stalled() {
    let mut origin = Origin::default();
    assert!(origin.send(producer(1, 1), &[1, 2], SHARE));
    assert!(!origin.send(producer(1, 1), &[1, 2], SHARE));
    origin.granted_by(&[1]);
    assert!(!origin.send(producer(2, 2), &[1], SHARE));
    assert_eq!(origin.next(), None);

    origin.now = Timestamp(STALLED_MS);
    assert_eq!(origin.next(), Some(producer(2, 2)));
    assert_eq!(origin.next(), Some(producer(1, 1)), "the member may have left the ISR");
    assert_eq!(origin.next(), None);
}

#[test]
fn member_with_a_huge_message_grants_only_the_oldest_request() {
    let world = World::new(3, 1);
    let node = world.node(0).unwrap();
    node.memory().set_limits(MemoryLimits { total: 1 << 19, overdraft: 1 << 20, huge: 1 << 18 });
    let body = node.memory().track(vec![0; 1 << 20].into());
    let credit = node.state().memory_credit();
    for from in [3, 2, 3, 1] {
        credit.note_request(NodeId(from));
    }
    credit.grant();
    assert_eq!(*credit.requests.lock(), [NodeId(2), NodeId(1)]);
    drop(body);
    credit.grant();
    assert!(credit.requests.lock().is_empty());
}

#[test]
fn member_grants_only_to_itself_while_its_indexes_outgrow_an_alarm() {
    let broker = crate::testing::amqp::Standalone::new();
    let credit = broker.node.state().memory_credit();
    let growth = broker.node.state().index_growth();
    growth.note_above_watermark(0, SHARE);
    let other = NodeId(99);
    for (index_bytes, waiting) in [(SHARE, vec![other]), (0, vec![])] {
        growth.note_above_watermark(index_bytes, SHARE);
        credit.note_request(other);
        credit.note_request(credit.peers.me());
        assert_eq!(*credit.requests.lock(), waiting);
    }
}
