//! The subscriptions of a connection: their credit, their chunks and their turns in groups.
//!
//! Credit counts chunks. A subscription reads its stream only while it has credit, so the messages
//! that wait here are at most those of one pass of deliveries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use leveret_codec::SHORT_STRING_MAX;
use leveret_frontend::contract::{Broker, Event};
use leveret_frontend::memory::{Charge, MemoryUse};
use leveret_frontend::reuse;
use leveret_frontend::stream::{self, ReadRequest, ReaderEvent, StreamReader};
use leveret_frontend::subscriber::Consumers;
use leveret_frontend::{ChannelStats, ClientState, ConsumerInfo, Output};
use leveret_model::queue::lookup::{Found, LookupError};
use leveret_model::queue::tracking::{Start, StreamAnswer, StreamCall};
use leveret_model::view::streams::{Activity, StreamConsumerView};
use leveret_model::{ChannelKey, ConsumerId, Delivery, StreamFilter};

use crate::chunk::Chunk;
use crate::command::Subscribe;
use crate::context::{Context, Refusal};
use crate::entry::EntryReader;
use crate::frame::{Code, FrameWriter, Pairs, RequestId, key};
use crate::handshake::to_table;
use crate::limits::PROPERTIES_BYTES_MAX;

/// The ticket of a subscription's request for the committed chunk id.
const STATS_TICKET: u64 = u64::MAX;

/// The subscriptions, by the ids that the client has given them.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    by_id: BTreeMap<u8, Subscription>,
    /// Whether the client reads version 2 of Deliver.
    pub(crate) sends_committed: bool,
    /// The correlation id of the last ConsumerUpdate.
    last_update: u32,
    entries: EntryReader,
    frame_bytes_max: u32,
    /// Whether the client filters again. A chunk has no gaps, so exact filtering can cost a credit
    /// per message. Chunks cannot share a credit: some clients would handle them concurrently.
    has_post_filter: bool,
}

#[derive(Debug)]
struct Subscription {
    id: u8,
    key: ChannelKey,
    reader: StreamReader,
    stream: Arc<str>,
    properties: Vec<(String, String)>,
    has_filter: bool,
    /// Its Subscribe, until that is answered.
    request: Option<RequestId>,
    committed: Committed,
    activity: Activity,
    /// The correlation id of its unanswered ConsumerUpdate.
    update: Option<u32>,
    n_credits: u64,
    /// The messages that wait for credit.
    surplus: VecDeque<Delivery>,
    /// The blocks that they keep in memory.
    surplus_charge: Option<Charge>,
    last_chunk: Option<Chunk>,
    n_consumed: u64,
    next_offset: Option<u64>,
}

/// The committed chunk id, which clients use only to estimate their lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Committed {
    Unwanted,
    Asked,
    /// As it was when the subscription began.
    Known(u64),
}

impl Subscriptions {
    /// `frame_bytes_max` is the negotiated frame size, where 0 means any.
    pub(crate) fn new(frame_bytes_max: u32, has_post_filter: bool) -> Self {
        let frame_bytes_max = if frame_bytes_max == 0 { u32::MAX } else { frame_bytes_max };
        Self { frame_bytes_max, has_post_filter, ..Self::default() }
    }

