//! Starts a request, and continues it with the node's answers.
//!
//! *Invariant:* a request checks permissions before it has any effect, so it can start again once
//! an authentication backend has decided.

use std::collections::VecDeque;

use leveret_amqp10::condition::{INTERNAL_ERROR, NOT_ALLOWED, NOT_IMPLEMENTED};
use leveret_amqp10::{Map, MapBuf, Message, Value};
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::objects::{SESSION_STATE_BYTES, StoredRefusal, admit_stored};
use leveret_frontend::subscriber::{SessionLock, failed_deliveries};
use leveret_frontend::{Answer, ChannelStats};
use leveret_model::format::QueueFormat;
use leveret_model::limits::LOOKUP_NUMBERS_MAX;
use leveret_model::queue::lookup::{self, Found, FoundMessage, Lookup};
use leveret_model::session::{SessionAnswer, SessionCall, SessionError, SessionId};
use leveret_model::{ChannelKey, Command, ConsumerId, Permission, QueueId, Timestamp};
use leveret_service_bus::Address;

use super::Wake;
use super::cancellation::{CancelRun, Cancellation};
use super::locks::LockWork;
use super::response::{Reply, field, items};
use super::rules::Rules;
use crate::dialect::PlanContext;
use crate::dialect::service_bus::condition::{
    ARGUMENT_ERROR, SERVER_BUSY, entity_not_found, lock_lost,
};
use crate::dialect::service_bus::locks::{
    LockToken, holder_in, shown_session_id, stored_session_id,
};
use crate::dialect::service_bus::message::{self, Facts, timestamp};
use crate::dialect::service_bus::{
    Place, PlaceKind, Request, RequestNode, access, arrival, settlement, tokens,
};
use crate::fault::{Fault, Handled};
use crate::link::stored;
use crate::outbox::{Outbox, cannot_schedule, due_of};
use crate::receipt::TransactionId;
use crate::sessions::Sessions;
use crate::shared::Context;

pub(super) struct Operation<'a, 'c, B> {
    pub(super) key: ChannelKey,
    pub(super) stats: &'a mut ChannelStats,
    pub(super) sessions: &'a mut Sessions,
    pub(super) cx: &'a mut Context<'c, B>,
}

pub(super) enum Step {
    Done(Reply),
    Wait(Wait),
}

/// The answers that a request waits for.
#[derive(Debug)]
pub(super) enum Wait {
    /// The confirms of the scheduled messages with these ids, and the queue that numbers them.
    Stored { outbox: Box<Outbox<()>>, ids: Vec<u64>, queue: Option<QueueId> },
    /// The results of `n_open` lookups.
    Found { n_open: usize, then: Then },
    /// The result for one of the locks that the request names.
    Lock(Box<LockWork>),
    /// The result of a command, which these follow.
    Applied(VecDeque<Command>),
    /// The login of the token's user.
    Login { audience: String },
}

/// The use of the results of a request's lookups.
#[derive(Debug)]
pub(super) enum Then {
    /// The only result is the response.
    Relay,
    /// The only result is a peek at `n` messages, of which those that wait to be forwarded count.
    PeekTransfers { queue: QueueId, n: u32 },
    /// The results are ignored.
    Reply(Reply),
    /// The only result lists session ids after this many.
    ListSessions { skip: u32 },
    /// The only result is a session's state. `state` replaces it unless that is larger.
    Replace { queue: QueueId, owner: ConsumerId, state: Vec<u8>, refusal: StoredRefusal },
    /// The results say which messages of a cancellation are scheduled.
    Cancel(Cancellation),
    /// The only result has the deferred messages that are now locked.
    Receive { queue: QueueId, holder: u64, keeps_locks: bool },
}

