//! Reads the entry of a `PUT` request. Namespaces are ignored, since the SDKs differ in them.

use leveret_model::exchange::rules::{RuleTime, duration_value};
use leveret_model::{Table, Value};
use roxmltree::{Document, Node, ParsingOptions};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::{
    AuthorizationRule, CORRELATED, Correlation, Description, Error, Filter, Kind, Right, Rule, Sql,
    check_property_name, duration,
};

/// The most elements of a request. It also bounds the depth to which the parser recurses.
pub const ELEMENTS_MAX: usize = 256;

/// What an entry describes.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// A queue, a topic or a subscription.
    Entity {
        /// Which of them it is.
        kind: Kind,
        /// Its properties.
        description: Box<Description>,
        /// The rule that a new subscription has instead of the default one.
        first_rule: Option<Rule>,
        /// The `AuthorizationRules` of a queue or a topic.
        authorization: Vec<AuthorizationRule>,
    },
    /// A rule. Its name is that of the request's path.
    Rule(Rule),
}

/// Reads an entry.
///
/// # Errors
/// The text is not such an entry, has more than [`ELEMENTS_MAX`] elements or has an invalid
/// property.
pub fn read(text: &str) -> Result<Content, Error> {
    if text.matches('<').count() - text.matches("</").count() > ELEMENTS_MAX {
        return Err(Error::Limit(format!("A request can have at most {ELEMENTS_MAX} elements.")));
    }
    let options = ParsingOptions { allow_dtd: false, ..ParsingOptions::default() };
    let document = Document::parse_with_options(text.trim_start_matches('\u{feff}'), options)
        .map_err(|error| Error::Invalid(format!("The request is not valid XML: {error}.")))?;
    let node = child(document.root_element(), "content").and_then(|it| it.first_element_child());
    let node = node.ok_or_else(|| Error::Invalid("The entry has no content.".to_owned()))?;
    match name(node) {
        "QueueDescription" => entity(Kind::Queue, node),
        "TopicDescription" => entity(Kind::Topic, node),
        "SubscriptionDescription" => entity(Kind::Subscription, node),
        "RuleDescription" => rule(node).map(Content::Rule),
        other => Err(Error::Invalid(format!("'{other}' describes no entity and no rule."))),
    }
}

fn entity(kind: Kind, node: Node<'_, '_>) -> Result<Content, Error> {
    let mut description = Description::default();
    let mut first_rule = None;
    let mut authorization = Vec::new();
    for property in elements(node) {
        match (name(property), property.first_element_child()) {
            ("DefaultRuleDescription", Some(_)) if kind == Kind::Subscription => {
                first_rule = Some(rule(property)?);
            }
            ("DefaultRuleDescription", None) => {}
            ("AuthorizationRules", Some(_)) if kind != Kind::Subscription => {
                authorization =
                    elements(property).map(authorization_rule).collect::<Result<_, _>>()?;
            }
            (key, Some(inner)) => description.set(kind, key, name(inner))?,
            (key, None) => description.set(kind, key, text(property).trim())?,
        }
    }
    AuthorizationRule::check_all(&authorization)?;
    Ok(Content::Entity { kind, description: Box::new(description), first_rule, authorization })
}

fn authorization_rule(node: Node<'_, '_>) -> Result<AuthorizationRule, Error> {
    if !matches!(type_of(node), "" | "SharedAccessAuthorizationRule") {
        let text = "An AuthorizationRule can only be a SharedAccessAuthorizationRule.";
        return Err(Error::Unsupported(text.to_owned()));
    }
    let mut rights = Vec::new();
    for right in child(node, "Rights").into_iter().flat_map(elements) {
        let unknown = || Error::Invalid("The Rights are Listen, Send and Manage.".to_owned());
        let right = Right::parse(text(right).trim()).ok_or_else(unknown)?;
        if !rights.contains(&right) {
            rights.push(right);
        }
    }
    let field = |name| child(node, name).map(text).filter(|value| !value.is_empty());
    Ok(AuthorizationRule {
        name: field("KeyName").unwrap_or_default(),
        rights,
        primary_key: field("PrimaryKey").unwrap_or_default(),
        secondary_key: field("SecondaryKey"),
    })
}

