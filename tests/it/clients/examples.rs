//! Runs the example programs against real nodes. Each example makes its own assertions, and the
//! tests check its output.

use std::path::{Path, PathBuf};

use highwater_common::isolation::isolated_command;
use tokio::process::Command;

use crate::support::cluster::send;
use crate::support::node::{Node, run_to_exit, serve_args, wait_until_ready};

/// Returns the path of an example binary, which Cargo builds alongside the tests.
fn example_path(example: &str) -> PathBuf {
    let test = std::env::current_exe().unwrap();
    let profile = test.ancestors().nth(2).unwrap();
    let example_path = profile.join("examples").join(example);
    assert!(
        example_path.exists(),
        "the example is not built: run `cargo build --examples`, or run the tests without a target filter"
    );
    example_path
}

/// Starts a single node and returns it with its URL.
async fn node(directory: &Path, name: &str) -> (Node, String) {
    let data_dir = directory.join(name);
    let node = Node::start(
        &directory.join(format!("{name}.log")),
        serve_args(&data_dir),
    );
    (node, wait_until_ready(&data_dir).await)
}

/// Runs an example against these nodes and returns its standard output.
async fn run_example(example: &str, urls: &[&str]) -> String {
    let mut command = Command::from(isolated_command(example_path(example)));
    command
        .env("HIGHWATER_URL", urls.join(","))
        .kill_on_drop(true);
    let output = run_to_exit(command).await;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{example}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn examples_succeed_with_expected_output() {
    let directory = tempfile::tempdir().unwrap();
    let (_node, url) = node(directory.path(), "one").await;
    let created = send("PUT", &format!("{url}/v1/sequences/albums"), "{}", &[]).await;
    assert_eq!(created.status, 201, "{}", created.text);

    assert_eq!(
        run_example("worker", &[&url]).await,
        "1\n2\n3\nunused: [Range { first: 4, last: 100, increment: 1 }]\n"
    );
    assert_eq!(
        run_example("photos", &[&url]).await,
        "auto-increment ids collide: UNIQUE constraint failed: photos.id\n\
         Europe stores 1 to 5\n\
         America stores 6 to 10\n\
         Europe stores 11 to 15\n\
         4 photos move from Europe to America and keep their ids\n\
         5 photos move from America to Europe and keep their ids\n\
         all photos merge into one database without a collision\n"
    );
    assert_eq!(
        run_example("replay", &[&url]).await,
        "A gets 1 to 3, uses 1 and crashes\n\
         B gets 4 to 6 and uses 4\n\
         A's replacement gets 7 to 9 and uses them\n\
         a response is lost, and a retry with the same key returns 10 to 12\n\
         gaps: [2, 3]\n"
    );
    assert_eq!(
        run_example("order", &[&url]).await,
        "A leases 1 to 3 and pauses\n\
         B leases 4 to 6\n\
         B stores 4\n\
         A resumes and stores 1\n\
         the highest id is not the newest row: store a timestamp to order rows by time\n"
    );
}

#[tokio::test]
async fn odd_even_example_succeeds_with_expected_output() {
    let directory = tempfile::tempdir().unwrap();
    let (_odd, odd) = node(directory.path(), "odd").await;
    let (_even, even) = node(directory.path(), "even").await;

    let output = run_example("odd_even", &[&odd, &even]).await;

    assert_eq!(
        output,
        "tickets in request order: [1, 3, 5, 2, 7, 4]\n\
         the tickets are unique but not ordered\n\
         both servers are retired, and a single sequence starts above 7\n\
         ids from the new sequence: [8, 9, 10, 11]\n"
    );
}
