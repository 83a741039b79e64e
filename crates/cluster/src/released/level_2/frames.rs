//! The frames that peer protocol 5 added, with every variant nested in them.

use leveret_model::queue::lookup::{
    DEFER_MS, DeferredSettlement, Found, FoundMessage, Lookup, LookupError, Progress, State,
};
use leveret_model::queue::membership::MemberNotice;
use leveret_model::queue::tracking::{StreamAnswer, StreamCall, StreamError};
use leveret_model::session::{
    SessionAnswer, SessionCall, SessionClaim, SessionError, SessionNotice,
};
use leveret_model::{
    AmendError, Amendment, Annotation, Block, Body, CREDIT_ARGUMENT, ChannelKey, ConnectionId,
    ConsumerId, ConsumerNotice, Flow, NewRecord, OpIndex, Probe, QueueId, Reason, Report, Seq,
    Table, Timestamp, link,
};

use crate::ids::{Epoch, Incarnation, NodeId, ProducerId};
use crate::released::V0_3;
use crate::released::level_1::frames::{POSITION, TAG, routing_entries};
use crate::released::samples::{samples, variants};
use crate::wire::calls::{ProxyCall, ProxyMessage, ProxyNotice};
use crate::wire::clients::ClientReport;
use crate::wire::routing::Tag;
use crate::wire::transfer::{Fetch, Page, PageEnd, Summary, Transfer, TransferBody, TransferId};
use crate::wire::{Frame, PAYLOAD_BYTES_MAX, PeerFrame};

const STREAM: u32 = 9;
const AT: Timestamp = Timestamp(1_700_000_000_123);
const QUEUE: QueueId = QueueId(300);
const CONSUMER: ConsumerId = ConsumerId(21);
const CHANNEL: ChannelKey =
    ChannelKey { connection: ConnectionId(22), number: 23, incarnation: 24 };
const LOOKUP: (Incarnation, u64) = (Incarnation(25), 70_000);

/// The fields of a table with one string.
const HEADERS: &[u8] = b"\x03x-aS\0\0\0\x01b";

#[test]
fn open_frames_keep_their_released_bytes() {
    let messages = samples![
        ProxyMessage::Call(_) => calls().into_iter().map(ProxyMessage::Call),
        ProxyMessage::Notice(_) => notices().into_iter().map(ProxyMessage::Notice),
    ];
    let all = samples![
        PeerFrame::Basic(_) => [PeerFrame::Basic(Frame::LevelQuery)],
        PeerFrame::Transfer(_) => transfers().map(PeerFrame::from),
        PeerFrame::Proxy(_) => messages.into_iter().map(Box::new).map(PeerFrame::Proxy);
        unreleased:
        PeerFrame::Sizing(_) => [PeerFrame::Sizing(crate::wire::Sizing::Answer {
            queue: QueueId(7),
            bytes: 1 << 20,
        })],
        PeerFrame::Repair(_) => crate::wire::repair::samples(),
        PeerFrame::ReadLag { .. } => [PeerFrame::ReadLag { lag_ms: 1 }],
        PeerFrame::Clients(_) => [PeerFrame::Clients(Box::new(ClientReport {
            incarnation: Incarnation(25),
            is_complete: true,
            counts: Vec::new(),
        }))],
    ];
    let encode = |frame: &PeerFrame| {
        let mut bytes = Vec::new();
        frame.encode_as(V0_3.protocol, STREAM, &mut bytes).unwrap();
        bytes
    };
    let decode = |bytes: &[u8]| {
        let decoded = PeerFrame::decode_as(V0_3.protocol, bytes, PAYLOAD_BYTES_MAX);
        let (frame, stream, length) = decoded.unwrap().unwrap();
        assert_eq!((stream, length), (STREAM, bytes.len()));
        frame
    };
    V0_3.check("open-frames", &all, encode, decode);
}

/// A client's node tells the leader these properties of a consumer in its arguments.
#[test]
fn internal_consumer_arguments_keep_their_released_bytes() {
    let claims = samples![
        SessionClaim::Next => [SessionClaim::Next],
        SessionClaim::Named(_) => [SessionClaim::Named("named")],
        SessionClaim::Owned(_) => [SessionClaim::Owned("owned")],
    ];
    let arguments = |claim: SessionClaim<'_>| {
        let mut table = Table::new();
        for flag in [CREDIT_ARGUMENT, link::CONSUMER_ARGUMENT, link::BCC_ARGUMENT] {
            table.insert(flag, true);
        }
        claim.write(&mut table);
        assert_eq!(SessionClaim::of(&table), Some(claim));
        table
    };
    V0_3.check_embedded("consumer-arguments", &Vec::from_iter(claims.into_iter().map(arguments)));
}

