//! The responses that describe entities and rules, singly or as pages of a list.

use std::sync::Arc;

use axum::http::StatusCode;
use leveret_model::topology::Vhost;
use leveret_model::{BrokerError, Exchange, QueueMeta};
use leveret_service_bus::atom::{self, Counts, Entry, TopicCounts};
use leveret_service_bus::{Description, Error, Kind, Rule, dead_letter_queue, read};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use super::caller::KeyHolder;
use super::counts;
use super::failure::Failure;
use super::resource::Resource;
use crate::api::App;

/// The most entries of one page, as in Azure. A longer list has a link to its next page.
const PAGE_ENTRIES_MAX: usize = 100;

/// The characters that are escaped in a path. The JavaScript SDK does not decode names.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'$').remove(b'.').remove(b'-').remove(b'_').remove(b'~');

/// The part of a list that a request asks for.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(super) struct Page {
    #[serde(rename = "$skip", default)]
    skip: usize,
    #[serde(rename = "$top")]
    top: Option<usize>,
}

impl Page {
    fn len(self) -> usize {
        self.top.unwrap_or(PAGE_ENTRIES_MAX).clamp(1, PAGE_ENTRIES_MAX)
    }

    /// Returns the page's items, and one more if the list goes on.
    fn of<T>(self, all: Vec<T>) -> impl Iterator<Item = T> {
        all.into_iter().skip(self.skip).take(self.len() + 1)
    }
}

/// What a response does about counts that no leader reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Detail {
    /// It fails, because the SDKs would read missing counts as zero.
    WithCounts,
    /// It leaves them out, because the change that it reports has been made.
    CountsIfKnown,
}

impl Detail {
    fn check(self, counts: Option<Counts>, path: &str) -> Result<Option<Counts>, Failure> {
        if counts.is_none() && self == Self::WithCounts {
            let text = format!("The leader of '{path}' cannot report its counts.");
            return Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, text));
        }
        Ok(counts)
    }
}

/// What the topology knows of an entry.
struct Found {
    path: String,
    title: String,
    subject: Subject,
}

enum Subject {
    Complete(String),
    /// A queue or a subscription, which lacks its counts.
    Queue(Kind, Description, Arc<QueueMeta>, Option<Arc<QueueMeta>>),
    /// A topic, which lacks the counts of its schedule queue.
    Topic {
        description: Description,
        parts: TopicCounts,
        queue: Option<Arc<QueueMeta>>,
    },
}

pub(super) struct Documents<'a> {
    pub(super) app: &'a App,
    pub(super) holder: &'a KeyHolder<'a>,
    /// The scheme of the request.
    pub(super) scheme: &'a str,
    /// The host of the request, with its port.
    pub(super) host: &'a str,
}

impl Documents<'_> {
    pub(super) async fn get(
        &self,
        resource: &Resource<'_>,
        page: Page,
        detail: Detail,
    ) -> Result<String, Failure> {
        let (list, found) = self.app.read(|topology| {
            let missing = || BrokerError::VhostNotFound(Arc::clone(self.holder.vhost()));
            let vhost = topology.vhost(self.holder.vhost()).ok_or_else(missing)?;
            Ok::<_, Failure>(find(vhost, resource, page)?)
        })?;
        let has_more = found.len() > page.len();
        let mut entries = Vec::new();
        for Found { path, title, subject } in found.into_iter().take(page.len()) {
            let content = match subject {
                Subject::Complete(content) => content,
                Subject::Queue(kind, mut description, queue, dead_letters) => {
                    let counts = counts::of(self.app, &queue, dead_letters.as_deref()).await;
                    self.qualify_targets(&mut description);
                    let rules = self.holder.open_rules(&path, &description).unwrap_or_default();
                    atom::queue(kind, &description, &rules, detail.check(counts, &path)?)
                }
                Subject::Topic { description, parts, queue } => {
                    let counts = match queue {
                        Some(queue) => counts::of(self.app, &queue, None).await,
                        None => Some(Counts::default()),
                    };
                    let rules = self.holder.open_rules(&path, &description).unwrap_or_default();
                    atom::topic(&description, &rules, parts, detail.check(counts, &path)?)
                }
            };
            entries.push(Entry { url: self.url(&path), title, content });
        }
        let Some(list) = list else { return Ok(entries.iter().map(Entry::to_xml).collect()) };
        let url = self.url(&list);
        let top = page.len();
        let next = has_more.then(|| format!("{url}?$skip={}&$top={top}", page.skip + top));
        Ok(atom::feed(&list, &url, next.as_deref(), &entries))
    }

    fn url(&self, path: &str) -> String {
        format!("{}://{}/{}", self.scheme, self.host, utf8_percent_encode(path, ESCAPED))
    }

    /// Turns the targets of forwarding into URIs, as Azure shows them.
    fn qualify_targets(&self, description: &mut Description) {
        let targets = [&mut description.forward_to, &mut description.forward_dead_letters_to];
        for target in targets.into_iter().flatten() {
            *target = format!("sb://{}/{target}", self.host);
        }
    }
}

