//! Test helpers that run the system's MariaDB, PostgreSQL and Redis, each as a child process on a
//! private Unix socket.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::cluster::WAIT_TIMEOUT;
use super::node::{run_to_exit, wait_until};

/// The user that the servers run as if the tests run as root. Both servers refuse to run as root.
const NOBODY: &str = "nobody";

/// A running database server, killed on drop. The test owns its directory.
pub(crate) struct Database {
    /// The socket path for clients.
    pub(crate) socket: PathBuf,
    server: Child,
    kind: Kind,
}

enum Kind {
    MariaDb,
    Postgres,
}

/// Runs a command to completion and asserts that it succeeds.
async fn run_checked(mut command: Command) {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let output = run_to_exit(command).await;
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

/// Builds a command for a database program. `scripts/test-system` installs missing ones.
fn program(path: impl AsRef<Path>) -> Command {
    let mut command = Command::new(path.as_ref());
    command.kill_on_drop(true);
    command
}

fn spawn_with_log(mut command: Command, log: &Path) -> Child {
    let log = fs::File::create(log).unwrap();
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log);
    command.spawn().unwrap()
}

/// Returns the uid and gid that the servers run as, or `None` if the tests do not run as root.
fn server_uid_gid() -> Option<(u32, u32)> {
    if !rustix::process::getuid().is_root() {
        return None;
    }
    let users = fs::read_to_string("/etc/passwd").unwrap();
    let mut rows = users.lines().map(|row| row.split(':').collect::<Vec<_>>());
    let row = rows
        .find(|row| row[0] == NOBODY)
        .expect("the user nobody exists");
    Some((row[2].parse().unwrap(), row[3].parse().unwrap()))
}

/// Creates a directory owned by the server's user, and makes its parent world-searchable.
fn home(directory: &Path, name: &str) -> PathBuf {
    fs::set_permissions(directory, Permissions::from_mode(0o755)).unwrap();
    let home = directory.join(name);
    fs::create_dir(&home).unwrap();
    if let Some((user, group)) = server_uid_gid() {
        chown(&home, Some(user), Some(group)).unwrap();
    }
    home
}

/// Starts a MariaDB server whose root user needs no password.
pub(crate) async fn maria_db(directory: &Path, name: &str) -> Database {
    let home = home(directory, name);
    let data = format!("--datadir={}", home.join("data").display());
    // A starting server would delete another server's files in a shared temporary directory.
    let temporary = format!("--tmpdir={}", home.display());
    let user = server_uid_gid().map(|_| format!("--user={NOBODY}"));
    let mut install = program("mariadb-install-db");
    install
        .args(["--no-defaults", &data, &temporary, "--skip-test-db"])
        .arg("--auth-root-authentication-method=normal")
        .args(&user);
    run_checked(install).await;
    let socket = home.join("socket");
    let path = std::env::var("PATH").unwrap_or_default();
    let mut server = program("mariadbd");
    server
        // Debian installs `mariadbd` in `/usr/sbin`, which is not on a regular user's `PATH`.
        .env("PATH", format!("{path}:/usr/sbin"))
        .args(["--no-defaults", &data, &temporary, "--skip-networking"])
        .arg(format!("--socket={}", socket.display()))
        .arg(format!("--pid-file={}", home.join("pid").display()))
        .args(&user);
    let server = spawn_with_log(server, &directory.join(format!("{name}.log")));
    let database = Database {
        socket,
        server,
        kind: Kind::MariaDb,
    };
    database.wait_until_reachable().await;
    database
}

