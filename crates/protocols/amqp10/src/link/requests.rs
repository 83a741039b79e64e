//! The requests of a link to a management node. They run one at a time, in order, or at the
//! connection's responder.

use std::collections::VecDeque;
use std::fmt;

use leveret_amqp10::condition::RESOURCE_LIMIT_EXCEEDED;
use leveret_amqp10::{DeliveryState, Outcome};
use leveret_frontend::Access;
use leveret_frontend::contract::Broker;
use leveret_frontend::declarer::TopologyReply;
use leveret_frontend::objects::ObjectCharge;
use leveret_model::ChannelKey;

use super::sender::Held;
use crate::channel::Channel;
use crate::dialect::service_bus::{Request, RequestNode, arrival};
use crate::dialect::{Completed, Node, Operation, Respond};
use crate::fault::{Fault, Handled};
use crate::job::{Job, Wake};
use crate::limits::{UNCOUNTED_REQUEST_BYTES, UNSENT_REPLY_BYTES_MAX};
use crate::receipt::{Enlistment, Receipt, RequestRun, TransactionId, put_outcome};
use crate::shared::{Context, Shared, counted_reply_bytes};

pub(crate) struct Requests {
    key: ChannelKey,
    handle: u32,
    node: Node,
    waiting: VecDeque<WaitingRequest>,
    running: Option<(Box<Job>, Respond)>,
    /// The responses that their link has not taken.
    pub(crate) responses: VecDeque<Held>,
}

struct WaitingRequest {
    payload: Vec<u8>,
    _charge: ObjectCharge,
}

impl Requests {
    pub(super) fn new(key: ChannelKey, handle: u32, node: Node) -> Self {
        Self {
            key,
            handle,
            node,
            waiting: VecDeque::new(),
            running: None,
            responses: VecDeque::new(),
        }
    }

    pub(super) fn n_unanswered(&self) -> u32 {
        let n_started = usize::from(self.running.is_some());
        (self.waiting.len() + n_started + self.responses.len()) as u32
    }

    /// Returns whether the responder takes the requests. Credit does not limit them: the
    /// connection is not read while it has too many.
    pub(super) fn is_for_responder(&self) -> bool {
        matches!(self.node, Node::Responder(_))
    }

    fn hold<B>(&mut self, response: &[u8], cx: &mut Context<'_, B>) {
        cx.shared.held_reply_bytes += response.len();
        self.responses.push_back(Held::of_bytes(response, cx.out));
    }

    pub(super) fn release(self, shared: &mut Shared) {
        shared.held_reply_bytes -= self.responses.iter().map(Held::len).sum::<usize>();
    }

    pub(super) fn push<B: Broker>(
        &mut self,
        receipt: Receipt,
        payload: &[u8],
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        if cx.shared.held_reply_bytes >= UNSENT_REPLY_BYTES_MAX {
            let text =
                format!("the connection's unsent responses exceed {UNSENT_REPLY_BYTES_MAX} bytes");
            return Err(Fault::link(RESOURCE_LIMIT_EXCEEDED, text));
        }
        let Shared { client, reply_charge, held_reply_bytes, .. } = &mut *cx.shared;
        reply_charge.grow_for(counted_reply_bytes(*held_reply_bytes), client, cx.broker)?;
        let mut charge = ObjectCharge::default();
        // The input before the login has its own limit.
        if payload.len() > UNCOUNTED_REQUEST_BYTES && client.user.is_some() {
            charge.grow_for(payload.len(), client, cx.broker)?;
        }
        let mut enlistment = None;
        if let Some(id) = receipt.transaction {
            enlistment = self.enlist(id, cx.shared);
            id.put_outcome(receipt, Outcome::Accepted, channel.number, cx.out);
        } else if !receipt.is_settled {
            put_outcome(receipt.delivery_id, 1, DeliveryState::Accepted, channel.number, cx.out);
        }
        if let (Node::Responder(node), Some(bus)) = (&self.node, &mut cx.shared.bus) {
            let payload = arrival::normalize(payload).into_owned();
            bus.inbox.push(Request {
                link: self.key,
                node: node.clone(),
                payload,
                enlistment,
                _charge: charge,
            });
            return Ok(());
        }
        self.waiting.push_back(WaitingRequest { payload: payload.to_vec(), _charge: charge });
        self.advance(None, channel, cx)
    }

    /// Tells a transaction of a request. Only those to an entity can be a part of it; topology and
    /// tokens change at once, as in AMQP 0-9-1.
    fn enlist(&self, transaction: TransactionId, shared: &mut Shared) -> Option<Enlistment> {
        let is_part = matches!(self.node, Node::Responder(RequestNode::Entity(_)));
        // The response reports an unknown transaction, even if that is declared meanwhile.
        let transaction = match shared.transactions.find(transaction) {
            Ok(work) => {
                _ = work.finish_transfer();
                if is_part {
                    work.begin_request();
                }
                transaction
            }
            Err(_) => TransactionId::UNKNOWN,
        };
        is_part.then_some(Enlistment { transaction, run: RequestRun::Stage })
    }

    pub(super) fn advance<B: Broker>(
        &mut self,
        mut wake: Option<Wake>,
        channel: &mut Channel,
        cx: &mut Context<'_, B>,
    ) -> Handled {
        loop {
            let (mut job, respond) = if let Some(running) = self.running.take() {
                running
            } else if let Node::Planner(plan) = self.node
                && let Some(request) = self.waiting.pop_front()
            {
                let Operation { ops, respond } = cx.plan(|env| plan(&request.payload, env))?;
                (Box::new(Job::new(self.key, self.handle, ops)), respond)
            } else {
                return Ok(());
            };
            let result = match job.advance(wake.take(), &mut channel.stats, cx) {
                Ok(false) => {
                    self.running = Some((job, respond));
                    return Ok(());
                }
                Ok(true) => Ok(complete(job.results.reply, cx)),
                Err(error) => Err(error),
            };
            self.hold(&respond(result)?, cx);
        }
    }
}

fn complete<B: Broker>(reply: TopologyReply, cx: &Context<'_, B>) -> Completed {
    let find =
        |name| Access::new(&cx.shared.client, &cx.broker.topology()).find_queue(name).cloned();
    let queue = reply.queue.as_deref().and_then(find).map(|queue| {
        let mut nodes = cx.broker.queue_nodes(queue.id);
        if nodes.is_empty() {
            nodes.push(cx.shared.settings.node_name.as_str().into());
        }
        (queue, nodes)
    });
    Completed { reply, queue }
}

/// Hides the requests, which may contain tokens.
impl fmt::Debug for Requests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Requests").field("n_unanswered", &self.n_unanswered()).finish()
    }
}
