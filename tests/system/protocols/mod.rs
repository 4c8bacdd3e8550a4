//! The front ends that speak the protocols of other systems, driven by those systems' own clients.

mod failover;
mod frameworks;
mod mysql;
mod postgres;
mod redis;

use std::path::Path;

use tokio::process::Command;

/// Returns the command that runs a program in `clients/`, with the libraries that
/// scripts/test-system installs. The file's extension selects the language.
fn client_program(file: &str) -> Command {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let path = root.join("tests/system/protocols/clients").join(file);
    let tools = root.join("target/tools");
    let mut command = match path.extension().unwrap().to_str().unwrap() {
        "py" => Command::new(tools.join("python/bin/python")),
        "cjs" => Command::new("node"),
        "php" => Command::new("php"),
        "rb" => Command::new("ruby"),
        "java" => Command::new("java"),
        "go" => {
            // GOPATH mode finds the libraries of Debian's -dev packages without a download.
            let mut go = Command::new("go");
            go.arg("run")
                .env("GO111MODULE", "off")
                .env("GOPATH", "/usr/share/gocode")
                .env("GOCACHE", tools.join("go-cache"));
            go
        }
        other => panic!("no interpreter for {other}"),
    };
    let jars: Vec<&str> = include_str!("clients/jars.txt").lines().collect();
    command
        .env("NODE_PATH", tools.join("node/node_modules"))
        .env("CLASSPATH", jars.join(":"));
    command.arg(path);
    command
}

/// Fills Go's build cache. On a busy machine, the first compilation of pgx takes longer than a test
/// waits for the program.
async fn compile_go_program(file: &str) {
    let mut command = client_program(file);
    // `go run` then starts `true` instead of the program.
    command.env("GOFLAGS", "-exec=true");
    assert!(command.status().await.unwrap().success());
}
