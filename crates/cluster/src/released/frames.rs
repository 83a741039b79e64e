//! Every frame of peer protocol 3, header and checksum included, with every variant nested in it.
//! Neighbouring fields have different values, so that swapping two of them changes the bytes.

use leveret_engine::{
    BrokerError, ChannelKey, Command, ConnectionId, ConsumerId, HandOver, OpIndex, Outcome,
    QueueId, Seq, SeqRange, Table, Timestamp, Value,
};

use super::metadata::alteration;
use super::stored::{AT, SESSION, entries};
use super::{PROTOCOL, check};
use crate::replication::wire::proxy::{
    Ask, Done, How, Messages, Subscriber, Tell, Told, Transient,
};
use crate::replication::wire::{
    ClusterId, Frame, Hello, Nonce, PAYLOAD_BYTES_MAX, Proof, Refused, Side,
};
use crate::replication::{
    Ack, Append, Cfg, Conflict, Dated, Epoch, Incarnation, Message, NodeId, Notice, Part, PartAck,
    Position, ReplicaId, Stale,
};

const STREAM: u32 = 0x0102_0304;
const QUEUE: QueueId = QueueId(300);
const CONSUMER: ConsumerId = ConsumerId(21);
const REQUEST: u64 = 22;

fn check_frames<T: std::fmt::Debug + Clone>(
    file: &str,
    samples: &[T],
    wrap: impl Fn(T) -> Frame,
    unwrap: impl Fn(Frame) -> Option<T>,
) {
    let encode = |sample: &T| {
        let mut bytes = Vec::new();
        wrap(sample.clone()).encode_as(PROTOCOL, STREAM, &mut bytes).unwrap();
        bytes
    };
    let decode = |bytes: &[u8]| {
        let (frame, stream, length) =
            Frame::decode_as(PROTOCOL, bytes, PAYLOAD_BYTES_MAX).unwrap().unwrap();
        assert_eq!((stream, length), (STREAM, bytes.len()));
        unwrap(frame).unwrap()
    };
    check(file, samples, encode, decode);
}

fn handshake() -> Vec<Frame> {
    let (cluster, node) = (ClusterId(1 << 100), NodeId(2));
    let hello = Hello {
        oldest: 3,
        newest: 3,
        cluster,
        node,
        incarnation: Incarnation(4),
        log: 1 << 40,
        name: "rabbit@a".into(),
        now: Timestamp(1_700_000_000_123),
        nonce: Nonce([5; 32]),
    };
    let proof =
        |side| Frame::Proof(Proof::new(b"secret", cluster, side, Nonce([1; 32]), Nonce([2; 32])));
    let name = || "rabbit@b".into();
    let refusals = [
        Refused::Version { name: name(), oldest: 1, newest: 2, ours: 3 },
        Refused::Cluster { name: name(), theirs: ClusterId(1), ours: cluster },
        Refused::Secret { name: name() },
        Refused::Unknown { name: name(), node },
        Refused::Clock { name: name(), apart_ms: 70_000 },
        Refused::Name,
        Refused::NoCluster { name: name() },
        Refused::SetBack { name: name(), node, has: 5, had: 6 },
    ];
    let mut all = vec![Frame::Hello(hello), proof(Side::Caller), proof(Side::Called)];
    all.extend(refusals.map(Frame::Refused));
    all
}

fn notices() -> Vec<Frame> {
    let (queue, node, to) = (QUEUE, NodeId(2), NodeId(3));
    let notices = [
        Notice::NodeAdded(node),
        Notice::NodeUp(node),
        Notice::NodeDown(node),
        Notice::NodeLostData(node),
        Notice::NodeForgotten(node),
        Notice::LeaderChanged { queue, from: Some(node), to: Some(to) },
        Notice::UncleanPromotion { queue, to },
        Notice::InSync { queue, node },
        Notice::LostSync { queue, node },
        Notice::QueueLost(queue),
    ];
    notices.map(|notice| Frame::Notified(vec![Dated { at: Timestamp(1 << 40), notice }])).into()
}

#[test]
fn control_frames_keep_their_released_bytes() {
    let commands = vec![Command::DeleteOwned { connection: ConnectionId(5) }];
    let others = vec![
        Frame::Heartbeat { number: 1, incarnation: Incarnation(2), durable: 3 },
        Frame::Heard { number: 300 },
        Frame::Alter(alteration()),
        Frame::Transient(Transient { all: true, number: 7, commands }),
        Frame::Agreement(vec![1, 2, 255].into()),
        Frame::Alarm(Some("disk".into())),
        Frame::Alarm(None),
        Frame::Knows { upto: 300 },
    ];
    check_frames("frames", &[handshake(), others, notices()].concat(), |frame| frame, Some);
}

