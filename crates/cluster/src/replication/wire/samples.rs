//! Frames of every kind, with every kind of message in them: what tests read back and fuzzers begin with.

use super::proxy::{Ask, Done, How, Messages, Roster, Subscriber, Tell, Told, Transient};
use super::routing::{self, Body, Delta, FullSet, Item, LogPosition, Routing, Tag, VersionVector};
use super::{Alteration, ClusterId, Frame, Hello, Nonce, Proof, Refused, Side, VERSION};
use crate::replication::effects::{Ack, Append, Conflict, Message, Part, PartAck, Stale};
use crate::replication::ids::{Cfg, Epoch, Incarnation, NodeId, Position, ReplicaId, SessionId};
use crate::replication::log::{Entry, OpBytes, Origin, Payload};
use crate::replication::metadata::{Dated, Notice};
use leveret_engine::{
    BindingSpec, BrokerError, ChannelKey, Command, ConnectionId, ConsumerId, Destination, HandOver,
    OpIndex, Outcome, QueueId, ResourceName, Seq, SeqRange, Table, Timestamp, Value,
};

/// A greeting.
pub(super) fn hello() -> Hello {
    Hello {
        oldest: VERSION,
        newest: VERSION,
        cluster: ClusterId(9),
        node: NodeId(1),
        incarnation: Incarnation(4),
        log: 1 << 40,
        name: "rabbit@a".into(),
        now: Timestamp(1_000_000),
        nonce: Nonce([3; 32]),
    }
}

/// What copies tell each other, one of each kind.
pub(super) fn messages() -> Vec<Message> {
    let (queue, rid, epoch) = (QueueId(300), ReplicaId(5), Epoch(1 << 40));
    let (leader, node, incarnation) = (NodeId(1), NodeId(2), Incarnation(3));
    let session = SessionId { incarnation, channel: 9 };
    let at = Position { epoch, index: OpIndex(7) };
    let origin = Some(Origin { session, first: 1, n: 3 });
    let op = |bytes: &[u8]| Payload::Op(OpBytes { origin, bytes: bytes.into() });
    let entries = [Payload::EpochStart, op(b""), op(&[0, 255, 10]), Payload::SessionEnd(session)];
    let entries = entries.into_iter().map(|payload| Entry { epoch, payload }).collect();
    let (received, durable, lacks_upto) = (OpIndex(9), OpIndex(8), OpIndex(0));
    vec![
        Message::Append(Append {
            queue,
            rid,
            epoch,
            leader,
            prev: at,
            entries,
            commit: OpIndex(6),
        }),
        Message::Ack(Ack {
            queue,
            node,
            incarnation,
            rid,
            epoch,
            received,
            durable,
            lacks_upto,
            commit: OpIndex(6),
        }),
        Message::Conflict(Conflict { queue, node, rid, epoch, prev: at, end: at }),
        Message::Stale(Stale { queue, promised: epoch }),
        Message::Part(Part {
            cfg: Cfg(3),
            queue,
            rid,
            epoch,
            leader,
            at,
            part: 1,
            last: true,
            natural: false,
            sessions: vec![(session, 77)],
            state: [1, 2, 3].into(),
        }),
        Message::PartAck(PartAck { queue, node, rid, epoch, at, next: 2, has: vec![(0, 7)] }),
    ]
}

/// Frames of every kind.
#[must_use]
pub fn frames() -> Vec<Frame> {
    let (caller, called) = (Nonce([1; 32]), Nonce([2; 32]));
    let alteration = Alteration {
        queue: QueueId(1),
        leader: NodeId(1),
        incarnation: Incarnation(1),
        epoch: Epoch(1),
        cfg: Cfg(1),
        node: NodeId(2),
        in_sync: true,
        node_incarnation: Incarnation(2),
        rid: ReplicaId(2),
    };
    vec![
        Frame::Hello(hello()),
        Frame::Proof(Proof::new(b"s", ClusterId(9), Side::Caller, caller, called)),
        Frame::Refused(Refused::Secret { name: "rabbit@b".into() }),
        Frame::Heartbeat { number: 1, incarnation: Incarnation(2), durable: 3 },
        Frame::Heard { number: 1 },
        Frame::Copies(messages()),
        Frame::Copies(Vec::new()),
        Frame::Alter(alteration),
        Frame::Agreement(vec![1, 2, 3].into()),
        Frame::Notified(notified()),
        Frame::Alarm(Some("low on disk".into())),
        Frame::Knows { upto: 7 },
    ]
    .into_iter()
    .chain(asks().into_iter().map(|ask| Frame::Ask(Epoch(2), ask)))
    .chain(tells().into_iter().map(Frame::Tell))
    .chain([Frame::Transient(Transient { all: true, number: 7, commands: Vec::new() })])
    .chain(routing())
    .collect()
}