/// Returns the path of a resource that is a list, and the resource's entries.
fn find(
    vhost: &Vhost,
    resource: &Resource<'_>,
    page: Page,
) -> Result<(Option<String>, Vec<Found>), Error> {
    let one = |found| (None, vec![found]);
    Ok(match *resource {
        Resource::Namespace => one(Found {
            path: "$namespaceinfo".to_owned(),
            title: vhost.name().to_string(),
            subject: Subject::Complete(atom::namespace(vhost.name())),
        }),
        Resource::Queues => {
            let found = page.of(read::queues(vhost)).map(|it| of_queue(vhost, Kind::Queue, it));
            (Some("$Resources/queues".to_owned()), found.collect())
        }
        Resource::Topics => {
            let found = page.of(read::topics(vhost)).map(|it| of_topic(vhost, it));
            (Some("$Resources/topics".to_owned()), found.collect())
        }
        Resource::Entity(name) => one(match read::queue(vhost, name) {
            Ok(queue) => of_queue(vhost, Kind::Queue, queue),
            Err(_) => of_topic(vhost, read::topic(vhost, name)?),
        }),
        Resource::Subscriptions { topic } => {
            let queues = page.of(read::subscriptions(vhost, topic)?);
            let found = queues.map(|(_, queue)| of_queue(vhost, Kind::Subscription, queue));
            (Some(format!("{topic}/Subscriptions")), found.collect())
        }
        Resource::Subscription { topic, name } => {
            one(of_queue(vhost, Kind::Subscription, read::subscription(vhost, topic, name)?))
        }
        Resource::Rules { topic, subscription } => {
            let owner = &read::subscription(vhost, topic, subscription)?.name;
            let rules = page.of(read::rules(vhost, topic, subscription)?);
            (Some(format!("{owner}/Rules")), rules.map(|rule| of_rule(owner, &rule)).collect())
        }
        Resource::Rule { topic, subscription, name } => {
            let owner = &read::subscription(vhost, topic, subscription)?.name;
            one(of_rule(owner, &read::rule(vhost, topic, subscription, name)?))
        }
    })
}

fn of_queue(vhost: &Vhost, kind: Kind, queue: &Arc<QueueMeta>) -> Found {
    let own_name = if kind == Kind::Subscription { queue.name.rsplit('/').next() } else { None };
    let dead_letters = vhost.queue(&dead_letter_queue(&queue.name)).cloned();
    let description = Description::of_queue(queue, vhost);
    Found {
        path: queue.name.to_string(),
        title: own_name.unwrap_or(&queue.name).to_owned(),
        subject: Subject::Queue(kind, description, Arc::clone(queue), dead_letters),
    }
}

fn of_topic(vhost: &Vhost, topic: &Exchange) -> Found {
    let subject = Subject::Topic {
        description: Description::of_topic(topic),
        parts: read::topic_counts(vhost, topic),
        queue: vhost.schedule_queue(&topic.name).cloned(),
    };
    Found { path: topic.name.to_string(), title: topic.name.to_string(), subject }
}

fn of_rule(subscription: &str, rule: &Rule) -> Found {
    let path = format!("{subscription}/Rules/{}", rule.name);
    let title = rule.name.clone();
    Found { path, title, subject: Subject::Complete(atom::rule(rule)) }
}
