//! The DKVS client: `dkvs-client OP [-n N] [-w W] [-r R] -- ARGS`.

/// A benchmark allocates for each operation, and the system's allocator is slower.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    dkvs_metrics::build_info::set_commit(env!("DKVS_COMMIT"));
    dkvs_cli::main()
}
