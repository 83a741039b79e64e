//! Reads the `Config.json` of Microsoft's emulator.
//!
//! As there, the file may have comments and the case of its keys is ignored. It may also have
//! trailing commas. Unlike there, an unknown key is an error, because a misspelt filter would match
//! every message.

use std::collections::BTreeSet;
use std::io::Read as _;

use leveret_model::{Table, Value};
use serde_json::Value as Json;

use crate::{CORRELATED, Correlation, Description, Filter, Kind, Rule, Sql, check_property_name};

/// A queue, a topic or a subscription of the file.
#[derive(Clone, Debug, PartialEq)]
pub struct Declaration {
    /// Which of them it is.
    pub kind: Kind,
    /// The topic of a subscription; otherwise empty.
    pub topic: String,
    /// Its own name.
    pub name: String,
    /// Its properties.
    pub description: Description,
    /// The rules of a subscription.
    pub rules: Vec<Rule>,
}

/// Returns the entities of a file, each topic before its subscriptions.
///
/// # Errors
/// Says what is wrong, and in which entity.
pub fn read(text: &str) -> Result<Vec<Declaration>, String> {
    let mut plain = Vec::new();
    let stripped = json_comments::StripComments::new(text.as_bytes()).read_to_end(&mut plain);
    stripped.map_err(|_| "a comment or a string is malformed or does not end")?;
    blank_trailing_commas(&mut plain);
    let root: Json = serde_json::from_slice(&plain).map_err(|error| error.to_string())?;
    let config = field(&root, "UserConfig").ok_or("the file has no `UserConfig`")?;
    let [namespace] = list(field(config, "Namespaces"), "Namespaces")? else {
        return Err("`Namespaces` must have exactly one entry".to_owned());
    };
    let [_, queues, topics] = fields(namespace, ["Name", "Queues", "Topics"])?;
    let mut all = Vec::new();
    for queue in list(queues, "Queues")? {
        all.push(entity(Kind::Queue, "", queue)?);
    }
    for object in list(topics, "Topics")? {
        let topic = entity(Kind::Topic, "", object)?;
        let name = topic.name.clone();
        all.push(topic);
        let subscriptions = list(field(object, "Subscriptions"), "Subscriptions");
        for subscription in within(&name, subscriptions)? {
            all.push(within(&name, entity(Kind::Subscription, &name, subscription))?);
        }
    }
    let mut seen = BTreeSet::new();
    let key = |it: &Declaration| [&it.topic, &it.name].map(|name| name.to_ascii_lowercase());
    if let Some(second) = all.iter().find(|it| !seen.insert(key(it))) {
        return Err(format!("{:?} is declared twice; names ignore case", second.name));
    }
    Ok(all)
}

/// Replaces each comma before a closing bracket with a space, so that errors keep their positions.
fn blank_trailing_commas(json: &mut [u8]) {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let mut last_comma = None;
    for at in 0..json.len() {
        match json[at] {
            _ if is_escaped => is_escaped = false,
            b'\\' if is_in_string => is_escaped = true,
            b'"' => {
                is_in_string = !is_in_string;
                last_comma = None;
            }
            byte if is_in_string || byte.is_ascii_whitespace() => {}
            b',' => last_comma = Some(at),
            b'}' | b']' => {
                if let Some(comma) = last_comma.take() {
                    json[comma] = b' ';
                }
            }
            _ => last_comma = None,
        }
    }
}

fn entity(kind: Kind, topic: &str, object: &Json) -> Result<Declaration, String> {
    let name = name(object)?;
    let parts = || {
        let (properties, rules) = match kind {
            Kind::Queue => (fields(object, ["Name", "Properties"])?[1], None),
            Kind::Topic => (fields(object, ["Name", "Properties", "Subscriptions"])?[1], None),
            Kind::Subscription => {
                let [_, properties, rules] = fields(object, ["Name", "Properties", "Rules"])?;
                (properties, rules)
            }
        };
        let rules: Result<_, _> = list(rules, "Rules")?.iter().map(rule).collect();
        Ok((description(kind, properties)?, rules?))
    };
    let (description, rules) = within(name, parts())?;
    Ok(Declaration { kind, topic: topic.to_owned(), name: name.to_owned(), description, rules })
}

