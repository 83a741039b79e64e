//! The publishers of a connection, and their confirms.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use leveret_frontend::contract::{Broker, Event};
use leveret_frontend::stream::{EntryOutcome, PublisherEvent, StreamPublisher};
use leveret_frontend::{Access, reuse};
use leveret_model::view::streams::StreamPublisherView;
use leveret_model::{BrokerError, ChannelKey, Permission};

use crate::command::Publish;
use crate::context::{Context, Ending, Progress, Refusal};
use crate::frame::{Code, FrameWriter, RequestId, key};
use crate::intake::{Intake, Stop};
use crate::queries::LastSequences;

/// The publishers, by the ids that the client has given them.
#[derive(Debug)]
pub(crate) struct Publishers {
    by_id: BTreeMap<u8, Publisher>,
    pub(crate) intake: Intake,
    /// The rest of the frame that is attempted next, if a part of it is published.
    unfinished: Option<Unfinished>,
    /// A buffer for the outcomes of one flush.
    outcomes: Vec<(RangeInclusive<u64>, EntryOutcome)>,
}

#[derive(Debug)]
struct Publisher {
    inner: StreamPublisher,
    key: ChannelKey,
    /// Its declare, until that is answered.
    request: Option<RequestId>,
    /// The routing version at which its permission was last checked.
    checked_at: Option<u64>,
    /// The code for all further entries. It ends once the earlier ones are confirmed.
    refusal: Option<Code>,
    n_published: u64,
    n_confirmed: u64,
    n_errored: u64,
}

#[derive(Clone, Copy, Debug)]
struct Unfinished {
    n_entries: u32,
    n_bytes: usize,
}

/// The fields of DeclarePublisher.
#[derive(Clone, Copy)]
pub(crate) struct Declare<'a> {
    pub(crate) request: RequestId,
    pub(crate) id: u8,
    pub(crate) reference: &'a str,
    pub(crate) stream: &'a str,
}

impl Publishers {
    pub(crate) fn new(intake: Intake) -> Self {
        Self { by_id: BTreeMap::new(), intake, unfinished: None, outcomes: Vec::new() }
    }

    pub(crate) fn declare<B: Broker>(
        &mut self,
        Declare { request, id, reference, stream }: Declare<'_>,
        key: ChannelKey,
        cx: &mut Context<'_, B>,
    ) -> Result<(), Refusal> {
        if self.by_id.contains_key(&id) {
            return Err(Refusal::precondition(&format!("the publisher id {id} is in use")));
        }
        let is_same = |other: &Publisher| {
            other.inner.reference() == reference && &*other.inner.stream().name == stream
        };
        if !reference.is_empty() && self.by_id.values().any(is_same) {
            return Err(Refusal::precondition("the connection already uses this reference"));
        }
        let inner = StreamPublisher::declare(key, stream, reference, cx.now, cx.client, cx.broker)?;
        cx.stats.prepare(cx.client, cx.broker);
        if inner.is_declared() {
            cx.respond(request, Code::Ok);
        }
        let request = (!inner.is_declared()).then_some(request);
        let publisher = Publisher {
            inner,
            key,
            request,
            checked_at: None,
            refusal: None,
            n_published: 0,
            n_confirmed: 0,
            n_errored: 0,
        };
        self.by_id.insert(id, publisher);
        Ok(())
    }

    /// Returns whether there was such a publisher.
    pub(crate) fn delete<B: Broker>(&mut self, id: u8, cx: &mut Context<'_, B>) -> bool {
        self.by_id.remove(&id).map(|publisher| publisher.close(cx)).is_some()
    }

    /// Ends the publishers of the selected streams.
    pub(crate) fn close<B: Broker>(
        &mut self,
        is_selected: impl Fn(&str) -> bool,
        cx: &mut Context<'_, B>,
    ) {
        for (_, publisher) in
            self.by_id.extract_if(.., |_, it| is_selected(&it.inner.stream().name))
        {
            publisher.close(cx);
        }
    }

