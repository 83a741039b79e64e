//! Verbs that need the control socket: reading and changing the configuration, and shutdown.

use super::Options;
use super::table::Format;
use crate::control_api::{CONFIGURATION, LOCK, STOP};
use crate::output::{print_json, print_text};
use anyhow::{Context as _, bail};
use clap::Subcommand;
use leveret_client::http::Method;
use serde_json::{Value, json};
use std::time::Duration;

/// Interval between checks whether a stopping broker still responds.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Verbs that control the broker process.
#[derive(Debug, Subcommand)]
#[command(rename_all = "snake_case")]
pub(super) enum LocalVerb {
    /// Print the effective configuration, without secrets.
    ///
    /// Needs the control socket; does not work with --url.
    Environment,
    /// Set the log level until the next restart.
    ///
    /// Needs the control socket; does not work with --url.
    SetLogLevel {
        /// One of debug, info, warning, error or none.
        level: String,
    },
    /// Set the memory alarm threshold until the next restart.
    ///
    /// Publishers are blocked while the broker uses more memory than this. Give a fraction (`0.4`)
    /// or a size (`absolute 4GB`). Needs the control socket; does not work with --url.
    SetVmMemoryHighWatermark {
        /// Fraction of total memory, such as 0.4, or the word `absolute`.
        share: String,
        /// After `absolute`: a size in bytes or with a unit, such as 4GB.
        amount: Option<String>,
    },
    /// Set the disk alarm threshold until the next restart.
    ///
    /// Publishers are blocked while less disk space than this is free. Give a size (`5GB`) or a
    /// multiple of total memory (`mem_relative 1.0`). Needs the control socket; does not work with
    /// --url.
    SetDiskFreeLimit {
        /// Size in bytes or with a unit, such as 5GB, or the word `mem_relative`.
        limit: String,
        /// After `mem_relative`: a multiple of total memory, such as 1.0.
        share: Option<f64>,
    },
    /// Shut the broker down and wait until it has released its data.
    ///
    /// A service manager such as systemd may restart it. Needs the control socket; does not work
    /// with --url.
    #[command(alias = "shutdown")]
    Stop {
        #[arg(hide = true)]
        pidfile: Option<String>,
        #[arg(long, hide = true, alias = "no-wait")]
        wait: bool,
    },
}

impl LocalVerb {
    pub(super) async fn run(&self, options: &Options) -> anyhow::Result<()> {
        let (message, values) = match self {
            Self::Environment => return environment(options).await,
            Self::Stop { .. } => return stop(options).await,
            Self::SetLogLevel { level } => (
                format!("Setting log level to \"{level}\" ..."),
                json!({"log": {"level": map_log_level(level)}}),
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
        options.print_info(&message);
        options.target.call(Method::POST, CONFIGURATION, Some(&values)).await.map(drop)
    }
}

/// Maps a rabbitmqctl log level to leveret's.
fn map_log_level(level: &str) -> &str {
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
            let share: f64 =
                share.parse().context("expected a fraction of total memory, such as 0.4")?;
            Ok(json!(share))
        }
        _ => bail!("expected a fraction such as 0.4, or a size such as `absolute 4GB`"),
    }
}

fn disk_limit(limit: &str, share: Option<f64>, memory: Option<u64>) -> anyhow::Result<Value> {
    match (limit, share) {
        ("mem_relative", Some(share)) => {
            let memory = memory.context("cannot determine the total memory")?;
            Ok(json!((memory as f64 * share) as u64))
        }
        (limit, None) if limit != "mem_relative" => Ok(json!(limit)),
        _ => {
            bail!("expected a size such as 5GB, or a multiple of memory such as `mem_relative 1.0`")
        }
    }
}

async fn environment(options: &Options) -> anyhow::Result<()> {
    let values = options.target.get(CONFIGURATION).await?;
    if options.formatter == Format::Json {
        print_json(&format!("{values:#}"));
        return Ok(());
    }
    options.print_info("Configuration of the broker ...");
    let table: toml::Table = serde_json::from_value(values)?;
    print_text(&toml::to_string(&table)?);
    Ok(())
}

async fn stop(options: &Options) -> anyhow::Result<()> {
    options.print_info("Stopping the broker ...");
    let lock = options.target.directory().join(LOCK);
    let holder = std::fs::read(&lock).ok();
    options.target.call(Method::POST, STOP, None).await?;
    // A script may start the next broker at once, which needs the lock. If a service manager has
    // done so, the file has another process id.
    let is_locked = || {
        let file = std::fs::File::open(&lock);
        std::fs::read(&lock).ok() == holder
            && file.is_ok_and(|file| file.try_lock_shared().is_err())
    };
    while is_locked() || holder.is_none() && super::app::status(&options.target).await.is_ok() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_accept_rabbitmqctl_syntax() {
        assert_eq!(watermark("0.4", None).unwrap(), json!(0.4));
        assert_eq!(watermark("absolute", Some("4GB")).unwrap(), json!("4GB"));
        assert!(watermark("absolute", None).is_err() && watermark("0.4", Some("4GB")).is_err());
        assert_eq!(disk_limit("5GB", None, None).unwrap(), json!("5GB"));
        assert_eq!(disk_limit("mem_relative", Some(1.5), Some(1000)).unwrap(), json!(1500));
        assert!(disk_limit("mem_relative", None, Some(1000)).is_err());
    }
}