fn transfers() -> impl Iterator<Item = Transfer> {
    let seen = || [(Incarnation(5), 9), (Incarnation(300), 10)].into();
    let (transfer, after) = (TransferId { requester: Incarnation(4), number: 6 }, Some(TAG));
    let ends = samples![
        PageEnd::More(_) => [PageEnd::More(TAG)],
        PageEnd::Last(_) => [PageEnd::Last(seen())],
    ];
    let page = |end| {
        let (known, removed) = (vec![Tag { serial: 1, ..TAG }], vec![Tag { serial: 2, ..TAG }]);
        Some(Page { after, entries: routing_entries(), known, removed, end })
    };
    let pages = ends.into_iter().map(page).chain([None]);
    let awaits = Some(Incarnation(11));
    let summary = Summary { seen: seen(), position: POSITION, awaits, opens_link: true };
    let fetch = Fetch { transfer, request: 7, after, seen: seen() };
    let bodies = samples![
        TransferBody::Summary(_) => [TransferBody::Summary(summary)],
        TransferBody::Fetch(_) => [TransferBody::Fetch(fetch)],
        TransferBody::Page { .. } => pages.map(|page| TransferBody::Page { transfer, page }),
    ];
    let (from, incarnation, to) = (NodeId(1), Incarnation(2), NodeId(3));
    bodies.into_iter().map(move |body| Transfer { from, incarnation, to, body })
}

fn reason() -> Reason {
    Reason::new(b"summary", "déscription".as_bytes())
}

fn calls() -> Vec<ProxyCall> {
    use ProxyCall as C;
    let (queue, consumer) = (QUEUE, CONSUMER);
    let probes = variants![Probe::None, Probe::Echo, Probe::Drain];
    let flow = |probe| C::Flow { consumer, flow: Flow { number: 1, credit: 2, probe }, n_seen: 3 };
    let amendment = Amendment {
        annotation: Annotation { reason: Some(reason()), delay_ms: Some(DEFER_MS) },
        headers: HEADERS.into(),
        author: Some((CHANNEL, consumer)),
    };
    let awaits = Some((Epoch(4), OpIndex(5)));
    let look_up = |lookup| C::Lookup { id: LOOKUP, queue, lookup, awaits };
    samples![
        C::Flow { .. } => probes.into_iter().map(flow),
        C::Amend { .. } => [C::Amend { queue, position: Seq::new(1, 9), amendment }],
        C::CheckReply { .. } => [C::CheckReply { channel: CHANNEL, token: "token".into() }],
        C::Lookup { .. } => lookups().into_iter().map(look_up);
        unreleased: C::HoldDeliveries { .. } => [C::HoldDeliveries {
            hold: crate::wire::calls::DeliveryHold::All,
        }],
        C::RequestMemory => [C::RequestMemory],
        C::GrantMemory => [C::GrantMemory],
    ]
}

fn lookups() -> Vec<Lookup> {
    use {Lookup as L, SessionCall as S};
    let (numbers, holder, owner) = (|| vec![1, 1 << 40], 7, CONSUMER);
    let deferred_settlements = samples![
        DeferredSettlement::Complete => [DeferredSettlement::Complete],
        DeferredSettlement::Abandon => [DeferredSettlement::Abandon],
        DeferredSettlement::Release => [DeferredSettlement::Release],
        DeferredSettlement::DeadLetter(_) =>
            [None, Some(reason())].map(DeferredSettlement::DeadLetter),
    ];
    let settle = |how| L::Settle { numbers: numbers(), holder, how, headers: HEADERS.into() };
    let of_sessions = samples![
        S::GetState { .. } => [S::GetState { owner }],
        S::SetState { .. } => [None, Some(vec![0, 255])].map(|state| S::SetState { owner, state }),
        S::List { .. } => [S::List { skip: 1, top: 300 }];
        unreleased: S::ListUpdated { .. } =>
            [S::ListUpdated { after: Timestamp(9), skip: 1, top: 300 }],
    ];
    samples![
        L::Peek { .. } => [L::Peek { from: 1, n: 300, session: Some("s".into()) }],
        L::Locate(_) => [L::Locate(numbers())],
        L::Cancel(_) => [L::Cancel(numbers())],
        L::Lock { .. } => [L::Lock { numbers: numbers(), holder, session: Some("s".into()) }],
        L::Renew { .. } => [L::Renew { numbers: numbers(), holder }],
        L::Settle { .. } => deferred_settlements.into_iter().map(settle),
        L::Session(_) => of_sessions.into_iter().map(L::Session);
        unreleased: L::ConfirmRemoval(_) => [L::ConfirmRemoval(numbers())],
        L::Stream(_) => [L::Stream(StreamCall::Stats)],
    ]
}