fn rule(node: Node<'_, '_>) -> Result<Rule, Error> {
    let mut rule = Rule::default_rule();
    if let Some(own) = child(node, "Name").map(text).filter(|it| !it.is_empty()) {
        rule.name = own;
    }
    if let Some(filter) = child(node, "Filter") {
        rule.filter = match type_of(filter) {
            "TrueFilter" => Filter::True,
            "FalseFilter" => Filter::False,
            "SqlFilter" => Filter::Sql(sql(filter)?),
            "CorrelationFilter" => Filter::Correlation(correlation(filter)?),
            other => return Err(Error::Invalid(format!("'{other}' is not a type of filter."))),
        };
    }
    let action = child(node, "Action").map(sql).transpose()?;
    rule.action = action.filter(|action| !action.expression.is_empty());
    Ok(rule)
}

fn sql(node: Node<'_, '_>) -> Result<Sql, Error> {
    let expression = child(node, "SqlExpression").map(text).unwrap_or_default();
    Ok(Sql { expression, parameters: pairs(child(node, "Parameters"))? })
}

fn correlation(node: Node<'_, '_>) -> Result<Correlation, Error> {
    let mut filter = Correlation::default();
    for field in elements(node) {
        match (name(field), text(field)) {
            ("Properties", _) => filter.properties = pairs(Some(field))?,
            (key, value) if CORRELATED.contains(&key) => {
                if !value.is_empty() {
                    filter.system.insert(key, value.as_str());
                }
            }
            (key, _) => {
                return Err(Error::Invalid(format!(
                    "A correlation filter cannot compare '{key}'."
                )));
            }
        }
    }
    Ok(filter)
}

/// Reads a list of keys and typed values.
fn pairs(list: Option<Node<'_, '_>>) -> Result<Table, Error> {
    let mut table = Table::default();
    for pair in list.into_iter().flat_map(elements) {
        let (Some(key), Some(node)) = (child(pair, "Key").map(text), child(pair, "Value")) else {
            return Err(Error::Invalid("A property needs a Key and a Value.".to_owned()));
        };
        check_property_name(&key)?;
        let kind = type_of(node);
        let text = text(node);
        let value = typed(kind, &text).ok_or_else(|| {
            Error::Invalid(format!(
                "The value of '{key}' must be a valid string, int, long, double, boolean, \
                 dateTime or duration; it is the {kind} '{text}'."
            ))
        })?;
        table.insert(key, value);
    }
    Ok(table)
}

fn typed(kind: &str, text: &str) -> Option<Value> {
    let word = text.trim();
    match kind {
        "" | "string" => Some(text.into()),
        "int" | "long" => word.parse().ok().map(Value::Long),
        "double" => word.parse().ok().map(Value::Double),
        "boolean" => word.to_ascii_lowercase().parse().ok().map(Value::Bool),
        "duration" => duration::parse_signed(word).map(duration_value),
        "dateTime" => {
            let parse = |text: &str, is_zoneless| {
                let nanoseconds =
                    OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos();
                Some(RuleTime::new(u64::try_from(nanoseconds / 1_000_000).ok()?, is_zoneless))
            };
            parse(word, false).or_else(|| parse(&format!("{word}Z"), true)).map(RuleTime::to_value)
        }
        _ => None,
    }
}

fn elements<'a, 't>(node: Node<'a, 't>) -> impl Iterator<Item = Node<'a, 't>> {
    node.children().filter(Node::is_element)
}

fn child<'a, 't>(node: Node<'a, 't>, wanted: &str) -> Option<Node<'a, 't>> {
    elements(node).find(|it| name(*it) == wanted)
}

fn name<'a>(node: Node<'a, '_>) -> &'a str {
    node.tag_name().name()
}

fn text(node: Node<'_, '_>) -> String {
    node.children().filter(Node::is_text).filter_map(|it| it.text()).collect()
}

/// Returns the `type` attribute without its prefix.
fn type_of<'a>(node: Node<'a, '_>) -> &'a str {
    let value = node.attributes().find(|it| it.name() == "type").map_or("", |it| it.value());
    value.rsplit(':').next().unwrap_or(value)
}
