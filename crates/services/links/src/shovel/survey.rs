//! Examines a shovel's source queue: finds the position in a stream, and reports the losses that a
//! broker which does not recognise links can cause.

use leveret_codec::Table;

use super::definition::{Definition, DeleteAfter};
use crate::amqp::{
    ACCESS_REFUSED, Connection, PRECONDITION_FAILED, RESOURCE_LOCKED, Reply, Request,
    STREAM_OFFSET, inequivalent_field,
};
use crate::transfer::stream::Stream;
use crate::transfer::{AckMode, Progress};
use crate::{LinkContext, LinkError, log};

/// The first version of RabbitMQ that is known to refuse an offset for a queue that is no stream.
const STRICT_VERSION: [u32; 2] = [3, 10];

const AUTO_DELETE: &str = "the source queue is auto-delete, so its broker deletes it with its \
    messages if the shovel disconnects as its last consumer; use x-expires instead";
const EXCLUSIVE: &str = "the source queue is exclusive, so its broker deletes it with its messages \
    when the shovel disconnects; use a durable queue instead";
pub(super) const COUNTED: &str = "if the source queue has a delivery limit, its broker may count a \
    stop or a lost connection of the shovel against the messages under way; give it a dead-letter \
    exchange";
const UNKNOWN: &str = "its user may not examine the source queue; if that is auto-delete or has a \
    delivery limit, its broker can drop messages when the shovel disconnects";

/// The result of redeclaring a queue without flags and arguments.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Plain,
    AutoDelete,
    Exclusive,
    HasArguments,
    Unknown,
}

/// The examination of one queue.
pub(super) struct Survey<'a> {
    pub(super) cx: &'a LinkContext,
    pub(super) definition: &'a Definition,
    pub(super) progress: &'a Progress,
    pub(super) connection: &'a mut Connection,
    pub(super) queue: &'a Reply,
}

impl Survey<'_> {
    /// # Errors
    /// Fails if the connection does, or if the shovel would make its source delete messages.
    pub(super) async fn run(mut self) -> Result<(), LinkError> {
        let selection = self.definition.selection_digest();
        if self.connection.knows_links() {
            self.connection.call(Request::CheckQueue { name: self.queue.queue.clone() }).await?;
            let Some(id) = self.connection.description().stream_id else {
                self.progress.rule_out_stream();
                return Ok(());
            };
            self.progress.expect_stream(selection, Some(id));
            return self.locate(Some(id)).await.map(drop);
        }
        // At any other broker, the first message shows whether it comes from a stream.
        let is_strict = self.connection.is_rabbitmq_from(STRICT_VERSION);
        if is_strict || self.progress.may_be_stream() {
            self.progress.expect_stream(selection, None);
        }
        if !self.connection.is_rabbitmq_from([0, 0]) {
            return Ok(());
        }
        let shape = self.shape().await?;
        let may_be_stream = matches!(shape, Shape::HasArguments | Shape::Unknown)
            || self.progress.record().stream.is_some();
        if is_strict && may_be_stream && self.locate(None).await? {
            return Ok(());
        }
        self.report(shape)
    }

    async fn locate(&mut self, id: Option<u64>) -> Result<bool, LinkError> {
        let stream = Stream {
            cx: self.cx,
            connection: self.connection,
            second: None,
            queue: self.queue,
            id,
        };
        stream.locate(self.definition.consumer_arguments.get(STREAM_OFFSET), self.progress).await
    }

    /// AMQP reveals the flags of a queue only in the error of a redeclare.
    // rabbitmq: a redeclare compares `durable`, then `auto_delete`, then the arguments
    async fn shape(&mut self) -> Result<Shape, LinkError> {
        for durable in [true, false] {
            let auto_delete = false;
            let declare = Request::DeclareQueue {
                name: self.queue.queue.clone(),
                durable,
                exclusive: false,
                auto_delete,
                arguments: Table::new(),
            };
            let Err(error) = self.connection.call(declare).await else { return Ok(Shape::Plain) };
            return match (error.reply_code(), inequivalent_field(&error.to_string())) {
                (Some(PRECONDITION_FAILED), Some("durable")) => continue,
                (Some(PRECONDITION_FAILED), Some("auto_delete")) => Ok(Shape::AutoDelete),
                (Some(PRECONDITION_FAILED), _) => Ok(Shape::HasArguments),
                (Some(RESOURCE_LOCKED), _) => Ok(Shape::Exclusive),
                (Some(ACCESS_REFUSED), _) => Ok(Shape::Unknown),
                _ => Err(error),
            };
        }
        Ok(Shape::Unknown)
    }

    fn report(&self, shape: Shape) -> Result<(), LinkError> {
        let Reply { n_messages, n_consumers, .. } = *self.queue;
        if let (Shape::AutoDelete, DeleteAfter::Count(n)) = (shape, self.definition.delete_after)
            && (1..n_messages.into()).contains(&n)
            && n_consumers == 0
        {
            return Err(self.connection.describe(LinkError::new(
                "the queue is auto-delete, so its broker would delete the messages that \
                 src-delete-after leaves; move all of them, or add a consumer",
            )));
        }
        let warning = match shape {
            Shape::Plain => return Ok(()),
            Shape::AutoDelete => AUTO_DELETE,
            Shape::Exclusive => EXCLUSIVE,
            Shape::HasArguments => COUNTED,
            Shape::Unknown => UNKNOWN,
        };
        if self.definition.ack_mode == AckMode::OnConfirm {
            log::warning(self.cx, warning);
        }
        Ok(())
    }
}
