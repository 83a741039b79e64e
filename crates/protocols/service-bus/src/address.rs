//! The addresses of links, and the entities that they name.

use crate::names::{DEAD_LETTERS, split_subscription, strip_suffix};
use crate::{Error, read, subscription_queue};
use leveret_model::limits::NAME_BYTES_MAX;
use leveret_model::{Exchange, QueueMeta, Vhost};
use std::sync::Arc;

const MANAGEMENT: &str = "/$management";

/// The end of the path of a transfer dead-letter queue.
#[doc(hidden)]
pub const TRANSFER_DEAD_LETTERS: &str = "/$Transfer/$DeadLetterQueue";

/// A parsed address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address<'a> {
    /// The queue or the topic.
    pub entity: &'a str,
    /// The subscription of that topic.
    pub subscription: Option<&'a str>,
    /// The part of the queue or the subscription.
    pub sub_queue: SubQueue,
    /// Whether the address is that of the entity's `$management` node.
    pub is_management: bool,
}

/// A part of a queue or a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubQueue {
    /// The entity itself.
    Main,
    /// `$DeadLetterQueue`.
    DeadLetter,
    /// `$Transfer/$DeadLetterQueue`.
    TransferDeadLetter,
}

/// The object that an address names.
#[derive(Clone, Debug, PartialEq)]
pub enum Entity {
    /// A queue, a subscription, or the dead-letter queue of either.
    Queue(Arc<QueueMeta>),
    /// A topic, or any other exchange.
    Topic(Arc<Exchange>),
    /// The transfer dead-letter queue of this queue. It delivers nothing, because a message that
    /// cannot be forwarded waits in its queue; a peek shows those.
    EmptyQueue(Arc<QueueMeta>),
}

impl<'a> Address<'a> {
    /// Parses a path or a URI. Its keywords may have any case.
    ///
    /// # Errors
    /// [`Error::Invalid`] if it names no entity, or is too long to name one.
    pub fn parse(address: &'a str) -> Result<Self, Error> {
        let path = path_of(address);
        let managed = strip_suffix(path, MANAGEMENT);
        let path = managed.unwrap_or(path);
        let (path, sub_queue) = strip_suffix(path, TRANSFER_DEAD_LETTERS)
            .map(|rest| (rest, SubQueue::TransferDeadLetter))
            .or_else(|| Some((strip_suffix(path, DEAD_LETTERS)?, SubQueue::DeadLetter)))
            .unwrap_or((path, SubQueue::Main));
        if path.is_empty() || path.len() > NAME_BYTES_MAX {
            return Err(Error::Invalid(format!("The address '{address:.300}' names no entity.")));
        }
        let (entity, subscription) =
            split_subscription(path).map_or((path, None), |(topic, name)| (topic, Some(name)));
        Ok(Self { entity, subscription, sub_queue, is_management: managed.is_some() })
    }

    /// Returns the path without `/$management`.
    #[must_use]
    pub fn path(&self) -> String {
        self.main_path()
            + match self.sub_queue {
                SubQueue::Main => "",
                SubQueue::DeadLetter => DEAD_LETTERS,
                SubQueue::TransferDeadLetter => TRANSFER_DEAD_LETTERS,
            }
    }

    /// Looks the entity up. Unless a name matches exactly, this compares all names of the vhost.
    ///
    /// A queue hides an exchange of the same name, except that a topic hides an ordinary queue.
    ///
    /// # Errors
    /// [`Error::NotFound`].
    pub fn resolve(&self, vhost: &Vhost) -> Result<Entity, Error> {
        let queue = |name: &str| read::any_queue(vhost, name).cloned();
        let found = match self.sub_queue {
            SubQueue::Main if self.subscription.is_none() => read::entity(vhost, self.entity),
            SubQueue::Main | SubQueue::DeadLetter => queue(&self.path()).map(Entity::Queue),
            SubQueue::TransferDeadLetter => queue(&self.main_path()).map(Entity::EmptyQueue),
        };
        found.ok_or_else(|| Error::NotFound(self.path()))
    }

    /// Fails if the audience of a token is the URI of an entity that does not exist, and is not the
    /// leading segments of any other.
    ///
    /// # Errors
    /// [`Error::NotFound`].
    pub fn check_audience(audience: &'a str, vhost: &Vhost) -> Result<(), Error> {
        let path = path_of(audience);
        // Without a scheme, a host looks like a segment. A link's address is never escaped.
        let is_comparable = audience.contains("://") && !path.contains('%');
        let address = if is_comparable { Self::parse(audience).ok() } else { None };
        let Some(Err(error)) = address.map(|address| address.resolve(vhost)) else { return Ok(()) };
        let is_below = |name: &str| {
            name.split_at_checked(path.len()).is_some_and(|(start, rest)| {
                start.eq_ignore_ascii_case(path) && rest.starts_with('/')
            })
        };
        let is_prefix = vhost.queues().any(|queue| is_below(&queue.name))
            || vhost.exchanges().any(|exchange| is_below(&exchange.name));
        if is_prefix { Ok(()) } else { Err(error) }
    }

    fn main_path(&self) -> String {
        let of_topic = |name| subscription_queue(self.entity, name);
        self.subscription.map_or_else(|| self.entity.to_owned(), of_topic)
    }
}

/// Returns the path of a URI, without its query and outer slashes. A path stays as it is, apart
/// from those slashes.
#[must_use]
pub fn path_of(uri: &str) -> &str {
    let is_scheme = |it: &str| it.bytes().all(|byte| byte.is_ascii_alphabetic());
    match uri.split_once("://").filter(|(scheme, _)| is_scheme(scheme)) {
        Some((_, rest)) => after_host(rest),
        None => uri.trim_matches('/'),
    }
}

/// Returns the path of a URI that has no scheme.
pub(crate) fn after_host(rest: &str) -> &str {
    let rest = rest.split_once('?').map_or(rest, |(rest, _)| rest);
    rest.split_once('/').map_or("", |(_, path)| path.trim_matches('/'))
}