impl<B: Broker> Operation<'_, '_, B> {
    pub(super) fn start(&mut self, request: &Request) -> Handled<Step> {
        let message = Message::decode(&request.payload)?;
        let fields = message.head.application_properties;
        let body = message.body.value();
        let name = field(fields, "operation", Value::as_text)?;
        let body = body.unwrap_or_default();
        let unsupported =
            || Fault::link(NOT_IMPLEMENTED, format!("The operation '{name}' is not supported."));
        let place = match &request.node {
            RequestNode::Tokens if name == "put-token" => return self.put_token(fields, body),
            RequestNode::Tokens => return Err(unsupported()),
            RequestNode::Entity(place) => place,
        };
        let body = body.as_map().unwrap_or_default();
        let operation = name.strip_prefix("com.microsoft:").unwrap_or(name);
        self.cx.plan(|env| access::check_request(operation, place, env))?;
        if let Some(step) = self.start_enlisted(request, place, body) {
            return step;
        }
        match operation {
            "renew-lock" => self.renew_locks(place, body),
            "update-disposition" => self.settle(place, body),
            "peek-message" => self.peek(place, body),
            "schedule-message" => self.schedule(place, body, None),
            "cancel-scheduled-message" => match request.enlistment {
                Some(enlistment) => self.apply_cancel(place, body, enlistment.transaction),
                None => self.cancel_scheduled(place, sequence_numbers(body)?, CancelRun::Whole),
            },
            "receive-by-sequence-number" => self.receive_deferred(place, body),
            "renew-session-lock" => self.renew_session(place, body),
            "get-session-state" => {
                self.ask_as_owner(place, body, |owner| SessionCall::GetState { owner })
            }
            "set-session-state" => self.set_state(place, body),
            "get-message-sessions" => self.list_sessions(place, body),
            "add-rule" => self.change_rule(place, body, false),
            "remove-rule" => self.change_rule(place, body, true),
            "enumerate-rules" => {
                self.cx.plan(|env| Rules::of(place, env)?.list(body)).map(Step::Done)
            }
            _ => Err(unsupported()),
        }
    }

    pub(super) fn resume(&mut self, wait: Wait, wake: Wake) -> Handled<Step> {
        match (wait, wake) {
            (wait, Wake::Answer(Answer::Noted)) => Ok(Step::Wait(wait)),
            (Wait::Stored { outbox, ids, queue }, Wake::Confirmed) => {
                self.await_stored(outbox, ids, queue)
            }
            (Wait::Stored { mut outbox, mut ids, queue }, Wake::Found(_)) => {
                ids.extend(outbox.resume(self.stats, self.cx));
                self.await_stored(outbox, ids, queue)
            }
            (Wait::Found { n_open, then }, Wake::Found(result)) => {
                self.on_found(then, result?, n_open - 1)
            }
            (Wait::Lock(work), Wake::Found(result)) => work.resume(result, self.cx),
            (Wait::Applied(rest), Wake::Answer(Answer::Applied(result))) => {
                result?;
                self.apply(rest)
            }
            (Wait::Login { audience }, Wake::LoggedIn(result)) => {
                result?;
                self.answer_token(&audience)
            }
            _ => Err(unexpected()),
        }
    }

    fn put_token(&mut self, fields: Map<'_>, body: Value<'_>) -> Handled<Step> {
        let audience = field(fields, "name", Value::as_text)?;
        // The token's `type` is ignored: one SDK calls a shared access signature `jwt`.
        let token = body.as_bytes().and_then(|bytes| str::from_utf8(bytes).ok());
        let token = body.as_text().or(token).unwrap_or_default();
        let shared = &mut *self.cx.shared;
        let (Some(bus), Some(keys)) = (&mut shared.bus, &shared.settings.service_bus) else {
            unreachable!("only a listener with keys selects the dialect");
        };
        let grant = tokens::verify(keys, token, &shared.client.peer, self.cx.broker, self.cx.now)?;
        bus.tokens.put(&grant, audience, &shared.client, self.cx.broker, self.cx.now)?;
        if shared.client.user.is_none() {
            return Ok(Step::Wait(Wait::Login { audience: audience.to_owned() }));
        }
        self.answer_token(audience)
    }

    /// Answers a valid token once its user is logged in. Some SDKs recognise a missing entity only
    /// here. The token is kept either way.
    fn answer_token(&mut self, audience: &str) -> Handled<Step> {
        self.cx.plan(|env| {
            let vhost = env.topology.vhost(env.access.vhost_name());
            vhost.map_or(Ok(()), |vhost| Address::check_audience(audience, vhost))
        })?;
        Ok(Step::Done(Reply::TokenAccepted))
    }

