//! The frames that peer protocols 5 and 6 added, with every variant nested in them.

use leveret_model::queue::lookup::{
    DEFER_MS, DeferredSettlement, Demand, Found, FoundMessage, Lookup, LookupError, Progress, State,
};
use leveret_model::queue::membership::{FailureRules, MemberNotice, Membership, Mode, Standing};
use leveret_model::queue::tracking::{
    GroupMember, GroupMembers, OffsetLag, PublisherSequence, Start, StreamAnswer, StreamCall,
    StreamError, StreamStats, Tracking,
};
use leveret_model::record::sequence::PublisherNumber;
use leveret_model::session::{
    SessionAnswer, SessionCall, SessionClaim, SessionError, SessionNotice,
};
use leveret_model::{
    AmendError, Amendment, Annotation, Block, Body, CREDIT_ARGUMENT, ChannelKey, ConnectionId,
    ConsumerId, ConsumerNotice, Flow, NewRecord, OpIndex, Probe, QueueId, Reason, Report, Seq,
    SeqRange, Table, Timestamp, link,
};

use crate::ids::{Epoch, Incarnation, NodeId, ProducerId};
use crate::released::level_1::frames::{POSITION, TAG, routing_entries};
use crate::released::samples::{samples, variants};
use crate::released::{Release, V0_3, V0_4};
use crate::wire::calls::{DeliveryHold, ProxyCall, ProxyMessage, ProxyNotice, SettledLock};
use crate::wire::clients::{Account, ClientCount, ClientReport};
use crate::wire::proxy::SettleAction;
use crate::wire::repair::{AttemptId, RepairMessage, RepairRequest};
use crate::wire::routing::Tag;
use crate::wire::transfer::{Fetch, Page, PageEnd, Summary, Transfer, TransferBody, TransferId};
use crate::wire::{Fragment, Frame, PAYLOAD_BYTES_MAX, PeerFrame, Sizing};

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
        PeerFrame::Proxy(_) => messages.into_iter().map(Box::new).map(PeerFrame::Proxy),
        PeerFrame::Sizing(_) => sizings().into_iter().map(PeerFrame::Sizing),
        PeerFrame::Repair(_) => repair_messages().into_iter().map(PeerFrame::from),
        PeerFrame::ReadLag { .. } => [PeerFrame::ReadLag { lag_ms: 70_000 }],
        PeerFrame::Clients(_) => [PeerFrame::Clients(Box::new(client_report()))],
        PeerFrame::Padding(_) => [PeerFrame::Padding(vec![0; 3].into())],
        PeerFrame::Fragment(_) =>
            [PeerFrame::Fragment(Fragment::of(&Frame::LevelQuery.into(), 0, 1))],
    ];
    for release in [V0_3, V0_4] {
        check_frames(release, &all);
    }
}

