//! The route at the upstream from its exchange to a link's queue.
//!
//! ```text
//! upstream exchange ──(the federated exchange's bindings)──▶ internal exchange A or B ──▶ queue
//! ```
//!
//! AMQP cannot list bindings, so a link that connects does not know which ones are stale. It binds
//! the unused internal exchange, and only then deletes the other. A message that passes both
//! reaches the queue once. The exchanges that exist show which one is in use, so the link stores
//! nothing.

use std::future::poll_fn;

use leveret_codec::Table;
use leveret_model::exchange::federation::{DOWNSTREAM_NAME, DOWNSTREAM_VHOST, MAX_HOPS, TYPE};
use leveret_model::topology::BindingWatch;

use super::bindings::{Difference, Hop, Pattern, Patterns};
use super::names::{Names, Suffix};
use super::remote::Remote;
use crate::LinkError;
use crate::amqp::{ACCESS_REFUSED, Binding, NOT_FOUND, PRECONDITION_FAILED, Request};

/// The most binds and unbinds that wait for their replies.
pub(super) const BATCH_MAX: usize = 256;

/// The number of bindings that one check repeats at an upstream that does not report their number.
const N_REPEATED: usize = 1;

/// The type of the internal exchanges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InternalType {
    FederationUpstream,
    /// For an upstream that does not know the other type.
    Fanout,
}

/// The resources of a route.
pub(super) struct Layout {
    pub(super) hop: Hop,
    /// The name of the upstream exchange.
    pub(super) source: String,
    /// The declare of the upstream exchange, for an upstream that lacks it.
    pub(super) declare_source: Request,
    pub(super) names: Names,
    /// The exchange that marks the queue as this broker's. It is bound to the internal exchange, so
    /// it is auto-deleted when another link replaces that.
    pub(super) marker: Option<String>,
    pub(super) internal_type: InternalType,
}

/// A route, and the local bindings that it follows.
pub(super) struct Route {
    layout: Layout,
    watch: BindingWatch,
    patterns: Patterns,
    /// The internal exchange that is being bound or in use.
    suffix: Suffix,
    /// The number of bindings that the upstream reported at the last check, unless the local ones
    /// have changed since.
    n_checked: Option<u64>,
}

/// Returns the arguments that mark a resource as federation's own.
pub(super) fn internal_purpose() -> Table {
    Table(vec![("x-internal-purpose".to_owned(), "federation".into())])
}

impl Route {
    pub(super) fn new(layout: Layout, watch: BindingWatch) -> Result<Self, LinkError> {
        let patterns = Patterns::default();
        let mut route = Self { layout, watch, patterns, suffix: Suffix::A, n_checked: None };
        route.take_changes()?;
        Ok(route)
    }

    pub(super) fn n_patterns(&self) -> usize {
        self.patterns.len()
    }

    /// Replaces the bindings at the upstream by the current ones. Each that is still valid stays in
    /// effect throughout, even if this is interrupted.
    pub(super) async fn establish(&mut self, remote: &mut Remote<'_>) -> Result<(), LinkError> {
        self.ensure_source(remote).await?;
        let has_a = remote.has_exchange(self.layout.names.exchange(Suffix::A)).await?;
        let has_b = remote.has_exchange(self.layout.names.exchange(Suffix::B)).await?;
        if has_a && has_b {
            // An earlier replacement was interrupted, and either exchange may be incomplete.
            self.switch(remote, Suffix::B, Suffix::A).await?;
        }
        let (old, new) =
            if has_b && !has_a { (Suffix::B, Suffix::A) } else { (Suffix::A, Suffix::B) };
        remote.call(self.declare_internal(new)).await?;
        self.switch(remote, old, new).await?;
        self.update(remote).await
    }

    /// Waits until the local bindings change. Cancel safe.
    pub(super) async fn changed(&self) {
        poll_fn(|cx| self.watch.poll_changed(cx)).await;
    }

    /// Repeats the changes of the local bindings at the upstream.
    pub(super) async fn update(&mut self, remote: &mut Remote<'_>) -> Result<(), LinkError> {
        let Difference { added, removed } = self.take_changes()?;
        self.n_checked = None;
        // Binds come first, so that a binding that replaces another leaves no gap.
        self.send(remote, &added, Request::BindExchange).await?;
        self.send(remote, &removed, Request::UnbindExchange).await
    }

    /// Fails with 404 if a part of the route was deleted. It also restores the bindings, which an
    /// upstream exchange loses unnoticed if it is deleted and declared again.
    pub(super) async fn check(&mut self, remote: &mut Remote<'_>) -> Result<(), LinkError> {
        let names = [self.layout.marker.clone(), Some(self.layout.names.exchange(self.suffix))];
        let checks = names.into_iter().flatten().map(|name| Request::CheckExchange { name });
        let checks: Vec<_> = checks.collect();
        let mut n_found = remote.describe(checks.clone()).await?.n_bindings_to;
        match n_found {
            None => {
                let patterns = self.patterns.next_in_turn(N_REPEATED);
                self.send(remote, &patterns, Request::BindExchange).await?;
            }
            Some(n) if n_found != self.n_checked && n < self.n_bindings() => {
                self.send(remote, &self.patterns.all(), Request::BindExchange).await?;
                n_found = remote.describe(checks).await?.n_bindings_to;
            }
            Some(_) => {}
        }
        self.n_checked = n_found;
        Ok(())
    }