    /// Returns the queue of a place, if the user may read it.
    pub(super) fn readable(&mut self, place: &Place) -> Handled<QueueId> {
        if !matches!(place.kind, PlaceKind::Queue | PlaceKind::SubQueue) {
            return Err(Fault::link(NOT_ALLOWED, "The operation needs a queue or a subscription."));
        }
        self.cx.plan(|env| match env.access.find_queue(&place.name) {
            Some(_) => Ok(env.access.readable_queue(&place.name)?.id),
            None => Err(entity_not_found(&place.name)),
        })
    }

    /// Sends lookups, and waits for all their results.
    fn look_up(
        &mut self,
        lookups: impl IntoIterator<Item = Option<(QueueId, Lookup)>>,
        then: Then,
    ) -> Handled<Step> {
        self.cx.shared.client.flush_settles(self.cx.broker);
        let mut n_open = 0;
        for (queue, lookup) in lookups.into_iter().flatten() {
            self.cx.broker.call(self.key, Call::Lookup { queue, ticket: 0, lookup });
            n_open += 1;
        }
        wait_for(n_open, then)
    }

    fn on_found(&mut self, then: Then, found: Found, n_open: usize) -> Handled<Step> {
        let then = match (then, found) {
            (Then::Relay | Then::PeekTransfers { .. }, Found::Messages(found))
                if found.is_empty() =>
            {
                Then::Reply(Reply::NoContent)
            }
            (Then::PeekTransfers { queue, n }, Found::Messages(mut found)) => {
                let next = found.last().map_or(0, |message| message.number) + 1;
                found.retain(|message| message.state == lookup::State::Active);
                if found.is_empty() {
                    let lookup = Lookup::Peek { from: next, n, session: None };
                    return self.look_up([Some((queue, lookup))], Then::PeekTransfers { queue, n });
                }
                Then::Reply(self.list_messages(&found, None)?)
            }
            (Then::Relay, Found::Messages(found)) => Then::Reply(self.list_messages(&found, None)?),
            (Then::Relay, Found::Numbers(numbers)) => Then::Reply(list_numbers(&numbers)),
            (Then::Relay, Found::Session(SessionAnswer::State(state))) => {
                let state = state.as_deref().map(Value::Binary);
                Then::Reply(Reply::with("session-state", |out| out.value(state)))
            }
            (Then::Relay, Found::Session(SessionAnswer::Stored)) => Then::Reply(Reply::empty()),
            (
                Then::Replace { queue, owner, state, refusal },
                Found::Session(SessionAnswer::State(old)),
            ) => {
                if old.is_none_or(|old| old.len() < state.len()) {
                    return Err(refusal.into());
                }
                return self.store_state(queue, owner, Some(state));
            }
            (Then::ListSessions { skip }, Found::Session(SessionAnswer::Ids(ids))) => {
                Then::Reply(list_ids(&ids, skip))
            }
            (Then::Receive { queue, holder, keeps_locks }, Found::Messages(found)) => {
                return self.on_locked(&found, queue, holder, keeps_locks);
            }
            (Then::Cancel(mut cancellation), Found::Scheduled(found)) => {
                cancellation.note_found(&found);
                Then::Cancel(cancellation)
            }
            (Then::Reply(reply), Found::Done) => Then::Reply(reply),
            _ => return Err(unexpected()),
        };
        match then {
            Then::Cancel(cancellation) if n_open == 0 => {
                self.look_up(cancellation.removals()?.map(Some), Then::Reply(Reply::empty()))
            }
            then => wait_for(n_open, then),
        }
    }

    pub(super) fn renew_locks(&mut self, place: &Place, body: Map<'_>) -> Handled<Step> {
        let queue = self.readable(place)?;
        let tokens = self.lock_tokens(queue, body)?;
        Ok(LockWork::new(self.key, queue, tokens, None).advance(self.cx))
    }

    fn settle(&mut self, place: &Place, body: Map<'_>) -> Handled<Step> {
        let queue = self.readable(place)?;
        let tokens = self.lock_tokens(queue, body)?;
        let plan = settlement::of_request(body)?;
        let settlement = settlement::by_token(plan, queue, &self.cx.shared.client, self.cx.broker)?;
        Ok(LockWork::new(self.key, queue, tokens, Some(settlement)).advance(self.cx))
    }

