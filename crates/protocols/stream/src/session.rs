//! Executes the commands of an open connection, and passes the node's events to its publishers,
//! subscriptions and requests.

use std::collections::BTreeSet;
use std::sync::Arc;

use leveret_codec::ReplyCode;
use leveret_frontend::connection::{LoginFailure, Operations};
use leveret_frontend::contract::{Broker, Event};
use leveret_frontend::{Access, Answer, stream};
use leveret_model::counter::Counter;
use leveret_model::limits::STREAM_REFERENCE_BYTES_MAX;
use leveret_model::queue::tracking::StreamCall;
use leveret_model::{ChannelKey, Permission};

use crate::changes::PendingChange;
use crate::command::{Command, Publish, Request};
use crate::context::{Context, Ending, Progress, Refusal};
use crate::directory::{Directory, put_metadata, put_streams};
use crate::frame::{Code, FrameWriter, RequestId, key};
use crate::handshake::{read_credentials, refuse_sasl};
use crate::intake::Intake;
use crate::publishers::{Declare, Publishers};
use crate::queries::Queries;
use crate::renewal::Renewal;
use crate::settings::Terms;
use crate::subscriptions::Subscriptions;

/// The channel number of publishers. The node keeps number 0 for the publishes of other nodes.
const PUBLISHING_CHANNEL: u16 = 1;

/// The commands that the broker lists. Some clients take the second for Publish.
const LISTED_COMMANDS: [u16; 20] = [
    key::DECLARE_PUBLISHER,
    key::PUBLISH,
    key::QUERY_SEQUENCE,
    key::DELETE_PUBLISHER,
    key::SUBSCRIBE,
    key::CREDIT,
    key::STORE_OFFSET,
    key::QUERY_OFFSET,
    key::UNSUBSCRIBE,
    key::CREATE,
    key::DELETE,
    key::METADATA,
    key::CLOSE,
    key::HEARTBEAT,
    key::ROUTE,
    key::PARTITIONS,
    key::STREAM_STATS,
    key::CREATE_SUPER_STREAM,
    key::DELETE_SUPER_STREAM,
    key::RESOLVE_OFFSET,
];

/// The state of a connection whose vhost is open.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) publishers: Publishers,
    pub(crate) subscriptions: Subscriptions,
    queries: Queries,
    change: Option<PendingChange>,
    renewal: Option<Box<Renewal>>,
    operations: Operations,
    /// The incarnation of the last channel key. Each publisher and subscription has its own.
    last_incarnation: u32,
}

impl Session {
    pub(crate) fn new(terms: &Terms) -> Self {
        let intake = Intake::new(
            terms.config.max_message_size,
            terms.settings.max_uncompressed_sub_entry_batch_size.saturating_u32(),
        );
        Self {
            publishers: Publishers::new(intake),
            subscriptions: Subscriptions::new(terms.frame_bytes_max, terms.has_post_filter()),
            queries: Queries::default(),
            change: None,
            renewal: None,
            operations: Operations::default(),
            last_incarnation: 0,
        }
    }

    /// Returns whether a change of the topology holds back the next frame.
    pub(crate) fn is_changing(&self) -> bool {
        self.change.is_some()
    }

    /// `mechanism` is that of the login.
    pub(crate) fn execute<B: Broker>(
        &mut self,
        command: Command<'_>,
        terms: &Terms,
        mechanism: &str,
        cx: &mut Context<'_, B>,
    ) -> Result<Progress, Ending> {
        match command {
            Command::Publish(frame) => return self.publish(frame, cx),
            Command::Credit { subscription, n_chunks } => {
                self.subscriptions.add_credit(subscription, n_chunks, cx);
            }
            Command::ConsumerUpdated { correlation, start } => {
                self.subscriptions.on_updated(correlation, start, cx);
            }
            Command::StoreOffset { reference, stream, offset } => {
                // A reference that is too long is still refused and counted, but is not kept.
                let reference =
                    &reference[..reference.ceil_char_boundary(STREAM_REFERENCE_BYTES_MAX + 1)];
                let call = StreamCall::StoreOffset { reference: reference.into(), offset };
                match self.authorized(cx, |it, cx| it.queries.ask(None, stream, call.clone(), cx)) {
                    Ok(progress) => return Ok(progress),
                    Err(refusal) => {
                        if refusal.code != Code::NoStream {
                            cx.broker.environment().counters.add(Counter::StreamOffsetsRefused, 1);
                        }
                        cx.log(key::STORE_OFFSET, refusal);
                    }
                }
            }
            Command::Request(id, Request::SaslAuthenticate { mechanism: name, response }) => {
                if self.renewal.is_none() {
                    let credentials = if name == mechanism {
                        read_credentials(name, response, terms, &cx.client.peer)
                    } else {
                        Err(Code::MechanismChanged)
                    };
                    let (_, credentials) = credentials.map_err(|code| refuse_sasl(id, code, cx))?;
                    self.renewal = Some(Box::new(Renewal::start(credentials, cx)));
                }
                return self.renew(id, cx);
            }
            Command::Request(id, Request::Metadata { streams }) => {
                return Ok(self.describe(id, &streams, terms, cx));
            }
            Command::Heartbeat
            | Command::Tune { .. }
            | Command::Request(
                _,
                Request::PeerProperties(_)
                | Request::SaslHandshake
                | Request::Open { .. }
                | Request::Close { .. },
            ) => return Err(Ending::silently(ReplyCode::COMMAND_INVALID, "the handshake is over")),
            Command::Request(id, request) => {
                match self.authorized(cx, |it, cx| it.attempt(id, &request, terms, cx)) {
                    Ok(progress) => return Ok(progress),
                    Err(refusal) => cx.refuse(id, refusal),
                }
            }
        }
        Ok(Progress::Done)
    }