    /// Checks the write permission of a publisher, unless no permission has changed since.
    pub(crate) fn authorize<B: Broker>(
        &mut self,
        id: u8,
        cx: &Context<'_, B>,
    ) -> Result<(), BrokerError> {
        let version = Some(cx.broker.routing_version());
        let is_unchecked = |it: &&mut Publisher| it.checked_at != version && it.refusal.is_none();
        if let Some(publisher) = self.by_id.get_mut(&id).filter(is_unchecked) {
            let topology = cx.broker.topology();
            Access::new(cx.client, &topology)
                .check_queue(Permission::Write, &publisher.inner.stream().name)?;
            publisher.checked_at = version;
        }
        Ok(())
    }

    /// Has each publisher's permission checked again.
    pub(crate) fn forget_permissions(&mut self) {
        self.by_id.values_mut().for_each(|publisher| publisher.checked_at = None);
    }

    /// Refuses all further entries of a publisher.
    pub(crate) fn stop(&mut self, id: u8, code: Code) {
        self.by_id.entry(id).and_modify(|publisher| publisher.refusal = Some(code));
    }

    /// Returns the stream of a publisher that is stopped and has all its confirms.
    pub(crate) fn stream_if_spent(&self, id: u8) -> Option<Arc<str>> {
        let publisher = self.by_id.get(&id).filter(|publisher| publisher.is_spent())?;
        Some(Arc::clone(&publisher.inner.stream().name))
    }

    pub(crate) fn publish<B: Broker>(
        &mut self,
        mut frame: Publish<'_>,
        last_sequences: &mut LastSequences,
        cx: &mut Context<'_, B>,
    ) -> Result<Progress, Ending> {
        if let Some(Unfinished { n_entries, n_bytes }) = self.unfinished.take() {
            frame.n_entries = n_entries;
            frame.entries.take(frame.entries.0.len() - n_bytes);
        }
        let Some(publisher) = self.by_id.get_mut(&frame.publisher) else {
            self.intake.stop_waiting();
            return put_errors(frame, Code::NoPublisher, cx);
        };
        if publisher.request.is_some() {
            return Ok(Progress::Waiting);
        }
        last_sequences.forget(publisher.inner.stream().id, publisher.inner.reference());
        let n_before = frame.n_entries;
        let result = match publisher.refusal {
            None => self.intake.publish(&mut frame, &mut publisher.inner, cx),
            Some(code) => Err(Stop::Refused(code.into())),
        };
        publisher.n_published += u64::from(n_before - frame.n_entries);
        match result {
            Ok(()) => Ok(Progress::Done),
            Err(Stop::Malformed) => Err(Ending::malformed(key::PUBLISH)),
            Err(Stop::Paused(progress)) => {
                let n_entries = frame.n_entries;
                let n_bytes = frame.entries.0.len();
                self.unfinished = Some(Unfinished { n_entries, n_bytes });
                Ok(progress)
            }
            // rabbitmq: the rest of the frame is refused too
            Err(Stop::Refused(refusal)) => {
                publisher.n_published += u64::from(frame.n_entries);
                publisher.n_errored += u64::from(frame.n_entries);
                let code = refusal.code;
                // Behind a later id, the retry of these entries would look like a duplicate.
                if !publisher.inner.reference().is_empty() {
                    publisher.refusal = Some(code);
                }
                self.intake.stop_waiting();
                cx.log(key::PUBLISH, refusal);
                put_errors(frame, code, cx)
            }
        }
    }

    pub(crate) fn find(&self, key: ChannelKey) -> Option<u8> {
        self.by_id.iter().find(|(_, publisher)| publisher.key == key).map(|(id, _)| *id)
    }

    /// Handles an event of a publisher. Returns its stream's name if the client must declare again.
    pub(crate) fn on_event<B: Broker>(
        &mut self,
        id: u8,
        mut event: Event,
        last_sequences: &mut LastSequences,
        cx: &mut Context<'_, B>,
    ) -> Option<Arc<str>> {
        let Some(publisher) = self.by_id.get_mut(&id) else { unreachable!("it was just found") };
        if let Event::Found { result, .. } = &mut event {
            let inner = &publisher.inner;
            last_sequences.check_declare(inner.stream().id, inner.reference(), result);
        }
        let mut is_lost = false;
        match (publisher.inner.on_event(event, cx.client), publisher.request) {
            (None, _) => {}
            (Some(PublisherEvent::Declared), Some(request)) => {
                publisher.request = None;
                cx.respond(request, Code::Ok);
            }
            (Some(PublisherEvent::Refused(error)), Some(request)) => {
                publisher.request = None;
                cx.refuse(request, error.into());
                self.delete(id, cx);
                return None;
            }
            (Some(PublisherEvent::StreamDeleted), _) => is_lost = true,
            (Some(_), None) => unreachable!("a declare is answered once"),
        }
        is_lost |= publisher.put_outcomes(id, &mut self.outcomes, cx);
        is_lost |= publisher.is_spent();
        is_lost.then(|| Arc::clone(&publisher.inner.stream().name))
    }