    pub(crate) fn subscribe<B: Broker>(
        &mut self,
        request: RequestId,
        fields: &Subscribe<'_>,
        key: ChannelKey,
        cx: &mut Context<'_, B>,
    ) -> Result<(), Refusal> {
        let id = fields.subscription;
        let properties = &fields.properties;
        if self.by_id.contains_key(&id) {
            return Err(Code::SubscriptionExists.into());
        }
        cx.consumers.check_count(|| self.by_id.len())?;
        let n_bytes: usize = properties.iter().map(|(name, value)| name.len() + value.len()).sum();
        if n_bytes > PROPERTIES_BYTES_MAX {
            return Err(Refusal::precondition("the properties of a subscription are too large"));
        }
        let group = group(properties)?;
        let read = ReadRequest {
            stream: fields.stream,
            tag: &format!("stream.subid-{id}"),
            from: fields.start,
            filter: filter(properties),
            group,
            super_stream: property(properties, "super-stream"),
            properties: to_table(properties),
        };
        let has_filter = read.filter.is_some();
        let mut reader = StreamReader::subscribe(key, read, &mut cx.for_reader())?;
        if has_filter && self.has_post_filter {
            reader.rely_on_post_filter();
        }
        if self.sends_committed {
            stream::ask(key, STATS_TICKET, reader.queue(), StreamCall::Stats, cx.broker);
        }
        // The reader's charge covers only those that become its arguments.
        let is_charged =
            |(name, _): &&(&str, &str)| name.len() <= SHORT_STRING_MAX && !name.starts_with("x-");
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let subscription = Subscription {
            id,
            key,
            reader,
            stream: fields.stream.into(),
            properties: properties.iter().filter(is_charged).map(owned).collect(),
            has_filter,
            request: Some(request),
            committed: if self.sends_committed { Committed::Asked } else { Committed::Unwanted },
            activity: if group.is_some() { Activity::Waiting } else { Activity::Up },
            update: None,
            n_credits: fields.n_chunks.into(),
            surplus: VecDeque::new(),
            surplus_charge: None,
            last_chunk: None,
            n_consumed: 0,
            next_offset: None,
        };
        self.by_id.insert(id, subscription);
        Ok(())
    }

    /// Returns whether there was such a subscription.
    pub(crate) fn unsubscribe<B: Broker>(&mut self, id: u8, cx: &mut Context<'_, B>) -> bool {
        self.by_id.remove(&id).map(|subscription| subscription.close(cx)).is_some()
    }

    /// Ends the subscriptions of the selected streams.
    pub(crate) fn close<B: Broker>(
        &mut self,
        is_selected: impl Fn(&str) -> bool,
        cx: &mut Context<'_, B>,
    ) {
        for (_, subscription) in self.by_id.extract_if(.., |_, it| is_selected(&it.stream)) {
            subscription.close(cx);
        }
    }

    pub(crate) fn add_credit<B: Broker>(&mut self, id: u8, n_chunks: u16, cx: &mut Context<'_, B>) {
        let Some(subscription) = self.by_id.get_mut(&id) else {
            cx.count(Code::NoSubscription, 1);
            FrameWriter::new(key::CREDIT | key::RESPONSE, cx.out).code(Code::NoSubscription).u8(id);
            return;
        };
        subscription.n_credits += u64::from(n_chunks);
        let start = cx.out.total();
        subscription.put_chunks(self.frame_bytes_max, &mut self.entries, cx.out);
        cx.out.mark_deliveries(start);
        subscription.update_reading(cx);
    }

    /// Returns whether the delivery has a subscription.
    pub(crate) fn deliver(
        &mut self,
        delivery: &Delivery,
        client: &mut ClientState,
        stats: &mut ChannelStats,
        out: &mut Output,
    ) -> bool {
        let mut all = self.by_id.values_mut();
        let Some(subscription) = all.find(|it| it.reader.id() == delivery.consumer) else {
            return false;
        };
        if subscription.reader.accept(delivery, client, stats) {
            subscription.surplus.push_back(delivery.clone());
            subscription.put_chunks(self.frame_bytes_max, &mut self.entries, out);
        }
        true
    }

    /// Pauses the subscriptions whose credit a pass of deliveries has used up.
    pub(crate) fn on_delivered<B: Broker>(&mut self, cx: &mut Context<'_, B>) {
        self.entries.release();
        self.by_id.values_mut().for_each(|subscription| subscription.update_reading(cx));
    }

