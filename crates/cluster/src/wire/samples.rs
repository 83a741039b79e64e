//! Sample frames for round-trip tests and as fuzzing seeds. The frozen values of the released
//! formats are separate, in `released`.

use super::proxy::{
    DeliveryBatch, ProxyEvent, ProxyRequest, ProxyResponse, RemoteConsumerSpec, Roster,
    SettleAction, SettledRange, TransientUpdate,
};
use super::routing::{self, Body, Delta, FullSet, Item, LogPosition, Routing, Tag, VersionVector};
use super::{AuthProof, ClusterId, Frame, HandshakeRefusal, Hello, Nonce, Side, VERSION};
use crate::ids::{ConfigVersion, Epoch, Incarnation, NodeId, Position, ProducerId, ReplicaId};
use crate::metadata::{IsrChange, MetadataEvent, TimedEvent};
use crate::replication::{
    Ack, Append, Conflict, Entry, OpBytes, Payload, PublishRange, ReplicaMessage, SnapshotAck,
    SnapshotPart, StaleEpoch,
};
use leveret_model::{
    Annotation, BindingSpec, BrokerError, ChannelKey, Command, ConnectionId, ConsumerId,
    Destination, HandOver, OpIndex, Outcome, QueueId, Reason, ResourceName, Seq, SeqRange, Table,
    Timestamp, Value,
};

/// Returns a sample hello.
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

