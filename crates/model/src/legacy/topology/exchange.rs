//! The `x-federation-upstream` exchange as a fanout with a marker argument.
//!
//! Feature levels 0 and 1 store and send it in that form. The released [`Exchange`] struct has it
//! too, because neither its fields nor [`ExchangeKind`] can grow; only this module knows that.
//! Clients cannot declare the marker, so the form is unambiguous at every level.
//!
//! An [`Exchange`] marks `x-service-bus-topic` in the same way, but no level stores that form.

use crate::command::ExchangeDeclare;
use crate::error::{ArgumentError, BrokerError};
use crate::exchange::federation::TYPE;
use crate::exchange::{Exchange, ExchangeKind, ExchangeType, check, rules};
use leveret_codec::Table;
use std::borrow::Cow;

/// The argument that holds [`TYPE`].
const MARKER: &str = "x-leveret-exchange-type";

impl ExchangeDeclare {
    /// Converts a declare from the form of feature levels 0 and 1. A current one stays as it is.
    #[doc(hidden)]
    pub fn convert_from_legacy(&mut self) {
        if self.is_marked_fanout() {
            self.kind = TYPE.into();
            self.arguments.remove(MARKER);
        }
    }

    /// Converts the declare to the form of feature levels 0 and 1.
    #[doc(hidden)]
    pub fn convert_to_legacy(&mut self) {
        if &*self.kind == TYPE {
            self.kind = ExchangeKind::Fanout.name().into();
            self.arguments.insert(MARKER, TYPE);
        }
    }

    /// Returns the declare unchanged. Every type is now stored under its own name.
    #[must_use]
    pub fn with_stored_type(self) -> Self {
        self
    }

    /// Rejects a client's declare that would be read back as a different one.
    pub(crate) fn check_reserved_argument(&self) -> Result<(), BrokerError> {
        if marker(&self.arguments) == Some(rules::TYPE)
            || &*self.kind == rules::TYPE && self.arguments.contains_key(MARKER)
        {
            return Err(check::invalid(format!("Argument {MARKER} is reserved")));
        }
        if self.is_marked_fanout() || &*self.kind == TYPE && self.arguments.contains_key(MARKER) {
            let text = format!("Argument {MARKER} is reserved; declare the type {TYPE} without it");
            let error = ArgumentError::ExchangeType(text.into());
            return Err(BrokerError::InvalidArgument(Box::new(error)));
        }
        Ok(())
    }

    fn is_marked_fanout(&self) -> bool {
        &*self.kind == ExchangeKind::Fanout.name() && is_marked(&self.arguments)
    }
}

impl Exchange {
    /// Creates the exchange of a declare, without a policy or an alternate exchange.
    pub(crate) fn new(exchange_type: ExchangeType, declare: &ExchangeDeclare) -> Self {
        let mut declare = declare.clone();
        declare.convert_to_legacy();
        if exchange_type == ExchangeType::Rules {
            declare.arguments.insert(MARKER, rules::TYPE);
        }
        Self {
            vhost: declare.vhost,
            name: declare.name,
            kind: exchange_type.kind_with(&declare.arguments),
            durable: declare.durable,
            auto_delete: declare.auto_delete,
            internal: declare.internal,
            arguments: declare.arguments,
            alternate: None,
            policy: None,
            created_by: declare.user,
        }
    }

    /// Returns the type that the client has declared.
    pub(crate) fn exchange_type(&self) -> ExchangeType {
        match self.kind {
            ExchangeKind::Fanout if is_marked(&self.arguments) => ExchangeType::FederationUpstream,
            ExchangeKind::Fanout | ExchangeKind::Deduplication
                if marker(&self.arguments) == Some(rules::TYPE) =>
            {
                ExchangeType::Rules
            }
            kind => ExchangeType::Basic(kind),
        }
    }

    /// Returns the declare that recreates the exchange, with the client's type and arguments.
    #[must_use]
    pub fn declaration(&self) -> ExchangeDeclare {
        ExchangeDeclare {
            vhost: self.vhost.clone(),
            name: self.name.clone(),
            kind: self.type_name().into(),
            durable: self.durable,
            auto_delete: self.auto_delete,
            internal: self.internal,
            arguments: self.declared_arguments().into_owned(),
            user: self.created_by.clone(),
        }
    }

    /// Returns the arguments that the client has declared.
    #[must_use]
    pub fn declared_arguments(&self) -> Cow<'_, Table> {
        let mut arguments = Cow::Borrowed(&self.arguments);
        if !matches!(self.exchange_type(), ExchangeType::Basic(_)) {
            arguments.to_mut().remove(MARKER);
        }
        arguments
    }
}

fn is_marked(arguments: &Table) -> bool {
    marker(arguments) == Some(TYPE)
}

fn marker(arguments: &Table) -> Option<&str> {
    arguments.get(MARKER)?.as_str()
}