    /// Reads the tokens of a request, and fails for that of a deferred message in another queue.
    fn lock_tokens(&self, queue: QueueId, body: Map<'_>) -> Handled<Vec<LockToken>> {
        let tokens =
            named_messages(body, "lock-tokens", |it| it.as_uuid().map(LockToken::from_uuid))?;
        // An older node gives random holders, and the holder in a session is its owner.
        let topology = self.cx.broker.topology();
        let names_queue = self.cx.broker.environment().level.queue_format() >= QueueFormat::V4
            && topology.queue_by_id(queue).is_some_and(|it| !it.requires_session());
        if names_queue && tokens.iter().any(|token| token.is_of_other_queue(queue)) {
            return Err(lock_lost());
        }
        Ok(tokens)
    }

    fn peek(&mut self, place: &Place, body: Map<'_>) -> Handled<Step> {
        let Some(queue) = self.peeked_queue(place)? else {
            return Ok(Step::Done(Reply::NoContent));
        };
        let from = field(body, "from-sequence-number", Value::as_i64)?.max(1).cast_unsigned();
        let n = field(body, "message-count", Value::as_u64)?.try_into().unwrap_or(u32::MAX);
        let lookup = Lookup::Peek { from, n, session: session_id(place, body).map(Box::from) };
        let then = match place.kind {
            PlaceKind::Empty => Then::PeekTransfers { queue, n },
            PlaceKind::Queue | PlaceKind::SubQueue | PlaceKind::Topic => Then::Relay,
        };
        self.look_up([Some((queue, lookup))], then)
    }

    /// Returns the queue that a peek reads, if the user may and there is one. A topic shows its
    /// scheduled messages, and a transfer dead-letter queue those that wait to be forwarded.
    fn peeked_queue(&mut self, place: &Place) -> Handled<Option<QueueId>> {
        match place.kind {
            PlaceKind::Queue | PlaceKind::SubQueue => self.readable(place).map(Some),
            PlaceKind::Topic => self.cx.plan(|env| {
                env.access.check_exchange(Permission::Read, &place.name)?;
                Ok(scheduling_queue(place, env))
            }),
            PlaceKind::Empty => self.cx.plan(|env| match env.access.find_queue(&place.name) {
                Some(queue) if queue.forward_target().is_some() => {
                    Ok(Some(env.access.readable_queue(&place.name)?.id))
                }
                _ => Ok(None),
            }),
        }
    }

    /// Refuses a request that stores data during a resource alarm. The SDKs retry it.
    fn check_alarm(&self) -> Handled {
        if self.cx.shared.core.alarm.is_clear() {
            return Ok(());
        }
        Err(Fault::link(SERVER_BUSY, "A resource alarm is active."))
    }

    pub(super) fn schedule(
        &mut self,
        place: &Place,
        body: Map<'_>,
        transaction: Option<TransactionId>,
    ) -> Handled<Step> {
        if !place.can_schedule {
            return Err(cannot_schedule(place));
        }
        self.check_alarm()?;
        let messages = items(body, "messages", |entry| entry.as_map()?.get("message")?.as_bytes())?;
        let has_time = |payload: &&[u8]| {
            Message::decode(&arrival::normalize(payload))
                .is_ok_and(|message| due_of(&message).is_some())
        };
        if !messages.iter().all(has_time) {
            return Err(Fault::link(ARGUMENT_ERROR, "A message is invalid, or has no due time."));
        }
        let queue = self.cx.plan(|env| scheduling_queue(place, env));
        let mut outbox = Box::new(Outbox::new(self.key, place.clone(), self.cx.broker)?);
        if let Some(id) = transaction {
            // The messages have no sequence numbers yet, and their ids serve to cancel them.
            let ids = outbox.stage(messages.iter().copied(), id, self.stats, self.cx)?;
            return Ok(Step::Done(list_numbers(&ids)));
        }
        let ids = outbox.publish(messages.iter().copied(), (), self.stats, self.cx)?;
        self.await_stored(outbox, ids, queue)
    }