    /// Returns the number of bindings that should lead to the internal exchange.
    fn n_bindings(&self) -> u64 {
        let Layout { hop, names, marker, .. } = &self.layout;
        let label = names.label(self.suffix);
        let propagates = |pattern: &&Pattern| hop.arguments(pattern, &label).is_some();
        self.patterns.all().iter().filter(propagates).count() as u64 + u64::from(marker.is_some())
    }

    fn take_changes(&mut self) -> Result<Difference, LinkError> {
        let deleted = || LinkError::closed(NOT_FOUND, "the federated exchange was deleted");
        let changes = self.watch.take().ok_or_else(deleted)?.into_iter();
        Ok(self.patterns.apply(changes.map(|(it, n)| (Pattern::new(it.key(), it.arguments()), n))))
    }

    async fn ensure_source(&self, remote: &mut Remote<'_>) -> Result<(), LinkError> {
        match remote.has_exchange(self.layout.source.clone()).await {
            Ok(false) => remote.call(self.layout.declare_source.clone()).await.map(drop),
            // Some versions of RabbitMQ require more permissions for the lookup than for a bind.
            Err(error) if error.reply_code() != Some(ACCESS_REFUSED) => Err(error),
            Ok(true) | Err(_) => Ok(()),
        }
    }

    /// Binds the existing internal exchange `new`, and then deletes `old`.
    async fn switch(
        &mut self,
        remote: &mut Remote<'_>,
        old: Suffix,
        new: Suffix,
    ) -> Result<(), LinkError> {
        self.suffix = new;
        let names = self.layout.names.clone();
        let bind = |source, destination| Binding { source, destination, ..Binding::default() };
        remote.call(Request::BindQueue(bind(names.exchange(new), names.queue()))).await?;
        if let Some(marker) = self.layout.marker.clone() {
            let declare = internal_exchange(marker.clone(), "fanout", internal_purpose());
            let bind = Request::BindExchange(bind(marker, names.exchange(new)));
            remote.call_all(vec![declare, bind]).await?;
        }
        for patterns in self.patterns.all().chunks(BATCH_MAX) {
            self.send(remote, patterns, Request::BindExchange).await?;
            // The queue may have no consumer yet, and this keeps it from expiring.
            remote.call(Request::CheckQueue { name: names.queue() }).await?;
        }
        remote.call(Request::DeleteExchange { name: names.exchange(old) }).await.map(drop)
    }

    /// Binds or unbinds those of the patterns that propagate.
    async fn send(
        &self,
        remote: &mut Remote<'_>,
        patterns: &[Pattern],
        request: fn(Binding) -> Request,
    ) -> Result<(), LinkError> {
        let Layout { hop, source, names, .. } = &self.layout;
        let destination = names.exchange(self.suffix);
        let label = names.label(self.suffix);
        for batch in patterns.chunks(BATCH_MAX) {
            let mut requests = Vec::new();
            for pattern in batch {
                let Some(arguments) = hop.arguments(pattern, &label) else { continue };
                requests.push(request(Binding {
                    source: source.clone(),
                    destination: destination.clone(),
                    routing_key: pattern.key.clone(),
                    arguments,
                }));
            }
            remote.call_all(requests).await.map_err(explain_refusal)?;
        }
        Ok(())
    }

    fn declare_internal(&self, suffix: Suffix) -> Request {
        let Layout { hop, names, internal_type, .. } = &self.layout;
        let mut arguments = internal_purpose();
        if *internal_type == InternalType::Fanout {
            return internal_exchange(names.exchange(suffix), "fanout", arguments);
        }
        arguments.insert(MAX_HOPS, i64::from(hop.max_hops));
        arguments.insert(DOWNSTREAM_NAME, hop.cluster_name.as_str());
        arguments.insert(DOWNSTREAM_VHOST, hop.vhost.as_str());
        internal_exchange(names.exchange(suffix), TYPE, arguments)
    }
}

/// Names the cause of a refused bind whose reply text hides it.
// rabbitmq: x-local-random, validate_binding
fn explain_refusal(error: LinkError) -> LinkError {
    let is_local_random = error.reply_code() == Some(PRECONDITION_FAILED)
        && error.to_string().contains("Destination not found");
    if !is_local_random {
        return error;
    }
    LinkError::new(
        "an x-local-random exchange cannot be an upstream exchange, because it binds only queues; \
         use x-random there, or leave the exchange out of the policy",
    )
}

fn internal_exchange(name: String, kind: &str, arguments: Table) -> Request {
    let kind = kind.to_owned();
    Request::DeclareExchange {
        name,
        kind,
        durable: true,
        auto_delete: true,
        internal: true,
        arguments,
    }
}