    /// Applies the client's answer to a ConsumerUpdate, unless a later one has replaced that.
    pub(crate) fn on_updated<B: Broker>(
        &mut self,
        correlation: u32,
        start: Option<Start>,
        cx: &mut Context<'_, B>,
    ) {
        let mut all = self.by_id.values_mut();
        let Some(subscription) = all.find(|it| it.update == Some(correlation)) else { return };
        subscription.update = None;
        if subscription.activity == Activity::SingleActive {
            subscription.reader.start(start, &mut cx.for_reader());
        } else {
            subscription.reader.release(&mut cx.for_reader());
        }
        subscription.update_reading(cx);
    }

    pub(crate) fn find(&self, key: ChannelKey) -> Option<u8> {
        self.by_id.values().find(|subscription| subscription.key == key).map(|it| it.id)
    }

    /// Handles an event of a subscription. Returns its stream's name if it has ended.
    pub(crate) fn on_event<B: Broker>(
        &mut self,
        id: u8,
        event: Event,
        cx: &mut Context<'_, B>,
    ) -> Option<Arc<str>> {
        let Some(subscription) = self.by_id.get_mut(&id) else { unreachable!("it was just found") };
        let has_no_leader =
            matches!(event, Event::Found { result: Err(LookupError::Unavailable), .. });
        let outcome = match event {
            Event::Found { ticket: STATS_TICKET, result, .. } => {
                subscription.committed = Committed::Known(match result {
                    Ok(Found::Stream(StreamAnswer::Stats(stats))) => stats.last_batch,
                    // The reader learns of the failure by itself.
                    _ => 0,
                });
                None
            }
            event => subscription.reader.on_event(event, &mut cx.for_reader()),
        };
        match outcome {
            None => {}
            Some(ReaderEvent::Subscribed) => subscription.answer(Ok(()), cx),
            Some(ReaderEvent::Refused(reply)) => {
                let mut refusal = Refusal::from(reply);
                let exists =
                    cx.broker.topology().queue_by_id(subscription.reader.queue()).is_some();
                if has_no_leader || refusal.code == Code::NoStream && exists {
                    // It has no reachable leader, and the client may try again.
                    refusal.code = Code::StreamUnavailable;
                }
                subscription.answer(Err(refusal), cx);
                self.unsubscribe(id, cx);
                return None;
            }
            Some(event @ (ReaderEvent::Activated | ReaderEvent::Deactivated)) => {
                self.last_update = self.last_update.wrapping_add(1);
                subscription.put_update(
                    matches!(event, ReaderEvent::Activated),
                    self.last_update,
                    cx.out,
                );
            }
            Some(ReaderEvent::Cancelled) => return Some(Arc::clone(&subscription.stream)),
        }
        subscription.update_reading(cx);
        None
    }

    pub(crate) fn streams(&self) -> impl Iterator<Item = &Arc<str>> {
        self.by_id.values().map(|subscription| &subscription.stream)
    }

    pub(crate) fn readers(&mut self) -> impl Iterator<Item = &mut StreamReader> {
        self.by_id.values_mut().map(|subscription| &mut subscription.reader)
    }

    pub(crate) fn infos(&self, consumers: &Consumers) -> Vec<ConsumerInfo> {
        let all = self.by_id.values();
        all.flat_map(|it| it.reader.subscriber().info(consumers).consumers).collect()
    }

    pub(crate) fn views(&self) -> Vec<StreamConsumerView> {
        let view = |subscription: &Subscription| StreamConsumerView {
            subscription_id: subscription.id,
            stream: subscription.reader.queue(),
            credits: subscription.n_credits,
            n_consumed: subscription.n_consumed,
            next_offset: subscription.next_offset,
            filtered_consumer: subscription.filtered_consumer(),
            activity: subscription.activity,
            properties: subscription.properties.clone(),
        };
        self.by_id.values().map(view).collect()
    }
}

