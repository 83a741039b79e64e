//! Reads the broker's end of an attach. A receiver is refused if it would remove messages which it
//! has asked to leave in their queue.

use leveret_amqp10::condition::NOT_IMPLEMENTED;
use leveret_amqp10::{AnyTarget, Attach, Role, Source, Value};

use crate::fault::{Fault, Handled};

/// The filters that JMS clients send, and do not look for in the broker's attach.
// spec: apache.org filters, selector-filter and no-local-filter
const JMS_FILTERS: [(u64, &str); 2] = [
    (0x468c_0000_0003, "apache.org:no-local-filter:list"),
    (0x468c_0000_0004, "apache.org:selector-filter:string"),
];

/// An entry of a source's `filter`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Filter<'a> {
    pub(crate) key: Value<'a>,
    /// The key, if the value has no descriptor.
    pub(crate) descriptor: Value<'a>,
    value: Value<'a>,
}

impl Filter<'_> {
    pub(crate) fn is_of_jms(self) -> bool {
        let code = self.descriptor.as_u64();
        let name = self.descriptor.as_text();
        JMS_FILTERS.iter().any(|known| code == Some(known.0) || name == Some(known.1))
    }

    /// Returns whether it has no condition, as some clients send for an option that is not set.
    fn is_blank(self) -> bool {
        self.value.is_null()
            || self.value.as_text().is_some_and(|text| text.trim().is_empty())
            || self.value.as_map().is_some_and(|map| map.is_empty())
    }
}

/// Fails if a source asks to browse a queue, whose deliveries remove their messages.
pub(crate) fn refuse_browsing(source: &Source<'_>) -> Handled {
    // A durable subscriber of JMS asks for copies of a topic's messages, and consumes those.
    let is_subscriber = source.durable > 0 && source.capabilities.contains("topic");
    if source.distribution_mode == Some("copy") && !is_subscriber {
        let text = "a queue cannot be browsed with distribution-mode copy";
        return Err(Fault::link(NOT_IMPLEMENTED, text));
    }
    Ok(())
}

/// Fails if a source has a filter that `is_refused`, unless that is blank.
pub(crate) fn refuse_filters(source: &Source<'_>, is_refused: fn(Filter<'_>) -> bool) -> Handled {
    for (key, value) in source.filter.iter() {
        let descriptor = value.as_described().map_or(key, |described| described.descriptor());
        let filter = Filter { key, descriptor, value: value.undescribed() };
        if !filter.is_blank() && is_refused(filter) {
            let name = key.as_text().unwrap_or_default();
            let text = format!("the filter '{name}' is not supported on this source");
            return Err(Fault::link(NOT_IMPLEMENTED, text));
        }
    }
    Ok(())
}

/// Returns the address of the broker's end of a link.
pub(crate) fn address_of<'a>(attach: &Attach<'a>) -> Option<&'a str> {
    match (attach.role, attach.target) {
        (Role::Sender, Some(AnyTarget::Node(target))) => target.address,
        (Role::Sender, _) => None,
        (Role::Receiver, _) => attach.source?.address,
    }
}