    /// Answers with the sequence numbers of scheduled messages once they are stored. Without a
    /// `queue`, the ids that the subscriptions' copies share stand for them.
    fn await_stored(
        &mut self,
        mut outbox: Box<Outbox<()>>,
        ids: Vec<u64>,
        queue: Option<QueueId>,
    ) -> Handled<Step> {
        let mut stored = None;
        outbox.flush(&mut self.cx.shared.client, self.stats, |(), result| stored = Some(result));
        match (stored.transpose()?, queue) {
            (None, _) => Ok(Step::Wait(Wait::Stored { outbox, ids, queue })),
            (Some(()), Some(queue)) if ids.len() <= LOOKUP_NUMBERS_MAX => {
                self.look_up([Some((queue, Lookup::Locate(ids)))], Then::Relay)
            }
            (Some(()), _) => Ok(Step::Done(list_numbers(&ids))),
        }
    }

    /// Cancels all these scheduled messages or none.
    pub(super) fn cancel_scheduled(
        &mut self,
        place: &Place,
        numbers: Vec<u64>,
        run: CancelRun,
    ) -> Handled<Step> {
        let cancellation = self.cx.plan(|env| Cancellation::plan(place, numbers, run, env))?;
        if self.cx.broker.environment().level.queue_format() < QueueFormat::V4 {
            return self
                .look_up(cancellation.blind_removals().map(Some), Then::Reply(Reply::empty()));
        }
        let searches = cancellation.searches();
        if searches.is_empty() {
            return cancellation.removals().map(|_| Step::Done(Reply::empty()));
        }
        self.look_up(searches.into_iter().map(Some), Then::Cancel(cancellation))
    }