    fn publish<B: Broker>(
        &mut self,
        frame: Publish<'_>,
        cx: &mut Context<'_, B>,
    ) -> Result<Progress, Ending> {
        let id = frame.publisher;
        match self.authorized(cx, |it, cx| it.publishers.authorize(id, cx).map(|()| Progress::Done))
        {
            Ok(Progress::Done) => {}
            Ok(progress) => return Ok(progress),
            Err(error) => {
                self.publishers.stop(id, Code::AccessRefused);
                cx.log(key::PUBLISH, error.into());
            }
        }
        let progress = self.publishers.publish(frame, &mut self.queries.last_sequences, cx)?;
        if let Some(stream) = self.publishers.stream_if_spent(id) {
            self.lose_stream(&stream, cx);
        }
        Ok(progress)
    }

    /// Attempts a command until its permissions are decided, or it has to wait for that.
    fn authorized<B: Broker, E>(
        &mut self,
        cx: &mut Context<'_, B>,
        mut attempt: impl FnMut(&mut Self, &mut Context<'_, B>) -> Result<Progress, E>,
    ) -> Result<Progress, E> {
        while self.operations.poll() {
            let result = attempt(self, cx);
            if !self.operations.must_repeat(&result, cx.client.key(), cx.client, cx.broker, cx.now)
            {
                return result;
            }
        }
        Ok(Progress::Waiting)
    }

    fn attempt<B: Broker>(
        &mut self,
        id: RequestId,
        request: &Request<'_>,
        terms: &Terms,
        cx: &mut Context<'_, B>,
    ) -> Result<Progress, Refusal> {
        match *request {
            Request::CommandVersions { deliver_version_max } => {
                self.subscriptions.sends_committed = deliver_version_max >= 2;
                FrameWriter::response(id, Code::Ok, cx.out).list(LISTED_COMMANDS, |frame, key| {
                    frame.u16(key).u16(1).u16(if key == key::PUBLISH { 2 } else { 1 })
                });
            }
            Request::DeclarePublisher { publisher, reference, stream } => {
                let declare = Declare { request: id, id: publisher, reference, stream };
                let key = ChannelKey { number: PUBLISHING_CHANNEL, ..self.next_key(cx) };
                self.publishers.declare(declare, key, cx)?;
            }
            Request::DeletePublisher { publisher } => {
                let existed = self.publishers.delete(publisher, cx);
                cx.respond(id, if existed { Code::Ok } else { Code::NoPublisher });
            }
            Request::Subscribe(ref fields) => {
                let key = self.next_key(cx);
                self.subscriptions.subscribe(id, fields, key, cx)?;
            }
            Request::Unsubscribe { subscription } => {
                let existed = self.subscriptions.unsubscribe(subscription, cx);
                cx.respond(id, if existed { Code::Ok } else { Code::NoSubscription });
            }
            Request::Query { stream, query } => return self.queries.query(id, stream, query, cx),
            Request::Change(ref change) => {
                let change = PendingChange::plan(
                    id,
                    change,
                    terms.settings.max_super_stream_partitions as usize,
                    cx,
                )?;
                self.change = change.advance(None, cx);
            }
            Request::Route { routing_key, super_stream } => {
                let topology = cx.broker.topology();
                let streams =
                    Directory::new(cx.client, &topology).route(super_stream, routing_key)?;
                put_streams(id, &streams, cx.out);
            }
            Request::Partitions { super_stream } => {
                let topology = cx.broker.topology();
                let streams = Directory::new(cx.client, &topology).partitions(super_stream)?;
                put_streams(id, &streams, cx.out);
            }
            _ => unreachable!("{request:?} is executed elsewhere"),
        }
        Ok(Progress::Done)
    }

    /// Answers Metadata, which has a code for each stream.
    fn describe<B: Broker>(
        &mut self,
        id: RequestId,
        streams: &[&str],
        terms: &Terms,
        cx: &mut Context<'_, B>,
    ) -> Progress {
        let mut codes = Vec::new();
        let result = self.authorized(cx, |_, cx| {
            let topology = cx.broker.topology();
            let directory = Directory::new(cx.client, &topology);
            codes = streams.iter().map(|stream| directory.code_of(stream)).collect();
            if codes.contains(&Code::AccessRefused) { Err(()) } else { Ok(Progress::Done) }
        });
        if result == Ok(Progress::Waiting) {
            return Progress::Waiting;
        }
        codes.iter().for_each(|code| cx.count(*code, 1));
        put_metadata(id, streams, &codes, &terms.address, cx.out);
        Progress::Done
    }

    /// Completes the update of the secret, and ends the use of the streams that it does not permit.
    fn renew<B: Broker>(
        &mut self,
        id: RequestId,
        cx: &mut Context<'_, B>,
    ) -> Result<Progress, Ending> {
        let Some(renewal) = &mut self.renewal else { unreachable!("a renewal has been started") };
        if !renewal.poll(id, cx)? {
            return Ok(Progress::Waiting);
        }
        let mut vhost_access = Ok(());
        let mut forbidden = BTreeSet::new();
        let result = self.authorized(cx, |session, cx| {
            let topology = cx.broker.topology();
            let access = Access::new(cx.client, &topology);
            let written = session.publishers.streams().map(|stream| (Permission::Write, stream));
            let read = session.subscriptions.streams().map(|stream| (Permission::Read, stream));
            let refused = written
                .chain(read)
                .filter(|(right, stream)| access.check_queue(*right, stream).is_err());
            forbidden = refused.map(|(_, stream)| Arc::clone(stream)).collect();
            vhost_access = access.check_vhost();
            if vhost_access.is_ok() && forbidden.is_empty() { Ok(Progress::Done) } else { Err(()) }
        });
        if result == Ok(Progress::Waiting) {
            return Ok(Progress::Waiting);
        }
        self.renewal = None;
        if let Err(error) = vhost_access {
            cx.respond(id, Code::VhostRefused);
            return Err(Ending::new(LoginFailure::Vhost(error).to_end()));
        }
        cx.respond(id, Code::Ok);
        forbidden.iter().for_each(|stream| self.lose_stream(stream, cx));
        Ok(Progress::Done)
    }

    pub(crate) fn on_event<B: Broker>(&mut self, event: Event, cx: &mut Context<'_, B>) {
        if matches!(event, Event::Delivered) {
            return self.subscriptions.on_delivered(cx);
        }
        let Some(key) = stream::channel_of(&event) else { return };
        if key == cx.client.key() {
            return self.on_own_event(event, cx);
        }
        let lost = if let Some(id) = self.publishers.find(key) {
            self.publishers.on_event(id, event, &mut self.queries.last_sequences, cx)
        } else {
            // It may be for one that has ended.
            self.subscriptions.find(key).and_then(|id| self.subscriptions.on_event(id, event, cx))
        };
        if let Some(stream) = lost {
            self.lose_stream(&stream, cx);
        }
    }

    fn on_own_event<B: Broker>(&mut self, event: Event, cx: &mut Context<'_, B>) {
        match event {
            Event::Found { ticket, result, .. } => self.queries.on_found(ticket, result, cx),
            // It only wakes the connection, whose waiting frame is attempted again.
            Event::Answer { answer: Answer::Noted, .. } => {}
            Event::Answer { answer, .. } => {
                let Some(change) = self.change.take() else {
                    unreachable!("{answer:?} has no call")
                };
                self.change = change.advance(Some(answer), cx);
            }
            other => unreachable!("the connection has not asked for {other:?}"),
        }
    }

    /// Ends all publishers and subscriptions of a stream, which is how clients read MetadataUpdate.
    fn lose_stream<B: Broker>(&mut self, stream: &str, cx: &mut Context<'_, B>) {
        self.publishers.close(|name| name == stream, cx);
        self.subscriptions.close(|name| name == stream, cx);
        cx.count(Code::StreamUnavailable, 1);
        FrameWriter::new(key::METADATA_UPDATE, cx.out).code(Code::StreamUnavailable).text(stream);
    }

    pub(crate) fn close<B: Broker>(mut self, cx: &mut Context<'_, B>) {
        self.publishers.close(|_| true, cx);
        self.subscriptions.close(|_| true, cx);
        cx.stats.close(cx.client.key(), cx.client, cx.broker);
    }

    fn next_key<B>(&mut self, cx: &Context<'_, B>) -> ChannelKey {
        self.last_incarnation = self.last_incarnation.wrapping_add(1).max(1);
        ChannelKey { incarnation: self.last_incarnation, ..cx.client.key() }
    }
}
