//! The `quorate` binary. All of its logic is in [`quorate::cli`].

use std::process::ExitCode;

/// The system's allocator returns large buffers to the kernel at once, so that each record pays for new pages. Programs
/// that use the library choose their own allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quorate::cli::main()
}