impl Subscription {
    /// Returns its id if it has a filter and has sent all matching messages that it was given.
    fn filtered_consumer(&self) -> Option<ConsumerId> {
        (self.has_filter && self.surplus.is_empty()).then(|| self.reader.id())
    }

    fn answer<B: Broker>(&mut self, result: Result<(), Refusal>, cx: &mut Context<'_, B>) {
        let Some(request) = self.request.take() else { unreachable!("answered twice") };
        match result {
            Ok(()) => cx.respond(request, Code::Ok),
            Err(refusal) => cx.refuse(request, refusal),
        }
    }

    fn put_update(&mut self, is_active: bool, correlation: u32, out: &mut Output) {
        debug_assert!(self.request.is_none(), "the response to Subscribe comes first");
        self.activity = if is_active { Activity::SingleActive } else { Activity::Waiting };
        self.update = Some(correlation);
        self.surplus.clear();
        FrameWriter::new(key::CONSUMER_UPDATE, out)
            .u32(correlation)
            .u8(self.id)
            .u8(is_active.into());
    }

    /// Sends the surplus, as far as the credit lasts. Consecutive runs share a chunk.
    fn put_chunks(&mut self, frame_bytes_max: u32, entries: &mut EntryReader, out: &mut Output) {
        while let Some(run) = self.surplus.front_mut() {
            let chunk = match &mut self.last_chunk {
                Some(chunk) if chunk.is_continued_by(run, out) => chunk,
                _ if self.n_credits == 0 => return,
                last => {
                    self.n_credits -= 1;
                    let committed =
                        if let Committed::Known(id) = self.committed { Some(id) } else { None };
                    last.insert(Chunk::open(self.id, committed, run, out))
                }
            };
            let n_before = run.n;
            chunk.extend(run, frame_bytes_max, entries, out);
            self.n_consumed += u64::from(n_before - run.n);
            self.next_offset = Some(run.first_seq.index());
            if run.n == 0 {
                self.surplus.pop_front();
            }
        }
    }

    fn update_reading<B: Broker>(&mut self, cx: &mut Context<'_, B>) {
        let is_ready = self.request.is_none() && self.committed != Committed::Asked;
        self.reader.set_reading(is_ready && self.n_credits > 0, &mut cx.for_reader());
        if self.surplus.is_empty() {
            self.surplus_charge = None;
            reuse::release_if_empty(&mut self.surplus);
        } else if self.surplus_charge.is_none() {
            let runs = self.surplus.make_contiguous();
            let by_block = runs.chunk_by(|one, next| Arc::ptr_eq(&one.block, &next.block));
            let n_bytes = by_block.map(|runs| runs[0].block.memory()).sum();
            let budget = &cx.broker.environment().memory;
            self.surplus_charge = Some(budget.charge(MemoryUse::Output, n_bytes));
        }
    }

    fn close<B: Broker>(mut self, cx: &mut Context<'_, B>) {
        if let Some(request) = self.request {
            cx.respond(request, Code::StreamUnavailable);
        }
        self.reader.close(&mut cx.for_reader());
    }
}

fn property<'a>(properties: &Pairs<'a>, name: &str) -> Option<&'a str> {
    properties.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
}

fn group<'a>(properties: &Pairs<'a>) -> Result<Option<&'a str>, Refusal> {
    if property(properties, "single-active-consumer") != Some("true") {
        return Ok(None);
    }
    let missing = || Refusal::precondition("a single active consumer needs the property 'name'");
    property(properties, "name").map(Some).ok_or_else(missing)
}

fn filter(properties: &Pairs<'_>) -> Option<StreamFilter> {
    let values = properties.iter().filter(|(key, _)| key.starts_with("filter."));
    let values: Vec<_> = values.map(|(_, value)| value.as_bytes().to_vec()).collect();
    let unfiltered = property(properties, "match-unfiltered") == Some("true");
    (!values.is_empty()).then_some(StreamFilter { values, unfiltered })
}
