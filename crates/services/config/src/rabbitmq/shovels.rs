//! Converts the setting `shovels` of `rabbitmq_shovel` to the `[shovels]` section. Error texts name
//! keys but no values, which may be URIs with passwords.
// rabbitmq: rabbit_shovel_config

use crate::erlang::Term;
use crate::shovels::DECLARATIONS;
use toml::{Table, Value};

/// The setting's full name.
pub(super) const SETTING: &str = "rabbitmq_shovel.shovels";

/// The keys that the legacy syntax has at the top level, and the current one in `source`.
const SOURCE_KEYS: [(&str, &str); 6] = [
    ("queue", "src-queue"),
    ("prefetch_count", "src-prefetch-count"),
    ("delete_after", "src-delete-after"),
    ("delete_after_duration", "src-delete-after-duration"),
    ("consumer_args", "src-consumer-args"),
    ("consumer_name", "src-consumer-name"),
];

/// The same for `destination`.
const DESTINATION_KEYS: [(&str, &str); 3] = [
    ("publish_properties", "dest-publish-properties"),
    ("add_forward_headers", "dest-add-forward-headers"),
    ("add_timestamp_header", "dest-add-timestamp-header"),
];

/// The keys of an AMQP 1.0 `destination`.
const AMQP_1_DESTINATION_KEYS: [(&str, &str); 5] = [
    ("properties", "dest-properties"),
    ("application_properties", "dest-application-properties"),
    ("message_annotations", "dest-message-annotations"),
    ("add_forward_headers", "dest-add-forward-headers"),
    ("add_timestamp_header", "dest-add-timestamp-header"),
];

/// Converts all shovels. Keys that mean nothing are added to `without_effect`.
///
/// # Errors
/// Names the shovel and the key that is missing or has the wrong shape.
pub(super) fn convert(term: &Term, without_effect: &mut Vec<String>) -> Result<Table, String> {
    let mut shovels = Table::new();
    for (name, term) in Properties::of(term).map_err(|reason| format!("{SETTING}: {reason}"))?.0 {
        let (shovel, ignored) =
            shovel(term).map_err(|reason| format!("{SETTING}.{name}: {reason}"))?;
        without_effect.extend(ignored.iter().map(|key| format!("{SETTING}.{name}.{key}")));
        shovels.insert(name.to_owned(), shovel.into());
    }
    Ok(shovels)
}

/// Returns a shovel and the paths of its ignored keys.
fn shovel(term: &Term) -> Result<(Table, Vec<String>), String> {
    let mut top = Properties::of(term)?;
    let mut out = Table::new();
    let is_legacy = !top.0.iter().any(|(key, _)| *key == "source");
    let names = if is_legacy { ["sources", "destinations"] } else { ["source", "destination"] };
    let [source, destination] = names.map(|name| {
        let term = top.take(name).ok_or_else(|| format!("{name} is missing"))?;
        Properties::of(term).map_err(|reason| format!("{name}: {reason}"))
    });
    let mut source = source?;
    let mut destination = destination?;
    if side(&mut source, ("src", DECLARATIONS[0]), &mut out)
        .map_err(|it| format!("{}: {it}", names[0]))?
    {
        let keys = if is_legacy { &mut top } else { &mut source };
        keys.copy(&SOURCE_KEYS, &mut out)?;
        if !out.contains_key("src-queue") {
            return Err("queue is missing".to_owned());
        }
    } else {
        // An address takes the place of the queue.
        source.copy(&SOURCE_KEYS[1..], &mut out)?;
    }
    if side(&mut destination, ("dest", DECLARATIONS[1]), &mut out)
        .map_err(|it| format!("{}: {it}", names[1]))?
    {
        let keys = if is_legacy { &mut top } else { &mut destination };
        keys.copy(&DESTINATION_KEYS, &mut out)?;
        if let Some(fields) = keys.take("publish_fields") {
            publish_fields(fields, &mut out)
                .map_err(|reason| format!("publish_fields: {reason}"))?;
        }
    } else {
        destination.copy(&AMQP_1_DESTINATION_KEYS, &mut out)?;
    }
    top.copy(&[("ack_mode", "ack-mode"), ("reconnect_delay", "reconnect-delay")], &mut out)?;
    for key in ["ack-mode", "src-delete-after"] {
        if let Some(Value::String(keyword)) = out.get_mut(key) {
            *keyword = keyword.replace('_', "-");
        }
    }
    let mut ignored: Vec<_> = top.0.iter().map(|(key, _)| (*key).to_owned()).collect();
    for (name, rest) in names.into_iter().zip([source, destination]) {
        ignored.extend(rest.0.iter().map(|(key, _)| format!("{name}.{key}")));
    }
    Ok((out, ignored))
}

