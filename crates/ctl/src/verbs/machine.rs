//! The verbs that only the broker's machine can ask for: the configuration in force, changes of it, and the end.

use super::table::Format;
use super::{Options, print};
use crate::control_api::{CONFIGURATION, STOP};
use anyhow::{Context as _, bail};
use clap::Subcommand;
use hyper::Method;
use serde_json::{Value, json};
use std::time::Duration;

/// How often a broker that is ending is asked whether it is there.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// The broker's process.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum MachineVerb {
    /// The configuration in force. Secrets are not shown.
    Environment,
    /// Log more or less until the next start: debug, info, warning, error or none.
    SetLogLevel { level: String },
    /// Hold publishers back from other memory on, until the next start: a share as 0.4, or `absolute 4GB`.
    SetVmMemoryHighWatermark {
        /// A share of the memory there is, or `absolute`.
        share: String,
        /// Then an amount.
        amount: Option<String>,
    },
    /// Hold publishers back below other free space, until the next start: an amount as 5GB, or `mem_relative 1.0`.
    SetDiskFreeLimit {
        /// An amount, or `mem_relative`.
        limit: String,
        /// Then how many times the memory there is.
        share: Option<f64>,
    },
    /// End the broker, and wait until it serves nobody. What restarts it by itself, as systemd may, does so.
    #[command(alias = "shutdown")]
    Stop,
}

impl MachineVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let (says, values) = match self {
            Self::Environment => return environment(options).await,
            Self::Stop => return stop(options).await,
            Self::SetLogLevel { level } => (
                format!("Setting log level to \"{level}\" ..."),
                json!({"log": {"level": own_level(level)}}),
            ),
            Self::SetVmMemoryHighWatermark { share, amount } => {
                let value = watermark(share, amount.as_deref())?;
                (
                    format!("Setting memory threshold to {value} ..."),
                    json!({"resources": {"vm_memory_high_watermark": value}}),
                )
            }
            Self::SetDiskFreeLimit { limit, share } => {
                let value = disk_limit(limit, *share, options.target.memory_total())?;
                (
                    format!("Setting disk free limit to {value} ..."),
                    json!({"resources": {"disk_free_limit": value}}),
                )
            }
        };
        options.say(&says);
        options.target.call(Method::POST, CONFIGURATION, Some(&values)).await.map(drop)
    }
}

/// rabbitmqctl's names of levels as leveret has them.
fn own_level(level: &str) -> &str {
    match level {
        "warning" => "warn",
        "notice" => "info",
        "critical" | "alert" | "emergency" => "error",
        "none" => "off",
        other => other,
    }
}

fn watermark(share: &str, amount: Option<&str>) -> anyhow::Result<Value> {
    match (share, amount) {
        ("absolute", Some(amount)) => Ok(json!(amount)),
        (share, None) => {
            let share: f64 = share.parse().context("a share of the memory is a number as 0.4")?;
            Ok(json!(share))
        }
        _ => bail!("write a share of the memory as 0.4, or an amount as `absolute 4GB`"),
    }
}

fn disk_limit(limit: &str, share: Option<f64>, memory: Option<u64>) -> anyhow::Result<Value> {
    match (limit, share) {
        ("mem_relative", Some(share)) => {
            let memory = memory.context("how much memory there is cannot be read")?;
            Ok(json!((memory as f64 * share) as u64))
        }
        (limit, None) if limit != "mem_relative" => Ok(json!(limit)),
        _ => bail!("write an amount as 5GB, or `mem_relative 1.0`"),
    }
}

async fn environment(options: &Options) -> anyhow::Result<()> {
    let values = options.target.get(CONFIGURATION).await?;
    if options.formatter == Format::Json {
        print(&format!("{values:#}\n"));
        return Ok(());
    }
    options.say("Configuration of the broker ...");
    let table: toml::Table = serde_json::from_value(values)?;
    print(&toml::to_string(&table)?);
    Ok(())
}

async fn stop(options: &Options) -> anyhow::Result<()> {
    options.say("Stopping the broker ...");
    options.target.call(Method::POST, STOP, None).await?;
    while options.target.get("/api/overview").await.is_ok() {
        tokio::time::sleep(ASK_EVERY).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_written_as_rabbitmqctl_takes_them() {
        assert_eq!(watermark("0.4", None).unwrap(), json!(0.4));
        assert_eq!(watermark("absolute", Some("4GB")).unwrap(), json!("4GB"));
        assert!(watermark("absolute", None).is_err() && watermark("0.4", Some("4GB")).is_err());
        assert_eq!(disk_limit("5GB", None, None).unwrap(), json!("5GB"));
        assert_eq!(disk_limit("mem_relative", Some(1.5), Some(1000)).unwrap(), json!(1500));
        assert!(disk_limit("mem_relative", None, Some(1000)).is_err());
    }
}
