//! The frames that peer protocol 4 added, with every variant nested in them.

use leveret_model::exchange::deduplication::{Stamp, StampedKey};
use leveret_model::{
    Annotation, BindingSpec, ConsumerId, Destination, QueueDeclare, QueueId, Reason, Seq, SeqRange,
    Table, Timestamp, Value,
};

use super::{VHOST, federation_exchange, queue_declare};
use crate::ids::{Epoch, Incarnation, NodeId};
use crate::metadata::FeatureLevel;
use crate::released::frames::{check_frames_of, subscriber};
use crate::released::{V0_2, V0_3, V0_4};
use crate::wire::dedup::{DedupMessage, ExchangeName};
use crate::wire::proxy::{ProxyEvent, ProxyRequest, Roster};
use crate::wire::routing::{Body, Delta, Entry, FullSet, Item, LogPosition, Routing, Tag};
use crate::wire::{Frame, LevelReport};

const QUEUE: QueueId = QueueId(300);

fn check_frames<T: std::fmt::Debug + Clone>(
    file: &str,
    samples: &[T],
    wrap: impl Fn(T) -> Frame,
    unwrap: impl Fn(Frame) -> Option<T>,
) {
    for release in [V0_2, V0_3, V0_4] {
        check_frames_of(release, file, samples, &wrap, &unwrap);
    }
}

#[test]
fn level_frames_and_proxy_events_keep_their_released_bytes() {
    let (supported, max) = (FeatureLevel::V1, FeatureLevel::V0);
    let all = [
        Frame::LevelQuery,
        Frame::LevelReport(LevelReport { incarnation: Incarnation(300), supported, max }),
        Frame::Tell(ProxyEvent::RollCall { queue: QUEUE, epoch: Epoch(7) }),
        // A reply address of level 1, which has the standard base64 alphabet and padding.
        Frame::Tell(ProxyEvent::Reply {
            token: "3./////////////////////w==".into(),
            block: [9, 255].into(),
        }),
    ];
    check_frames("added-frames", &all, |frame| frame, Some);
}

#[test]
fn proxy_requests_keep_their_released_bytes() {
    let (queue, request, consumer) = (QUEUE, 22, ConsumerId(21));
    let held = || vec![SeqRange { first: Seq::new(2, 70), n: 4 }];
    let (running, starting) = (vec![consumer, ConsumerId(23)], vec![ConsumerId(24)]);
    let roster = Roster { running, starting, held: held(), consumer_left: true };
    let annotate = |reason, delay_ms| ProxyRequest::Annotate {
        queue,
        position: Seq::new(1, 9),
        annotation: Annotation { reason, delay_ms },
    };
    let all = [
        ProxyRequest::Resume {
            request,
            queue,
            consumer: subscriber(),
            held: held(),
            was_active: true,
        },
        ProxyRequest::Roster { queue, roster },
        ProxyRequest::DeleteIf { request, queue, if_unused: true, if_empty: false },
        ProxyRequest::PassiveCounts { request, queue },
        annotate(Some(Reason::new(b"summary", "déscription".as_bytes())), None),
        annotate(None, Some(70_000)),
        ProxyRequest::Rest { queue, consumer, ms: 70_000 },
    ];
    let wrap = |request| Frame::Ask(Epoch(2), request);
    let unwrap =
        |frame| if let Frame::Ask(Epoch(2), request) = frame { Some(request) } else { None };
    check_frames("added-proxy-requests", &all, wrap, unwrap);
}

#[test]
fn deduplication_messages_keep_their_released_bytes() {
    let exchange = || -> ExchangeName { (VHOST.into(), "x".into()) };
    let key = |expires_at| StampedKey { key: *b"0123456789abcdef", stamp: Stamp(5), expires_at };
    let keys = || vec![key(Some(Timestamp(1 << 40))), key(None)];
    let before = Stamp(300);
    let all = [
        DedupMessage::Remember { batch: 7, keys: vec![(exchange(), keys())] },
        DedupMessage::Remembered { batch: 7 },
        DedupMessage::Resync,
        DedupMessage::Fetch { exchange: exchange(), before },
        DedupMessage::Page { exchange: exchange(), before, keys: keys(), next: Some(Stamp(4)) },
    ];
    let unwrap = |frame| if let Frame::Dedup(message) = frame { Some(message) } else { None };
    check_frames("dedup-messages", &all, Frame::Dedup, unwrap);
}

pub(crate) const TAG: Tag = Tag { origin: Incarnation(5), batch: 6, serial: 300 };
pub(crate) const POSITION: LogPosition = LogPosition { entry: 70_000, commands: 8 };

pub(crate) fn routing_entries() -> Vec<Entry> {
    let spec = BindingSpec {
        vhost: VHOST.into(),
        source: "federated".into(),
        destination: Destination::Queue("q".into()),
        key: [0, 255, b'k'].into(),
        arguments: Table(vec![("a".into(), Value::Int(3))]),
    };
    let items = [
        Item::Queue(QueueDeclare { id: Some(QUEUE), ..queue_declare("q", false) }),
        Item::Exchange { declare: federation_exchange(false), bound: true },
        Item::Binding { spec, queue: Some(QUEUE) },
    ];
    items.map(|item| Entry { tag: TAG, made_at: POSITION, item }).into()
}

#[test]
fn routing_messages_keep_their_released_bytes() {
    let seen = || [(Incarnation(5), 9), (Incarnation(300), 10)].into();
    let set = FullSet { seen: seen(), entries: routing_entries(), removed: vec![TAG] };
    let all = [
        Body::Delta(Delta { batch: 7, added: routing_entries(), removed: vec![TAG] }),
        Body::State { set, position: POSITION, awaits: Some(Incarnation(11)), opens_link: false },
        Body::Status { seen: seen(), wants_state: true },
        Body::Ack { origin: Incarnation(5), batch: 7, own: 12 },
        Body::Doomed { queue: QUEUE, epoch: Epoch(13) },
    ];
    let (from, incarnation, to) = (NodeId(1), Incarnation(2), NodeId(3));
    let wrap = |body| Frame::Routing(Routing { from, incarnation, to, body });
    let unwrap = |frame| match frame {
        Frame::Routing(Routing {
            from: NodeId(1),
            incarnation: Incarnation(2),
            to: NodeId(3),
            body,
        }) => Some(body),
        _ => None,
    };
    check_frames("routing-messages", &all, wrap, unwrap);
}