/// Converts the keys that both sides have. Returns false for AMQP 1.0, whose further keys differ.
fn side(
    keys: &mut Properties<'_>,
    (prefix, declarations_key): (&str, &str),
    out: &mut Table,
) -> Result<bool, String> {
    let uris = ["uris", "brokers", "broker"].into_iter().find_map(|key| keys.take(key));
    let uris = plain(uris.ok_or("uris is missing")?).map_err(|reason| format!("uris: {reason}"))?;
    out.insert(format!("{prefix}-uri"), uris);
    let protocol = keys.take("protocol").map_or(Some("amqp091"), Term::as_text);
    let protocol = protocol.ok_or("protocol: expected an atom")?;
    out.insert(format!("{prefix}-protocol"), protocol.into());
    if protocol == "amqp10" {
        let address = keys.take("source_address").or_else(|| keys.take("target_address"));
        out.insert(
            format!("{prefix}-address"),
            address.and_then(Term::as_text).unwrap_or_default().into(),
        );
        return Ok(false);
    }
    let declarations: Result<Vec<Value>, String> = match keys.take("declarations") {
        None => Ok(Vec::new()),
        Some(Term::List(all)) => all.iter().map(declaration).collect(),
        Some(_) => Err("expected a list".to_owned()),
    };
    let declarations = declarations.map_err(|reason| format!("declarations: {reason}"))?;
    out.insert(declarations_key.to_owned(), declarations.into());
    Ok(true)
}

/// Converts `Method` or `{Method, Fields}`.
fn declaration(term: &Term) -> Result<Value, String> {
    let (method, mut fields) = match term {
        Term::Atom(method) => (&**method, Table::new()),
        other => {
            let (method, fields) = entry(other).ok_or("expected Method or {Method, [Field]}")?;
            (method, table(fields).map_err(|reason| format!("{method}: {reason}"))?)
        }
    };
    // These fields do not change the outcome.
    fields.retain(|key, _| !matches!(key, "nowait" | "ticket"));
    fields.insert("method".to_owned(), method.into());
    Ok(fields.into())
}

fn publish_fields(term: &Term, out: &mut Table) -> Result<(), String> {
    let mut fields = table(term)?;
    match (fields.remove("exchange"), fields.remove("routing_key")) {
        // As a queue, the destination keeps messages at the source while it is missing.
        (Some(exchange), Some(key)) if exchange.as_str() == Some("") => {
            out.insert("dest-queue".to_owned(), key);
        }
        (exchange, key) => {
            out.extend(exchange.map(|exchange| ("dest-exchange".to_owned(), exchange)));
            out.extend(key.map(|key| ("dest-exchange-key".to_owned(), key)));
        }
    }
    match fields.keys().find(|key| !["ticket", "mandatory", "immediate"].contains(&key.as_str())) {
        Some(key) => Err(format!("unknown field {key}")),
        None => Ok(()),
    }
}

/// The pairs of a property list that have not been taken yet.
struct Properties<'a>(Vec<(&'a str, &'a Term)>);

impl<'a> Properties<'a> {
    /// Reads a property list, or an AMQP table of `{Key, Type, Value}`. A bare atom is true.
    fn of(term: &'a Term) -> Result<Self, String> {
        const EXPECTED: &str = "expected a list of {Key, Value}";
        static TRUE: std::sync::LazyLock<Term> =
            std::sync::LazyLock::new(|| Term::Atom("true".to_owned()));
        let Term::List(items) = term else { return Err(EXPECTED.to_owned()) };
        let mut pairs: Vec<(&str, &Term)> = Vec::new();
        for item in items {
            let (key, value) = match item {
                Term::Atom(key) => (&**key, &*TRUE),
                other => entry(other).ok_or(EXPECTED)?,
            };
            if pairs.iter().any(|(other, _)| *other == key) {
                return Err(format!("{key} occurs twice"));
            }
            pairs.push((key, value));
        }
        pairs.retain(|(_, value)| !matches!(value, Term::Atom(word) if word == "undefined"));
        Ok(Self(pairs))
    }

