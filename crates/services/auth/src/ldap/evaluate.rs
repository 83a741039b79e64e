//! Evaluates LDAP queries.
//!
//! `exists` and `in_group` on a missing entry are *undefined*, and so is any clause whose search
//! ends in a referral. That grants nothing, and neither does its negation. An outage, or a search
//! that is too expensive, fails the whole query.

use super::directory::{Directory, Failure, Found, equals};
use super::identity::Identity;
use super::message::Search;
use super::query::{Query, Text};
use super::variables::Variables;
use ldap3::Scope;
use leveret_model::auth::Pattern;
use leveret_model::view::BoxFuture;
use std::collections::{HashSet, VecDeque};

/// The maximum number of groups that `in_group_nested` visits. More fail the request.
const NESTED_GROUPS_MAX: usize = 5_000;

const ANY_ENTRY: &str = "(objectClass=*)";

/// The context of a query.
pub(super) struct Evaluator<'a> {
    pub(super) directory: &'a Directory,
    pub(super) identity: &'a Identity,
    pub(super) variables: &'a Variables,
    /// The DN below which nested groups are searched.
    pub(super) group_base: &'a str,
}

/// The value of a query; `None` is undefined.
type Truth = Result<Option<bool>, Failure>;

impl Evaluator<'_> {
    /// Returns whether the query is true.
    pub(super) async fn holds(&self, query: &Query) -> Result<bool, Failure> {
        Ok(self.evaluate(query).await? == Some(true))
    }

    fn evaluate<'q>(&'q self, query: &'q Query) -> BoxFuture<'q, Truth> {
        Box::pin(async move {
            match query {
                Query::Constant(value) => Ok(Some(*value)),
                Query::Exists { dn } => self.entry_matches(dn, ANY_ENTRY).await,
                Query::InGroup { dn, attribute } => {
                    self.entry_matches(dn, &equals(attribute, self.user_dn())).await
                }
                Query::InGroupNested { dn, attribute, scope } => {
                    self.in_nested_group(dn, attribute, *scope).await
                }
                Query::For(clauses) => {
                    for (variable, wanted, query) in clauses {
                        match self.variables.get(variable) {
                            Some(value) if value == wanted => return self.evaluate(query).await,
                            Some(_) => {}
                            None => break,
                        }
                    }
                    Ok(None)
                }
                Query::Not(query) => Ok(self.evaluate(query).await?.map(|value| !value)),
                Query::And(queries) => self.first_with(false, queries).await,
                Query::Or(queries) => self.first_with(true, queries).await,
                Query::Equals(left, right) => {
                    let left = self.values(left, Variables::fill).await?;
                    let right = self.values(right, Variables::fill).await?;
                    Ok(left
                        .zip(right)
                        .map(|(left, right)| left.iter().any(|it| right.contains(it))))
                }
                Query::Match(subject, regex) => {
                    let subjects = self.values(subject, Variables::fill).await?;
                    let regexes = self.values(regex, Variables::fill_regex).await?;
                    subjects
                        .zip(regexes)
                        .map_or(Ok(None), |(all, regexes)| any_matches(&all, &regexes))
                }
            }
        })
    }

    /// Returns `decisive` if any query has that value. Otherwise the result is its opposite, or
    /// undefined if any query is.
    async fn first_with(&self, decisive: bool, queries: &[Query]) -> Truth {
        let mut result = Some(!decisive);
        for query in queries {
            match self.evaluate(query).await? {
                Some(value) if value == decisive => return Ok(Some(decisive)),
                Some(_) => {}
                None => result = None,
            }
        }
        Ok(result)
    }

    async fn entry_matches(&self, dn: &str, filter: &str) -> Truth {
        let dn = self.variables.fill_dn(dn);
        let found = self.search(&dn, Scope::Base, filter, None).await?.entries();
        Ok(found.map(|entries| !entries.is_empty()))
    }

    /// Searches upwards from the user, breadth first. Each group is visited once, so cycles end.
    async fn in_nested_group(&self, group: &str, attribute: &str, scope: Scope) -> Truth {
        if self.group_base.is_empty() {
            return Err("in_group_nested needs auth.ldap.group_lookup_base".to_owned());
        }
        let wanted = self.variables.fill_dn(group).to_lowercase();
        let mut members = VecDeque::from([self.user_dn().to_owned()]);
        let mut seen = HashSet::new();
        while let Some(member) = members.pop_front() {
            let filter = equals(attribute, &member);
            let found = self.search(self.group_base, scope, &filter, None).await?.entries();
            let Some(parents) = found else { return Ok(None) };
            for parent in parents {
                let name = parent.dn.to_lowercase();
                if name == wanted {
                    return Ok(Some(true));
                }
                if seen.insert(name) {
                    members.push_back(parent.dn);
                }
            }
            if seen.len() > NESTED_GROUPS_MAX {
                return Err(format!("the user is in more than {NESTED_GROUPS_MAX} groups"));
            }
        }
        Ok(Some(false))
    }

    /// Returns the strings of a text query, or `None` if they are unknown. A missing entry or
    /// attribute has no strings.
    async fn values(
        &self,
        text: &Text,
        fill: fn(&Variables, &str) -> String,
    ) -> Result<Option<Vec<String>>, Failure> {
        let (dn, attribute) = match text {
            Text::Pattern(pattern) => return Ok(Some(vec![fill(self.variables, pattern)])),
            Text::Attribute { dn, attribute } => (self.variables.fill_dn(dn), attribute),
        };
        Ok(match self.search(&dn, Scope::Base, ANY_ENTRY, Some(attribute)).await? {
            Found::Entries(found) => Some(found.into_iter().flat_map(|it| it.values).collect()),
            Found::NoBase => Some(Vec::new()),
            Found::Unknown => None,
        })
    }

    async fn search(
        &self,
        base: &str,
        scope: Scope,
        filter: &str,
        attribute: Option<&str>,
    ) -> Result<Found, Failure> {
        self.directory.search(self.identity, Search { base, scope, filter, attribute }).await
    }

    fn user_dn(&self) -> &str {
        self.variables.get("user_dn").unwrap_or_default()
    }
}

fn any_matches(subjects: &[String], regexes: &[String]) -> Truth {
    for regex in regexes {
        let pattern =
            Pattern::new(regex).map_err(|_| format!("invalid regular expression {regex:?}"))?;
        for subject in subjects {
            // As a mismatch, an abandoned search would grant access under `not`.
            let abandoned = || format!("the regular expression {regex:?} backtracks too much");
            if pattern.try_match(subject).ok_or_else(abandoned)? {
                return Ok(Some(true));
            }
        }
    }
    Ok(Some(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_search_fails_the_query() {
        let search = |subject: String| any_matches(&[subject], &["^(a|aa)+(?=b)$".to_owned()]);
        assert_eq!(search("aa".to_owned()), Ok(Some(false)));
        assert!(search("a".repeat(255)).unwrap_err().ends_with("backtracks too much"));
    }
}