impl Database {
    /// Returns the name of the database that exists on a new server.
    fn system_database(&self) -> &'static str {
        match self.kind {
            Kind::MariaDb => "mysql",
            Kind::Postgres => "postgres",
        }
    }

    /// Builds a client that reads SQL from standard input, prints only rows and exits at the first
    /// error.
    fn client(&self, database: &str) -> Command {
        let socket = self.socket.display();
        let mut client;
        match self.kind {
            Kind::MariaDb => {
                client = program("mariadb");
                client.args([
                    "--no-defaults",
                    "--user=root",
                    "--skip-column-names",
                    "--unbuffered",
                ]);
                client.arg(format!("--socket={socket}"));
            }
            Kind::Postgres => {
                client = program("psql");
                client.args(["-XqAt", "--username=postgres", "--set=ON_ERROR_STOP=1"]);
                client.arg(format!("--host={socket}"));
            }
        }
        client
            .arg(database)
            .stdin(Stdio::piped())
            .stderr(Stdio::piped());
        client
    }

    async fn wait_until_reachable(&self) {
        wait_until("the database accepts connections", async || {
            let session = self.session(self.system_database());
            session.finish("").await.is_ok()
        })
        .await;
    }

    /// Opens a connection.
    pub(crate) fn session(&self, database: &str) -> Session {
        let mut client = self
            .client(database)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let rows = BufReader::new(client.stdout.take().unwrap());
        Session { client, rows }
    }

    /// Runs statements that must succeed, and returns their rows.
    pub(crate) async fn run(&self, database: &str, sql: &str) -> String {
        self.session(database).finish(sql).await.unwrap()
    }

    /// Replaces a database with a new one and runs `sql` in it.
    pub(crate) async fn recreate(&self, database: &str, sql: &str) {
        let create = format!("DROP DATABASE IF EXISTS {database}; CREATE DATABASE {database};");
        self.run(self.system_database(), &create).await;
        self.run(database, sql).await;
    }

    /// Waits until a statement is waiting for a lock.
    pub(crate) async fn wait_until_blocked(&self) {
        let waiting = match self.kind {
            Kind::MariaDb => {
                "SELECT variable_value FROM information_schema.global_status
                 WHERE variable_name = 'innodb_row_lock_current_waits'"
            }
            Kind::Postgres => "SELECT count(*) FROM pg_locks WHERE NOT granted",
        };
        wait_until("a statement waits for a lock", async || {
            self.run(self.system_database(), waiting).await != "0"
        })
        .await;
    }

    /// Starts a client that repeats `sql`, which returns ids, until it fails. Deadlocks are
    /// retried, as an application would.
    pub(crate) async fn writer(&self, database: &str, sql: &str) -> Writer {
        let repeated = match self.kind {
            Kind::MariaDb => format!(
                "DELIMITER //\nBEGIN NOT ATOMIC LOOP BEGIN DECLARE EXIT HANDLER FOR 1213 BEGIN END; {sql}; END; END LOOP; END//\n"
            ),
            Kind::Postgres => format!("{sql} \\watch 0.001\n"),
        };
        let ids = tempfile::NamedTempFile::new().unwrap();
        let mut client = self
            .client(database)
            .stdout(ids.reopen().unwrap())
            .spawn()
            .unwrap();
        let mut input = client.stdin.take().unwrap();
        input.write_all(repeated.as_bytes()).await.unwrap();
        Writer { client, ids }
    }

    /// Shuts PostgreSQL down. If it were killed, it would leave a shared memory segment behind.
    pub(crate) async fn stop_postgres(mut self) {
        let server = i32::try_from(self.server.id().unwrap()).unwrap();
        kill_process(Pid::from_raw(server).unwrap(), Signal::INT).unwrap();
        let ended = timeout(WAIT_TIMEOUT, self.server.wait()).await;
        assert!(ended.unwrap().unwrap().success());
    }
}

/// A connection that stays open between statements, for example to hold a transaction open.
pub(crate) struct Session {
    client: Child,
    rows: BufReader<ChildStdout>,
}

impl Session {
    /// Runs statements that return exactly one id.
    pub(crate) async fn id(&mut self, sql: &str) -> u64 {
        self.send(sql).await;
        let mut row = String::new();
        let read = timeout(WAIT_TIMEOUT, self.rows.read_line(&mut row)).await;
        read.unwrap().unwrap();
        row.trim().parse().unwrap()
    }

