//! Peer discovery: a new node asks its seeds in rounds, until it can join their cluster or may
//! create it. It never gives up and starts alone.

use super::joining;
use super::membership::MemberRecord;
use super::remote;
use super::responses::Rejection;
use super::settings::ClusterSettings;
use super::sources::{self, Candidate};
use super::standing::{Rank, Role, STANDING, Standing};
use crate::clock::Clock;
use axum::Router;
use axum::extract::{Json, State};
use axum::routing::post;
use leveret_cluster::JoinError;
use leveret_cluster::admission::discovery::{Presence, Step, Survey, decide};
use leveret_cluster::transport::HandshakeError;
use leveret_cluster::wire::HandshakeRefusal;
use leveret_ctl::control_api::INIT;
use leveret_engine::Timestamp;
use parking_lot::Mutex;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tracing::{info, warn};

/// The longest pause between rounds. `discovery_retry_interval` can only shorten it.
const ROUND_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// How often an unchanged reason for waiting is logged again, in milliseconds.
const REMINDER_MS: u64 = 30_000;

/// How long a node defers to a lower one that has asked it and that its own seeds do not list, in
/// milliseconds. That node asks again in every round.
const DEFER_MS: u64 = 30_000;

/// The discovery of one new node.
pub(super) struct Discovery {
    settings: ClusterSettings,
    clock: Arc<Clock>,
    progress: Mutex<Progress>,
}

/// One lock covers both fields. A lower node that is told [`Role::New`] therefore knows that this
/// one will not create a cluster.
#[derive(Default)]
struct Progress {
    /// The last lower node that asked, and when.
    lower: Option<(Rank, Timestamp)>,
    /// The cluster that this node has created.
    created: Option<MemberRecord>,
}

impl Discovery {
    pub(super) fn new(settings: &ClusterSettings, clock: &Arc<Clock>) -> Arc<Self> {
        Arc::new(Self {
            settings: settings.clone(),
            clock: Arc::clone(clock),
            progress: Mutex::default(),
        })
    }

    /// Returns the routes with which other new nodes and the operator reach this one.
    pub(super) fn router(self: &Arc<Self>) -> Router {
        let router = Router::new().route(STANDING, post(standing)).route(INIT, post(init));
        router.with_state(Arc::clone(self))
    }

    /// Returns this node's membership, once it has joined or created a cluster.
    pub(super) async fn run(&self) -> MemberRecord {
        let started = self.clock.now();
        let sources = &self.settings.sources;
        let mut logged = (String::new(), started);
        loop {
            if let Some(record) = self.progress.lock().created.clone() {
                return record;
            }
            let waited = Duration::from_millis(self.clock.now().since(started));
            let reason = match self.round(waited).await {
                Ok(record) => return record,
                Err(reason) => reason,
            };
            let now = self.clock.now();
            if reason != logged.0 || now.since(logged.1) >= REMINDER_MS {
                warn!("waiting to form a cluster: {reason}");
                logged = (reason, now);
            }
            tokio::time::sleep(sources.formation.retry_interval.min(ROUND_INTERVAL_MAX)).await;
        }
    }

    /// Asks all seeds once and acts on their answers. The error is the reason for waiting.
    async fn round(&self, waited: Duration) -> Result<MemberRecord, String> {
        let settings = &self.settings;
        let rank = self.settings.rank();
        let (mut survey, older) = survey(settings, Some(rank.clone())).await;
        for address in older {
            match settings.join(&address).await {
                Ok(record) => return Ok(joined(record, &address)),
                Err(JoinError::Greet(HandshakeError::Refused {
                    refused: HandshakeRefusal::NoCluster { .. },
                    ..
                })) => {
                    let rank =
                        Rank { is_unlisted: false, address: address.clone(), name: String::new() };
                    survey.answers.push((address, Standing { rank, role: Role::New }));
                }
                Err(error) => survey.silent.push((error.to_string(), Presence::Configured)),
            }
        }
        match decide(&survey, &rank, waited) {
            Step::Join(address) => {
                joining::enter(settings, &address).await.map(|record| joined(record, &address))
            }
            Step::Invite(address) => {
                joining::invite(settings, &address).await.map_err(|error| error.to_string())?;
                Err(format!("the standalone broker at {address} restarts as the first node"))
            }
            Step::Create => self.create(),
            Step::Wait(reason) => Err(reason),
        }
    }