#[test]
fn replica_messages_keep_their_released_bytes() {
    let (queue, rid, epoch) = (QUEUE, ReplicaId(5), Epoch(1 << 40));
    let (leader, node, incarnation) = (NodeId(1), NodeId(2), Incarnation(3));
    let [commit, durable, received, lacks_upto] = [6, 8, 9, 4].map(OpIndex);
    let end = Position { epoch: Epoch(30), index: OpIndex(31) };
    let all = [
        Message::Append(Append { queue, rid, epoch, leader, prev: AT, entries: entries(), commit }),
        Message::Ack(Ack {
            queue,
            node,
            incarnation,
            rid,
            epoch,
            received,
            durable,
            lacks_upto,
            commit,
        }),
        Message::Conflict(Conflict { queue, node, rid, epoch, prev: AT, end }),
        Message::Stale(Stale { queue, promised: epoch }),
        Message::Part(Part {
            queue,
            rid,
            epoch,
            leader,
            cfg: Cfg(10),
            at: AT,
            part: 11,
            last: true,
            natural: false,
            sessions: vec![(SESSION, 77)],
            state: [1, 2, 255].into(),
        }),
        Message::PartAck(PartAck { queue, node, rid, epoch, at: AT, next: 12, has: vec![(1, 7)] }),
    ];
    let unwrap =
        |frame| if let Frame::Copies(mut messages) = frame { messages.pop() } else { None };
    check_frames("replica-messages", &all, |message| Frame::Copies(vec![message]), unwrap);
}

fn subscriber() -> Box<Subscriber> {
    Box::new(Subscriber {
        id: CONSUMER,
        channel: ChannelKey { connection: ConnectionId(5), number: 1, incarnation: 2 },
        tag: "tag".into(),
        no_ack: true,
        exclusive: false,
        prefetch: 10,
        channel_limit: Some(4),
        priority: -1,
        from: Some(77),
        arguments: Table(vec![("x-priority".into(), Value::Int(3))]),
        user: "guest".into(),
    })
}

#[test]
fn proxy_requests_keep_their_released_bytes() {
    let (queue, consumer, request, session) = (QUEUE, CONSUMER, REQUEST, SESSION);
    let range = SeqRange { first: Seq::new(2, 70), n: 4 };
    let hows = [How::Ack, How::Requeue, How::RequeueFailed, How::Reject, How::RejectFailed];
    let settles = hows.map(|how| Done { consumer: Some(consumer), range, how }).into();
    let cancel = |hand_over| Ask::Cancel { queue, consumer, untaken: vec![range], hand_over };
    let command =
        Box::new(Command::DeleteQueue { vhost: "v".into(), name: "q".into(), id: Some(queue) });
    let all = [
        Ask::Publish { queue, session, after: 3, first: 4, block: [1, 2, 255].into() },
        Ask::EndSession { queue, session },
        Ask::Settle { queue, settles },
        Ask::Consume { request, queue, consumer: subscriber() },
        cancel(HandOver::AtOnce),
        cancel(HandOver::WhenSettled),
        Ask::Finish { request, queue, consumer },
        Ask::Room { queue, consumer, bytes: 1 << 20 },
        Ask::Get { request, queue },
        Ask::Purge { request, queue },
        Ask::Apply { request, queue, command },
        Ask::Counts { request, queue },
        Ask::StoodDown { queue, reign: Epoch(7), had: vec![range] },
        Ask::Credit { queue, consumer, limit: 4 },
        Ask::HeldUp { queue, consumer },
        Ask::PutBack { queue, consumer, untaken: vec![range] },
    ];
    let unwrap = |frame| if let Frame::Ask(Epoch(2), ask) = frame { Some(ask) } else { None };
    check_frames("proxy-requests", &all, |ask| Frame::Ask(Epoch(2), ask), unwrap);
}

#[test]
fn proxy_events_keep_their_released_bytes() {
    let (queue, consumer, session) = (QUEUE, CONSUMER, SESSION);
    let messages = Messages {
        first: Seq::new(1, 9),
        redelivered: true,
        returns: (3, 2),
        from_stream: false,
        block: [7, 8, 255].into(),
    };
    let responses = [
        Told::Consuming(Ok(Some(300))),
        Told::Consuming(Err(BrokerError::ShuttingDown)),
        Told::Finished,
        Told::Got(Some((messages.clone(), 3))),
        Told::Got(None),
        Told::Purged(5),
        Told::Applied(Ok(Outcome::Deleted { existed: true })),
        Told::Applied(Err(BrokerError::Internal("text".into()))),
        Told::Counts(Some((300, 2))),
    ];
    let mut all = vec![
        Tell::Settled { queue, session, first: 4, n: 2, taken: true },
        Tell::Missing { queue, session },
        Tell::Leads { queue },
        Tell::Deliver { queue, consumer, messages },
        Tell::Cancelled { queue, consumer },
        Tell::Reply { token: "2.x".into(), block: [9, 255].into() },
        Tell::Recall { queue, consumer },
    ];
    all.extend(responses.map(|told| Tell::Answer { request: REQUEST, queue, told }));
    let unwrap = |frame| if let Frame::Tell(tell) = frame { Some(tell) } else { None };
    check_frames("proxy-events", &all, Frame::Tell, unwrap);
}
