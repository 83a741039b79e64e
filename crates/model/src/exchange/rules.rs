//! The `x-service-bus-topic` exchange, whose bindings are rules: a filter and an optional action on
//! the message as a [`RuleReader`] shows it. This file has the rule and its form as binding
//! arguments.
//!
//! A destination gets a message once if any rule without an action matches, and once more for each
//! matching rule with an action.

mod candidates;
mod copy;
mod index;
mod planned;
mod reader;
mod time;

use crate::record::sections::Sections;
use crate::record::{NewRecord, Record};
use crate::time::Timestamp;
use leveret_codec::{Table, Value};
use leveret_expression::{Action, Condition, Field, Name, Value as Operand};
use std::sync::Arc;

pub use copy::{Expiry, RuleCopy};
pub(crate) use index::{Matched, RuleIndex};
pub(crate) use planned::Change;
pub use planned::PlannedCopy;
pub(crate) use reader::PropertyReader;
pub use reader::{RuleMessage, RuleReader};
#[doc(hidden)]
pub use time::RuleTime;

/// The name of the exchange type.
pub const TYPE: &str = "x-service-bus-topic";

/// The argument with which a topic drops duplicates, as a deduplication exchange does.
pub const DEDUPLICATION: &str = "x-message-deduplication";

/// The queue argument that, if false, drops the messages for which a rule fails.
pub const DEAD_LETTER_FAULTS: &str = "x-dead-letter-filter-errors";

/// The reason of the dead letter of a message for which a rule fails.
pub const FAULT_REASON: &str = "FilterEvaluationError";

/// The reason of the dead letter of a message that lacks the session id which its queue requires.
pub const NO_SESSION_REASON: &str = "Session id is null";

/// The name of the rule with which a subscription starts.
pub const DEFAULT_RULE: &str = "$Default";

/// The application property in which the copy of a rule with an action has the rule's name.
const RULE_NAME: &str = "RuleName";

/// The most destinations of one topic.
pub const SUBSCRIPTIONS_PER_TOPIC_MAX: usize = 2000;

/// The most rules of one topic.
pub const RULES_PER_TOPIC_MAX: usize = 10_000;

/// The most rules of one topic that have a SQL filter or an action.
pub const SQL_RULES_PER_TOPIC_MAX: usize = 2000;

/// The system properties that a correlation filter can compare.
pub const CORRELATED: [&str; 8] = [
    "CorrelationId",
    "MessageId",
    "To",
    "ReplyTo",
    "Label",
    "SessionId",
    "ReplyToSessionId",
    "ContentType",
];

const FALSE_FILTER: &str = "x-false-filter";
const CORRELATION_FILTER: &str = "x-correlation-filter";
const CORRELATION_PROPERTIES: &str = "x-correlation-properties";

/// The only key of a table that stands for a duration in a [`Rule`]. A binding has the plain
/// milliseconds, which is all that evaluation needs.
const DURATION: &str = "duration";

/// Ends the name of the argument that lists which values of another argument are durations.
const DURATIONS_SUFFIX: &str = "-durations";

/// The arguments with the text and with the parameters.
const SQL_FILTER: [&str; 2] = ["x-sql-filter", "x-sql-filter-parameters"];
const SQL_ACTION: [&str; 2] = ["x-sql-action", "x-sql-action-parameters"];

/// A rule as its user wrote it.
#[derive(Clone, Debug, PartialEq)]
pub struct Rule {
    /// The name, which is the binding's key.
    pub name: String,
    /// Selects the messages.
    pub filter: Filter,
    /// Changes the rule's own copy of each selected message.
    pub action: Option<Sql>,
}

/// The condition of a rule.
#[derive(Clone, Debug, PartialEq)]
pub enum Filter {
    /// Matches every message.
    True,
    /// Matches no message.
    False,
    /// Matches if the expression is true.
    Sql(Sql),
    /// Matches if all the given properties are equal.
    Correlation(Correlation),
}

/// The text of a filter or an action.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sql {
    /// The text.
    pub expression: String,
    /// The values of its `@name` parameters.
    pub parameters: Table,
}

/// The values that a correlation filter requires.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Correlation {
    /// System properties, by the names in [`CORRELATED`].
    pub system: Table,
    /// Application properties.
    pub properties: Table,
}

/// The message as it will be stored, which rules read and copy.
#[derive(Clone, Copy, Debug)]
pub struct RuleInput<'a> {
    /// The encoded properties.
    pub properties: &'a [u8],
    /// The body.
    pub body: &'a [u8],
    /// The extension sections.
    pub sections: Sections<'a>,
    /// The time of the publish.
    pub now: Timestamp,
}

/// A parsed rule.
#[derive(Clone, Debug)]
pub(crate) struct Compiled {
    test: Test,
    action: Option<Arc<Action>>,
    is_sql: bool,
}

#[derive(Clone, Debug)]
enum Test {
    Constant(bool),
    Condition(Condition),
}

impl Rule {
    /// Returns the rule with which a subscription starts.
    #[must_use]
    pub fn default_rule() -> Self {
        Self { name: DEFAULT_RULE.into(), filter: Filter::True, action: None }
    }

