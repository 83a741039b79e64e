//! The reasons for which a message leaves its queue without an ack, and the `x-death` header that
//! records them.

use leveret_codec::{ArrayView, Properties, TableView, ValueView};

pub(crate) const X_DEATH: &[u8] = b"x-death";

/// Why a message left its queue without an ack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// It exceeded the delivery limit.
    DeliveryLimit,
    /// Its TTL ran out.
    Expired,
    /// Its chunk is corrupt or missing.
    Lost,
    /// The queue exceeded a length limit.
    MaxLength,
    /// Its delay ended and the delayed message exchange routed it.
    Passed,
    /// A consumer rejected it.
    Rejected,
    /// The stream's size or age retention removed it.
    Truncated,
}

impl DropReason {
    /// Returns the dead-letter reason, or `None` if such a message is never dead-lettered.
    #[must_use]
    pub fn death(self) -> Option<DeathReason> {
        match self {
            Self::DeliveryLimit => Some(DeathReason::DeliveryLimit),
            Self::Expired => Some(DeathReason::Expired),
            Self::Lost | Self::Passed | Self::Truncated => None,
            Self::MaxLength => Some(DeathReason::MaxLength),
            Self::Rejected => Some(DeathReason::Rejected),
        }
    }
}

/// Why a message was dead-lettered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DeathReason {
    /// It exceeded the delivery limit.
    DeliveryLimit,
    /// Its TTL ran out.
    Expired,
    /// The queue exceeded a length limit.
    MaxLength,
    /// A consumer rejected it without requeue.
    Rejected,
}

impl DeathReason {
    /// Every reason.
    pub const ALL: [Self; 4] =
        [Self::DeliveryLimit, Self::Expired, Self::MaxLength, Self::Rejected];

    /// Returns the `reason` value for the `x-death` header.
    // rabbitmq: dead lettering
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DeliveryLimit => "delivery_limit",
            Self::Expired => "expired",
            Self::MaxLength => "maxlen",
            Self::Rejected => "rejected",
        }
    }
}

/// Returns how often a message has died according to `x-death`: in `queue`, or else in all queues.
#[doc(hidden)]
pub fn count_deaths(properties: Properties<'_>, queue: Option<&str>) -> i64 {
    let Some(ValueView::Array(deaths)) = properties.headers().and_then(|it| it.get(X_DEATH)) else {
        return 0;
    };
    tables(deaths)
        .filter(|death| queue.is_none_or(|name| text(*death, "queue") == Some(name.as_bytes())))
        .filter_map(|death| death.get("count")?.as_i64())
        .fold(0, i64::wrapping_add)
}

pub(crate) fn tables(array: ArrayView<'_>) -> impl Iterator<Item = TableView<'_>> {
    array.iter().map_while(Result::ok).filter_map(|value| match value {
        ValueView::Table(table) => Some(table),
        _ => None,
    })
}

pub(crate) fn text<'a>(table: TableView<'a>, key: &str) -> Option<&'a [u8]> {
    table.get(key).and_then(ValueView::as_bytes)
}
