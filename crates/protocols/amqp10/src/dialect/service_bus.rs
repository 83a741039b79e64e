//! The dialect of Azure Service Bus, which a link to `$cbs` selects before any login.
//!
//! | Module | Job |
//! |---|---|
//! | `terminus` | plans a link to an entity |
//! | `access` | checks claims and the status of an entity |
//! | `arrival` | reads a message as the SDKs send it |
//! | `message` | adds the broker's annotations to a message |
//! | `settlement` | the effects of settlements |
//! | `modified` | the types of the properties that a settlement modifies |
//! | `tokens` | the shared access signatures of a connection |
//! | `locks` | lock tokens, and the locks of a receiving link |
//!
//! `crate::responder` answers the requests to `$cbs` and `$management`.

pub(crate) mod access;
pub(crate) mod arrival;
pub(crate) mod condition;
pub(crate) mod locks;
pub(crate) mod message;
mod modified;
pub(crate) mod settlement;
mod terminus;
pub(crate) mod tokens;

use std::sync::Arc;

use leveret_amqp10::condition::{NOT_ALLOWED, RESOURCE_LIMIT_EXCEEDED};
use leveret_amqp10::{Attach, Converted, DeliveryState, Interleaved, MapBuf, Outbound, Stored};
use leveret_frontend::RefusalReason;
use leveret_frontend::objects::ObjectCharge;
use leveret_model::{ChannelKey, Record, Timestamp};

use self::locks::LockToken;
use self::tokens::Tokens;
use super::{Dialect, History, LinkPlan, Pairing, PlanContext, SettlementPlan, TagBuffer};
use crate::fault::{Fault, Handled};
use crate::receipt::Enlistment;

pub(crate) use terminus::{destination_of, is_token_link};

#[derive(Debug)]
pub(crate) struct ServiceBus;

/// The state of a connection in this dialect that its links reach.
#[derive(Debug, Default)]
pub(crate) struct Bus {
    pub(crate) tokens: Tokens,
    /// The requests that the responder has not started.
    pub(crate) inbox: Vec<Request>,
    /// Whether the connection ends without the client's `close`.
    pub(crate) is_lost: bool,
}

impl Bus {
    /// Returns whether the latest request is for a topic, and has not started.
    pub(crate) fn has_topic_request(&self) -> bool {
        let node = self.inbox.last().map(|request| &request.node);
        matches!(node, Some(RequestNode::Entity(place)) if place.kind == PlaceKind::Topic)
    }
}

/// A request to `$cbs` or `$management`. It has no `Debug` output, since it may contain a token.
pub(crate) struct Request {
    /// The link on which it has arrived.
    pub(crate) link: ChannelKey,
    pub(crate) node: RequestNode,
    pub(crate) payload: Vec<u8>,
    pub(crate) enlistment: Option<Enlistment>,
    pub(crate) _charge: ObjectCharge,
}

impl Request {
    /// Returns a copy for a transaction, which has its own charge.
    pub(crate) fn copy_for(&self, enlistment: Enlistment) -> Self {
        Self {
            link: self.link,
            node: self.node.clone(),
            payload: self.payload.clone(),
            enlistment: Some(enlistment),
            _charge: ObjectCharge::default(),
        }
    }
}

/// A node that answers requests.
#[derive(Clone, Debug)]
pub(crate) enum RequestNode {
    Tokens,
    Entity(Place),
}

/// An entity as it was when a link was attached to it.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    /// The name of its queue or exchange.
    pub(crate) name: Arc<str>,
    pub(crate) kind: PlaceKind,
    /// Whether it holds a scheduled message until that is due.
    pub(crate) can_schedule: bool,
    /// Whether it has sessions, or passes its messages on to entities that may.
    pub(crate) may_have_sessions: bool,
    /// Whether it drops a message whose id it has seen.
    pub(crate) detects_duplicates: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlaceKind {
    Queue,
    /// A subscription or a dead-letter queue, to which no client sends.
    SubQueue,
    Topic,
    /// A transfer dead-letter queue, which delivers no messages.
    Empty,
}

impl std::fmt::Debug for Request {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Request").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Dialect for ServiceBus {
    fn plan_link(&self, attach: &Attach<'_>, env: &PlanContext<'_>) -> Handled<LinkPlan> {
        terminus::plan(attach, env)
    }

    fn queue_address(&self, name: &str) -> String {
        name.to_owned()
    }

    fn route(&self, _: &Converted<'_>, _: &mut Vec<u8>) -> Handled {
        Err(Fault::link(NOT_ALLOWED, "A sender needs the address of a queue or a topic."))
    }

    fn refusal(&self, queue: Option<&str>, reason: RefusalReason) -> (Box<Fault>, MapBuf) {
        let (condition, problem) = match reason {
            RefusalReason::MaxLength => (RESOURCE_LIMIT_EXCEEDED, "has reached its maximum size"),
            RefusalReason::Unavailable => (condition::SERVER_BUSY, "is unavailable"),
            RefusalReason::SessionRequired => {
                (NOT_ALLOWED, "requires sessions, so a message needs a SessionId")
            }
        };
        let subject = queue.map_or_else(|| "The entity".to_owned(), |it| format!("'{it}'"));
        (Fault::link(condition, format!("{subject} {problem}.")), MapBuf::default())
    }

    fn settlement(&self, outcome: &DeliveryState<'_>, _: Timestamp) -> Handled<SettlementPlan> {
        settlement::of_outcome(outcome)
    }

    fn encode<'a>(
        &self,
        converter: &'a mut Outbound,
        (stored, record): (&Stored<'a>, &Record<'_>),
        history: History,
    ) -> Interleaved<'a> {
        message::encode(converter, stored, &message::Facts::of_delivery(record, history))
    }

    fn marks_each_message(&self) -> bool {
        true
    }

    fn delivery_tag<'t>(&self, _: u32, token: LockToken, buffer: &'t mut TagBuffer) -> &'t [u8] {
        let tag = token.to_tag();
        buffer[..tag.len()].copy_from_slice(&tag);
        &buffer[..tag.len()]
    }

    fn activity(&self, _: bool) -> MapBuf {
        MapBuf::default()
    }

    /// Not every SDK names its reply link in a request, so `reply-to` only chooses among these.
    fn pairing(&self) -> Pairing {
        Pairing::Address
    }
}