fn description(kind: Kind, properties: Option<&Json>) -> Result<Description, String> {
    let mut description = Description::default();
    let known = description.properties(kind).into_iter().map(|(name, _)| name);
    let known: Vec<_> = known.chain(["ForwardTo", "ForwardDeadLetteredMessagesTo"]).collect();
    for (key, value) in entries(properties)? {
        let key = known.iter().copied().find(|it| it.eq_ignore_ascii_case(key)).unwrap_or(key);
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        description.set(kind, key, &text).map_err(|error| error.to_string())?;
    }
    Ok(description)
}

fn rule(object: &Json) -> Result<Rule, String> {
    let name = name(object)?;
    let parts = || {
        let properties = fields(object, ["Name", "Properties"])?[1];
        let [kind, correlated, condition, action] = fields(
            properties.ok_or("the rule has no `Properties`")?,
            ["FilterType", "CorrelationFilter", "SqlFilter", "Action"],
        )?;
        let kind = kind.and_then(Json::as_str).map(str::to_ascii_lowercase);
        let filter = match (kind.as_deref(), correlated, sql(condition)?) {
            (Some("correlation"), Some(filter), _) | (None, Some(filter), None) => {
                Filter::Correlation(correlation(filter)?)
            }
            (Some("sql"), _, Some(sql)) | (None, None, Some(sql)) => Filter::Sql(sql),
            _ => {
                return Err("`FilterType` must be `Correlation` with a `CorrelationFilter`, or \
                            `Sql` with a `SqlFilter`"
                    .to_owned());
            }
        };
        Ok(Rule { name: name.to_owned(), filter, action: sql(action)? })
    };
    within(name, parts())
}

/// Reads a filter or an action. One without an expression counts as absent.
fn sql(object: Option<&Json>) -> Result<Option<Sql>, String> {
    let Some(object) = object else { return Ok(None) };
    let [expression, parameters] = fields(object, ["SqlExpression", "Parameters"])?;
    let parameters = table(parameters)?;
    match expression {
        None => Ok(None),
        Some(Json::String(text)) if text.is_empty() => Ok(None),
        Some(Json::String(text)) => Ok(Some(Sql { expression: text.clone(), parameters })),
        Some(_) => Err("`SqlExpression` must be a string".to_owned()),
    }
}

fn correlation(object: &Json) -> Result<Correlation, String> {
    let mut filter = Correlation::default();
    for (key, value) in entries(Some(object))? {
        let key = if key.eq_ignore_ascii_case("Subject") { "Label" } else { key };
        match (CORRELATED.iter().find(|it| it.eq_ignore_ascii_case(key)), value.as_str()) {
            (Some(_), Some("")) => {}
            (Some(known), Some(text)) => filter.system.insert(*known, text),
            (Some(known), None) => return Err(format!("`{known}` must be a string")),
            (None, _) if key.eq_ignore_ascii_case("Properties") => {
                filter.properties = table(Some(value))?;
            }
            (None, _) => return Err(format!("a correlation filter cannot compare `{key}`")),
        }
    }
    Ok(filter)
}

fn table(object: Option<&Json>) -> Result<Table, String> {
    let mut table = Table::default();
    for (key, value) in entries(object)? {
        check_property_name(key).map_err(|error| error.to_string())?;
        let value = match value {
            Json::String(text) => Some(text.as_str().into()),
            Json::Bool(flag) => Some(Value::Bool(*flag)),
            other => other.as_i64().map(Value::Long).or_else(|| other.as_f64().map(Value::Double)),
        };
        let invalid = || format!("`{key}` must be a string, a number or a boolean");
        table.insert(key, value.ok_or_else(invalid)?);
    }
    Ok(table)
}

fn name(object: &Json) -> Result<&str, String> {
    field(object, "Name").and_then(Json::as_str).ok_or_else(|| "an entry has no `Name`".to_owned())
}

fn within<T>(name: &str, result: Result<T, String>) -> Result<T, String> {
    result.map_err(|reason| format!("{name:?}: {reason}"))
}

/// Returns the fields of an object that are not null.
fn entries(object: Option<&Json>) -> Result<impl Iterator<Item = (&str, &Json)>, String> {
    let not_object = || "expected an object".to_owned();
    let object = object.map(|it| it.as_object().ok_or_else(not_object)).transpose()?;
    Ok(object.into_iter().flatten().filter(|(_, it)| !it.is_null()).map(|(k, v)| (k.as_str(), v)))
}

