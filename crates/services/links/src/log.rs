//! The log lines about links: one per change of state or error, however often a link retries.

use std::fmt;
use std::sync::Arc;

use leveret_model::view::{LinkId, LinkKind, LinkState};
use tracing::{info, warn};

use crate::LinkContext;
use crate::amqp::Reply;
use crate::error::printable;

/// The most errors that are remembered. A link with several URIs may cycle through several.
const ERRORS_MAX: usize = 8;

/// Displays a link as the subject of a sentence.
pub(crate) struct Named<'a>(pub(crate) &'a LinkId);

impl fmt::Display for Named<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LinkId { kind, vhost, name, upstream, .. } = self.0;
        let resource = match kind {
            LinkKind::StaticShovel => return write!(f, "static shovel '{name}'"),
            LinkKind::DynamicShovel => return write!(f, "shovel '{name}' in vhost '{vhost}'"),
            LinkKind::FederatedExchange => "exchange",
            LinkKind::FederatedQueue => "queue",
        };
        write!(
            f,
            "federation link from upstream '{upstream}' to {resource} '{name}' in vhost '{vhost}'"
        )
    }
}

pub(crate) fn stopped(id: &LinkId, reason: &str) {
    warn!("{} is stopped: {reason}", Named(id));
}

/// Reports a risk that a running link cannot remove, once in the log and from then on in its
/// status.
pub(crate) fn warning(cx: &LinkContext, text: &str) {
    let field = ("warning", text.into());
    if !cx.status.fields().contains(&field) {
        warn!("{}: {text}", Named(&cx.id));
        cx.status.set_field(field.0, field.1);
    }
}

/// Reports a queue that a link no longer uses and has not deleted.
pub(crate) fn kept_queue(cx: &LinkContext, Reply { queue, n_messages, n_consumers }: &Reply) {
    warn!(
        "{} leaves its queue '{}' at the source, unbound, because it has {n_messages} messages and \
         {n_consumers} consumers; consume or delete it",
        Named(&cx.id),
        printable(queue)
    );
}

pub(crate) fn left(id: &LinkId, is_removed: bool) {
    let change = if is_removed { "is removed" } else { "moves to another node" };
    info!("{} {change}", Named(id));
}

pub(crate) fn state(id: &LinkId, state: &LinkState) {
    match state {
        LinkState::Starting => {}
        LinkState::Running => info!("{} is running", Named(id)),
        LinkState::Blocked(reason) => warn!("{} is blocked: {reason}", Named(id)),
        LinkState::Failed(error) => warn!("{} failed: {error}", Named(id)),
        LinkState::Stopped(reason) => stopped(id, reason),
    }
}

/// Selects the states of a link that are logged.
#[derive(Default)]
pub(crate) struct Filter {
    logged: Option<LinkState>,
    /// The errors since the link was last healthy.
    errors: Vec<Arc<str>>,
    /// Whether the link has recovered and then failed in the same way. Further recoveries are
    /// logged only once they last.
    is_flapping: bool,
}

impl Filter {
    /// Returns whether to log a state.
    pub(crate) fn admits(&mut self, state: &LinkState) -> bool {
        let is_news = match state {
            LinkState::Starting => false,
            LinkState::Failed(error) if self.errors.contains(error) => {
                let has_recovered = !matches!(self.logged, Some(LinkState::Failed(_)));
                self.is_flapping |= has_recovered;
                has_recovered
            }
            LinkState::Failed(error) => {
                if self.errors.len() == ERRORS_MAX {
                    self.errors.remove(0);
                }
                self.errors.push(Arc::clone(error));
                true
            }
            _ => !self.is_flapping && self.logged.as_ref() != Some(state),
        };
        if is_news {
            self.logged = Some(state.clone());
        }
        is_news
    }

    /// Forgets the errors of a link that has been healthy.
    pub(crate) fn reset(&mut self) {
        (self.errors, self.is_flapping) = (Vec::new(), false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the logged states. `r` is running, `h` is healthy, and other letters are errors.
    fn logged(states: &str) -> String {
        let mut filter = Filter::default();
        let admits = |letter: &char| {
            if *letter == 'h' {
                filter.reset();
            }
            let failed = LinkState::Failed(letter.to_string().into());
            filter.admits(if "rh".contains(*letter) { &LinkState::Running } else { &failed })
        };
        states.chars().filter(admits).collect()
    }

    #[test]
    fn retries_are_not_logged() {
        assert_eq!(logged("aaaarh"), "ar");
        assert_eq!(logged("abababr"), "abr");
        assert_eq!(logged("rhaarha"), "rara");
        assert_eq!(logged("rararararh"), "rarah");
    }

    #[test]
    fn oldest_error_is_forgotten_at_the_limit() {
        assert_eq!(logged("12345678921"), "1234567891");
    }
}
