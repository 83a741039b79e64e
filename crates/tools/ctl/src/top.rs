//! `leveret top`: a live terminal view of a broker, drawn from periodic management API requests.

mod list;
mod screen;
mod snapshot;
mod view;

use crate::output::print_text;
use crate::target::{LocalHost, Target};
use clap::Args;
use list::{List, Sort};
use screen::{Input, Screen};
use snapshot::Snapshot;
use std::io::IsTerminal as _;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::sleep;
use view::View;

/// Show a live view of a broker's queues, connections and message rates.
///
/// Keys: v switches between queues and connections, and q quits. m, r, n and c sort queues by
/// messages, publish rate, name and consumers; they sort connections by bytes out, bytes in, name
/// and channels.
#[derive(Debug, Args)]
pub struct TopArgs {
    #[command(flatten)]
    target: Target,
    /// The list to show at startup.
    #[arg(long, value_enum, default_value = "queues")]
    list: List,
    /// List only the queues and connections of this virtual host [default: all virtual hosts].
    #[arg(short = 'p', long, value_name = "VHOST")]
    vhost: Option<String>,
    /// Refresh interval in seconds, from 0.2 to 3600.
    #[arg(long, value_name = "SECONDS", default_value_t = 2.0, value_parser = parse_interval)]
    interval: f64,
    /// The sort order at startup.
    #[arg(long, value_enum, default_value = "messages")]
    sort: Sort,
    /// Print one snapshot and exit. Implied when standard output is not a terminal.
    #[arg(long)]
    once: bool,
}

/// How long a refresh may take before the screen says that the broker does not respond.
const OVERDUE_AFTER: Duration = Duration::from_secs(5);

/// Runs `leveret top`.
///
/// # Errors
/// Fails if the broker is unreachable at startup or refuses the request.
pub fn run(mut args: TopArgs, host: LocalHost) -> anyhow::Result<ExitCode> {
    args.target.set_local_host(host);
    let args = &args;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        // Fetch before switching to the alternate screen, so that an error stays visible.
        let snapshot = Snapshot::fetch(args, (args.list, args.sort)).await?;
        if args.once || !std::io::stdout().is_terminal() {
            print_text(&snapshot.text());
            return Ok(ExitCode::SUCCESS);
        }
        Box::pin(watch(args, snapshot)).await
    })
}

/// Rejects NaN, which `clamp` would pass on to a panicking `Duration` constructor.
fn parse_interval(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|seconds: &f64| !seconds.is_nan()).ok_or("not a number of seconds")
}

/// Refreshes the screen until a key or a signal ends it. Input is handled while a request is
/// pending, so a broker that hangs cannot hold the terminal.
async fn watch(args: &TopArgs, first: Snapshot) -> anyhow::Result<ExitCode> {
    let mut screen = Screen::enter()?;
    let interval = Duration::from_secs_f64(args.interval.clamp(0.2, 3600.0));
    let mut view = View { snapshot: first, problem: None };
    let mut wanted = (args.list, args.sort);
    let mut delay = interval;
    loop {
        let mut refresh = pin!(async move {
            sleep(delay).await;
            Snapshot::fetch(args, wanted).await
        });
        let mut overdue = pin!(sleep(delay + OVERDUE_AFTER));
        let mut is_overdue = false;
        delay = loop {
            screen.draw(&view)?;
            tokio::select! {
                fetched = &mut refresh => {
                    view.update(fetched);
                    break interval;
                }
                () = &mut overdue, if !is_overdue => {
                    is_overdue = true;
                    view.problem = Some("the broker does not respond".into());
                }
                input = screen.input() => match input {
                    Input::Quit(code) => return Ok(code.into()),
                    Input::Redraw => {}
                    Input::Key(key) => {
                        if let Some(changed) = select(wanted, key) {
                            wanted = changed;
                            break Duration::ZERO;
                        }
                    }
                },
            }
        };
    }
}

/// Returns the list and sort order after a key, or `None` if the key has no meaning.
fn select((list, sort): (List, Sort), key: char) -> Option<(List, Sort)> {
    if key == 'v' { Some((list.next(), sort)) } else { Some((list, Sort::from_key(key)?)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_switch_the_list_and_the_sort_order() {
        let after = |key| select((List::Queues, Sort::Rate), key);
        assert_eq!(after('v'), Some((List::Connections, Sort::Rate)));
        assert_eq!(after('n'), Some((List::Queues, Sort::Name)));
        assert_eq!(after('x'), None);
    }

    #[test]
    fn interval_must_be_a_number() {
        assert_eq!(parse_interval("0.5"), Ok(0.5));
        assert!(parse_interval("nan").is_err());
    }
}
