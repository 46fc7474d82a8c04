//! The DKVS server: `dkvs-server [IP PORT [key value]...]`.

/// A server allocates for every message, and this allocator is faster than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    dkvs_metrics::build_info::set_commit(env!("DKVS_COMMIT"));
    dkvs_daemon::main()
}
