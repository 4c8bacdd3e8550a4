//! The entry point of the `highwater` binary.

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// mimalloc replaces glibc's allocator, which accounts for a significant part of the CPU time per
/// grant.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    highwater::cli::main()
}