    fn create(&self) -> Result<MemberRecord, String> {
        let mut progress = self.progress.lock();
        let now = self.clock.now();
        if let Some((rank, at)) = &progress.lower
            && now.since(*at) < DEFER_MS
            && !self.settings.sources.has_seed_pod()
        {
            return Err(format!("{} is to create it", rank.name));
        }
        info!("no other node belongs to a cluster; creating a new cluster");
        let create = || self.settings.create_cluster().provisional();
        Ok(progress.created.get_or_insert_with(create).clone())
    }
}

fn joined(record: MemberRecord, seed: &str) -> MemberRecord {
    info!(%seed, node = %record.node(), "joined the cluster");
    record
}

/// Returns the standings of the other nodes that the seeds lead to.
pub(super) async fn standings(settings: &ClusterSettings) -> Vec<Standing> {
    survey(settings, None).await.0.answers.into_iter().map(|(_, standing)| standing).collect()
}

/// Asks all candidates at once. Also returns the addresses at which an older release may run.
async fn survey(settings: &ClusterSettings, rank: Option<Rank>) -> (Survey, Vec<String>) {
    let (rule, candidates, source_error) = settings.sources.list().await;
    let mut survey = Survey { rule, source_error, answers: Vec::new(), silent: Vec::new() };
    let mut asked = JoinSet::new();
    let mut older = Vec::new();
    let own = settings.rank();
    for candidate in candidates.into_iter().filter(|it| it.address != own.address) {
        asked.spawn(ask(settings.clone(), candidate, rank.clone()));
    }
    for (answer, presence) in asked.join_all().await {
        match answer {
            Ok((_, standing)) if standing.rank == own => {}
            Ok((_, standing)) if survey.answers.iter().any(|(_, it)| it.rank == standing.rank) => {}
            Ok(answer) => survey.answers.push(answer),
            Err(error) => match error.older_release() {
                Some(address) => older.push(address.to_owned()),
                None => survey.silent.push((error.to_string(), presence)),
            },
        }
    }
    survey.silent.sort_unstable();
    (survey, older)
}

async fn ask(
    settings: ClusterSettings,
    Candidate { address, fallback, mut presence }: Candidate,
    rank: Option<Rank>,
) -> (Result<(String, Standing), remote::CallError>, Presence) {
    let answer = remote::standing(&settings, &address, rank.clone()).await;
    if answer.is_err()
        && let Some(fallback) = fallback
        && let Ok(standing) = remote::standing(&settings, &fallback, rank).await
    {
        return (Ok((fallback, standing)), presence);
    }
    if answer.is_err()
        && presence == Presence::Guessed
        && sources::resolve(&address).await.is_empty()
    {
        presence = Presence::Absent;
    }
    (answer.map(|standing| (address, standing)), presence)
}

async fn standing(
    State(discovery): State<Arc<Discovery>>,
    Json(asker): Json<Option<Rank>>,
) -> Json<Standing> {
    let rank = discovery.settings.rank();
    let mut progress = discovery.progress.lock();
    if let Some(lower) = asker.filter(|asker| *asker < rank) {
        progress.lower = Some((lower, discovery.clock.now()));
    }
    Json(Standing { rank, role: if progress.created.is_some() { Role::Busy } else { Role::New } })
}

/// Creates the cluster at the operator's request, without waiting for other nodes.
async fn init(State(discovery): State<Arc<Discovery>>) -> Result<Json<Value>, Rejection> {
    let mut progress = discovery.progress.lock();
    if progress.created.is_some() {
        return Err(Rejection::new("this node has just created a cluster"));
    }
    let record = progress.created.insert(discovery.settings.create_cluster());
    Ok(super::responses::joined(record))
}
