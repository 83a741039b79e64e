//! The meanings that a family of clients gives to the same frames: addresses, outcomes, the shape
//! of deliveries and management nodes.
//!
//! A dialect has no state and no effects. It returns plans, which sessions and links carry out.

mod rabbitmq;
pub(crate) mod service_bus;

use std::fmt;
use std::sync::Arc;

use leveret_amqp10::{
    Attach, Converted, DELIVERY_TAG_BYTES_MAX, DeliveryState, Interleaved, MapBuf, Outbound, Stored,
};
use leveret_codec::Table;
use leveret_expression::Condition;
use leveret_frontend::declarer::{Binding, TopologyReply, TopologyRequest};
use leveret_frontend::{Access, ErrorReply, RefusalReason};
use leveret_model::{QueueMeta, Reason, Record, Seq, Settlement, Timestamp, Topology};

use self::service_bus::locks::{LockToken, Locking};
use self::service_bus::{Bus, Place, RequestNode};
use crate::fault::{Fault, Handled};
use crate::settings::Settings;

pub(crate) use rabbitmq::RabbitMq;

pub(crate) trait Dialect: fmt::Debug + Send + Sync {
    /// Plans a link, or refuses it.
    fn plan_link(&self, attach: &Attach<'_>, env: &PlanContext<'_>) -> Handled<LinkPlan>;

    /// Returns the address of a queue that the broker has created for a dynamic terminus.
    fn queue_address(&self, name: &str) -> String;

    /// Replaces `out` with the exchange and routing key that a message's `to` names.
    fn route(&self, message: &Converted<'_>, out: &mut Vec<u8>) -> Handled;

    /// Returns the error and its `info` for a message that a queue or an exchange has refused.
    fn refusal(&self, queue: Option<&str>, reason: RefusalReason) -> (Box<Fault>, MapBuf);

    /// Returns the effect of a receiver's outcome.
    fn settlement(&self, outcome: &DeliveryState<'_>, now: Timestamp) -> Handled<SettlementPlan>;

    /// Encodes a stored message for a receiver.
    fn encode<'a>(
        &self,
        converter: &'a mut Outbound,
        message: (&Stored<'a>, &Record<'_>),
        history: History,
    ) -> Interleaved<'a>;

    /// Returns whether [`Self::encode`] adds facts that differ between equal messages, such as
    /// their positions.
    fn marks_each_message(&self) -> bool;

    /// Returns the tag of the delivery that a link sends at this delivery count.
    fn delivery_tag<'t>(&self, count: u32, token: LockToken, buffer: &'t mut TagBuffer)
    -> &'t [u8];

    /// Returns the properties of the flow that tells a single active consumer its state.
    fn activity(&self, is_active: bool) -> MapBuf;

    /// Returns how a link for requests finds the link for their responses.
    fn pairing(&self) -> Pairing;
}

pub(crate) type TagBuffer = [u8; DELIVERY_TAG_BYTES_MAX];

/// The field that is equal in a link for requests and in the link for their responses.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pairing {
    Name,
    Address,
}

/// The facts with which a dialect plans.
pub(crate) struct PlanContext<'a> {
    pub(crate) access: Access<'a>,
    pub(crate) topology: &'a Topology,
    pub(crate) settings: &'a Settings,
    pub(crate) container_id: &'a str,
    pub(crate) bus: Option<&'a Bus>,
    pub(crate) random: [u8; 16],
    pub(crate) now: Timestamp,
}

/// A link that is attached once `ops` have succeeded.
#[derive(Debug)]
pub(crate) struct LinkPlan {
    pub(crate) ops: Vec<Op>,
    pub(crate) purpose: Purpose,
}

/// A step of a plan, which may have to wait for the node.
#[derive(Debug)]
pub(crate) enum Op {
    Topology(TopologyRequest),
    /// Declares an exclusive classic queue with a name that the broker has chosen.
    DeclareTemporary(Arc<str>),
    /// Fails unless the user may see this binding.
    CheckBinding(Binding),
    /// Reads the counts of a queue that the user may see, even another connection's exclusive one.
    Count(String),
    /// Fails unless the user may publish to this exchange.
    CheckWrite(String),
    /// Fails unless the direct reply-to address with this token has its consumer.
    CheckReply(Arc<str>),
    Subscribe(Box<NewConsumer>),
    /// Replaces the token with which the user has logged in.
    RenewToken(Vec<u8>),
}

