//! The requests that add, remove and list the rules of a subscription.

use std::collections::VecDeque;
use std::sync::Arc;

use leveret_amqp10::condition::NOT_ALLOWED;
use leveret_amqp10::{Map, Style, Value, Writer, to_table, write_table};
use leveret_model::exchange::rules::RuleTime;
use leveret_model::{BrokerError, Command, Table};
use leveret_service_bus::{
    Address, CORRELATED, Correlation, Filter, Planner, Rule, Sql, SubQueue, check_property_name,
    read,
};

use super::response::{Reply, field};
use crate::dialect::PlanContext;
use crate::dialect::service_bus::Place;
use crate::dialect::service_bus::condition::ARGUMENT_ERROR;
use crate::fault::{Fault, Handled};
use crate::limits::RULES_PAGE_MAX;

/// The keys of a request for the system properties in [`CORRELATED`]. A response has no keys, and
/// lists the properties in this order.
const REQUEST_KEYS: [&str; CORRELATED.len()] = [
    "correlation-id",
    "message-id",
    "to",
    "reply-to",
    "label",
    "session-id",
    "reply-to-session-id",
    "content-type",
];

const RULE: u64 = 0x137_0000_0004;
const EMPTY_ACTION: u64 = 0x137_0000_0005;
const SQL_ACTION: u64 = 0x137_0000_0006;
const SQL_FILTER: u64 = 0x13_7000_0006;
const FALSE_FILTER: u64 = 0x13_7000_0008;
const CORRELATION_FILTER: u64 = 0x13_7000_0009;

/// Azure's only version of its SQL.
const COMPATIBILITY_LEVEL: i32 = 20;

/// The rules of one subscription.
pub(super) struct Rules<'a> {
    env: &'a PlanContext<'a>,
    planner: Planner<'a>,
    queue: &'a str,
    topic: &'a str,
    subscription: &'a str,
}

impl<'a> Rules<'a> {
    pub(super) fn of(place: &'a Place, env: &'a PlanContext<'a>) -> Handled<Self> {
        let queue = &*place.name;
        let Address {
            entity: topic,
            subscription: Some(subscription),
            sub_queue: SubQueue::Main,
            ..
        } = Address::parse(queue)?
        else {
            return Err(Fault::link(NOT_ALLOWED, "Only a subscription has rules."));
        };
        let name = env.access.vhost_name();
        let vhost = env.topology.vhost(name);
        let vhost = vhost.ok_or_else(|| BrokerError::VhostNotFound(Arc::clone(name)))?;
        let planner = Planner { vhost, user: &env.access.user()?.name };
        Ok(Self { env, planner, queue, topic, subscription })
    }

    /// Returns the commands that add a rule, or with `is_removal` remove one.
    pub(super) fn change(&self, body: Map<'_>, is_removal: bool) -> Handled<VecDeque<Command>> {
        let Self { env, planner, topic, subscription, .. } = self;
        let name = field(body, "rule-name", Value::as_text)?;
        let plan = if is_removal {
            planner.delete_rule(topic, subscription, name)?
        } else {
            let rule = read_rule(name, field(body, "rule-description", Value::as_map)?)?;
            planner.create_rule(topic, subscription, &rule)?
        };
        plan.authorise(env.topology, env.access.user()?, env.access.vhost_name())?;
        plan.commands.into_iter().map(|command| Ok(command.into_legacy()?)).collect()
    }

    pub(super) fn list(&self, body: Map<'_>) -> Handled<Reply> {
        self.env.access.readable_queue(self.queue)?;
        let number = |key| body.get(key).and_then(Value::as_u64).map(|n| n as usize);
        let top = number("top").unwrap_or(RULES_PAGE_MAX).min(RULES_PAGE_MAX);
        let all = read::rules(self.planner.vhost, self.topic, self.subscription)?;
        let skip = number("skip").unwrap_or(0);
        // The older Java SDK cannot read an empty list.
        if skip >= all.len() {
            return Ok(Reply::NoContent);
        }
        Ok(Reply::with("rules", |out| {
            out.list(|list| {
                for rule in all.iter().skip(skip).take(top) {
                    list.map(|entry| {
                        entry.string("rule-description");
                        write_rule(rule, entry);
                    });
                }
            });
        }))
    }
}

fn read_rule(name: &str, description: Map<'_>) -> Handled<Rule> {
    let part = |key| description.get(key).and_then(Value::as_map);
    let filter = match (part("sql-filter"), part("correlation-filter")) {
        (Some(sql), None) => Filter::Sql(Sql::new(field(sql, "expression", Value::as_text)?)),
        (None, Some(fields)) => Filter::Correlation(read_correlation(fields)?),
        _ => return Err(Fault::link(ARGUMENT_ERROR, "A rule needs exactly one filter.")),
    };
    let action = part("sql-rule-action").and_then(|action| action.get("expression")?.as_text());
    let action = action.filter(|text| !text.is_empty()).map(Sql::new);
    Ok(Rule { name: name.to_owned(), filter, action })
}

fn read_correlation(fields: Map<'_>) -> Handled<Correlation> {
    let properties = fields.get("properties").and_then(Value::as_map).unwrap_or_default();
    properties.named().try_for_each(|(name, _)| check_property_name(name))?;
    let mut filter = Correlation { properties: to_table(properties), ..Correlation::default() };
    for (name, value) in properties.named() {
        if let Value::Timestamp(ms @ 0..) = value {
            filter.properties.insert(name, RuleTime::new(ms.cast_unsigned(), false).to_value());
        }
    }
    for (key, name) in REQUEST_KEYS.into_iter().zip(CORRELATED) {
        if fields.get(key).is_some_and(|value| !value.is_null()) {
            filter.system.insert(name, field(fields, key, Value::as_text)?);
        }
    }
    Ok(filter)
}

fn write_rule(rule: &Rule, out: &mut Writer<'_>) {
    described_list(out, RULE, |fields| {
        match &rule.filter {
            Filter::True => write_sql(fields, SQL_FILTER, &Sql::new("1=1")),
            Filter::False => described_list(fields, FALSE_FILTER, |_| {}),
            Filter::Sql(sql) => write_sql(fields, SQL_FILTER, sql),
            Filter::Correlation(filter) => described_list(fields, CORRELATION_FILTER, |fields| {
                for name in CORRELATED {
                    fields.value(filter.system.get(name).and_then(|value| value.as_str()));
                }
                write_table(fields, &with_timestamps(&filter.properties), Style::Arguments);
            }),
        }
        match &rule.action {
            Some(sql) => write_sql(fields, SQL_ACTION, sql),
            None => described_list(fields, EMPTY_ACTION, |_| {}),
        }
        fields.string(&rule.name);
    });
}

/// Turns the times into timestamps, which have whole seconds and no zone.
fn with_timestamps(values: &Table) -> Table {
    let mut values = values.clone();
    for (_, value) in &mut values.0 {
        if let Some(time) = RuleTime::of(value) {
            *value = leveret_model::Value::Timestamp(time.unix_ms().cast_unsigned() / 1000);
        }
    }
    values
}

fn write_sql(out: &mut Writer<'_>, descriptor: u64, sql: &Sql) {
    described_list(out, descriptor, |fields| {
        fields.string(&sql.expression);
        fields.int(COMPATIBILITY_LEVEL);
    });
}

fn described_list(out: &mut Writer<'_>, descriptor: u64, fill: impl FnOnce(&mut Writer<'_>)) {
    out.described(descriptor, |value| value.list(fill));
}
