//! Applies a shovel's address, publish properties and forwarding headers to a message.
//!
//! Hot path: without publish properties and headers, the properties are not parsed.

use std::sync::Arc;

use leveret_codec::{
    ArrayWriter, Field, Properties, PropertiesWriter, Table, TableView, TableWriter, ValueView,
};
use leveret_model::parameter::ParameterValue;
use leveret_model::view::LinkKind;

use super::definition::{Definition, expected, number, short_text};
use crate::amqp::{Forwarder, table_of};
use crate::endpoint::Endpoint;
use crate::error::printable;
use crate::transfer::{Delivery, MessageAction, Outgoing, Rewrite};
use crate::{Host, LinkContext, LinkError};

const HOPS: &[u8] = b"x-shovelled";
const TIMESTAMP: &[u8] = b"x-shovelled-timestamp";

/// The header that preserves a value of the wrong type in a header that the broker maintains.
const INVALID: &[u8] = b"x-invalid-headers";

/// The encoded properties that replace those of each message, if there are any.
#[derive(Debug, Default)]
pub(super) struct Overrides(Option<Vec<u8>>);

impl Overrides {
    pub(super) fn parse(value: &ParameterValue) -> Result<Self, LinkError> {
        if table_of(value)?.is_empty() {
            return Ok(Self(None));
        }
        let headers = value.get("headers").map(table_of).transpose()?.as_ref().map(Table::to_bytes);
        let mut set = PropertiesWriter { headers: headers.as_deref(), ..Default::default() };
        for (key, value) in value.as_object().unwrap_or_default() {
            set_property(&mut set, key, value).map_err(|error| error.context(printable(key)))?;
        }
        let encoded = set.to_bytes().map_err(|error| LinkError::new(error.to_string()))?;
        Ok(Self(Some(encoded)))
    }

    pub(super) fn replaces_headers(&self) -> bool {
        self.0.as_deref().is_some_and(|encoded| Properties::new(encoded).headers().is_some())
    }
}

fn set_property<'a>(
    set: &mut PropertiesWriter<'a>,
    key: &str,
    value: &'a ParameterValue,
) -> Result<(), LinkError> {
    let text = || short_text(value).map(|_| value.as_str().map(str::as_bytes));
    let whole = |most: u64| match number(value)? {
        n if n.fract() == 0.0 && (0.0..=most as f64).contains(&n) => Ok(n as u64),
        _ => Err(expected(&format!("a whole number from 0 to {most}"))),
    };
    match key {
        "content_type" => set.content_type = text()?,
        "content_encoding" => set.content_encoding = text()?,
        "headers" => {}
        "delivery_mode" => set.delivery_mode = Some(whole(u8::MAX.into())? as u8),
        "priority" => set.priority = Some(whole(u8::MAX.into())? as u8),
        "correlation_id" => set.correlation_id = text()?,
        "reply_to" => set.reply_to = text()?,
        "expiration" => set.expiration = text()?,
        "message_id" => set.message_id = text()?,
        "timestamp" => set.timestamp = Some(whole(u64::MAX)?),
        "type" => set.type_ = text()?,
        "user_id" => set.user_id = text()?,
        "app_id" => set.app_id = text()?,
        "cluster_id" => set.cluster_id = text()?,
        _ => return Err(LinkError::new("not a message property")),
    }
    Ok(())
}

/// The changes that one attempt makes to every message.
pub(super) struct Stamp<'a> {
    address: (Option<&'a str>, Option<&'a str>),
    overrides: Option<PropertiesWriter<'a>>,
    /// The encoded table to add to `x-shovelled`.
    hop: Option<Vec<u8>>,
    /// The source of the time, if `x-shovelled-timestamp` is added.
    clock: Option<&'a dyn Host>,
    added: Vec<u8>,
    headers: Vec<u8>,
}

impl<'a> Stamp<'a> {
    pub(super) fn new(
        definition: &'a Definition,
        cx: &'a LinkContext,
        source: &Endpoint,
        destination: &Endpoint,
    ) -> Self {
        let overrides = definition.overrides.0.as_deref().map(Properties::new);
        // An AMQP 1.0 destination gets annotations instead.
        let has_headers = !definition.destination.is_amqp_1();
        let adds_hop = has_headers && definition.adds_forward_headers;
        Self {
            address: definition.target.address(),
            overrides: overrides.map(PropertiesWriter::copy_of),
            hop: adds_hop.then(|| hop(definition, cx, source, destination)),
            clock: (has_headers && definition.adds_timestamp_header).then_some(&*cx.host),
            added: Vec::new(),
            headers: Vec::new(),
        }
    }

    /// Encodes the new headers, sorted by key as RabbitMQ leaves them.
    fn write_headers(&mut self, old: TableView<'_>) {
        self.added.clear();
        let mut added = TableWriter::new(&mut self.added);
        if let Some(hop) = &self.hop {
            let earlier = old.get(HOPS);
            added.array(HOPS, |hops| prepend(hops, ValueView::Table(TableView::new(hop)), earlier));
            if let Some(invalid) = earlier.filter(|value| !matches!(value, ValueView::Array(_))) {
                preserve(&mut added, invalid, old.get(INVALID));
            }
        }
        if let Some(host) = self.clock {
            added.long(TIMESTAMP, (host.unix_millis() / 1000) as i64);
        }
        let added = TableView::new(&self.added);
        let kept = old.fields().flatten().filter(|field| added.get(field.key).is_none());
        let mut fields: Vec<Field<'_>> = kept.chain(added.fields().flatten()).collect();
        fields.sort_by_key(|field| field.key);
        self.headers.clear();
        let mut headers = TableWriter::new(&mut self.headers);
        fields.iter().for_each(|field| headers.copy(field));
    }
}

