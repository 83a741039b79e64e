//! RabbitMQ's LDAP query language, parsed from Erlang terms.

use ldap3::Scope;
use leveret_config::erlang::{self, Term};
use leveret_model::auth::Pattern;
use std::sync::Arc;

/// A query with a boolean result. Each `dn` is a pattern with variables.
#[derive(Debug)]
pub(super) enum Query {
    Constant(bool),
    Exists {
        dn: String,
    },
    InGroup {
        dn: String,
        attribute: String,
    },
    InGroupNested {
        dn: String,
        attribute: String,
        scope: Scope,
    },
    /// The query of the first clause whose variable has the given value.
    For(Vec<(String, String, Self)>),
    Not(Box<Self>),
    And(Vec<Self>),
    Or(Vec<Self>),
    Equals(Text, Text),
    /// A text and a regular expression.
    Match(Text, Text),
}

/// A query whose result is one or more strings.
#[derive(Debug)]
pub(super) enum Text {
    Pattern(String),
    Attribute { dn: String, attribute: String },
}

/// Parses a query.
pub(super) fn parse(source: &str) -> Result<Query, String> {
    query(&erlang::parse(source).map_err(|error| error.to_string())?)
}

/// Parses a list of `{TAG, QUERY}`.
pub(super) fn parse_tags(source: &str) -> Result<Vec<(Arc<str>, Query)>, String> {
    let tag = |term: &Term| -> Result<(Arc<str>, Query), String> {
        match tuple(term) {
            Some((tag, [condition])) => Ok((tag.into(), query(condition)?)),
            _ => Err(format!("expected {{TAG, QUERY}}, found {term}")),
        }
    };
    list(&erlang::parse(source).map_err(|error| error.to_string())?)?.iter().map(tag).collect()
}

/// Checks that a name can stand in a filter as an attribute.
pub(super) fn attribute_name(name: &str) -> Result<String, String> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-.;".contains(&byte);
    if name.is_empty() || !name.bytes().all(is_valid) {
        return Err(format!("`{name}` is not an LDAP attribute name"));
    }
    Ok(name.to_owned())
}

fn query(term: &Term) -> Result<Query, String> {
    let unknown = || format!("unknown query {term}");
    let all = |terms| list(terms)?.iter().map(query).collect::<Result<Vec<_>, String>>();
    let member = |name: Option<&Term>| name.map_or_else(|| Ok("member".to_owned()), attribute);
    Ok(match tuple(term).ok_or_else(unknown)? {
        ("constant", [Term::Atom(value)]) => Query::Constant(value.parse().map_err(|_| unknown())?),
        ("exists", [dn]) => Query::Exists { dn: string(dn)? },
        ("in_group", [dn, rest @ ..]) if rest.len() <= 1 => {
            Query::InGroup { dn: string(dn)?, attribute: member(rest.first())? }
        }
        ("in_group_nested", [dn, rest @ ..]) if rest.len() <= 2 => {
            let scope = match rest.get(1).map(Term::as_text) {
                None | Some(Some("subtree")) => Scope::Subtree,
                Some(Some("singlelevel" | "single_level" | "onelevel" | "one_level")) => {
                    Scope::OneLevel
                }
                Some(_) => return Err(unknown()),
            };
            Query::InGroupNested { dn: string(dn)?, attribute: member(rest.first())?, scope }
        }
        ("for", [clauses]) => {
            Query::For(list(clauses)?.iter().map(clause).collect::<Result<_, _>>()?)
        }
        ("not", [inner]) => Query::Not(Box::new(query(inner)?)),
        ("and", [queries]) => Query::And(all(queries)?),
        ("or", [queries]) => Query::Or(all(queries)?),
        ("equals", [left, right]) => Query::Equals(text(left)?, text(right)?),
        ("match", [subject, regex]) => {
            let regex = text(regex)?;
            if let Text::Pattern(pattern) = &regex
                && !pattern.contains("${")
            {
                Pattern::new(pattern)
                    .map_err(|_| format!("invalid regular expression in {term}"))?;
            }
            Query::Match(text(subject)?, regex)
        }
        _ => return Err(unknown()),
    })
}

fn clause(term: &Term) -> Result<(String, String, Query), String> {
    match tuple(term) {
        Some((variable, [value, inner])) => {
            Ok((variable.to_owned(), string(value)?, query(inner)?))
        }
        _ => Err(format!("expected {{VARIABLE, VALUE, QUERY}}, found {term}")),
    }
}

fn text(term: &Term) -> Result<Text, String> {
    Ok(match tuple(term) {
        Some(("string", [pattern])) => Text::Pattern(string(pattern)?),
        Some(("attribute", [dn, name])) => {
            Text::Attribute { dn: string(dn)?, attribute: attribute(name)? }
        }
        _ => Text::Pattern(string(term)?),
    })
}

/// Splits a tuple that starts with an atom.
fn tuple(term: &Term) -> Option<(&str, &[Term])> {
    let Term::Tuple(items) = term else { return None };
    let (Term::Atom(name), rest) = items.split_first()? else { return None };
    Some((name, rest))
}

fn list(term: &Term) -> Result<&[Term], String> {
    match term {
        Term::List(items) => Ok(items),
        _ => Err(format!("expected a list, found {term}")),
    }
}

fn string(term: &Term) -> Result<String, String> {
    term.as_text().map(str::to_owned).ok_or_else(|| format!("expected a string, found {term}"))
}

fn attribute(term: &Term) -> Result<String, String> {
    attribute_name(&string(term)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_queries_are_refused_with_the_offending_term() {
        for (source, reason) in [
            ("{constant, yes}", "unknown query {constant, yes}"),
            ("{'and', [{constant, true}, {in_grup, \"g\"}]}", "unknown query {in_grup, \"g\"}"),
            ("{in_group, \"g\", \"a=b)(c\"}", "`a=b)(c` is not an LDAP attribute name"),
            ("{in_group_nested, \"g\", \"member\", base}", "unknown query"),
            ("{for, [{permission, read}]}", "expected {VARIABLE, VALUE, QUERY}"),
            ("{match, \"a\", \"(\"}", "invalid regular expression"),
            ("{exists, 1}", "expected a string, found 1"),
            ("{exists", "invalid Erlang term at line 1, column 8"),
        ] {
            let error = parse(source).unwrap_err();
            assert!(error.starts_with(reason), "{error}");
        }
        assert!(parse_tags("{constant, true}").is_err());
    }
}