fn notices() -> Vec<ProxyNotice> {
    use ProxyNotice as N;
    let (queue, channel, consumer) = (QUEUE, CHANNEL, CONSUMER);
    let producer = ProducerId { incarnation: Incarnation(13), channel: 14 };
    let to_consumer = |notice| N::Consumer { queue, channel, consumer, notice };
    let looked = |progress| N::Looked { id: LOOKUP, epoch: Epoch(4), progress };
    let of_sessions = samples![
        SessionNotice::Granted(_) => [SessionNotice::Granted("s".into())],
        SessionNotice::Refused => [SessionNotice::Refused],
    ];
    let to_claimant = |notice| N::Session { queue, consumer, notice };
    samples![
        N::Consumer { .. } => consumer_notices().into_iter().map(to_consumer),
        N::Unstored { .. } => [N::Unstored { queue, producer, first: 15, n: 16 }],
        N::ReplyChecked { .. } => [N::ReplyChecked { channel, is_alive: true }],
        N::Looked { .. } => progress().into_iter().map(looked),
        N::Session { .. } => of_sessions.into_iter().map(to_claimant);
        unreleased: N::Lock { .. } => [N::Lock {
            id: LOOKUP,
            queue,
            connection: channel.connection,
            number: 1 << 63,
            settlement: None,
        }],
    ]
}

fn consumer_notices() -> Vec<ConsumerNotice> {
    use {AmendError as E, ConsumerNotice as N};
    let errors = variants![
        E::Malformed,
        E::RoutingHeader,
        E::DelayTooLong,
        E::Stream,
        E::MessageFull,
        E::QueueFull,
    ];
    samples![
        N::Report(_) => [N::Report(Report { number: 1, available: 300, is_drained: true })],
        N::Active(_) => [N::Active(true)],
        N::AmendRefused(_) => errors.into_iter().map(N::AmendRefused);
        unreleased: N::Member(_) => [N::Member(MemberNotice::Activate)],
    ]
}

fn progress() -> Vec<Progress> {
    use SessionAnswer as S;
    let of_sessions = samples![
        S::State(_) => [None, Some(vec![0, 255])].map(S::State),
        S::Stored => [S::Stored],
        S::Ids(_) => [S::Ids(vec!["a".into(), "b".into()])],
    ];
    let found = samples![
        Found::Messages(_) => [Found::Messages(messages())],
        Found::Numbers(_) => [Found::Numbers(vec![1, 1 << 40])],
        Found::LockedUntil(_) => [Found::LockedUntil(AT)],
        Found::Done => [Found::Done],
        Found::Session(_) => of_sessions.into_iter().map(Found::Session);
        unreleased: Found::Stream(_) => [Found::Stream(StreamAnswer::Done)],
    ];
    let answers = found.into_iter().map(Ok).chain(lookup_errors().into_iter().map(Err));
    samples![
        Progress::Answered(_) => answers.map(Progress::Answered),
        Progress::Changed(_) => [Progress::Changed(OpIndex(300))],
        Progress::Advanced => [Progress::Advanced],
        Progress::Peeked { .. } => [Progress::Peeked { messages: messages(), next: 301 }],
        Progress::Waiting => [Progress::Waiting];
        unreleased: Progress::Pending { .. } => [Progress::Pending {
            op: OpIndex(300),
            found: Found::Done,
        }],
    ]
}

/// A message in each state. Some fields are private, so it is decoded from their values.
fn messages() -> Vec<FoundMessage> {
    let (address, properties, body) = (b"\x01x\x01k", &[0, 0], Body::Inline(b"found"));
    let mut block = Block::new();
    block.push(&NewRecord {
        address,
        properties,
        persistent: true,
        priority: 0,
        expires_at: None,
        body,
    });
    let message = |state| {
        let fields = (300_u64, state, 2_u32, Some(AT), 3_u32, block.pack(0..1));
        let bytes = postcard::to_extend(&fields, Vec::new()).unwrap();
        let found: FoundMessage = postcard::from_bytes(&bytes).unwrap();
        let returns = found.delivery().unwrap().returns;
        assert_eq!((found.number, returns.failed, returns.all), (300, 2, 3));
        found
    };
    variants![State::Active, State::Deferred, State::Scheduled].into_iter().map(message).collect()
}

fn lookup_errors() -> Vec<LookupError> {
    use {LookupError as E, SessionError as S};
    let of_sessions = variants![
        S::Locked,
        S::LockLost,
        S::NotRequired,
        S::InvalidId,
        S::StateTooLarge,
        S::TooManyStates,
        S::StatesFull,
    ];
    samples![
        E::QueueDeleted => [E::QueueDeleted],
        E::Unavailable => [E::Unavailable],
        E::NotNumbered => [E::NotNumbered],
        E::SeveralPriorities => [E::SeveralPriorities],
        E::NotFound(_) => [E::NotFound(300)],
        E::Locked(_) => [E::Locked(300)],
        E::LockLost(_) => [E::LockLost(300)],
        E::NoDeadLetterExchange => [E::NoDeadLetterExchange],
        E::TooManyNumbers => [E::TooManyNumbers],
        E::TooLarge => [E::TooLarge],
        E::TooManyOpen => [E::TooManyOpen],
        E::TooFarAhead => [E::TooFarAhead],
        E::AnnotationRefused => [E::AnnotationRefused],
        E::Session(_) => of_sessions.into_iter().map(E::Session);
        unreleased: E::Stream(_) => [E::Stream(StreamError::NotAStream)],
    ]
}