    /// Reads the rule of a binding. Without the arguments of a filter, it matches every message.
    ///
    /// # Errors
    /// An argument has the wrong type, or there are several filters.
    pub fn from_binding(key: &[u8], arguments: &Table) -> Result<Self, String> {
        let is_false = typed(arguments, FALSE_FILTER, "a boolean", Value::as_bool)?;
        let filters = [
            is_false.filter(|it| *it).map(|_| Filter::False),
            Sql::read(arguments, SQL_FILTER)?.map(Filter::Sql),
            Correlation::read(arguments)?.map(Filter::Correlation),
        ];
        let mut filters = filters.into_iter().flatten();
        let filter = filters.next().unwrap_or(Filter::True);
        if filters.next().is_some() {
            return Err("a rule has only one filter".into());
        }
        let name = String::from_utf8_lossy(key).into_owned();
        Ok(Self { name, filter, action: Sql::read(arguments, SQL_ACTION)? })
    }

    /// Returns the arguments of the rule's binding, sorted by key.
    #[must_use]
    pub fn arguments(&self) -> Table {
        let mut arguments = Table::new();
        match &self.filter {
            Filter::True => {}
            Filter::False => arguments.insert(FALSE_FILTER, Value::Bool(true)),
            Filter::Sql(sql) => sql.write(&mut arguments, SQL_FILTER),
            Filter::Correlation(Correlation { system, properties }) => {
                arguments.insert(CORRELATION_FILTER, stored(system));
                insert_unless_empty(&mut arguments, CORRELATION_PROPERTIES, properties);
            }
        }
        if let Some(action) = self.action.as_ref().filter(|it| !it.expression.trim().is_empty()) {
            action.write(&mut arguments, SQL_ACTION);
        }
        arguments.0.sort_by(|(a, _), (b, _)| a.cmp(b));
        arguments
    }

    /// Checks the filter and the action.
    ///
    /// # Errors
    /// The reason, for the user.
    pub fn check(&self) -> Result<(), String> {
        self.compile().map(drop)
    }

    /// Whether the rule counts towards [`SQL_RULES_PER_TOPIC_MAX`].
    #[must_use]
    pub fn is_sql(&self) -> bool {
        self.action.is_some() || matches!(self.filter, Filter::Sql(_))
    }

    pub(crate) fn compile(&self) -> Result<Compiled, String> {
        let test = match &self.filter {
            Filter::True => Ok(Test::Constant(true)),
            Filter::False => Ok(Test::Constant(false)),
            Filter::Sql(sql) => Condition::rule_sql(&sql.expression, &sql.operands())
                .map(Test::Condition)
                .map_err(|error| error.to_string()),
            Filter::Correlation(correlation) => correlation.compile().map(Test::Condition),
        };
        let test = test.map_err(|error| format!("invalid filter: {error}"))?;
        let action = self.action.as_ref().map(Sql::compile_action).transpose();
        let action = action.map_err(|error| format!("invalid action: {error}"))?;
        let action = action.filter(|action| action.fields().next().is_some());
        let name_field = Field::Application(Name::any_case(RULE_NAME));
        let action = action.map(|own| own.starting_with(name_field, Operand::Text(&self.name)));
        Ok(Compiled { test, action: action.map(Arc::new), is_sql: self.is_sql() })
    }
}

impl Sql {
    /// Returns a text without parameters.
    #[must_use]
    pub fn new(expression: impl Into<String>) -> Self {
        Self { expression: expression.into(), parameters: Table::new() }
    }

    fn read(arguments: &Table, [text, parameters]: [&str; 2]) -> Result<Option<Self>, String> {
        let parameters = table(arguments, parameters)?.unwrap_or_default();
        let expression = typed(arguments, text, "a string", Value::as_str)?;
        Ok(expression.map(|it| Self { expression: it.into(), parameters }))
    }

    fn write(&self, arguments: &mut Table, [text, parameters]: [&str; 2]) {
        arguments.insert(text, self.expression.as_str());
        insert_unless_empty(arguments, parameters, &self.parameters);
    }

    fn operands(&self) -> Vec<(&str, Operand<'_>)> {
        self.parameters.iter().map(|(name, value)| (name, operand(value))).collect()
    }

    fn compile_action(&self) -> Result<Action, String> {
        let action = Action::parse(&self.expression, &self.operands());
        let action = action.map_err(|error| error.to_string())?;
        if action.fields().any(|field| *field == Field::ScheduledEnqueueTime) {
            return Err("setting sys.ScheduledEnqueueTimeUtc is not supported".into());
        }
        Ok(action)
    }
}

impl Correlation {
    fn read(arguments: &Table) -> Result<Option<Self>, String> {
        let system = table(arguments, CORRELATION_FILTER)?;
        let properties = table(arguments, CORRELATION_PROPERTIES)?;
        Ok((system.is_some() || properties.is_some()).then(|| Self {
            system: system.unwrap_or_default(),
            properties: properties.unwrap_or_default(),
        }))
    }

