//! The `leveret` binary. The code is in the library, so that tests can run a broker in their own
//! process.

/// Message blocks are allocated on one thread and freed on another, which jemalloc handles well.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    leveret_server::run()
}
