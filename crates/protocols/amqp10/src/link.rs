//! One link, from the client's attach to the detach of both ends.
//!
//! | Module | Job |
//! |---|---|
//! | `attaching` | runs the dialect's plan, and answers the attach |
//! | `incoming` | credit and frames of a link on which the client sends |
//! | `publishing`, `sending`, `requests` | the destinations of its messages |
//! | `coordinator` | the declares and discharges of a link that controls transactions |
//! | `outgoing` | credit, drain and echo of a link on which the client receives |
//! | `sender` | its transfer frames, and the messages that wait for the session window |
//! | `feed` | its queue |

mod attaching;
mod coordinator;
mod feed;
mod incoming;
mod outgoing;
mod publishing;
mod requests;
mod run;
mod sender;
mod sending;

use std::sync::Arc;

use leveret_amqp10::condition::RESOURCE_LIMIT_EXCEEDED;
use leveret_amqp10::{AnyTarget, Attach, Detach, Flow, Role};
use leveret_frontend::Output;
use leveret_frontend::contract::{Broker, Call};
use leveret_frontend::objects::{ObjectCharge, ObjectRefusal};
use leveret_model::session::SessionNotice;
use leveret_model::{ChannelKey, QueueId, QueueMeta};

use crate::channel::Channel;
use crate::dialect::Pairing;
use crate::dialect::service_bus::locks::Locking;
use crate::dialect::service_bus::{destination_of, is_token_link};
use crate::fault::{Fault, Handled};
use crate::job::Wake;
use crate::limits::{ATTACH_BYTES_MAX, LINK_BYTES};
use crate::shared::Context;
use crate::terminus::address_of;
use attaching::Attaching;

pub(crate) use feed::QueueFeed;
pub(crate) use incoming::Incoming;
pub(crate) use outgoing::Outgoing;
pub(crate) use sender::{Wire, stored};

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) identity: Identity,
    pub(crate) state: State,
}

/// The facts that a link keeps in every state.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) key: ChannelKey,
    /// The broker uses the client's handle.
    pub(crate) handle: u32,
    pub(crate) name: String,
    pub(crate) address: Option<String>,
    /// The address of the client's end, if it receives.
    reply_address: Option<String>,
    /// The entity to which a Service Bus client sends via `address`.
    destination: Option<String>,
    /// The queue that is deleted with the link.
    temporary_queue: Option<Arc<QueueMeta>>,
    /// `None` if the link is refused for its size or for lack of memory. Empty until the login.
    charge: Option<ObjectCharge>,
    estimated_bytes: usize,
}

impl Identity {
    /// Returns the addresses for which a Service Bus link needs a token.
    pub(crate) fn token_addresses(&self) -> impl Iterator<Item = &str> {
        let all = self.address.iter().chain(&self.destination).map(String::as_str);
        all.filter(|address| !is_token_link(Some(address)))
    }

    /// Returns whether a request's `reply-to` names this link, by its target or by its name.
    pub(crate) fn is_named(&self, reply_to: &str) -> bool {
        self.reply_address.as_deref() == Some(reply_to) || self.name == reply_to
    }

    /// Returns whether `responses` carries the responses to this link's requests.
    pub(crate) fn pairs_with(&self, responses: &Self, by: Pairing) -> bool {
        match by {
            Pairing::Name => self.name == responses.name,
            Pairing::Address => self.address == responses.address,
        }
    }
}

#[derive(Debug)]
pub(crate) enum State {
    Attaching(Box<Attaching>),
    Incoming(Box<Incoming>),
    Outgoing(Box<Outgoing>),
    /// The broker has sent its detach. Frames are ignored until the client's arrives.
    Detached,
}

/// The reason why a link ends, which decides whether its unsettled deliveries have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Detach,
    Session,
}

/// The link's fields of a client's flow.
#[derive(Clone, Copy, Debug)]
struct Credit {
    delivery_count: Option<u32>,
    link_credit: Option<u32>,
    drain: bool,
    echo: bool,
}

impl Link {
    /// Plans a link, which [`Self::wake`] must then start, or refuses it. `frame` encodes `attach`.
    pub(crate) fn new<B: Broker>(
        attach: &Attach<'_>,
        frame: &[u8],
        channel: u16,
        cx: &mut Context<'_, B>,
    ) -> Self {
        let mut identity = Identity {
            key: cx.shared.next_key(channel),
            handle: attach.handle,
            name: String::new(),
            address: None,
            reply_address: None,
            destination: None,
            temporary_queue: None,
            charge: None,
            // The link, its plan and the statistics each copy names, addresses and filters.
            estimated_bytes: LINK_BYTES + 3 * frame.len(),
        };
        let planned = if frame.len() > ATTACH_BYTES_MAX {
            let text = format!("an attach has at most {ATTACH_BYTES_MAX} bytes");
            Err(Fault::link(RESOURCE_LIMIT_EXCEEDED, text))
        } else {
            Self::plan(attach, frame, &mut identity, cx)
        };
        let state = planned.map(State::Attaching).unwrap_or_else(|fault| {
            put_refusal(attach, channel, cx.out);
            put_detach(attach.handle, true, Some(&fault), channel, cx);
            State::Detached
        });
        Self { identity, state }
    }