    pub(crate) fn streams(&self) -> impl Iterator<Item = &Arc<str>> {
        self.by_id.values().map(|publisher| &publisher.inner.stream().name)
    }

    pub(crate) fn n_unconfirmed(&self) -> u64 {
        self.by_id.values().map(|publisher| publisher.inner.n_unconfirmed()).sum()
    }

    pub(crate) fn views(&self) -> Vec<StreamPublisherView> {
        let view = |(id, publisher): (&u8, &Publisher)| StreamPublisherView {
            publisher_id: *id,
            stream: publisher.inner.stream().id,
            reference: publisher.inner.reference().into(),
            n_published: publisher.n_published,
            n_confirmed: publisher.n_confirmed,
            n_errored: publisher.n_errored,
        };
        self.by_id.iter().map(view).collect()
    }
}

impl Publisher {
    fn is_spent(&self) -> bool {
        self.refusal.is_some() && self.inner.n_unconfirmed() == 0
    }

    /// Sends the confirms and errors that are ready. Returns whether its sequence is broken, so
    /// that only a new declare lets it go on.
    fn put_outcomes<B: Broker>(
        &mut self,
        id: u8,
        outcomes: &mut Vec<(RangeInclusive<u64>, EntryOutcome)>,
        cx: &mut Context<'_, B>,
    ) -> bool {
        outcomes.clear();
        self.inner
            .flush_confirms(cx.client, cx.stats, |ids, outcome| outcomes.push((ids, outcome)));
        let mut has_errors = false;
        for alike in outcomes.chunk_by(|(_, one), (_, next)| one == next) {
            let ids = alike.iter().flat_map(|(ids, _)| ids.clone());
            let n_ids: u64 = alike.iter().map(|(ids, _)| ids.end() - ids.start() + 1).sum();
            let code = match alike[0].1 {
                EntryOutcome::Stored => {
                    FrameWriter::new(key::PUBLISH_CONFIRM, cx.out)
                        .u8(id)
                        .list(ids, FrameWriter::u64);
                    self.n_confirmed += n_ids;
                    continue;
                }
                EntryOutcome::Unavailable => Code::StreamUnavailable,
                EntryOutcome::StreamDeleted => Code::NoStream,
            };
            cx.count(code, n_ids);
            let mut frame = FrameWriter::new(key::PUBLISH_ERROR, cx.out);
            frame.u8(id).list(ids, |frame, id| frame.u64(id).code(code));
            self.n_errored += n_ids;
            has_errors = true;
        }
        reuse::release(outcomes);
        has_errors && !self.inner.reference().is_empty()
    }

    fn close<B: Broker>(mut self, cx: &mut Context<'_, B>) {
        if let Some(request) = self.request {
            cx.respond(request, Code::StreamUnavailable);
        }
        self.inner.close(cx.client, cx.broker);
    }
}

/// Refuses the entries that are left in a frame.
fn put_errors<B: Broker>(
    mut frame: Publish<'_>,
    code: Code,
    cx: &mut Context<'_, B>,
) -> Result<Progress, Ending> {
    let publisher = frame.publisher;
    let n_entries = frame.n_entries;
    let mut n_refused = 0_u32;
    let entries = std::iter::from_fn(|| frame.take_entry()).inspect(|_| n_refused += 1);
    FrameWriter::new(key::PUBLISH_ERROR, cx.out)
        .u8(publisher)
        .list(entries, |errors, entry| errors.u64(entry.id).code(code));
    cx.count(code, n_refused.into());
    if n_refused == n_entries { Ok(Progress::Done) } else { Err(Ending::malformed(key::PUBLISH)) }
}
