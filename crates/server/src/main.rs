//! The `leveret` binary and its allocator. The other code is in the library, so that tests can run
//! a broker in their own process.

use tikv_jemalloc_ctl::{Access as _, AsName as _, arenas};

/// Message blocks are allocated on one thread and freed on another, which jemalloc handles well.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// How long jemalloc keeps freed pages by default, in milliseconds.
const JEMALLOC_DECAY_MS: isize = 10_000;

/// How long it keeps them here. A busy broker reuses pages sooner than that, and the remainder
/// would only add to its peak.
const DECAY_MS: isize = 1000;

fn main() -> std::process::ExitCode {
    if let Err(error) = shorten_decay() {
        eprintln!("warning: cannot configure the allocator: {error}");
    }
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

/// Applies [`DECAY_MS`] to the first arena and to those of later threads, unless `MALLOC_CONF` has
/// changed the time.
fn shorten_decay() -> tikv_jemalloc_ctl::Result<()> {
    let configured_ms: isize = "opt.dirty_decay_ms\0".name().read()?;
    if configured_ms == JEMALLOC_DECAY_MS {
        "arenas.dirty_decay_ms\0".name().write(DECAY_MS)?;
        "arena.0.dirty_decay_ms\0".name().write(DECAY_MS)?;
    }
    Ok(())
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