    fn plan<B: Broker>(
        attach: &Attach<'_>,
        frame: &[u8],
        identity: &mut Identity,
        cx: &mut Context<'_, B>,
    ) -> Handled<Box<Attaching>> {
        let bytes = if cx.shared.client.user.is_some() { identity.estimated_bytes } else { 0 };
        let mut charge = ObjectCharge::default();
        charge.grow_for(bytes, &cx.shared.client, &*cx.broker)?;
        identity.charge = Some(charge);
        attach.name.clone_into(&mut identity.name);
        if let (Role::Receiver, Some(AnyTarget::Node(target))) = (attach.role, attach.target) {
            identity.reply_address = target.address.map(str::to_owned);
        }
        identity.destination = destination_of(attach).map(str::to_owned);
        Attaching::plan(attach, frame, identity.key, cx)
    }

    /// Charges a link that was attached before the login.
    pub(crate) fn charge_early<B: Broker>(
        &mut self,
        cx: &Context<'_, B>,
    ) -> Result<(), ObjectRefusal> {
        let Some(charge) = &mut self.identity.charge else { return Ok(()) };
        charge.grow_for(self.identity.estimated_bytes, &cx.shared.client, &*cx.broker)
    }

    pub(crate) fn estimated_bytes(&self) -> usize {
        self.identity.estimated_bytes
    }

    pub(crate) fn is_charged(&self) -> bool {
        self.identity.charge.is_some()
    }

    /// Starts or continues the operations that the link waits for.
    pub(crate) fn wake<B: Broker>(
        &mut self,
        wake: Option<Wake>,
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        match &mut self.state {
            State::Attaching(attaching) => {
                if let Some(state) = attaching.advance(wake, &mut self.identity, channel, cx)? {
                    self.state = state;
                }
                Ok(())
            }
            State::Incoming(incoming) => incoming.wake(wake, channel, cx),
            // They wait for no answer; that to a cancellation may still arrive.
            State::Outgoing(_) | State::Detached => Ok(()),
        }
    }

    pub(crate) fn on_flow(&mut self, flow: &Flow<'_>) {
        let Flow { delivery_count, link_credit, drain, echo, .. } = *flow;
        let credit = Credit { delivery_count, link_credit, drain, echo };
        match &mut self.state {
            State::Attaching(attaching) => attaching.on_flow(credit),
            State::Incoming(incoming) => incoming.on_flow(credit),
            State::Outgoing(outgoing) => outgoing.on_flow(credit),
            State::Detached => {}
        }
    }

    /// Sends the broker's detach, unless it is sent already.
    pub(crate) fn detach<B: Broker>(
        &mut self,
        closed: bool,
        fault: Option<&Fault>,
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) {
        match &self.state {
            State::Detached => return,
            State::Attaching(attaching) => put_refusal(&attaching.attach(), channel.number, cx.out),
            State::Incoming(_) | State::Outgoing(_) => {}
        }
        self.release(Ending::Detach, channel, cx);
        put_detach(self.identity.handle, closed, fault, channel.number, cx);
    }

    /// Frees all that the link holds, and requeues its unsettled deliveries.
    pub(crate) fn release<B: Broker>(
        &mut self,
        ending: Ending,
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) {
        match std::mem::replace(&mut self.state, State::Detached) {
            State::Attaching(attaching) => attaching.release(&mut self.identity, channel, cx),
            State::Incoming(incoming) => incoming.release(channel, cx),
            State::Outgoing(outgoing) => outgoing.release(ending, self.identity.key, channel, cx),
            State::Detached => {}
        }
        if let Some(queue) = self.identity.temporary_queue.take() {
            delete_temporary(queue, self.identity.key, cx);
        }
    }

    /// Applies the queue's decision on the link's session. [`Self::wake`] must follow.
    pub(crate) fn on_session_notice<B: Broker>(
        &mut self,
        notice: SessionNotice,
        cx: &Context<'_, B>,
    ) -> Handled {
        let Some((locking, queue)) = self.locking() else { return Ok(()) };
        locking.on_notice(notice, queue, &*cx.broker, cx.now)
    }