    fn take(&mut self, key: &str) -> Option<&'a Term> {
        let at = self.0.iter().position(|(other, _)| *other == key)?;
        Some(self.0.remove(at).1)
    }

    /// Moves keys to `out` under their new names.
    fn copy(&mut self, keys: &[(&str, &str)], out: &mut Table) -> Result<(), String> {
        for (old, new) in keys {
            if let Some(term) = self.take(old) {
                out.insert((*new).to_owned(), value(old, term)?);
            }
        }
        Ok(())
    }
}

/// Splits `{Key, Value}` or `{Key, Type, Value}`.
fn entry(term: &Term) -> Option<(&str, &Term)> {
    let Term::Tuple(parts) = term else { return None };
    let ([key, value] | [key, Term::Atom(_), value]) = &parts[..] else { return None };
    Some((key.as_text()?, value))
}

fn table(term: &Term) -> Result<Table, String> {
    let pairs = Properties::of(term)?.0.into_iter();
    pairs.map(|(key, term)| Ok((key.to_owned(), value(key, term)?))).collect()
}

/// Converts the value of a key, which decides whether a list is a table.
fn value(key: &str, term: &Term) -> Result<Value, String> {
    let is_table = matches!(key, "arguments" | "consumer_args" | "headers" | "message_annotations")
        || key.ends_with("properties");
    let converted = if is_table { table(term).map(Value::Table) } else { plain(term) };
    converted.map_err(|reason| format!("{key}: {reason}"))
}

fn plain(term: &Term) -> Result<Value, String> {
    let is_field = |item: &Term| matches!(item, Term::Tuple(parts) if parts.len() == 3);
    Ok(match term {
        Term::Atom(word) if word == "true" || word == "false" => (word == "true").into(),
        Term::Integer(number) => (*number).into(),
        Term::Float(number) => (*number).into(),
        Term::List(items) if items.first().is_some_and(is_field) => table(term)?.into(),
        Term::List(items) => items.iter().map(plain).collect::<Result<Vec<_>, _>>()?.into(),
        Term::Tuple(_) => {
            match entry(term) {
                Some(("encrypted", _)) => {
                    return Err("expected {encrypted, Base64}, as `rabbitmqctl encode` prints it"
                        .to_owned());
                }
                // An element of an AMQP array is `{Type, Value}`.
                Some((_, element)) => plain(element)?,
                None => return Err("unexpected tuple".to_owned()),
            }
        }
        other => other.as_text().ok_or("expected text, a number or a list")?.into(),
    })
}

#[cfg(test)]
mod tests {
    use crate::load::Validated;
    use crate::testing::Tree;

    fn load(shovel: &str) -> Result<Validated, String> {
        let text = format!("[{{rabbitmq_shovel, [\n{{shovels, [{{first, [{shovel}]}}]}}]}}].");
        Tree::with(&[("etc/rabbitmq/advanced.config", &text)]).load(&[])
    }

    #[test]
    fn errors_name_the_line_and_the_key_but_no_uri() {
        let to = r#"{destinations, [{broker, "amqp://me:secret@there"}]}"#;
        for (rest, expected) in [
            ("{queue, <<\"q\">>}", "sources is missing"),
            ("{sources, [{broker, \"amqp://\"}]}", "queue is missing"),
            ("{sources, [\"amqp://me:secret@here\"]}", "sources: expected a list of {Key, Value}"),
            ("{sources, [{broker, {encrypted, secret}}]}", "expected {encrypted, Base64}"),
            (to, "destinations occurs twice"),
        ] {
            let error = load(&format!("{to}, {rest}")).unwrap_err();
            assert!(
                error.contains("advanced.config:2: rabbitmq_shovel.shovels.first: "),
                "{error}"
            );
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }
}