/// Checks the frames that fit the release's protocol, so a changed minimum version fails too.
fn check_frames(release: Release, all: &[PeerFrame]) {
    let fitting = all.iter().filter(|frame| frame.min_version() <= release.protocol);
    let encode = |frame: &PeerFrame| {
        let mut bytes = Vec::new();
        frame.encode_as(release.protocol, STREAM, &mut bytes).unwrap();
        bytes
    };
    let decode = |bytes: &[u8]| {
        let decoded = PeerFrame::decode_as(release.protocol, bytes, PAYLOAD_BYTES_MAX);
        let (frame, stream, length) = decoded.unwrap().unwrap();
        assert_eq!((stream, length), (STREAM, bytes.len()));
        frame
    };
    release.check("open-frames", &Vec::from_iter(fitting.cloned()), encode, decode);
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

#[test]
fn memberships_keep_their_released_bytes() {
    let modes = samples![
        Mode::Client => [Mode::Client],
        Mode::Acks { .. } => starts().into_iter().map(|first| Mode::Acks { first }),
    ];
    let arguments = |(mode, standing)| {
        let partition = (mode == Mode::Client).then_some(300);
        let membership = Membership {
            spread: None,
            handover_ms: leveret_model::limits::GROUP_HANDOVER_MS,
            group: "gé".into(),
            partition,
            rank: 1 << 63,
            failures: FailureRules::default(),
            mode,
            standing,
        };
        let mut table = Table::new();
        membership.write(&mut table);
        assert_eq!(Membership::of(&table), Some(membership));
        table
    };
    let all = modes.into_iter().zip(standings().into_iter().cycle()).map(arguments);
    V0_4.check_embedded("memberships", &Vec::from_iter(all));
}

fn sizings() -> Vec<Sizing> {
    let query = |end| Sizing::Query { queue: QUEUE, end, has: vec![(0, 5), (200, 1 << 33)] };
    samples![
        Sizing::Query { .. } => [None, Some(OpIndex(70_000))].map(query),
        Sizing::Answer { .. } => [Sizing::Answer { queue: QUEUE, bytes: 1 << 40 }],
    ]
}

/// The engine has the golden file for the data of an excerpt.
fn repair_messages() -> Vec<RepairMessage> {
    use RepairMessage as M;
    let attempt = AttemptId { incarnation: Incarnation(3), number: 70_000 };
    let wanted = SeqRange { first: Seq::new(2, 301), n: 40 };
    let request = RepairRequest { attempt, queue: QUEUE, lineage: 5, epoch: Epoch(4), wanted };
    samples![
        M::Request(_) => [M::Request(request)],
        M::Excerpt { .. } => [M::Excerpt { attempt, arrived_at: AT, data: [0, 255].into() }],
        M::End { .. } => [M::End { attempt, n_excerpts: 200, is_exhaustive: true }],
    ]
}

fn client_report() -> ClientReport {
    let accounts = samples![
        Account::Vhost(_) => [Account::Vhost("v".into())],
        Account::User(_) => [Account::User("u".into())],
    ];
    let count = ClientCount { n_connections: 300, n_channels: 70_000 };
    let counts = accounts.into_iter().map(|account| (account, count)).collect();
    ClientReport { incarnation: Incarnation(25), is_complete: true, counts }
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

fn amendment() -> Amendment {
    Amendment {
        annotation: Annotation { reason: Some(reason()), delay_ms: Some(DEFER_MS) },
        headers: HEADERS.into(),
        author: Some((CHANNEL, CONSUMER)),
    }
}

fn calls() -> Vec<ProxyCall> {
    use ProxyCall as C;
    let (queue, consumer) = (QUEUE, CONSUMER);
    let probes = variants![Probe::None, Probe::Echo, Probe::Drain];
    let flow = |probe| C::Flow { consumer, flow: Flow { number: 1, credit: 2, probe }, n_seen: 3 };
    let holds = variants![
        DeliveryHold::Off, DeliveryHold::Behind, DeliveryHold::All;
        unreleased: DeliveryHold::AllSizes
    ];
    let awaits = Some((Epoch(4), OpIndex(5)));
    let producer = ProducerId { incarnation: Incarnation(13), channel: 14 };
    let look_up = |lookup| C::Lookup { id: LOOKUP, queue, lookup, awaits };
    samples![
        C::Flow { .. } => probes.into_iter().map(flow),
        C::Amend { .. } => [C::Amend { queue, position: Seq::new(1, 9), amendment: amendment() }],
        C::CheckReply { .. } => [C::CheckReply { channel: CHANNEL, token: "token".into() }],
        C::Lookup { .. } => lookups().into_iter().map(look_up),
        C::HoldDeliveries { .. } => holds.into_iter().map(|hold| C::HoldDeliveries { hold }),
        C::RequestMemory => [C::RequestMemory],
        C::GrantMemory => [C::GrantMemory];
        unreleased:
        C::Purge { .. } => [C::Purge { request: 1, queue: QUEUE, epoch: Epoch(4), sent_at: AT }],
        C::ClaimHugeTurn { .. } => [C::ClaimHugeTurn { number: Some(1) }],
        C::CheckProducer { .. } => [C::CheckProducer { queue, producer }],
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
        S::List { .. } => [S::List { skip: 1, top: 300 }],
        S::ListUpdated { .. } => [S::ListUpdated { after: AT, skip: 1, top: 300 }],
    ];
    samples![
        L::Peek { .. } => [L::Peek { from: 1, n: 300, session: Some("s".into()) }],
        L::Locate(_) => [L::Locate(numbers())],
        L::Cancel(_) => [L::Cancel(numbers())],
        L::Lock { .. } => [L::Lock { numbers: numbers(), holder, session: Some("s".into()) }],
        L::Renew { .. } => [L::Renew { numbers: numbers(), holder }],
        L::Settle { .. } => deferred_settlements.into_iter().map(settle),
        L::Session(_) => of_sessions.into_iter().map(L::Session),
        L::ConfirmRemoval(_) => [L::ConfirmRemoval(numbers())],
        L::Stream(_) => stream_calls().into_iter().map(L::Stream);
        unreleased:
        L::CheckRoom(_) => [L::CheckRoom(Demand { n: 1, bytes: 300, n_scheduled: 1 })],
        L::FindScheduled(_) => [L::FindScheduled(numbers())],
        L::CancelBefore { .. } => [L::CancelBefore { numbers: numbers(), due: AT }],
    ]
}

fn starts() -> Vec<Start> {
    samples![
        Start::First => [Start::First],
        Start::Last => [Start::Last],
        Start::Next => [Start::Next],
        Start::Offset(_) => [Start::Offset(u64::MAX)],
        Start::Time(_) => [Start::Time(AT)],
    ]
}

fn standings() -> Vec<Standing> {
    variants![Standing::Waiting, Standing::Offered, Standing::Reading, Standing::Yielding]
}

fn stream_calls() -> Vec<StreamCall> {
    use StreamCall as C;
    let (name, member, start) = (|| "ré".into(), CONSUMER, Start::Offset(300));
    samples![
        C::DeclarePublisher { .. } => [C::DeclarePublisher { reference: name() }],
        C::QuerySequence { .. } => [C::QuerySequence { reference: name() }],
        C::DeleteSequence { .. } => [C::DeleteSequence { reference: name() }],
        C::StoreOffset { .. } => [C::StoreOffset { reference: name(), offset: 1 << 40 }],
        C::QueryOffset { .. } => [C::QueryOffset { reference: name() }],
        C::ResetOffset { .. } => [C::ResetOffset { reference: name(), to: start }],
        C::DeleteOffset { .. } => [C::DeleteOffset { reference: name() }],
        C::Stats => [C::Stats],
        C::ResolveStart(_) => starts().into_iter().map(C::ResolveStart),
        C::ListTracking => [C::ListTracking],
        C::Truncate { .. } => [C::Truncate { before: start }],
        C::StartReading { .. } => [C::StartReading { member, start }],
        C::Release { .. } => [C::Release { member }];
        unreleased:
        C::DeclarePublisherAt { .. } => [C::DeclarePublisherAt { reference: name(), at: AT }],
        C::KeepAlive { .. } => [C::KeepAlive { member }],
        C::QueryPosition { .. } => [C::QueryPosition { consumer: member }],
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
    let (id, connection) = (LOOKUP, channel.connection);
    let lock = |settlement| N::Lock { id, queue, connection, number: 1 << 63, settlement };
    let settled = SettledLock { how: SettleAction::RequeueFailed, amendment: amendment() };
    samples![
        N::Consumer { .. } => consumer_notices().into_iter().map(to_consumer),
        N::Unstored { .. } => [N::Unstored { queue, producer, first: 15, n: 16 }],
        N::ReplyChecked { .. } => [N::ReplyChecked { channel, is_alive: true }],
        N::Looked { .. } => progress().into_iter().map(looked),
        N::Session { .. } => of_sessions.into_iter().map(to_claimant),
        N::Lock { .. } => [None, Some(settled)].map(lock);
        unreleased: N::AskAgain { .. } => [N::AskAgain { request: 1, queue }],
    ]
}

fn consumer_notices() -> Vec<ConsumerNotice> {
    use {AmendError as E, ConsumerNotice as N, MemberNotice as M};
    let errors = variants![
        E::Malformed,
        E::RoutingHeader,
        E::DelayTooLong,
        E::Stream,
        E::MessageFull,
        E::QueueFull,
    ];
    let to_members = samples![
        M::Activate => [M::Activate],
        M::Started { .. } => [M::Started { offset: 1 << 40 }],
        M::Deactivate => [M::Deactivate],
        M::Stopped => [M::Stopped],
    ];
    samples![
        N::Report(_) => [N::Report(Report { number: 1, available: 300, is_drained: true })],
        N::Active(_) => [N::Active(true)],
        N::AmendRefused(_) => errors.into_iter().map(N::AmendRefused),
        N::Member(_) => to_members.into_iter().map(N::Member),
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
        Found::Session(_) => of_sessions.into_iter().map(Found::Session),
        Found::Stream(_) => stream_answers().into_iter().map(Found::Stream);
        unreleased: Found::Scheduled(_) => [Found::Scheduled(vec![(1, AT)])],
    ];
    let answers = found.into_iter().map(Ok).chain(lookup_errors().into_iter().map(Err));
    samples![
        Progress::Answered(_) => answers.map(Progress::Answered),
        Progress::Changed(_) => [Progress::Changed(OpIndex(300))],
        Progress::Advanced => [Progress::Advanced],
        Progress::Peeked { .. } => [Progress::Peeked { messages: messages(), next: 301 }],
        Progress::Waiting => [Progress::Waiting],
        Progress::Pending { .. } =>
            [Progress::Pending { op: OpIndex(300), found: Found::LockedUntil(AT) }],
    ]
}

fn stream_answers() -> Vec<StreamAnswer> {
    use StreamAnswer as A;
    let (first_at, last_at) = (Some(AT), Some(AT.plus(1)));
    let stats = StreamStats { first: 1, last_batch: 300, end: 70_000, first_at, last_at };
    let member = |standing| GroupMember {
        consumer: CONSUMER,
        channel: CHANNEL,
        tag: "tag".into(),
        standing,
        is_connected: true,
    };
    let members = standings().into_iter().map(member).collect();
    let tracking = Tracking {
        stats,
        offsets: vec![OffsetLag { reference: "o".into(), offset: Some(2), lag: 3, lag_ms: 400 }],
        sequences: vec![PublisherSequence { reference: "p".into(), sequence: Some(500) }],
        groups: vec![GroupMembers { name: "g".into(), partition: Some(600), members }],
    };
    let (number, values) = (PublisherNumber(300), [None, Some(1 << 40)]);
    samples![
        A::Done => [A::Done],
        A::Publisher { .. } => values.map(|sequence| A::Publisher { number, sequence }),
        A::Sequence(_) => values.map(A::Sequence),
        A::Offset(_) => values.map(A::Offset),
        A::Position(_) => [A::Position(1 << 40)],
        A::Stats(_) => [A::Stats(stats)],
        A::Tracking(_) => [A::Tracking(Box::new(tracking))],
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
        let bytes = postcard::to_vec(&fields).unwrap();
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
    let of_streams = variants![
        StreamError::NotAStream,
        StreamError::NeedsLevel3,
        StreamError::InvalidReference,
        StreamError::NoSuchReference,
        StreamError::TooManyOffsets,
        StreamError::TooManyPublishers,
        StreamError::GroupHasMembers,
        StreamError::Internal,
        StreamError::NoRoom,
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
        E::Session(_) => of_sessions.into_iter().map(E::Session),
        E::Stream(_) => of_streams.into_iter().map(E::Stream);
        unreleased: E::Full => [E::Full], E::NotScheduled(_) => [E::NotScheduled(1)],
    ]
}