fn routing() -> impl Iterator<Item = Frame> {
    let (origin, position) = (Incarnation(3), LogPosition { entry: 70, commands: 2 });
    let (tag, queue) = (Tag { origin, batch: 5, serial: 9 }, QueueId(300));
    let spec = BindingSpec {
        vhost: "/".into(),
        source: "x".into(),
        destination: Destination::Queue("q".into()),
        key: [7].into(),
        arguments: Table::default(),
    };
    let item = Item::Binding { spec, queue: Some(queue) };
    let entries = vec![routing::Entry { tag, made_at: position, item }];
    let seen = VersionVector::from([(origin, 5)]);
    let set = FullSet { seen: seen.clone(), entries: entries.clone(), removed: vec![tag] };
    let bodies = [
        Body::Delta(Delta { batch: 5, added: entries, removed: vec![tag] }),
        Body::State { set, position, awaits: Some(origin), opens_link: true },
        Body::Status { seen, wants_state: true },
        Body::Ack { origin, batch: 5, own: 4 },
        Body::Doomed { queue, epoch: Epoch(2) },
    ];
    let (from, to) = (NodeId(1), NodeId(2));
    bodies
        .into_iter()
        .map(move |body| Frame::Routing(Routing { from, incarnation: origin, to, body }))
}

fn notified() -> Vec<Dated> {
    let (at, queue) = (Timestamp(1_000_000), QueueId(300));
    let led = Notice::LeaderChanged { queue, from: Some(NodeId(1)), to: None };
    [Notice::NodeDown(NodeId(1)), led].map(|notice| Dated { at, notice }).into()
}

fn subscriber() -> Subscriber {
    let connection = ConnectionId(5);
    Subscriber {
        id: ConsumerId(9),
        channel: ChannelKey { connection, number: 1, incarnation: 2 },
        tag: "tag".into(),
        no_ack: true,
        exclusive: false,
        prefetch: 10,
        channel_limit: Some(4),
        priority: -1,
        from: Some(77),
        arguments: Table(vec![("x-priority".into(), Value::from(3))]),
        user: "guest".into(),
    }
}

fn asks() -> Vec<Ask> {
    let (queue, request, consumer) = (QueueId(300), 8, ConsumerId(9));
    let session = SessionId { incarnation: Incarnation(3), channel: 9 };
    let range = SeqRange { first: Seq::new(2, 70), n: 4 };
    let done = |consumer, how| Done { consumer, range, how };
    vec![
        Ask::Publish { queue, session, after: 3, first: 4, block: [1, 2, 255].into() },
        Ask::EndSession { queue, session },
        Ask::Settle {
            queue,
            settles: vec![done(None, How::Ack), done(Some(consumer), How::RejectFailed)],
        },
        Ask::Consume { request, queue, consumer: Box::new(subscriber()) },
        Ask::Cancel { queue, consumer, untaken: vec![range], hand_over: HandOver::WhenSettled },
        Ask::Room { queue, consumer, bytes: 1 << 20 },
        Ask::Credit { queue, consumer, limit: 4 },
        Ask::HeldUp { queue, consumer },
        Ask::PutBack { queue, consumer, untaken: vec![range] },
        Ask::Resume {
            request,
            queue,
            consumer: Box::new(subscriber()),
            held: vec![range],
            was_active: true,
        },
        Ask::Roster {
            queue,
            roster: Roster { running: vec![consumer], held: vec![range], ..Roster::default() },
        },
        Ask::Get { request, queue },
        Ask::Purge { request, queue },
        Ask::DeleteIf { request, queue, if_unused: false, if_empty: true },
        Ask::Counts { request, queue },
        Ask::StoodDown { queue, reign: Epoch(7), had: vec![range] },
        Ask::Apply { request, queue, command: Box::new(Command::DeleteUser { name: "u".into() }) },
    ]
}

fn tells() -> Vec<Tell> {
    let (queue, request, consumer) = (QueueId(300), 8, ConsumerId(9));
    let session = SessionId { incarnation: Incarnation(3), channel: 9 };
    let messages = Messages {
        first: Seq::new(0, 9),
        redelivered: true,
        returns: (2, 1),
        from_stream: false,
        block: [7; 40].into(),
    };
    let name = ResourceName::queue(&"/".into(), "q");
    let answer = |told| Tell::Answer { request, queue, told };
    vec![
        Tell::Settled { queue, session, first: 4, n: 2, taken: false },
        Tell::Missing { queue, session },
        Tell::Leads { queue },
        Tell::RollCall { queue, epoch: Epoch(2) },
        Tell::Recall { queue, consumer },
        Tell::Reply { token: "2.x".into(), block: [9; 3].into() },
        Tell::Deliver { queue, consumer, messages: messages.clone() },
        Tell::Cancelled { queue, consumer },
        answer(Told::Consuming(Err(BrokerError::ExclusiveUse(name)))),
        answer(Told::Got(Some((messages, 3)))),
        answer(Told::Purged(5)),
        answer(Told::Counts(None)),
        answer(Told::Applied(Ok(Outcome::Done))),
    ]
}