fn field<'a>(object: &'a Json, name: &str) -> Option<&'a Json> {
    entries(Some(object)).ok()?.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, it)| it)
}

/// Returns the named fields of an object that has no others.
fn fields<'a, const N: usize>(
    object: &'a Json,
    names: [&str; N],
) -> Result<[Option<&'a Json>; N], String> {
    let is_known = |key: &str| names.iter().any(|name| name.eq_ignore_ascii_case(key));
    if let Some((key, _)) = entries(Some(object))?.find(|(key, _)| !is_known(key)) {
        return Err(format!("unknown key `{key}`; the keys are `{}`", names.join("`, `")));
    }
    Ok(names.map(|name| field(object, name)))
}

fn list<'a>(value: Option<&'a Json>, name: &str) -> Result<&'a [Json], String> {
    match value {
        None => Ok(&[]),
        Some(Json::Array(items)) => Ok(items),
        Some(_) => Err(format!("`{name}` must be a list")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(namespace: &str) -> Result<Vec<Declaration>, String> {
        read(&format!(r#"{{"UserConfig": {{"Namespaces": [{{{namespace}}}], "Logging": {{}}}}}}"#))
    }

    fn with_rule(properties: &str) -> Result<Vec<Declaration>, String> {
        file(&format!(
            r#""Topics": [{{"Name": "t", "Subscriptions": [{{"Name": "s",
                "Rules": [{{"Name": "r", "Properties": {properties}}}]}}]}}]"#
        ))
    }

    #[test]
    fn comments_and_the_case_of_keys_are_ignored() {
        let all = file(
            r#""name": "http://x", // "Topics": 1,
               "queues": [{"name": "q", "properties": {"maxDeliveryCount": 3, "ForwardTo": ""}}]"#,
        );
        let [queue] = &all.unwrap()[..] else { panic!("not one queue") };
        assert_eq!((queue.kind, &*queue.name), (Kind::Queue, "q"));
        assert_eq!(queue.description.max_delivery_count, 3);
    }

    #[test]
    fn trailing_commas_are_ignored_outside_strings() {
        let all = file(
            r#""Queues": [{"Name": "q", "Properties": {"UserMetadata": "\",}\\", /* 1 */ },}, // 2
               ],"#,
        );
        assert_eq!(all.unwrap()[0].description.notes["UserMetadata"], "\",}\\");
        assert!(file(r#""Queues": [{"Name": "q"},,]"#).unwrap_err().contains("line 1"));
    }

    #[test]
    fn queues_and_topics_share_their_names() {
        let error = file(r#""Queues": [{"Name": "a"}], "Topics": [{"Name": "A"}]"#).unwrap_err();
        assert!(error.contains("declared twice"), "{error}");
    }

    #[test]
    fn a_subscription_follows_its_topic_with_its_rules() {
        let all = with_rule(
            r#"{"FilterType": "Correlation", "Action": {"SqlExpression": "SET a = 1"},
                "CorrelationFilter": {"Label": "order", "To": "", "Properties": {"n": 2}}}"#,
        );
        let [topic, subscription] = &all.unwrap()[..] else { panic!("not two entities") };
        assert_eq!((topic.kind, &*subscription.topic), (Kind::Topic, "t"));
        let mut filter = Correlation::default();
        filter.system.insert("Label", "order");
        filter.properties.insert("n", Value::Long(2));
        let (filter, action) = (Filter::Correlation(filter), Some(Sql::new("SET a = 1")));
        assert_eq!(subscription.rules, [Rule { name: "r".to_owned(), filter, action }]);
    }

    #[test]
    fn an_invalid_key_is_an_error_that_names_its_place() {
        let name = "n".repeat(256);
        let long = format!(r#"{{"CorrelationFilter": {{"Properties": {{"{name}": 1}}}}}}"#);
        for (properties, expected) in [
            (r#"{"CorrelationFilter": {"Lable": "a"}}"#, "cannot compare `Lable`"),
            (long.as_str(), "at most 255 bytes"),
            (r#"{"SqlFiltre": {}}"#, "unknown key `SqlFiltre`"),
            (r#"{"FilterType": "Sql", "CorrelationFilter": {}}"#, "`FilterType` must be"),
        ] {
            let error = with_rule(properties).unwrap_err();
            assert!(error.starts_with(r#""t": "s": "r": "#) && error.contains(expected), "{error}");
        }
    }
}
