//! Holds a method or a message while an external backend decides a permission, and then repeats it.

use bytes::Bytes;
use leveret_codec::{Method, decode_method};
use leveret_frontend::Message;
use leveret_frontend::connection::Operations;
use leveret_frontend::contract::Broker;
use leveret_model::{BODY_BY_REFERENCE, Body};

use crate::channel::{Channel, PendingCall};
use crate::connection::shared::Context;
use crate::error::{ConnectionError, Fault};

/// An operation that waits for the backend.
#[derive(Debug)]
pub(super) struct Authorizing {
    operations: Operations,
    operation: Operation,
}

/// A copy of an operation's input.
#[derive(Debug)]
pub(super) enum Operation {
    /// The payload of a method other than basic.publish.
    Method(Vec<u8>),
    Publish {
        address: Vec<u8>,
        mandatory: bool,
        properties: Vec<u8>,
        body: Bytes,
    },
}

impl Operation {
    pub(super) fn publish(message: &Message<'_>) -> Self {
        Self::Publish {
            address: message.address.to_vec(),
            mandatory: message.mandatory,
            properties: message.properties.to_vec(),
            body: match message.body {
                Body::Inline(bytes) => Bytes::copy_from_slice(bytes),
                Body::Shared(bytes) => bytes.clone(),
            },
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Method(payload) => payload.len(),
            Self::Publish { properties, body, .. } => properties.len() + body.len(),
        }
    }
}

impl Channel {
    /// Handles the failure of an operation. If it lacks a decision from the backend, asks for that
    /// and repeats the operation, now or later. Otherwise returns `fault`.
    #[cold]
    pub(super) fn authorize_or_fail<B: Broker>(
        &mut self,
        fault: Fault,
        operation: impl FnOnce() -> Operation,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let mut operations = Operations::default();
        let failed = Err(fault);
        let client = &mut context.shared.client;
        if !operations.must_repeat(&failed, self.key, client, context.broker, context.now) {
            return failed;
        }
        let operation = operation();
        let bytes = operation.bytes();
        self.resume(Box::new(Authorizing { operations, operation }), context)?;
        if matches!(self.waiting, Some(PendingCall::Authorize(_))) {
            self.count_pending(bytes, context.shared);
        }
        Ok(())
    }

    /// Polls the backend's response, if the channel waits for one.
    pub(crate) fn poll_backend<B: Broker>(
        &mut self,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        let waiting = self.waiting.take_if(|call| matches!(call, PendingCall::Authorize(_)));
        if let Some(PendingCall::Authorize(pending)) = waiting {
            self.resume(pending, context)?;
            if !self.is_waiting() {
                self.send_deferred_cancels(context);
            }
        }
        Ok(())
    }

    fn resume<B: Broker>(
        &mut self,
        mut pending: Box<Authorizing>,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        while pending.operations.poll() {
            let result = self.repeat(&pending.operation, context);
            let client = &mut context.shared.client;
            if !pending.operations.must_repeat(
                &result,
                self.key,
                client,
                context.broker,
                context.now,
            ) {
                return result;
            }
        }
        self.waiting = Some(PendingCall::Authorize(pending));
        Ok(())
    }

    fn repeat<B: Broker>(
        &mut self,
        operation: &Operation,
        context: &mut Context<'_, B>,
    ) -> Result<(), Fault> {
        match operation {
            Operation::Method(payload) => match decode_method(payload) {
                Ok(Method::Other(class)) => self.dispatch(&class, payload, context),
                _ => Err(ConnectionError::UnimplementedMethod.into()),
            },
            Operation::Publish { address, mandatory, properties, body } => {
                let is_large = body.len() >= BODY_BY_REFERENCE;
                let body = if is_large { Body::Shared(body) } else { Body::Inline(body) };
                self.admit(&Message { address, mandatory: *mandatory, properties, body }, context)
            }
        }
    }
}
