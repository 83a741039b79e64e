//! The filters of a stream's source. An invalid or unknown one is neither applied nor confirmed.

use leveret_amqp10::{Map, MapBuf, Value, to_field_value};
use leveret_codec::Table;
use leveret_expression::{Condition, Field, Name};
use leveret_model::queue::membership::GROUP_ARGUMENT;
use leveret_model::{QueueMeta, StreamRead};

use crate::selector::to_operand;

type Pairs<'a> = Vec<(Field<'static>, leveret_expression::Value<'a>)>;

#[derive(Debug, Default)]
pub(super) struct Filters {
    /// The consumer arguments for the filters that the stream applies.
    pub(super) arguments: Table,
    pub(super) condition: Option<Condition>,
    pub(super) confirmed: MapBuf,
}

impl Filters {
    pub(super) fn of_stream(requested: Map<'_>, stream: &QueueMeta) -> Self {
        let mut filters = Self::default();
        let mut pairs = Vec::new();
        let confirmed = MapBuf::new(|map| {
            for (key, value) in requested.iter() {
                if filters.add(key, value, &mut pairs, stream).is_some() {
                    map.value(key);
                    map.value(value);
                }
            }
        });
        Self { confirmed, ..filters }
    }

    /// Applies one filter, or returns `None`. `pairs` are those of the earlier property filters.
    fn add<'a>(
        &mut self,
        key: Value<'a>,
        filter: Value<'a>,
        pairs: &mut Pairs<'a>,
        stream: &QueueMeta,
    ) -> Option<()> {
        // The official JavaScript client leaves out the descriptors of RabbitMQ's own filters.
        let descriptor = filter.as_described().map_or(key, |described| described.descriptor());
        let value = filter.undescribed();
        let is_text = |it: Value<'_>| it.as_text().is_some();
        match (descriptor.as_text(), descriptor.as_u64()) {
            (Some("rabbitmq:stream-offset-spec"), _) => {
                // An argument is signed, and a negative offset means the first message.
                let is_huge = matches!(value, Value::ULong(it) if i64::try_from(it).is_err());
                let value = if is_huge { Value::Long(i64::MAX) } else { value };
                self.add_argument("x-stream-offset", value, stream)
            }
            (Some("rabbitmq:stream-filter"), _)
                if is_text(value) || value.as_items()?.all(is_text) =>
            {
                self.add_argument("x-stream-filter", value, stream)
            }
            (Some("rabbitmq:stream-match-unfiltered"), _) if value.as_bool().is_some() => {
                self.add_argument("x-stream-match-unfiltered", value, stream)
            }
            // An invalid name refuses the link, which would otherwise read outside the group.
            (Some(GROUP_ARGUMENT), _) => {
                self.arguments.insert(GROUP_ARGUMENT, to_field_value(value));
                Some(())
            }
            (Some("amqp:properties-filter"), _) | (_, Some(0x173)) => {
                self.add_pairs(pairs, value.as_map()?, Field::from_symbol)
            }
            (Some("amqp:application-properties-filter"), _) | (_, Some(0x174)) => {
                let field = |name: &str| Some(Field::Application(Name::exact(name.to_owned())));
                self.add_pairs(pairs, value.as_map()?, field)
            }
            (Some("amqp:sql-filter"), _) | (_, Some(0x120)) if self.condition.is_none() => {
                self.condition = Some(Condition::stream_sql(value.as_text()?).ok()?);
                Some(())
            }
            _ => None,
        }
    }

    fn add_argument(&mut self, name: &str, value: Value<'_>, stream: &QueueMeta) -> Option<()> {
        let mut trial = Table::new();
        trial.insert(name, to_field_value(value));
        StreamRead::from_arguments(&trial, stream.kind, &stream.resource()).ok()?;
        (!self.arguments.contains_key(name)).then(|| self.arguments.0.append(&mut trial.0))
    }

    fn add_pairs<'a>(
        &mut self,
        pairs: &mut Pairs<'a>,
        map: Map<'a>,
        field: impl Fn(&str) -> Option<Field<'static>>,
    ) -> Option<()> {
        let has_sql = self.condition.is_some() && pairs.is_empty();
        if has_sql || map.is_empty() {
            return None;
        }
        let mut all = pairs.clone();
        for (key, value) in map.iter() {
            all.push((field(key.as_text()?)?, to_operand(value)));
        }
        self.condition = Some(Condition::properties(all.iter().cloned()).ok()?);
        *pairs = all;
        Some(())
    }
}
