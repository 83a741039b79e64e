//! Keeps the links of a restored backup stopped, because its original may still be running them.
//!
//! A restore leaves two files in the data directory. The first start stores all shovel and upstream
//! parameters without their owners, and removes one. The operator removes the other, which holds
//! the static shovels.

use super::host::LocalBroker;
use crate::storage::backup::{PARAMETERS_FILE, STATICS_FILE};
use leveret_engine::link::{LinkProgress, ProgressKey, ProgressSpec};
use leveret_engine::policy::federation::UPSTREAM;
use leveret_engine::{Topology, TopologyCommand};
use leveret_links::LinkError;
use leveret_links::plan::SHOVEL;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Stops the links of a marked data directory. Call it before any link runs.
pub(super) async fn stop_links(broker: &LocalBroker, data_dir: &Path) -> Result<(), LinkError> {
    let failed = |error: io::Error| LinkError::new(error.to_string());
    if !data_dir.join(PARAMETERS_FILE).try_exists().map_err(failed)? {
        return Ok(());
    }
    let stores_progress = broker.stores_progress();
    for command in broker.read(|topology| stopping_commands(topology, stores_progress)) {
        broker.propose(command).await?;
    }
    if broker.config.borrow().shovels.is_empty() {
        remove(data_dir, STATICS_FILE).map_err(failed)?;
    }
    remove(data_dir, PARAMETERS_FILE).map_err(failed)
}

/// Returns the reason why the static shovels must not run, if there is one.
pub(super) fn static_halt(data_dir: &Path) -> Option<Arc<str>> {
    let file = data_dir.join(STATICS_FILE);
    file.try_exists().unwrap_or(true).then(|| {
        let reason = format!(
            "this broker was restored from a backup, and the shovel may be running elsewhere; to \
             start it here, delete {} and send the broker SIGHUP",
            file.display()
        );
        reason.into()
    })
}

fn stopping_commands(topology: &Topology, stores_progress: bool) -> Vec<TopologyCommand> {
    let mut commands = Vec::new();
    for vhost in topology.vhosts() {
        let links = vhost.parameters().filter(|it| matches!(&**it.0, SHOVEL | UPSTREAM));
        for (component, name, value) in links {
            let Some(ownership) = vhost.ownership(component, name) else { continue };
            let names = || (Arc::clone(vhost.name()), Arc::clone(component), Arc::clone(name));
            if stores_progress && ownership.downstream_name.is_some() {
                // The link then finds its upstream queue, whatever this broker is called.
                let (vhost, component, name) = names();
                let downstream_name = ownership.downstream_name.clone();
                commands.push(TopologyCommand::SetLinkProgress(Box::new(ProgressSpec {
                    key: ProgressKey::Parameter { vhost, component, name },
                    progress: Some(LinkProgress { downstream_name, ..LinkProgress::default() }),
                    if_defined_at: None,
                })));
            }
            let (vhost, component, name) = names();
            commands.push(TopologyCommand::put_parameter(
                vhost,
                component,
                name,
                value.clone(),
                None,
            ));
        }
    }
    commands
}

/// Removes a file durably, if it exists.
fn remove(data_dir: &Path, file: &str) -> io::Result<()> {
    match fs::remove_file(data_dir.join(file)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(data_dir)?.sync_all(),
    }
}
