//! The `leveret` binary and its allocator. The other code is in the library, so that tests can run
//! a broker in their own process.

use tikv_jemalloc_ctl::{Access as _, AsName as _, arenas};

/// Message blocks are allocated on one thread and freed on another, which jemalloc handles well.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    leveret_server::monitor::allocator::set_purge(|| {
        if let Err(error) = purge_arenas() {
            tracing::warn!(%error, "cannot return unused memory to the system");
        }
    });
    // A build from a source archive or in a container has no repository to ask.
    let given = option_env!("LEVERET_COMMIT").filter(|commit| !commit.is_empty());
    if let Some(commit) = given.or(leveret_git_commit::head!()) {
        leveret_server::set_commit(commit);
    }
    leveret_server::run()
}

/// Returns jemalloc's unused pages to the system. Setting an arena's decay time to 0 does that at
/// once; `arena.<i>.purge` has no safe binding.
fn purge_arenas() -> tikv_jemalloc_ctl::Result<()> {
    for arena in 0..arenas::narenas::read()? {
        let key = format!("arena.{arena}.dirty_decay_ms\0");
        // Reading fails for an arena that no thread has used yet.
        let Ok(decay_ms): Result<isize, _> = key.name().read() else { continue };
        key.name().write(0_isize)?;
        key.name().write(decay_ms)?;
    }
    Ok(())
}