/// Returns one replica message of each kind.
pub(crate) fn messages() -> Vec<ReplicaMessage> {
    let queue = QueueId(300);
    let rid = ReplicaId(5);
    let epoch = Epoch(1 << 40);
    let leader = NodeId(1);
    let node = NodeId(2);
    let incarnation = Incarnation(3);
    let session = ProducerId { incarnation, channel: 9 };
    let at = Position { epoch, index: OpIndex(7) };
    let origin = Some(PublishRange { session, first: 1, n: 3 });
    let op = |bytes: &[u8]| Payload::Op(OpBytes { origin, bytes: bytes.into() });
    let entries = [Payload::EpochStart, op(b""), op(&[0, 255, 10]), Payload::SessionEnd(session)];
    let entries = entries.into_iter().map(|payload| Entry { epoch, payload }).collect();
    let received = OpIndex(9);
    let durable = OpIndex(8);
    let lacks_upto = OpIndex(0);
    vec![
        ReplicaMessage::Append(Append {
            queue,
            rid,
            epoch,
            leader,
            prev: at,
            entries,
            commit: OpIndex(6),
        }),
        ReplicaMessage::Ack(Ack {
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
        ReplicaMessage::Conflict(Conflict { queue, node, rid, epoch, prev: at, end: at }),
        ReplicaMessage::Stale(StaleEpoch { queue, promised: epoch }),
        ReplicaMessage::Part(SnapshotPart {
            cfg: ConfigVersion(3),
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
        ReplicaMessage::PartAck(SnapshotAck {
            queue,
            node,
            rid,
            epoch,
            at,
            next: 2,
            has: vec![(0, 7)],
        }),
    ]
}

/// Returns sample frames with every kind of replica message.
#[must_use]
pub fn frames() -> Vec<Frame> {
    let caller = Nonce([1; 32]);
    let called = Nonce([2; 32]);
    let isr_change = IsrChange {
        queue: QueueId(1),
        leader: NodeId(1),
        incarnation: Incarnation(1),
        epoch: Epoch(1),
        cfg: ConfigVersion(1),
        node: NodeId(2),
        in_sync: true,
        node_incarnation: Incarnation(2),
        rid: ReplicaId(2),
    };
    vec![
        Frame::Hello(hello()),
        Frame::Proof(AuthProof::new(b"s", ClusterId(9), Side::Caller, caller, called)),
        Frame::Refused(HandshakeRefusal::Secret { name: "rabbit@b".into() }),
        Frame::Heartbeat { number: 1, incarnation: Incarnation(2), durable: 3 },
        Frame::Heard { number: 1 },
        Frame::Copies(messages()),
        Frame::Copies(Vec::new()),
        Frame::Alter(isr_change),
        Frame::Agreement(vec![1, 2, 3].into()),
        Frame::Notified(timed_events()),
        Frame::Alarm(Some("low on disk".into())),
        Frame::Knows { upto: 7 },
    ]
    .into_iter()
    .chain(proxy_requests().into_iter().map(|request| Frame::Ask(Epoch(2), request)))
    .chain(proxy_events().into_iter().map(Frame::Tell))
    .chain([Frame::Transient(TransientUpdate { all: true, number: 7, commands: Vec::new() })])
    .chain(routing())
    .collect()
}

/// Returns a sample of each message of a transfer.
#[cfg(test)]
pub(super) fn transfers() -> Vec<super::transfer::Transfer> {
    use super::transfer::{Fetch, Page, PageEnd, Summary, Transfer, TransferBody, TransferId};
    let Some(Frame::Routing(Routing { from, incarnation, to, body: Body::Delta(delta) })) =
        routing().next()
    else {
        panic!("the first routing sample is a batch")
    };
    let tag = delta.removed[0];
    let seen = VersionVector::from([(incarnation, 5)]);
    let transfer = TransferId { requester: Incarnation(4), number: 6 };
    let after = Some(tag);
    let page = |end| {
        let known = vec![tag];
        let removed = vec![tag];
        TransferBody::Page {
            transfer,
            page: Some(Page { after, entries: delta.added.clone(), known, removed, end }),
        }
    };
    let position = LogPosition::MAX;
    let awaits = Some(transfer.requester);
    let bodies = [
        TransferBody::Summary(Summary { seen: seen.clone(), position, awaits, opens_link: true }),
        TransferBody::Fetch(Fetch { transfer, request: 7, after, seen: seen.clone() }),
        page(PageEnd::More(tag)),
        page(PageEnd::Last(seen)),
        TransferBody::Page { transfer, page: None },
    ];
    bodies.map(|body| Transfer { from, incarnation, to, body }).into()
}

fn routing() -> impl Iterator<Item = Frame> {
    let origin = Incarnation(3);
    let position = LogPosition { entry: 70, commands: 2 };
    let tag = Tag { origin, batch: 5, serial: 9 };
    let queue = QueueId(300);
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
    let from = NodeId(1);
    let to = NodeId(2);
    bodies
        .into_iter()
        .map(move |body| Frame::Routing(Routing { from, incarnation: origin, to, body }))
}

fn timed_events() -> Vec<TimedEvent> {
    let at = Timestamp(1_000_000);
    let queue = QueueId(300);
    let led = MetadataEvent::LeaderChanged { queue, from: Some(NodeId(1)), to: None };
    [MetadataEvent::NodeDown(NodeId(1)), led].map(|notice| TimedEvent { at, notice }).into()
}

fn subscriber() -> RemoteConsumerSpec {
    let connection = ConnectionId(5);
    RemoteConsumerSpec {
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

fn proxy_requests() -> Vec<ProxyRequest> {
    let queue = QueueId(300);
    let request = 8;
    let consumer = ConsumerId(9);
    let session = ProducerId { incarnation: Incarnation(3), channel: 9 };
    let range = SeqRange { first: Seq::new(2, 70), n: 4 };
    let done = |consumer, how| SettledRange { consumer, range, how };
    vec![
        ProxyRequest::Publish { queue, session, after: 3, first: 4, block: [1, 2, 255].into() },
        ProxyRequest::EndSession { queue, session },
        ProxyRequest::Settle {
            queue,
            settles: vec![
                done(None, SettleAction::Ack),
                done(Some(consumer), SettleAction::RejectFailed),
            ],
        },
        ProxyRequest::Consume { request, queue, consumer: Box::new(subscriber()) },
        ProxyRequest::Cancel {
            queue,
            consumer,
            untaken: vec![range],
            hand_over: HandOver::WhenSettled,
        },
        ProxyRequest::Room { queue, consumer, bytes: 1 << 20 },
        ProxyRequest::Credit { queue, consumer, limit: 4 },
        ProxyRequest::HeldUp { queue, consumer },
        ProxyRequest::PutBack { queue, consumer, untaken: vec![range] },
        ProxyRequest::Resume {
            request,
            queue,
            consumer: Box::new(subscriber()),
            held: vec![range],
            was_active: true,
        },
        ProxyRequest::Roster {
            queue,
            roster: Roster { running: vec![consumer], held: vec![range], ..Roster::default() },
        },
        ProxyRequest::Get { request, queue },
        ProxyRequest::Purge { request, queue },
        ProxyRequest::DeleteIf { request, queue, if_unused: false, if_empty: true },
        ProxyRequest::Counts { request, queue },
        ProxyRequest::PassiveCounts { request, queue },
        ProxyRequest::Annotate {
            queue,
            position: range.first,
            annotation: Annotation { reason: Some(Reason::new(b"a", b"b")), delay_ms: Some(9) },
        },
        ProxyRequest::Rest { queue, consumer, ms: 9 },
        ProxyRequest::StoodDown { queue, reign: Epoch(7), had: vec![range] },
        ProxyRequest::Apply {
            request,
            queue,
            command: Box::new(Command::DeleteUser { name: "u".into() }),
        },
    ]
}

fn proxy_events() -> Vec<ProxyEvent> {
    let queue = QueueId(300);
    let request = 8;
    let consumer = ConsumerId(9);
    let session = ProducerId { incarnation: Incarnation(3), channel: 9 };
    let messages = DeliveryBatch {
        first: Seq::new(0, 9),
        redelivered: true,
        returns: (2, 1),
        from_stream: false,
        block: [7; 40].into(),
    };
    let name = ResourceName::queue(&"/".into(), "q");
    let response = |told| ProxyEvent::Answer { request, queue, told };
    vec![
        ProxyEvent::Settled { queue, session, first: 4, n: 2, taken: false },
        ProxyEvent::Missing { queue, session },
        ProxyEvent::Leads { queue },
        ProxyEvent::RollCall { queue, epoch: Epoch(2) },
        ProxyEvent::Recall { queue, consumer },
        ProxyEvent::Reply { token: "2.x".into(), block: [9; 3].into() },
        ProxyEvent::Deliver { queue, consumer, messages: messages.clone() },
        ProxyEvent::Cancelled { queue, consumer },
        response(ProxyResponse::Consuming(Err(BrokerError::ExclusiveUse(name)))),
        response(ProxyResponse::Got(Some((messages, 3)))),
        response(ProxyResponse::Purged(5)),
        response(ProxyResponse::Counts(None)),
        response(ProxyResponse::Applied(Ok(Outcome::Done))),
    ]
}
