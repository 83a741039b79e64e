//! `PATCH /queues/V/Q`: changes the type and the arguments of a queue in place, on its leader.

pub(super) mod former;
mod letters;
mod report;
mod request;

use super::{ApiResult, App, Request, lookup, reply};
use crate::admin::Feature;
use crate::aggregate::RequestHead;
use crate::caller::Caller;
use crate::error::ApiError;
use crate::json;
use crate::task::run_blocking;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use leveret_api::{QueueChangeError, QueueChangeReport};
use leveret_model::command::{QueueChange, TopologyCommand};
use leveret_model::settings::DeliveryLimitRules;
use leveret_model::topology::queue_changes::{ChangePreview, Requester, reason_of, refusal};
use leveret_model::view::changes::{ChangeImpact, ConflictKind};
use leveret_model::{BrokerError, Permission, QueueKind, QueueMeta};
use request::ChangeRequest;

/// The feature level that has the command.
pub(super) const FEATURE_LEVEL: u8 = 3;

pub(super) async fn patch(request: Request) -> ApiResult {
    let [vhost, name] = request.path();
    let parameters = request.parse_query()?;
    let Request { app, caller, head, body, .. } = request;
    caller
        .authorize(|| lookup::check_permission(&app, &caller, &vhost, &name, Permission::Configure))
        .await?;
    let fields = body.fields().await?;
    let queue = lookup::queue(&app, &caller, &vhost, &name)?;
    let wanted = ChangeRequest::parse(&fields, &parameters, &queue)?;
    let edit = Edit { app: &app, caller: &caller, queue: &queue, wanted: &wanted };

    let requester = Requester::Operator(caller.name());
    let now = app.admin.now();
    let change = app.read(|topology| topology.queue_change(&queue, &wanted.patch, requester, now));
    let change = match change {
        Ok(change) => change,
        Err(error) => return edit.refuse(report::unchanged(&queue, &wanted), &error),
    };
    let user = caller.user();
    caller
        .authorize(|| app.read(|topology| topology.authorise_queue_change(user, &change)))
        .await?;
    lookup::check_leader(&app, &queue)?;
    match lookup::remote_leader(&app, &queue) {
        Some(node) => edit.forward(&node, &head, fields.to_bytes()).await,
        None => edit.run(change).await,
    }
}

/// One request to change one queue, whose permissions have been checked.
struct Edit<'a> {
    app: &'a App,
    caller: &'a Caller,
    queue: &'a QueueMeta,
    wanted: &'a ChangeRequest,
}

