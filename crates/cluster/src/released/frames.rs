//! Every frame of peer protocol 3, header and checksum included, with every variant nested in it,
//! and the same frames in protocol 4. Neighbouring fields have different values, so that swapping
//! two of them changes the bytes.

use leveret_model::{
    BrokerError, ChannelKey, Command, ConnectionId, ConsumerId, HandOver, OpIndex, Outcome,
    QueueId, Seq, SeqRange, Table, Timestamp, Value,
};

use super::metadata::isr_change;
use super::stored::{AT, PRODUCER, entries};
use super::{Release, V0_1, V0_2, V0_3, V0_4};
use crate::ids::{ConfigVersion, Epoch, Incarnation, NodeId, Position, ReplicaId};
use crate::metadata::{MetadataEvent, TimedEvent};
use crate::replication::{
    Ack, Append, Conflict, ReplicaMessage, SnapshotAck, SnapshotPart, StaleEpoch,
};
use crate::wire::proxy::{
    DeliveryBatch, ProxyEvent, ProxyRequest, ProxyResponse, RemoteConsumerSpec, SettleAction,
    SettledRange, TransientUpdate,
};
use crate::wire::{
    AuthProof, ClusterId, Frame, HandshakeRefusal, Hello, Nonce, PAYLOAD_BYTES_MAX, Side,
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
    for release in [V0_1, V0_2, V0_3, V0_4] {
        check_frames_of(release, file, samples, &wrap, &unwrap);
    }
}

/// Checks `samples` as whole frames, in the protocol of `release`.
pub(super) fn check_frames_of<T: std::fmt::Debug + Clone>(
    release: Release,
    file: &str,
    samples: &[T],
    wrap: impl Fn(T) -> Frame,
    unwrap: impl Fn(Frame) -> Option<T>,
) {
    let encode = |sample: &T| {
        let mut bytes = Vec::new();
        wrap(sample.clone()).encode_as(release.protocol, STREAM, &mut bytes).unwrap();
        bytes
    };
    let decode = |bytes: &[u8]| {
        let (frame, stream, length) =
            Frame::decode_as(release.protocol, bytes, PAYLOAD_BYTES_MAX).unwrap().unwrap();
        assert_eq!((stream, length), (STREAM, bytes.len()));
        unwrap(frame).unwrap()
    };
    release.check(file, samples, encode, decode);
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
    let proof = |side| {
        Frame::Proof(AuthProof::new(b"secret", cluster, side, Nonce([1; 32]), Nonce([2; 32])))
    };
    let name = || "rabbit@b".into();
    let refusals = [
        HandshakeRefusal::Version { name: name(), oldest: 1, newest: 2, ours: 3 },
        HandshakeRefusal::Cluster { name: name(), theirs: ClusterId(1), ours: cluster },
        HandshakeRefusal::Secret { name: name() },
        HandshakeRefusal::Unknown { name: name(), node },
        HandshakeRefusal::Clock { name: name(), apart_ms: 70_000 },
        HandshakeRefusal::Name,
        HandshakeRefusal::NoCluster { name: name() },
        HandshakeRefusal::SetBack { name: name(), node, has: 5, had: 6 },
    ];
    let mut all = vec![Frame::Hello(hello), proof(Side::Caller), proof(Side::Called)];
    all.extend(refusals.map(Frame::Refused));
    all
}

fn notices() -> Vec<Frame> {
    let (queue, node, to) = (QUEUE, NodeId(2), NodeId(3));
    let notices = [
        MetadataEvent::NodeAdded(node),
        MetadataEvent::NodeUp(node),
        MetadataEvent::NodeDown(node),
        MetadataEvent::NodeLostData(node),
        MetadataEvent::NodeForgotten(node),
        MetadataEvent::LeaderChanged { queue, from: Some(node), to: Some(to) },
        MetadataEvent::UncleanPromotion { queue, to },
        MetadataEvent::InSync { queue, node },
        MetadataEvent::LostSync { queue, node },
        MetadataEvent::QueueLost(queue),
    ];
    notices
        .map(|notice| Frame::Notified(vec![TimedEvent { at: Timestamp(1 << 40), notice }]))
        .into()
}