    fn receive_deferred(&mut self, place: &Place, body: Map<'_>) -> Handled<Step> {
        let queue = self.readable(place)?;
        let numbers = sequence_numbers(body)?;
        let needs_session = |env: &PlanContext<'_>| {
            env.topology.queue_by_id(queue).is_some_and(|it| it.requires_session())
        };
        let has_sessions = self.cx.plan(needs_session);
        let owner = has_sessions.then(|| self.with_session(queue, body, |_, owner, _| Ok(owner)));
        let owner = owner.transpose()?;
        let session = if has_sessions { session_id(place, body) } else { None };
        // The SDKs send 0 for receive-and-delete.
        let keeps_locks = body.get("receiver-settle-mode").and_then(Value::as_u64) != Some(0);
        // The leader keeps the locks of a session's owner for as long as it has the session.
        let holder = match owner {
            Some(owner) => owner.0,
            None => holder_in(queue, u128::from_le_bytes(self.cx.broker.random()) as u64),
        };
        let lookup = Lookup::Lock { numbers, holder, session: session.map(Box::from) };
        self.look_up([Some((queue, lookup))], Then::Receive { queue, holder, keeps_locks })
    }

    fn on_locked(
        &mut self,
        found: &[FoundMessage],
        queue: QueueId,
        holder: u64,
        keeps_locks: bool,
    ) -> Handled<Step> {
        let reply = self.list_messages(found, keeps_locks.then_some(holder))?;
        if keeps_locks {
            return Ok(Step::Done(reply));
        }
        let numbers = found.iter().map(|message| message.number).collect();
        let how = lookup::DeferredSettlement::Complete;
        let lookup = Lookup::Settle { numbers, holder, how, headers: Vec::new() };
        self.look_up([Some((queue, lookup))], Then::Reply(reply))
    }

    /// Encodes messages, with their locks if `holder` has those.
    fn list_messages(&mut self, found: &[FoundMessage], holder: Option<u64>) -> Handled<Reply> {
        let mut entries = Vec::new();
        for message in found {
            let delivery = message.delivery().ok_or_else(unexpected)?;
            let record = delivery.block.record(delivery.first);
            let token = holder.map(|holder| LockToken::of_deferred(message.number, holder));
            let facts = Facts {
                number: message.number,
                enqueued_at: lookup::enqueued_at(&record),
                expires_at: record.expires_at(),
                state: message.state,
                n_failed: failed_deliveries(&delivery, &record),
                lock: token.zip(message.locked_until),
            };
            let stored = stored(&record, record.properties());
            let payload = message::encode(&mut self.cx.shared.outbound, &stored, &facts);
            entries.push(MapBuf::new(|entry| {
                entry.string_entry("message", Value::Binary(&payload.concat()));
                if let Some((token, _)) = facts.lock {
                    entry.string_entry("lock-token", Value::Uuid(token.to_uuid()));
                }
            }));
        }
        Ok(Reply::with("messages", |out| {
            out.list(|list| entries.iter().for_each(|entry| list.value(entry.view())));
        }))
    }

    /// Runs `work` on the lock of the request's session, which a link of this connection must hold.
    pub(super) fn with_session<T>(
        &mut self,
        queue: QueueId,
        body: Map<'_>,
        work: impl FnOnce(&mut SessionLock, ConsumerId, &Context<'_, B>) -> Handled<T>,
    ) -> Handled<T> {
        let id = field(body, "session-id", Value::as_text)?;
        let now = self.cx.now;
        let is_held = |lock: &SessionLock| {
            lock.id().is_some_and(|own| shown_session_id(own) == id) && !lock.has_expired(now)
        };
        let found = self.sessions.find_feed(|_, feed| {
            let lock = feed.plan.locking.as_ref().and_then(|it| it.session.as_ref());
            feed.credit.queue() == queue && lock.is_some_and(is_held)
        });
        let (feed, _) = found.ok_or(SessionError::LockLost)?;
        let lock = feed.plan.locking.as_mut().and_then(|it| it.session.as_mut());
        work(lock.ok_or_else(unexpected)?, feed.credit.id(), self.cx)
    }

    pub(super) fn renew_session(&mut self, place: &Place, body: Map<'_>) -> Handled<Step> {
        let queue = self.readable(place)?;
        let until = self.with_session(queue, body, |lock, _, cx| {
            Ok(lock.renew(queue, &*cx.broker, cx.now)?)
        })?;
        Ok(Step::Done(Reply::with("expiration", |out| out.value(timestamp(until)))))
    }

    /// Sets a session's state. Without room, it can still be cleared or replaced by one that is no
    /// larger. An alarm refuses none: the receivers that may clear it record their progress.
    fn set_state(&mut self, place: &Place, body: Map<'_>) -> Handled<Step> {
        let state = session_state(body)?;
        let queue = self.readable(place)?;
        let owner = self.with_session(queue, body, |_, owner, _| Ok(owner))?;
        let Some(state) = state else { return self.store_state(queue, owner, None) };
        let bytes = SESSION_STATE_BYTES + state.len();
        match admit_stored(bytes, &self.cx.shared.client, &*self.cx.broker) {
            Ok(()) => self.store_state(queue, owner, Some(state)),
            Err(refusal) => {
                let lookup = Lookup::Session(SessionCall::GetState { owner });
                let then = Then::Replace { queue, owner, state, refusal };
                self.look_up([Some((queue, lookup))], then)
            }
        }
    }

    fn store_state(
        &mut self,
        queue: QueueId,
        owner: ConsumerId,
        state: Option<Vec<u8>>,
    ) -> Handled<Step> {
        let lookup = Lookup::Session(SessionCall::SetState { owner, state });
        self.look_up([Some((queue, lookup))], Then::Relay)
    }

    fn ask_as_owner(
        &mut self,
        place: &Place,
        body: Map<'_>,
        call: impl FnOnce(ConsumerId) -> SessionCall,
    ) -> Handled<Step> {
        let queue = self.readable(place)?;
        let call = self.with_session(queue, body, |_, owner, _| Ok(call(owner)))?;
        self.look_up([Some((queue, Lookup::Session(call)))], Then::Relay)
    }

    fn list_sessions(&mut self, place: &Place, body: Map<'_>) -> Handled<Step> {
        let queue = self.readable(place)?;
        let number = |key| field(body, key, |value| u32::try_from(value.as_u64()?).ok());
        let skip = number("skip")?;
        let top = number("top")?;
        let after = body.get("last-updated-time").and_then(Value::as_timestamp);
        let after = after.map(|ms| Timestamp(ms.max(0).cast_unsigned()));
        // The end of the year 9999 asks for all sessions.
        let lookup = Lookup::Session(match after.filter(|after| *after < lookup::DEFERRED) {
            Some(after) => SessionCall::ListUpdated { after, skip, top },
            None => SessionCall::List { skip, top },
        });
        self.look_up([Some((queue, lookup))], Then::ListSessions { skip })
    }

    fn change_rule(&mut self, place: &Place, body: Map<'_>, is_removal: bool) -> Handled<Step> {
        let commands = self.cx.plan(|env| Rules::of(place, env)?.change(body, is_removal))?;
        self.apply(commands)
    }

    /// Proposes commands one after the other.
    fn apply(&mut self, mut commands: VecDeque<Command>) -> Handled<Step> {
        let Some(command) = commands.pop_front() else { return Ok(Step::Done(Reply::empty())) };
        let wait = Wait::Applied(commands);
        match self.cx.shared.client.call(self.key, Call::Command(command), self.cx.broker) {
            Some(answer) => self.resume(wait, Wake::Answer(answer)),
            None => Ok(Step::Wait(wait)),
        }
    }
}