impl Edit<'_> {
    async fn forward(&self, leader: &str, head: &RequestHead, body: Vec<u8>) -> ApiResult {
        // Below that level, the leader may run a release without this route.
        if let Err(error) = self.check_feature_level() {
            return self.refuse(report::unchanged(self.queue, self.wanted), &error);
        }
        let response = self.app.forward(leader, self.caller, head, body).await;
        if self.wanted.is_dry_run {
            return response;
        }
        let response = response.map_err(|error| {
            error.with_context("the change may have been made; repeating it is safe")
        })?;
        if response.status().is_success() {
            // The caller's next declare or request on this node must find the changed queue.
            self.app.admin.catch_up().await;
        }
        Ok(response)
    }

    /// Examines a change on the queue's leader, and makes it unless it is refused or a dry run.
    async fn run(&self, change: QueueChange) -> ApiResult {
        let preview = match self.preview(&change).await {
            Ok(preview) => preview,
            Err(error) => return self.refuse(report::unchanged(self.queue, self.wanted), &error),
        };
        let user = self.caller.user();
        self.caller
            .authorize(|| self.app.read(|it| it.authorise_dead_letters(user, &preview)))
            .await?;
        let admin = self.app.admin_for(Feature::QueueChanges)?;
        let Some(impact) = admin.change_impact(&preview.after) else {
            return Err(ApiError::unavailable("the queue's leader is changing; try again"));
        };
        if !change.changes_arguments() {
            return reply(report::without_effect(self.queue, self.wanted, &impact));
        }
        let after = preview.after.clone();
        let mut report = report::of_change(self.app, self.queue, self.wanted, preview, &impact);
        letters::check(self.app, after, &impact, &mut report).await;
        let checked = self.check_consumers(&impact).and_then(|()| self.check_feature_level());
        if let Err(error) = checked {
            return self.refuse(report, &error);
        }
        if impact.needs_force() && !self.wanted.is_forced {
            report.needs_force = true;
            let error = refusal(self.queue, report::removal(&report.messages, &impact));
            return self.refuse(report, &error);
        }
        if !self.wanted.is_dry_run {
            let quorum = QueueKind::Quorum.name();
            let becomes_quorum = report.kind == quorum && self.queue.kind != QueueKind::Quorum;
            self.commit(change, becomes_quorum).await?;
        }
        reply(report)
    }

    async fn preview(&self, change: &QueueChange) -> Result<ChangePreview, BrokerError> {
        let command = TopologyCommand::from(change.clone()).by(self.caller.name());
        if change.changes_arguments() {
            self.app.read(|topology| topology.check_bounds(&command))?;
        }
        if let Some(rehearsal) = self.app.read(|topology| topology.rehearsal(&command)) {
            run_blocking(move || rehearsal.run_bounded()).await?;
        }
        let rules = DeliveryLimitRules::of_version(self.app.admin.product_version());
        self.app.read(|topology| topology.preview_queue_change(change, &self.wanted.patch, rules))
    }

    fn check_consumers(&self, impact: &ChangeImpact) -> Result<(), BrokerError> {
        let mut conflicts = impact.consumers.iter();
        match conflicts.find(|conflict| conflict.kind == ConflictKind::ExclusiveRefused) {
            Some(conflict) => {
                let tag = &conflict.tag;
                let problem = conflict.kind.describe();
                Err(refusal(self.queue, format!("consumer '{tag}' {problem}; cancel it first")))
            }
            None => Ok(()),
        }
    }

    fn check_feature_level(&self) -> Result<(), BrokerError> {
        let level = self.app.admin.feature_level();
        if level >= FEATURE_LEVEL {
            return Ok(());
        }
        let reason = format!(
            "that needs feature level {FEATURE_LEVEL}, and the level is {level}; upgrade every \
             node and remove cluster.feature_level_max (`leveret cluster status` names what holds \
             the level)"
        );
        Err(refusal(self.queue, reason))
    }

    async fn commit(&self, change: QueueChange, becomes_quorum: bool) -> Result<(), ApiError> {
        if becomes_quorum {
            let persisted = self.app.admin.persist_queue(self.queue.id).await;
            persisted.map_err(|error| ApiError::unavailable(reason_of(&error)))?;
        }
        self.app.propose(self.caller, change).await.map_err(|error| match error {
            BrokerError::Validation(reason) => ApiError::bad_request(&*reason),
            other => other.into(),
        })?;
        if becomes_quorum && self.app.admin.persist_queue(self.queue.id).await.is_err() {
            return Err(ApiError::unavailable(
                "the queue has been changed, but its transient messages are still being written",
            ));
        }
        Ok(())
    }

    /// Reports a refusal: as a field in a dry run, and otherwise as an error.
    fn refuse(&self, mut report: QueueChangeReport, error: &BrokerError) -> ApiResult {
        if matches!(error, BrokerError::NotFound(_) | BrokerError::VhostNotFound(_)) {
            return Err(ApiError::not_found());
        }
        let reason = reason_of(error);
        report.refusal = Some(reason.clone());
        if self.wanted.is_dry_run {
            return reply(report);
        }
        let body =
            QueueChangeError { error: "bad_request".to_owned(), reason, preview: Some(report) };
        Ok((StatusCode::BAD_REQUEST, json::response(&body)).into_response())
    }
}