    fn compile(&self) -> Result<Condition, String> {
        let mut pairs = Vec::new();
        // The SDKs send the properties that are not compared as null.
        for (name, value) in self.system.iter().filter(|(_, value)| **value != Value::Void) {
            match Field::from_system_name(name) {
                Some(field) if CORRELATED.contains(&name) => pairs.push((field, operand(value))),
                _ => return Err(format!("the system properties are {}", CORRELATED.join(", "))),
            }
        }
        pairs.extend(self.properties.iter().map(|(name, value)| {
            (Field::Application(Name::any_case(name.to_owned())), operand(value))
        }));
        Condition::equalities(pairs).map_err(|error| error.to_string())
    }
}

impl<'a> RuleInput<'a> {
    /// Returns the input for a message that is being published.
    #[inline]
    #[must_use]
    pub fn new(record: &NewRecord<'a>, sections: Sections<'a>, now: Timestamp) -> Self {
        Self { properties: record.properties, body: record.body.bytes(), sections, now }
    }

    /// Returns the input for a stored message.
    #[inline]
    #[must_use]
    pub fn of_record(record: &Record<'a>, now: Timestamp) -> Self {
        let body = record.body().bytes();
        let sections = record.sections();
        Self { properties: record.properties(), body, sections, now }
    }

    /// Returns the input for a message of which only the properties are known.
    #[inline]
    pub(crate) fn of_properties(properties: &'a [u8]) -> Self {
        Self { properties, body: &[], sections: Sections::NONE, now: Timestamp(0) }
    }
}

/// Returns the parameter or the correlated value that stands for a duration.
#[doc(hidden)]
#[must_use]
pub fn duration_value(ms: i64) -> Value {
    Value::Table(Table(vec![(DURATION.into(), Value::Long(ms))]))
}

/// Reverses [`duration_value`].
#[doc(hidden)]
#[must_use]
pub fn duration_ms(value: &Value) -> Option<i64> {
    value.as_table()?.get(DURATION)?.as_i64()
}

/// Whether a topic with these arguments drops duplicates.
#[must_use]
pub fn deduplicates(arguments: &Table) -> bool {
    arguments.get(DEDUPLICATION).and_then(Value::as_bool) == Some(true)
}

fn typed<'a, T>(
    arguments: &'a Table,
    name: &str,
    wanted: &str,
    read: impl FnOnce(&'a Value) -> Option<T>,
) -> Result<Option<T>, String> {
    let value = arguments.get(name).map(read);
    value.map(|it| it.ok_or_else(|| format!("{name} must be {wanted}"))).transpose()
}

fn table(arguments: &Table, name: &str) -> Result<Option<Table>, String> {
    let durations = arguments.get(&format!("{name}{DURATIONS_SUFFIX}")).and_then(Value::as_table);
    typed(arguments, name, "a table", |value| Some(restored(value.as_table()?, durations)))
}

/// Returns a table of values as a binding stores it.
fn stored(values: &Table) -> Value {
    let mut values = values.clone();
    for (_, value) in &mut values.0 {
        if let Some(time) = RuleTime::of(value) {
            *value = time.to_table();
        } else if let Some(ms) = duration_ms(value) {
            *value = Value::Long(ms);
        }
    }
    Value::Table(values)
}

/// Reverses [`stored`].
fn restored(values: &Table, durations: Option<&Table>) -> Table {
    let mut values = values.clone();
    for (name, value) in &mut values.0 {
        if let Some(time) = RuleTime::of(value) {
            *value = time.to_value();
        } else if duration_ms(value).is_some() {
            // Nodes of every version must agree that such a table is not a simple value.
            *value = Value::Table(Table::new());
        } else if let Some(ms) = value.as_i64()
            && durations.is_some_and(|names| names.contains_key(name))
        {
            *value = duration_value(ms);
        }
    }
    values
}

fn insert_unless_empty(arguments: &mut Table, name: &str, table: &Table) {
    if !table.is_empty() {
        arguments.insert(name, stored(table));
    }
    let mut durations = Table::new();
    for (key, _) in table.iter().filter(|(_, value)| duration_ms(value).is_some()) {
        durations.insert(key, Value::Bool(true));
    }
    if !durations.is_empty() {
        arguments.insert(format!("{name}{DURATIONS_SUFFIX}"), Value::Table(durations));
    }
}

fn operand(value: &Value) -> Operand<'_> {
    if let Some(time) = RuleTime::of(value) {
        return Operand::Timestamp(time.unix_ms());
    }
    match value {
        Value::Void => Operand::Null,
        Value::Bool(truth) => Operand::Bool(*truth),
        Value::Float(x) => Operand::Float((*x).into()),
        Value::Double(x) => Operand::Float(*x),
        Value::LongString(bytes) => {
            str::from_utf8(bytes).map_or(Operand::Binary(bytes), Operand::Text)
        }
        Value::ByteArray(bytes) => Operand::Binary(bytes),
        other => other.as_i64().or_else(|| duration_ms(other)).map_or(Operand::Other, Operand::Int),
    }
}
