//! Decides whether a declare is equivalent to the existing queue that it names.
// rabbitmq: queue.declare, equivalence

use super::Topology;
use super::vhost::Vhost;
use crate::arguments::{
    self, QUEUE_TYPE, compare_flag, compare_queue_arguments, compare_table_value, table,
};
use crate::command::{Command, QueueDeclare};
use crate::error::{BrokerError, term};
use crate::queue_meta::QueueMeta;
use crate::queue_meta::history::FormerArguments;
use crate::settings::QueueKind;
use leveret_codec::Value;
use std::borrow::Cow;
use std::sync::Arc;

/// The arguments that a relaxed check still compares.
// rabbitmq: quorum_queue.property_equivalence.relaxed_checks_on_redeclaration
const RELAXED_ARGUMENTS: [&str; 7] = [
    table::DEAD_LETTER_EXCHANGE.name(),
    table::DEAD_LETTER_ROUTING_KEY.name(),
    table::EXPIRES.name(),
    table::MAX_LENGTH.name(),
    table::MAX_LENGTH_BYTES.name(),
    table::SINGLE_ACTIVE_CONSUMER.name(),
    table::MESSAGE_TTL.name(),
];

impl Topology {
    /// Sets whether this node accepts the declare of a classic queue for an existing quorum queue.
    #[doc(hidden)]
    pub fn set_relaxed_redeclares(&mut self, is_relaxed: bool) {
        self.relaxes_redeclares = is_relaxed;
    }

    /// Returns the declare to propose in place of one that only the relaxed check accepts. Other
    /// nodes may not have that setting, so Raft apply never uses it.
    #[doc(hidden)]
    #[must_use]
    pub fn strict_declare(&self, command: &Command) -> Option<Command> {
        if !self.relaxes_redeclares {
            return None;
        }
        let Command::DeclareQueue(declare) = command.inner() else { return None };
        let vhost = self.vhost(&declare.vhost)?;
        if vhost.queue_deletion(&declare.name).is_some() || vhost.declared(declare).is_ok() {
            return None;
        }
        let queue = self.redeclared(vhost, declare).ok()??;
        let user = Arc::clone(&declare.user);
        Some(Command::DeclareQueue(QueueDeclare { user, id: None, ..queue.declaration() }))
    }

    /// Returns the queue and its former arguments, if a declare succeeds only because of those.
    #[doc(hidden)]
    #[must_use]
    pub fn former_match(&self, declare: &QueueDeclare) -> Option<(&QueueMeta, &FormerArguments)> {
        let vhost = self.vhost(&declare.vhost).filter(|vhost| !vhost.histories.is_empty())?;
        let queue = vhost.queue(&declare.name)?;
        Some((queue, vhost.equivalence(queue, declare).ok()??))
    }

    /// Like [`Vhost::declared`], with the relaxed check if this node has it.
    pub(super) fn redeclared<'a>(
        &self,
        vhost: &'a Vhost,
        declare: &QueueDeclare,
    ) -> Result<Option<&'a Arc<QueueMeta>>, BrokerError> {
        let strict = vhost.declared(declare);
        let is_relaxed = |queue: &&Arc<QueueMeta>| {
            let asks_for_classic = matches!(vhost.queue_kind(declare), Ok(QueueKind::Classic));
            queue.kind == QueueKind::Quorum && asks_for_classic
        };
        if strict.is_ok() || !self.relaxes_redeclares {
            return strict;
        }
        let Some(queue) = vhost.queue(&declare.name).filter(is_relaxed) else { return strict };
        for name in RELAXED_ARGUMENTS {
            compare_table_value(name, &queue.resource(), &queue.arguments, &declare.arguments)?;
        }
        Ok(Some(queue))
    }
}

impl Vhost {
    /// Returns the existing queue that a declare names, after checking that the declare is
    /// equivalent.
    pub(super) fn declared(
        &self,
        declare: &QueueDeclare,
    ) -> Result<Option<&Arc<QueueMeta>>, BrokerError> {
        let Some(queue) = self.queue(&declare.name) else { return Ok(None) };
        self.equivalence(queue, declare)?;
        Ok(Some(queue))
    }

    /// Checks a redeclare. Returns the former arguments that it has, unless it has the present
    /// ones. An error names the first difference from the present ones.
    fn equivalence(
        &self,
        queue: &QueueMeta,
        declare: &QueueDeclare,
    ) -> Result<Option<&FormerArguments>, BrokerError> {
        let kind = self.requested_kind(declare)?;
        if queue.exclusive_owner != declare.exclusive_owner {
            return Err(BrokerError::ResourceLocked(queue.resource()));
        }
        let resource = queue.resource();
        compare_flag("durable", &resource, queue.durable, declare.effective_durable())?;
        compare_flag("auto_delete", &resource, queue.auto_delete, declare.auto_delete)?;
        let received = (&*kind, &declare.arguments);
        let present = compare_queue_arguments(&resource, (queue.kind, &queue.arguments), received);
        let Err(difference) = present else { return Ok(None) };
        let is_declared = |former: &&FormerArguments| {
            let kind = arguments::queue_kind(&former.arguments, QueueKind::Classic, &resource);
            let compare =
                |kind| compare_queue_arguments(&resource, (kind, &former.arguments), received);
            kind.and_then(compare).is_ok()
        };
        let history = self.histories.get(&queue.id);
        let former = history.and_then(|history| history.former.iter().rfind(is_declared));
        former.map(Some).ok_or(difference)
    }

    /// Returns the name of the type that a declare asks for, which may be invalid.
    fn requested_kind<'a>(&self, declare: &'a QueueDeclare) -> Result<Cow<'a, str>, BrokerError> {
        Ok(match (self.queue_kind(declare), declare.arguments.get(QUEUE_TYPE)) {
            (Ok(kind), _) => kind.name().into(),
            (Err(_), Some(Value::LongString(word) | Value::ByteArray(word))) => {
                String::from_utf8_lossy(word)
            }
            (Err(_), Some(other)) => term::plain(other).into(),
            (Err(error), None) => return Err(error),
        })
    }
}