    /// Fails if the token or the session lock of a Service Bus link has expired. Otherwise makes
    /// sure that it is checked again in time.
    pub(crate) fn check_expiry<B: Broker>(&mut self, cx: &mut Context<'_, B>) -> Handled {
        // The token was valid when the batch arrived. Its last turn repeats this check.
        if cx.shared.is_paused(self.identity.key) {
            return Ok(());
        }
        let (Some(bus), now) = (&mut cx.shared.bus, cx.now) else { return Ok(()) };
        let (address, role) = match &self.state {
            // It has no rights of its own.
            State::Incoming(incoming) if incoming.is_coordinator() => return Ok(()),
            State::Attaching(attaching) => {
                (address_of(&attaching.attach()), attaching.attach().role)
            }
            State::Incoming(_) => (self.identity.address.as_deref(), Role::Sender),
            State::Outgoing(_) => (self.identity.address.as_deref(), Role::Receiver),
            State::Detached => return Ok(()),
        };
        if !is_token_link(address) {
            bus.tokens.check_link(address.unwrap_or_default(), role, now)?;
            if let Some(destination) = &self.identity.destination {
                bus.tokens.check_link(destination, role, now)?;
            }
        }
        let grace_ms = match &self.state {
            State::Outgoing(outgoing) => outgoing.session_grace_ms(),
            _ => 0,
        };
        if let Some((locking, _)) = self.locking()
            && let Some(at) = locking.check(now, grace_ms)?
        {
            cx.shared.consumers.deadline().watch(at);
        }
        self.feed().map_or(Ok(()), |feed| feed.check_single_active(cx.broker))
    }

    /// Returns the locks of a Service Bus receiver that has subscribed, and its queue.
    fn locking(&mut self) -> Option<(&mut Locking, QueueId)> {
        match &mut self.state {
            State::Attaching(attaching) => attaching.locking(),
            State::Outgoing(outgoing) => {
                let feed = outgoing.queue()?;
                Some((feed.plan.locking.as_mut()?, feed.credit.queue()))
            }
            State::Incoming(_) | State::Detached => None,
        }
    }

    /// Returns whether the link consumes from a queue, or is about to.
    pub(crate) fn is_consumer(&self) -> bool {
        match &self.state {
            State::Attaching(attaching) => attaching.is_consumer(),
            _ => self.feed().is_some(),
        }
    }

    pub(crate) fn carries_responses(&self) -> bool {
        matches!(&self.state, State::Outgoing(outgoing) if outgoing.carries_responses())
    }

    pub(crate) fn incoming(&mut self) -> Option<&mut Incoming> {
        if let State::Incoming(incoming) = &mut self.state { Some(incoming) } else { None }
    }

    pub(crate) fn feed(&self) -> Option<&QueueFeed> {
        if let State::Outgoing(outgoing) = &self.state { outgoing.feed() } else { None }
    }

    pub(crate) fn outgoing(&mut self) -> Option<&mut Outgoing> {
        if let State::Outgoing(outgoing) = &mut self.state { Some(outgoing) } else { None }
    }
}

/// Returns whether the client controls transactions with this link.
pub(crate) fn is_coordinator(attach: &Attach<'_>) -> bool {
    attach.role == Role::Sender && matches!(attach.target, Some(AnyTarget::Coordinator(_)))
}

/// Deletes the queue of a link that has ended. If that fails, it goes with the connection.
pub(crate) fn delete_temporary<B: Broker>(
    queue: Arc<QueueMeta>,
    link: ChannelKey,
    cx: &mut Context<'_, B>,
) {
    let call = Call::DeleteQueue { queue, if_unused: false, if_empty: false };
    cx.shared.client.call(link, call, cx.broker);
}

/// Answers an attach without the broker's terminus. A detach must follow.
// spec: 2.6.3
fn put_refusal(attach: &Attach<'_>, channel: u16, out: &mut Output) {
    let Attach { name, handle, source, target, .. } = *attach;
    let answer = Attach { name, handle, ..Attach::default() };
    let answer = match attach.role {
        Role::Sender => Attach { role: Role::Receiver, source, ..answer },
        Role::Receiver => Attach { target, initial_delivery_count: Some(0), ..answer },
    };
    answer.put(out.buf(), channel);
}

fn put_detach<B: Broker>(
    handle: u32,
    closed: bool,
    fault: Option<&Fault>,
    channel: u16,
    cx: &mut Context<'_, B>,
) {
    Detach { handle, closed, error: fault.map(Fault::to_error) }.put(cx.out.buf(), channel);
    if let Some(fault) = fault {
        cx.log(channel, "detach", fault);
    }
}
