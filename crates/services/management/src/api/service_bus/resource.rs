//! The paths of the administration API. The case of their keywords is ignored.

use std::borrow::Cow;

use axum::http::StatusCode;
use percent_encoding::percent_decode_str;

use super::failure::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Resource<'a> {
    Namespace,
    Queues,
    Topics,
    /// A queue or a topic, whose name may contain slashes.
    Entity(&'a str),
    Subscriptions {
        topic: &'a str,
    },
    Subscription {
        topic: &'a str,
        name: &'a str,
    },
    Rules {
        topic: &'a str,
        subscription: &'a str,
    },
    Rule {
        topic: &'a str,
        subscription: &'a str,
        name: &'a str,
    },
}

/// Removes the percent escapes of a path.
pub(super) fn decode(path: &str) -> Result<Cow<'_, str>, Failure> {
    let decoded = percent_decode_str(path).decode_utf8();
    decoded.map_err(|_| Failure::bad_request("The path is not valid UTF-8."))
}

impl<'a> Resource<'a> {
    pub(super) fn parse(path: &'a str) -> Result<Self, Failure> {
        let path = path.trim_matches('/');
        let folded = format!("{}/", path.to_ascii_lowercase());
        let unknown = || Failure::new(StatusCode::NOT_FOUND, format!("'/{path}' is no resource."));
        let Some(end) = folded.find("/subscriptions/") else {
            return match &*folded {
                "/" => Err(unknown()),
                "$namespaceinfo/" => Ok(Self::Namespace),
                "$resources/queues/" => Ok(Self::Queues),
                "$resources/topics/" => Ok(Self::Topics),
                _ => Ok(Self::Entity(path)),
            };
        };
        let (topic, rest) = path.split_at(end);
        let is_rules = |word: &str| word.eq_ignore_ascii_case("rules");
        match rest.split('/').skip(2).collect::<Vec<_>>()[..] {
            [] => Ok(Self::Subscriptions { topic }),
            [name] => Ok(Self::Subscription { topic, name }),
            [subscription, word] if is_rules(word) => Ok(Self::Rules { topic, subscription }),
            [subscription, word, name] if is_rules(word) => {
                Ok(Self::Rule { topic, subscription, name })
            }
            _ => Err(unknown()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_case_and_slashes() {
        let (topic, subscription) = ("A/b", "S");
        for (path, expected) in [
            ("/$Resources/Queues", Some(Resource::Queues)),
            ("/A/b", Some(Resource::Entity("A/b"))),
            ("/A/b/Subscriptions/", Some(Resource::Subscriptions { topic })),
            ("/A/b/subscriptions/S", Some(Resource::Subscription { topic, name: "S" })),
            ("/A/b/subscriptions/S/rules", Some(Resource::Rules { topic, subscription })),
            (
                "/A/b/Subscriptions/S/Rules/R",
                Some(Resource::Rule { topic, subscription, name: "R" }),
            ),
            ("/A/b/Subscriptions/S/other", None),
            ("/", None),
        ] {
            assert_eq!(Resource::parse(path).ok(), expected, "{path}");
        }
    }
}
