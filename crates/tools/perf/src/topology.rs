//! Declares the queues, exchange and bindings of a run, and deletes them afterwards. Pre-existing
//! objects are kept.

use leveret_codec::amqp::{AMQPClass, exchange, queue};
use leveret_codec::amqp_types::{AMQPValue, FieldTable};

use super::error::PerfError;
use super::options::{ArgValue, RunPlan};
use super::stream::{Endpoint, Stream};
use leveret_client::{Client, ClientError};

/// The name of the control connection.
const CONTROL: &str = "leveret perf control";
const CHANNEL: u16 = 1;
/// Size of the control connection's read buffer.
const BUFFER: usize = 8 * 1024;
const NOT_FOUND: u16 = 404;

/// The objects that a run declared and must delete.
pub(super) struct Topology {
    endpoint: Endpoint,
    control: Client<Stream>,
    queues: Vec<String>,
    exchange: Option<String>,
    /// Warnings that affect how the results should be read.
    pub(super) notes: Vec<String>,
}

impl Topology {
    /// Declares and binds the objects on a dedicated connection.
    pub(super) fn declare(plan: &RunPlan) -> Result<Self, PerfError> {
        let mut control = plan.endpoint.connect(CONTROL, 0, BUFFER)?;
        control.open_channel(CHANNEL)?;
        let endpoint = plan.endpoint.clone();
        let mut topology =
            Self { endpoint, control, queues: Vec::new(), exchange: None, notes: Vec::new() };
        if plan.producers > 0 || plan.consumers > 0 {
            // On failure, delete the objects declared so far.
            if let Err(error) = topology.declare_all(plan) {
                let _ = topology.reopen();
                let _ = topology.delete();
                return Err(error);
            }
        }
        Ok(topology)
    }

    /// Returns the product name and version that the broker reports.
    pub(super) fn broker(&self) -> &str {
        &self.control.broker
    }

    fn declare_all(&mut self, plan: &RunPlan) -> Result<(), PerfError> {
        if !plan.exchange.is_empty() {
            self.declare_exchange(plan)?;
        }
        for name in &plan.queues {
            self.declare_queue(plan, name)?;
            if !plan.exchange.is_empty() {
                self.bind(plan, name)?;
            }
        }
        Ok(())
    }

    fn declare_exchange(&mut self, plan: &RunPlan) -> Result<(), ClientError> {
        let declare = |passive, kind: &str| {
            AMQPClass::Exchange(exchange::AMQPMethod::Declare(exchange::Declare {
                exchange: plan.exchange.as_str().into(),
                kind: kind.into(),
                passive,
                durable: plan.durable,
                auto_delete: false,
                internal: false,
                nowait: false,
                arguments: FieldTable::default(),
            }))
        };
        let found =
            self.exchange_call(&declare(true, plan.exchange_type.as_deref().unwrap_or("direct")));
        match (found, &plan.exchange_type) {
            (Err(ClientError::ChannelClosed { code: NOT_FOUND, .. }), Some(kind)) => {
                self.reopen()?;
                self.exchange_call(&declare(false, kind))?;
                self.exchange = Some(plan.exchange.clone());
                Ok(())
            }
            (found, _) => found,
        }
    }

    fn exchange_call(&mut self, declare: &AMQPClass) -> Result<(), ClientError> {
        self.control.call(CHANNEL, declare, "exchange.declare", |method| {
            matches!(method, AMQPClass::Exchange(exchange::AMQPMethod::DeclareOk(_))).then_some(())
        })
    }

    fn declare_queue(&mut self, plan: &RunPlan, name: &str) -> Result<(), ClientError> {
        let declare = |passive| queue_declare(plan, name, passive);
        match self.queue_call(&declare(true)) {
            Ok(ready) => {
                self.notes.push(format!(
                    "queue {name} already exists with {ready} messages; using and keeping it"
                ));
                Ok(())
            }
            Err(ClientError::ChannelClosed { code: NOT_FOUND, .. }) => {
                self.reopen()?;
                self.queue_call(&declare(false))?;
                self.queues.push(name.to_owned());
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Sends `queue.declare` and returns the number of ready messages.
    fn queue_call(&mut self, declare: &AMQPClass) -> Result<u32, ClientError> {
        self.control.call(CHANNEL, declare, "queue.declare", |method| match method {
            AMQPClass::Queue(queue::AMQPMethod::DeclareOk(ok)) => Some(ok.message_count),
            _ => None,
        })
    }

    fn bind(&mut self, plan: &RunPlan, name: &str) -> Result<(), ClientError> {
        let bind = AMQPClass::Queue(queue::AMQPMethod::Bind(queue::Bind {
            queue: name.into(),
            exchange: plan.exchange.as_str().into(),
            routing_key: plan.binding_key_for(name).as_str().into(),
            nowait: false,
            arguments: FieldTable::default(),
        }));
        self.control.call(CHANNEL, &bind, "queue.bind", |method| {
            matches!(method, AMQPClass::Queue(queue::AMQPMethod::BindOk(_))).then_some(())
        })
    }

    /// Reopens the channel after the broker has closed it.
    fn reopen(&mut self) -> Result<(), ClientError> {
        self.control.open_channel(CHANNEL)
    }

    /// Deletes the declared objects. Reconnects once if the connection failed during the run.
    pub(super) fn delete(mut self) -> Result<(), ClientError> {
        if self.delete_all().is_err() {
            self.control = self.endpoint.connect(CONTROL, 0, BUFFER)?;
            self.control.open_channel(CHANNEL)?;
            self.delete_all()?;
        }
        self.control.close()
    }

    fn delete_all(&mut self) -> Result<(), ClientError> {
        while let Some(name) = self.queues.last() {
            let delete = AMQPClass::Queue(queue::AMQPMethod::Delete(queue::Delete {
                queue: name.as_str().into(),
                if_unused: false,
                if_empty: false,
                nowait: false,
            }));
            self.control.call(CHANNEL, &delete, "queue.delete", |method| {
                matches!(method, AMQPClass::Queue(queue::AMQPMethod::DeleteOk(_))).then_some(())
            })?;
            self.queues.pop();
        }
        if let Some(name) = &self.exchange {
            let delete = AMQPClass::Exchange(exchange::AMQPMethod::Delete(exchange::Delete {
                exchange: name.as_str().into(),
                if_unused: false,
                nowait: false,
            }));
            self.control.call(CHANNEL, &delete, "exchange.delete", |method| {
                matches!(method, AMQPClass::Exchange(exchange::AMQPMethod::DeleteOk(_)))
                    .then_some(())
            })?;
            self.exchange = None;
        }
        Ok(())
    }
}

/// Returns the `queue.declare` for a queue of the run.
pub(super) fn queue_declare(plan: &RunPlan, name: &str, passive: bool) -> AMQPClass {
    AMQPClass::Queue(queue::AMQPMethod::Declare(queue::Declare {
        queue: name.into(),
        passive,
        durable: plan.durable,
        exclusive: false,
        auto_delete: false,
        nowait: false,
        arguments: arguments(&plan.queue_args),
    }))
}

fn arguments(args: &[(String, ArgValue)]) -> FieldTable {
    let mut table = FieldTable::default();
    for (key, value) in args {
        let value = match value {
            ArgValue::Bool(value) => AMQPValue::Boolean(*value),
            ArgValue::Int(value) => AMQPValue::LongLongInt(*value),
            ArgValue::Text(value) => AMQPValue::LongString(value.as_str().into()),
        };
        table.insert(key.as_str().into(), value);
    }
    table
}
