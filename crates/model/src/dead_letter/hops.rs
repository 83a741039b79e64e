//! The hops of a message at each feature level. Below level 4 only its headers record them.

use super::forward::FORWARD_COUNT;
use crate::death::{X_DEATH, tables, text};
use crate::format::QueueFormat;
use crate::record::Record;
use crate::record::hops::Hops;
use leveret_codec::{Properties, TableView, ValueView};

/// Returns the hops of a message in a broker that writes this format.
pub(super) fn read_hops(record: &Record<'_>, format: QueueFormat) -> Hops {
    if format >= QueueFormat::V4 {
        return Hops::of(record.sections());
    }
    hops_in(Properties::new(record.properties()).headers().unwrap_or_default())
}

/// Returns what such a broker stores of these hops.
pub(super) fn stored_hops(hops: Hops, format: QueueFormat) -> Hops {
    if format >= QueueFormat::V4 { hops } else { Hops::default() }
}

/// Returns the hops that the headers show, including those from before a client's publish.
fn hops_in(headers: TableView<'_>) -> Hops {
    let is_automatic = |death: &TableView<'_>| text(*death, "reason") != Some(b"rejected");
    let n_deaths = match headers.get(X_DEATH) {
        Some(ValueView::Array(x_death)) => tables(x_death).take_while(is_automatic).count(),
        _ => 0,
    };
    let n_forwards = headers.get(FORWARD_COUNT).and_then(ValueView::as_i64).unwrap_or(0);
    Hops {
        n_deaths: u16::try_from(n_deaths).unwrap_or(u16::MAX),
        n_forwards: u8::try_from(n_forwards.max(0)).unwrap_or(u8::MAX),
    }
}