/// Waits for the open lookups, or answers if there are none.
fn wait_for(n_open: usize, then: Then) -> Handled<Step> {
    Ok(Step::Done(match then {
        _ if n_open > 0 => return Ok(Step::Wait(Wait::Found { n_open, then })),
        Then::Reply(reply) => reply,
        Then::Relay
        | Then::PeekTransfers { .. }
        | Then::ListSessions { .. }
        | Then::Replace { .. }
        | Then::Cancel(_)
        | Then::Receive { .. } => {
            return Err(unexpected());
        }
    }))
}

/// Returns the queue in which the scheduled messages of a queue or a topic wait.
pub(super) fn scheduling_queue(place: &Place, env: &PlanContext<'_>) -> Option<QueueId> {
    if place.kind == PlaceKind::Topic {
        let vhost = env.topology.vhost(env.access.vhost_name())?;
        return vhost.schedule_queue(&place.name).map(|queue| queue.id);
    }
    env.access.find_queue(&place.name).map(|queue| queue.id)
}

fn list_numbers(numbers: &[u64]) -> Reply {
    Reply::with("sequence-numbers", |out| {
        out.array(|array| numbers.iter().for_each(|number| array.long(number.cast_signed())));
    })
}

fn list_ids(ids: &[SessionId], skip: u32) -> Reply {
    if ids.is_empty() {
        return Reply::NoContent;
    }
    Reply::Body(MapBuf::new(|map| {
        map.string_entry("skip", Value::Int(skip.saturating_add(ids.len() as u32).cast_signed()));
        map.string("sessions-ids");
        map.array(|array| ids.iter().for_each(|id| array.string(shown_session_id(id))));
    }))
}

pub(super) fn sequence_numbers(body: Map<'_>) -> Handled<Vec<u64>> {
    named_messages(body, "sequence-numbers", Value::as_u64)
}

/// Reads the list of messages that a request is about. Each may become a lookup, or be copied for
/// every subscription of a topic, before the node sees how many there are.
fn named_messages<'a, T>(
    body: Map<'a>,
    key: &str,
    read: impl FnMut(Value<'a>) -> Option<T>,
) -> Handled<Vec<T>> {
    let all = items(body, key, read)?;
    if all.len() > LOOKUP_NUMBERS_MAX {
        let text = format!("'{key}' has at most {LOOKUP_NUMBERS_MAX} entries.");
        return Err(Fault::link(ARGUMENT_ERROR, text));
    }
    Ok(all)
}

fn session_id<'a>(place: &Place, body: Map<'a>) -> Option<&'a str> {
    let id = body.get("session-id")?.as_text()?;
    Some(if place.may_have_sessions { stored_session_id(id) } else { id })
}

pub(super) fn session_state(body: Map<'_>) -> Handled<Option<Vec<u8>>> {
    match body.get("session-state") {
        // The Go SDK clears a state with an empty binary.
        None | Some(Value::Null | Value::Binary([])) => Ok(None),
        Some(_) => field(body, "session-state", Value::as_bytes).map(|it| Some(it.to_vec())),
    }
}

pub(super) fn unexpected() -> Box<Fault> {
    Fault::link(INTERNAL_ERROR, "The node's answer does not fit the request.")
}