impl Rewrite for Stamp<'_> {
    fn rewrite(
        &mut self,
        delivery: &Delivery<'_>,
        out: &mut Outgoing,
    ) -> Result<MessageAction, LinkError> {
        let (exchange, key) = self.address;
        out.set_address(
            exchange.map_or(delivery.exchange, str::as_bytes),
            key.map_or(delivery.routing_key, str::as_bytes),
        );
        let adds_headers = self.hop.is_some() || self.clock.is_some();
        if !adds_headers && self.overrides.is_none() {
            return Ok(MessageAction::Forward);
        }
        let mut properties = overlay(self.overrides.unwrap_or_default(), delivery.edit()?);
        if adds_headers {
            self.write_headers(TableView::new(properties.headers.unwrap_or_default()));
            properties.headers = Some(&self.headers);
        }
        out.set_properties(&properties)?;
        Ok(MessageAction::Forward)
    }
}

/// Returns the source of the forwarding annotations for an AMQP 1.0 destination.
pub(super) fn forwarder(definition: &Definition, cx: &LinkContext) -> Forwarder {
    let kind = if cx.id.kind == LinkKind::StaticShovel { "static" } else { "dynamic" };
    let names = [
        ("x-opt-shovelled-by", cx.host.cluster_name()),
        ("x-opt-shovel-type", kind.to_owned()),
        ("x-opt-shovel-name", cx.id.name.to_string()),
    ];
    Forwarder {
        names: if definition.adds_forward_headers { names.into() } else { Vec::new() },
        clock: definition.adds_timestamp_header.then(|| Arc::clone(&cx.host)),
    }
}

/// Encodes this shovel's entry in `x-shovelled`. That of a static shovel has fewer fields.
fn hop(definition: &Definition, cx: &LinkContext, from: &Endpoint, to: &Endpoint) -> Vec<u8> {
    let is_dynamic = cx.id.kind != LinkKind::StaticShovel;
    let mut encoded = Vec::new();
    let mut hop = TableWriter::new(&mut encoded);
    hop.string("shovelled-by", cx.host.cluster_name());
    hop.string("shovel-type", if is_dynamic { "dynamic" } else { "static" });
    hop.string("shovel-name", &*cx.id.name);
    if is_dynamic {
        hop.string("shovel-vhost", &*cx.id.vhost);
    }
    hop.string("src-uri", from.to_string());
    hop.string("dest-uri", to.to_string());
    if is_dynamic {
        let names = definition.origin.names().into_iter().chain(definition.target.names());
        names.for_each(|name| hop.string(name.key, name.value));
    }
    encoded
}

/// Writes `first`, followed by the elements of `rest` if that is an array.
fn prepend(out: &mut ArrayWriter<'_>, first: ValueView<'_>, rest: Option<ValueView<'_>>) {
    out.value(first);
    if let Some(ValueView::Array(rest)) = rest {
        rest.iter().flatten().for_each(|value| out.value(value));
    }
}

/// Writes `x-invalid-headers` with a malformed `x-shovelled` added to its `earlier` value.
fn preserve(out: &mut TableWriter<'_>, invalid: ValueView<'_>, earlier: Option<ValueView<'_>>) {
    out.table(INVALID, |out| {
        let mut table = TableView::default();
        match earlier {
            Some(ValueView::Table(earlier)) => table = earlier,
            Some(other) => out.array(INVALID, |values| values.value(other)),
            None => {}
        }
        let others = table.fields().flatten().filter(|field| field.key != HOPS);
        others.for_each(|field| out.copy(&field));
        out.array(HOPS, |values| prepend(values, invalid, table.get(HOPS)));
    });
}

fn overlay<'a>(top: PropertiesWriter<'a>, bottom: PropertiesWriter<'a>) -> PropertiesWriter<'a> {
    PropertiesWriter {
        content_type: top.content_type.or(bottom.content_type),
        content_encoding: top.content_encoding.or(bottom.content_encoding),
        headers: top.headers.or(bottom.headers),
        delivery_mode: top.delivery_mode.or(bottom.delivery_mode),
        priority: top.priority.or(bottom.priority),
        correlation_id: top.correlation_id.or(bottom.correlation_id),
        reply_to: top.reply_to.or(bottom.reply_to),
        expiration: top.expiration.or(bottom.expiration),
        message_id: top.message_id.or(bottom.message_id),
        timestamp: top.timestamp.or(bottom.timestamp),
        type_: top.type_.or(bottom.type_),
        user_id: top.user_id.or(bottom.user_id),
        app_id: top.app_id.or(bottom.app_id),
        cluster_id: top.cluster_id.or(bottom.cluster_id),
    }
}