#[test]
fn control_frames_keep_their_released_bytes() {
    let commands = vec![Command::DeleteOwned { connection: ConnectionId(5) }];
    let others = vec![
        Frame::Heartbeat { number: 1, incarnation: Incarnation(2), durable: 3 },
        Frame::Heard { number: 300 },
        Frame::Alter(isr_change()),
        Frame::Transient(TransientUpdate { all: true, number: 7, commands }),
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
        ReplicaMessage::Append(Append {
            queue,
            rid,
            epoch,
            leader,
            prev: AT,
            entries: entries(),
            commit,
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
            commit,
        }),
        ReplicaMessage::Conflict(Conflict { queue, node, rid, epoch, prev: AT, end }),
        ReplicaMessage::Stale(StaleEpoch { queue, promised: epoch }),
        ReplicaMessage::Part(SnapshotPart {
            queue,
            rid,
            epoch,
            leader,
            cfg: ConfigVersion(10),
            at: AT,
            part: 11,
            last: true,
            natural: false,
            sessions: vec![(PRODUCER, 77)],
            state: [1, 2, 255].into(),
        }),
        ReplicaMessage::PartAck(SnapshotAck {
            queue,
            node,
            rid,
            epoch,
            at: AT,
            next: 12,
            has: vec![(1, 7)],
        }),
    ];
    let unwrap =
        |frame| if let Frame::Copies(mut messages) = frame { messages.pop() } else { None };
    check_frames("replica-messages", &all, |message| Frame::Copies(vec![message]), unwrap);
}

pub(super) fn subscriber() -> Box<RemoteConsumerSpec> {
    Box::new(RemoteConsumerSpec {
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
    let (queue, consumer, request, session) = (QUEUE, CONSUMER, REQUEST, PRODUCER);
    let range = SeqRange { first: Seq::new(2, 70), n: 4 };
    let hows = [
        SettleAction::Ack,
        SettleAction::Requeue,
        SettleAction::RequeueFailed,
        SettleAction::Reject,
        SettleAction::RejectFailed,
    ];
    let settles = hows.map(|how| SettledRange { consumer: Some(consumer), range, how }).into();
    let cancel =
        |hand_over| ProxyRequest::Cancel { queue, consumer, untaken: vec![range], hand_over };
    let command =
        Box::new(Command::DeleteQueue { vhost: "v".into(), name: "q".into(), id: Some(queue) });
    let all = [
        ProxyRequest::Publish { queue, session, after: 3, first: 4, block: [1, 2, 255].into() },
        ProxyRequest::EndSession { queue, session },
        ProxyRequest::Settle { queue, settles },
        ProxyRequest::Consume { request, queue, consumer: subscriber() },
        cancel(HandOver::AtOnce),
        cancel(HandOver::WhenSettled),
        ProxyRequest::Finish { request, queue, consumer },
        ProxyRequest::Room { queue, consumer, bytes: 1 << 20 },
        ProxyRequest::Get { request, queue },
        ProxyRequest::Purge { request, queue },
        ProxyRequest::Apply { request, queue, command },
        ProxyRequest::Counts { request, queue },
        ProxyRequest::StoodDown { queue, reign: Epoch(7), had: vec![range] },
        ProxyRequest::Credit { queue, consumer, limit: 4 },
        ProxyRequest::HeldUp { queue, consumer },
        ProxyRequest::PutBack { queue, consumer, untaken: vec![range] },
    ];
    let unwrap =
        |frame| if let Frame::Ask(Epoch(2), request) = frame { Some(request) } else { None };
    check_frames("proxy-requests", &all, |request| Frame::Ask(Epoch(2), request), unwrap);
}

#[test]
fn proxy_events_keep_their_released_bytes() {
    let (queue, consumer, session) = (QUEUE, CONSUMER, PRODUCER);
    let messages = DeliveryBatch {
        first: Seq::new(1, 9),
        redelivered: true,
        returns: (3, 2),
        from_stream: false,
        block: [7, 8, 255].into(),
    };
    let responses = [
        ProxyResponse::Consuming(Ok(Some(300))),
        ProxyResponse::Consuming(Err(BrokerError::ShuttingDown)),
        ProxyResponse::Finished,
        ProxyResponse::Got(Some((messages.clone(), 3))),
        ProxyResponse::Got(None),
        ProxyResponse::Purged(5),
        ProxyResponse::Applied(Ok(Outcome::Deleted { existed: true })),
        ProxyResponse::Applied(Err(BrokerError::Internal("text".into()))),
        ProxyResponse::Counts(Some((300, 2))),
    ];
    let mut all = vec![
        ProxyEvent::Settled { queue, session, first: 4, n: 2, taken: true },
        ProxyEvent::Missing { queue, session },
        ProxyEvent::Leads { queue },
        ProxyEvent::Deliver { queue, consumer, messages },
        ProxyEvent::Cancelled { queue, consumer },
        ProxyEvent::Reply { token: "2.x".into(), block: [9, 255].into() },
        ProxyEvent::Recall { queue, consumer },
    ];
    all.extend(responses.map(|told| ProxyEvent::Answer { request: REQUEST, queue, told }));
    let unwrap = |frame| if let Frame::Tell(event) = frame { Some(event) } else { None };
    check_frames("proxy-events", &all, Frame::Tell, unwrap);
}