#[derive(Debug)]
pub(crate) struct NewConsumer {
    pub(crate) queue: Arc<str>,
    /// Whether the queue was a stream when the link's filters were chosen.
    pub(crate) is_stream: bool,
    pub(crate) arguments: Table,
}

#[derive(Debug)]
pub(crate) enum Purpose {
    /// The client publishes. The link ends with `queue`, if it has one.
    Publish { route: Route, queue: Option<Arc<str>> },
    /// The client sends batches to a Service Bus entity.
    Send(Place),
    /// The client sends requests, whose responses go to the link that the dialect pairs with it.
    Requests(Node),
    /// The client declares and discharges transactions, which it does alike in every dialect.
    Coordinate,
    /// The client consumes. The last operation subscribes.
    Consume(Consumption),
    /// The client receives direct replies.
    Replies,
    /// The client receives the responses to its requests.
    Responses,
}

/// The source of the exchange and routing key of a link's messages.
#[derive(Debug)]
pub(crate) enum Route {
    /// They are these, each after its length.
    Fixed(Vec<u8>),
    /// The exchange is this one, and the key is the message's `subject`.
    BySubject(String),
    /// See [`Dialect::route`].
    Anonymous,
}

#[derive(Debug)]
pub(crate) struct Consumption {
    pub(crate) queue: Arc<str>,
    pub(crate) is_stream: bool,
    /// Whether the queue is told of settlements, which a stream is only by the member of a group.
    pub(crate) is_settling: bool,
    /// Only a stream has one, since messages that do not match are skipped.
    pub(crate) condition: Option<Condition>,
    /// The client's filters that are applied.
    pub(crate) filter: MapBuf,
    pub(crate) capabilities: &'static [&'static str],
    /// Set if the deliveries are locks of Service Bus.
    pub(crate) locking: Option<Locking>,
}

/// A message's stay in its queue.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct History {
    pub(crate) is_redelivered: bool,
    pub(crate) n_failed: u32,
    pub(crate) position: Seq,
    /// The lock of this delivery, and its end.
    pub(crate) lock: Option<(LockToken, Timestamp)>,
}

/// A settlement, and the changes to the message that come with it.
#[derive(Debug)]
pub(crate) struct SettlementPlan {
    pub(crate) how: Settlement,
    pub(crate) delay_ms: Option<u64>,
    /// The fields of a 0-9-1 table.
    pub(crate) headers: Vec<u8>,
    /// The reason for a dead letter.
    pub(crate) reason: Option<Reason>,
}

impl SettlementPlan {
    pub(crate) fn plain(how: Settlement) -> Self {
        Self { how, delay_ms: None, headers: Vec::new(), reason: None }
    }
}

/// A node that answers requests.
#[derive(Debug)]
pub(crate) enum Node {
    /// It plans each from its encoded message, and the link runs them in order.
    Planner(fn(&[u8], &PlanContext<'_>) -> Handled<Operation>),
    /// The connection's [`Responder`](crate::responder::Responder) answers them.
    Responder(RequestNode),
}

/// A planned request.
pub(crate) struct Operation {
    pub(crate) ops: Vec<Op>,
    pub(crate) respond: Respond,
}

/// Encodes the response from the result of a request's operations.
pub(crate) type Respond =
    Box<dyn FnOnce(Result<Completed, ErrorReply>) -> Handled<Vec<u8>> + Send + Sync>;

/// The result of a request's operations.
pub(crate) struct Completed {
    pub(crate) reply: TopologyReply,
    /// The queue that `reply` names, and the names of its nodes, the leader's first.
    pub(crate) queue: Option<(Arc<QueueMeta>, Vec<Arc<str>>)>,
}
