//! `/leveret/mqtt/V/retained` and `/leveret/mqtt/V/topics`: reads and deletes retained messages.
//!
//! Every request has a filter, and sees the messages that a subscription to it would get.

use super::{
    ALL_TOPICS, Detail, Search, check_keys, check_subscribe, message_to_api, open_store, page_size,
    synchronise,
};
use crate::admin::MqttStore;
use crate::api::{ApiResult, Request, reply};
use crate::error::ApiError;
use crate::list::LISTING;
use leveret_api::{
    MqttDeleted, MqttRetainedPage, MqttRetainedParameters, MqttTopicNode, MqttTopicPage,
};
use leveret_model::Permission;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

/// The topics that a deletion makes durable at a time.
const DELETED_PER_STEP: usize = 4096;

pub(in crate::api) async fn list(request: Request) -> ApiResult {
    let query = Query::of(request).await?;
    LISTING.run(move || reply(query.list())).await
}

pub(in crate::api) async fn tree(request: Request) -> ApiResult {
    let query = Query::of(request).await?;
    if !query.prefix.is_empty() && !query.prefix.ends_with('/') {
        return Err(ApiError::bad_request("the prefix must be empty or end with a slash"));
    }
    LISTING.run(move || reply(query.level())).await
}

/// Deletes the messages to whose topics the caller may publish. A client would have to subscribe to
/// a filter with wildcards to learn its topics.
pub(in crate::api) async fn delete(request: Request) -> ApiResult {
    let [vhost, filter] = request.path();
    let Request { app, caller, .. } = &request;
    let store = open_store(app, caller, &vhost).await?;
    if has_wildcard(&filter) {
        check_subscribe(app, caller, &vhost, &filter).await?;
        check_keys(app, caller, &vhost, Permission::Write, &[]).await?;
    } else {
        check_keys(app, caller, &vhost, Permission::Write, &[app.admin.mqtt_topic_key(&filter)])
            .await?;
    }
    synchronise(&*store).await?;
    let mut query = Query::all(Arc::clone(&store), filter, DELETED_PER_STEP);
    let mut result = MqttDeleted::default();
    loop {
        let step = query.clone();
        let Topics { names, next } = LISTING.finish(move || step.topics()).await;
        let mut permitted = Vec::new();
        for topic in names {
            let keys = [app.admin.mqtt_topic_key(&topic)];
            match check_keys(app, caller, &vhost, Permission::Write, &keys).await {
                Ok(()) => permitted.push(topic),
                Err(_) => result.refused += 1,
            }
        }
        result.deleted += store.delete_retained(&permitted);
        synchronise(&*store).await?;
        let Some(next) = next else { return reply(result) };
        query.from = next;
    }
}

fn has_wildcard(filter: &str) -> bool {
    filter.contains(['+', '#'])
}

/// A search of one store.
#[derive(Clone)]
struct Query {
    store: Arc<dyn MqttStore>,
    filter: String,
    search: Search,
    prefix: String,
    /// The first topic of a list, or the first name of a level.
    from: String,
    page_size: usize,
}

/// A page of topics, and the first one of the next.
struct Topics {
    names: Vec<Arc<str>>,
    next: Option<String>,
}

/// The matching topics of one node of the tree.
#[derive(Default)]
struct Branch {
    own: Option<Arc<str>>,
    n_below: u64,
}

impl Query {
    /// Returns the search of a request, if the caller may subscribe to its filter.
    async fn of(request: Request) -> Result<Self, ApiError> {
        let [vhost] = request.path();
        let given: MqttRetainedParameters = request.parse_query()?;
        let Request { app, caller, .. } = &request;
        let store = open_store(app, caller, &vhost).await?;
        let filter = given.filter.unwrap_or_else(|| ALL_TOPICS.to_owned());
        check_subscribe(app, caller, &vhost, &filter).await?;
        Ok(Self {
            search: Search::new(given.search.as_deref()),
            prefix: given.prefix.unwrap_or_default(),
            from: given.from.unwrap_or_default(),
            ..Self::all(store, filter, page_size(given.page_size)?)
        })
    }

    fn all(store: Arc<dyn MqttStore>, filter: String, page_size: usize) -> Self {
        let search = Search::new(None);
        Self { store, filter, search, prefix: String::new(), from: String::new(), page_size }
    }

    /// Visits the matching topics from `from` on.
    fn visit(&self, from: &str, mut visit: impl FnMut(&Arc<str>) -> ControlFlow<()>) {
        self.store.visit_retained(&self.filter, from.max(&self.prefix), &mut |topic| {
            if !topic.starts_with(&self.prefix) {
                return ControlFlow::Break(());
            }
            if self.search.matches(topic) { visit(topic) } else { ControlFlow::Continue(()) }
        });
    }

    fn topics(&self) -> Topics {
        let mut page = Topics { names: Vec::new(), next: None };
        self.visit(&self.from, |topic| {
            if page.names.len() == self.page_size {
                page.next = Some(topic.to_string());
                return ControlFlow::Break(());
            }
            page.names.push(Arc::clone(topic));
            ControlFlow::Continue(())
        });
        page
    }

    fn list(&self) -> MqttRetainedPage {
        let Topics { names, next } = self.topics();
        let detail = if has_wildcard(&self.filter) { Detail::Listed } else { Detail::Whole };
        let messages = names.iter().filter_map(|topic| self.store.retained(topic));
        let items = messages.map(|message| message_to_api(message, detail)).collect();
        MqttRetainedPage { items, next }
    }

    /// Returns the nodes directly below the prefix. The topics of a node are not adjacent: `a-b`
    /// lies between `a` and `a/b`.
    fn level(&self) -> MqttTopicPage {
        // The first nodes so far. One more than a page has names the next page.
        let mut branches = BTreeMap::<String, Branch>::new();
        let mut n_topics = 0;
        self.visit("", |topic| {
            n_topics += 1;
            let rest = &topic[self.prefix.len()..];
            let name = rest.split('/').next().unwrap_or_default();
            if name >= &*self.from {
                let branch = branches.entry(name.to_owned()).or_default();
                if name == rest {
                    branch.own = Some(Arc::clone(topic));
                } else {
                    branch.n_below += 1;
                }
                if branches.len() > self.page_size + 1 {
                    branches.pop_last();
                }
            }
            ControlFlow::Continue(())
        });
        let next = if branches.len() > self.page_size { branches.pop_last() } else { None };
        let items = branches.into_iter().map(|(name, branch)| {
            let message = branch.own.and_then(|topic| self.store.retained(&topic));
            let message = message.map(|message| message_to_api(message, Detail::Listed));
            MqttTopicNode { name, topics_below: branch.n_below, message }
        });
        MqttTopicPage { items: items.collect(), topics: n_topics, next: next.map(|(name, _)| name) }
    }
}
