//! The running broker on this machine, which opens and closes the listeners of plugins.

use super::enabled::warn;
use super::{Names, Options};
use crate::Failure;
use crate::control_api::{APP, AppState, AppStatus, PLUGINS, PluginChange, PluginOutcome};
use crate::target::Target;
use crate::verbs::matches_node_name;
use anyhow::anyhow;
use leveret_client::http::Method;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The default of `--timeout`, in seconds.
const TIMEOUT_S: u64 = 60;

/// The interval at which a starting broker is asked for its state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A broker that runs.
pub(super) struct Broker {
    target: Target,
    runtime: Runtime,
    timeout: Duration,
    /// The plugins that had a listener when the broker was found.
    pub(super) listening: Names,
}

impl Broker {
    /// Returns the broker, or `None` if the command is to work on the list alone. It waits for a
    /// broker that is starting, because that one has read the list already.
    ///
    /// # Errors
    /// Fails if the runtime cannot be created.
    // rabbitmq: without --online or --offline, a node that is down makes the command offline
    pub(super) fn find(target: Target, options: &Options) -> anyhow::Result<Option<Self>> {
        if options.offline {
            return Ok(None);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let timeout = Duration::from_secs(options.timeout.unwrap_or(TIMEOUT_S));
        let broker = Self { target, runtime, timeout, listening: Names::new() };
        let answer = broker.within_timeout(async { Ok(broker.settled_status().await) });
        let is_silent = answer.is_err();
        let reason = match answer.flatten() {
            Ok(status) if !is_meant(&status.node, options) => {
                format!("the broker on this machine is {}, not {}", status.node, options.node())
            }
            // An earlier release, which may run until its restart, lacks the route.
            Ok(AppStatus { state: AppState::Running, .. }) => {
                match broker.change(&PluginChange::default()) {
                    Ok(PluginOutcome { listening, .. }) => {
                        return Ok(Some(Self { listening, ..broker }));
                    }
                    Err(error) => format!("the broker cannot change its plugins ({error})"),
                }
            }
            Ok(AppStatus { state: AppState::Stopped, .. }) if !options.online => return Ok(None),
            Ok(AppStatus { state: AppState::Stopped, .. }) => "the broker is stopped".to_owned(),
            Ok(_) => "the broker waits for other nodes".to_owned(),
            Err(_) if !options.online && !is_silent => return Ok(None),
            Err(error) => {
                format!("no broker answers in {}: {}", broker.directory(), error.root_cause())
            }
        };
        warn(&anyhow!("{reason}; only the list is used"));
        Ok(None)
    }

    /// Applies a change, completely or not at all.
    pub(super) fn change(&self, change: &PluginChange) -> anyhow::Result<PluginOutcome> {
        let outcome = self.within_timeout(self.target.post(PLUGINS, change))?;
        Ok(serde_json::from_value(outcome)?)
    }

    fn directory(&self) -> String {
        self.target.directory().display().to_string()
    }

    async fn settled_status(&self) -> anyhow::Result<AppStatus> {
        loop {
            let status = self.target.call(Method::GET, APP, None).await?;
            let status: AppStatus = serde_json::from_value(status)?;
            if status.state != AppState::Starting {
                return Ok(status);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn within_timeout<T>(
        &self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let result =
            self.runtime.block_on(async { tokio::time::timeout(self.timeout, work).await });
        result.unwrap_or_else(|_| {
            let seconds = self.timeout.as_secs();
            let text = format!("timed out after {seconds} s; raise the limit with --timeout");
            Err(Failure::timed_out(text).into())
        })
    }
}

/// Returns whether `--node` is absent or names the broker on this machine.
fn is_meant(node: &str, options: &Options) -> bool {
    let Some(named) = &options.node else { return true };
    matches_node_name(node, named.strip_suffix("@localhost").unwrap_or(named))
}
