//! Runs the scenarios of `tests/conformance` against each buffering client.

#[path = "../../conformance/drivers/rust.rs"]
mod driver;

use std::process::Command;
use std::{env, io};

use crate::support::settings;

const RUNNER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/conformance/run.py");

fn assert_conforms(client: &str, selection: &str) {
    // The runner starts this binary again as the Rust client's driver.
    if env::var_os("HIGHWATER_TEST_IS_DRIVER").is_some() {
        // The runner checks the client's warnings.
        tracing_subscriber::fmt().with_writer(io::stderr).init();
        return driver::serve();
    }
    // The runner limits each of its waits, and prints each result as soon as it is known.
    let status = Command::new("python3")
        .args([RUNNER, client, selection])
        .env("HIGHWATER_TEST_PROGRAM", settings::program().path)
        .env("HIGHWATER_TEST_RUST_DRIVER", env::current_exe().unwrap())
        .status();

    assert!(status.unwrap().success(), "see the runner's output");
}

/// Defines three tests per client, so that they can run in parallel.
macro_rules! clients {
    ($($(#[$attribute:meta])? $client:ident,)*) => {$(
        mod $client {
            #[test]
            $(#[$attribute])?
            fn passes_odd_scenarios() {
                super::assert_conforms(stringify!($client), "--part=1/2");
            }

            #[test]
            $(#[$attribute])?
            fn passes_even_scenarios() {
                super::assert_conforms(stringify!($client), "--part=2/2");
            }

            #[test]
            #[ignore = "waits for more than 5 minutes: run scripts/test-release"]
            fn passes_long_scenarios() {
                super::assert_conforms(stringify!($client), "--long");
            }
        }
    )*};
}

clients! {
    rust,
    python_blocking,
    python_asyncio,
    node,
    go,
    java,
    #[ignore = "repeats the Rust client's scenarios: run scripts/test-release"]
    agent,
}