    /// Runs the last statements and disconnects. Returns their rows, or the client's error message.
    pub(crate) async fn finish(mut self, sql: &str) -> Result<String, String> {
        if !sql.is_empty() {
            self.send(sql).await;
        }
        drop(self.client.stdin.take());
        let mut rows = String::new();
        let read = timeout(WAIT_TIMEOUT, self.rows.read_to_string(&mut rows)).await;
        read.unwrap().unwrap();
        let output = self.client.wait_with_output().await.unwrap();
        if output.status.success() {
            Ok(rows.trim().to_owned())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }

    async fn send(&mut self, sql: &str) {
        let input = self.client.stdin.as_mut().unwrap();
        input
            .write_all(format!("{sql};\n").as_bytes())
            .await
            .unwrap();
    }
}

/// A client that takes ids from the old counter in a loop.
pub(crate) struct Writer {
    client: Child,
    ids: tempfile::NamedTempFile,
}

impl Writer {
    pub(crate) async fn wait_until_running(&self) {
        wait_until("the writer has an id", async || {
            self.ids.as_file().metadata().unwrap().len() > 0
        })
        .await;
    }

    /// Waits until the writer fails with `error`, and returns the highest id that it received.
    pub(crate) async fn wait_until_stopped_by(self, error: &str) -> u64 {
        let output = timeout(WAIT_TIMEOUT, self.client.wait_with_output()).await;
        let output = output.expect("the old counter is still running").unwrap();
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(message.contains(error), "{message}");
        let ids = fs::read_to_string(self.ids.path()).unwrap();
        let ids = ids.split_whitespace().map(|id| id.parse().unwrap());
        ids.max().unwrap()
    }
}

/// Starts a PostgreSQL server whose superuser needs no password. Its `socket` is a directory.
pub(crate) async fn postgres(directory: &Path, name: &str) -> Database {
    let programs = fs::read_dir("/usr/lib/postgresql").expect("PostgreSQL is installed");
    let mut versions: Vec<PathBuf> = programs.map(|entry| entry.unwrap().path()).collect();
    versions.retain(|version| version.join("bin/initdb").exists());
    versions.sort();
    let programs = versions.pop().expect("PostgreSQL is installed").join("bin");
    let home = home(directory, name);
    let server = |name: &str| {
        let mut command = program(programs.join(name));
        if let Some((user, group)) = server_uid_gid() {
            command.uid(user).gid(group);
        }
        // dblink looks for client certificates in the home directory, so it must be accessible.
        command.env("HOME", &home);
        command.current_dir(&home).arg("-D").arg(home.join("data"));
        command
    };
    let mut initdb = server("initdb");
    initdb.args(["--username=postgres", "--auth=trust", "--no-sync"]);
    run_checked(initdb).await;
    let mut running = server("postgres");
    running
        .args(["-c", "listen_addresses=", "-c"])
        .arg(format!("unix_socket_directories={}", home.display()));
    let running = spawn_with_log(running, &directory.join(format!("{name}.log")));
    let database = Database {
        socket: home,
        server: running,
        kind: Kind::Postgres,
    };
    database.wait_until_reachable().await;
    database
}

/// A running Redis server, killed on drop.
pub(crate) struct Redis {
    /// The socket path for clients.
    pub(crate) socket: PathBuf,
    _server: Child,
}

impl Redis {
    pub(crate) async fn start(directory: &Path) -> Self {
        let socket = directory.join("redis.sock");
        let mut server = program("redis-server");
        server
            .current_dir(directory)
            .args(["--port", "0", "--unixsocket"])
            .arg(&socket);
        let redis = Self {
            socket,
            _server: spawn_with_log(server, &directory.join("redis.log")),
        };
        wait_until("Redis accepts connections", async || {
            redis
                .client("PING")
                .output()
                .await
                .unwrap()
                .status
                .success()
        })
        .await;
        redis
    }

    /// Builds a client that exits at the first error.
    fn client(&self, arguments: &str) -> Command {
        let mut client = program("redis-cli");
        client
            .args(["-e", "-s"])
            .arg(&self.socket)
            .args(arguments.split(' '));
        client
    }

    /// Runs a command that must succeed.
    pub(crate) async fn run(&self, command: &str) {
        run_checked(self.client(command)).await;
    }

    /// Starts a client that repeats `command`, which returns an id, until it fails.
    pub(crate) fn writer(&self, command: &str) -> Writer {
        let ids = tempfile::NamedTempFile::new().unwrap();
        let mut client = self.client(&format!("-r -1 -i 0.001 {command}"));
        client.stdout(ids.reopen().unwrap()).stderr(Stdio::piped());
        Writer {
            client: client.spawn().unwrap(),
            ids,
        }
    }
}
