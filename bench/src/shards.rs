//! Measures inserts into PostgreSQL with the column default `highwater.next_id`, and with a local
//! sequence. pgbench runs the statements, and a primary key rejects any repeated id.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::bench::{Bench, log_progress};
use crate::error::BenchError;
use crate::measurement::{rounded, u64_to_f64};
use crate::peers::postgres::programs;
use crate::peers::{self, SEQUENCE, Setup};
use crate::process;
use crate::report::data::Sample;
use crate::report::shards::{BULK_ROWS, CONNECTIONS, Inserts, Workload};

const FUNCTION: &str = include_str!("../../clients/postgres/highwater.sql");
/// The number of rounds, as a multiple of `--rounds`.
const ROUNDS_FACTOR: u32 = 2;
/// The duration of a measurement of single rows, as a multiple of `--secs`.
const LOAD_FACTOR: u32 = 2;
/// The time in which the connections reach a node and their ranges grow. It is not measured.
const WARM_UP: Duration = Duration::from_secs(1);

/// The source of a table's ids.
#[derive(Clone, Copy)]
enum Table {
    Local,
    Highwater,
}

impl Table {
    const fn name(self) -> &'static str {
        match self {
            Self::Local => "local_photos",
            Self::Highwater => "shared_photos",
        }
    }
}

/// Runs all workloads on both tables in each round, and alternates the order of the tables.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let mut cluster = peers::highwater(bench, Setup::Shards)?;
    let nodes = peers::start(&mut cluster).await?;
    let mut database = peers::postgres(bench)?;
    let server = peers::start(&mut database).await?;
    let shard = Shard {
        address: database.address(),
        seconds: (bench.plan.measured() * LOAD_FACTOR).as_secs().max(1),
    };
    shard.execute(FUNCTION)?;
    shard.execute(&cluster.foreign_server()?)?;
    shard.execute(&schema())?;

    for round in 1..=bench.plan.rounds * ROUNDS_FACTOR {
        for workload in Workload::ALL {
            let measure = |table| shard.transactions_per_second(workload, table);
            let local;
            let highwater;
            if round.is_multiple_of(2) {
                local = measure(Table::Local)?;
                highwater = measure(Table::Highwater)?;
            } else {
                highwater = measure(Table::Highwater)?;
                local = measure(Table::Local)?;
            }
            let sample = Inserts {
                round,
                workload,
                local,
                highwater,
            };
            log_progress(&format!("{sample:?}"));
            bench.record(Sample::Inserts(sample));
        }
    }
    peers::stop(&database, server).await?;
    peers::stop(&cluster, nodes).await
}

fn schema() -> String {
    let local = Table::Local.name();
    let shared = Table::Highwater.name();
    format!(
        "CREATE TABLE {local} (id bigserial PRIMARY KEY, title text NOT NULL);
         CREATE TABLE {shared} (
             id bigint PRIMARY KEY DEFAULT highwater.next_id('{SEQUENCE}'), title text NOT NULL)"
    )
}

/// A running PostgreSQL server.
struct Shard {
    address: SocketAddr,
    /// The duration of a measurement of single rows.
    seconds: u64,
}

impl Shard {
    fn client(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(programs().join(program));
        command.env("PGHOST", self.address.ip().to_string());
        command.env("PGPORT", self.address.port().to_string());
        command.env("PGUSER", "bench").env("PGDATABASE", "postgres");
        command
    }

    fn execute(&self, sql: &str) -> Result<(), BenchError> {
        process::run("psql", self.client("psql").args(["-X", "-c", sql])).map(drop)
    }

    /// Empties the table, and runs the workload on new connections.
    fn transactions_per_second(&self, workload: Workload, table: Table) -> Result<f64, BenchError> {
        let table = table.name();
        self.execute(&format!("TRUNCATE {table}"))?;
        let single = format!("INSERT INTO {table} (title) VALUES ('sunset');");
        let bulk = format!(
            "INSERT INTO {table} (title) SELECT 'sunset' FROM generate_series(1, {BULK_ROWS});"
        );
        let rate = match workload {
            Workload::BulkOnNewConnection => last_rate(&self.pgbench(&bulk, &["-t1"])?),
            Workload::Bulk => {
                let script =
                    format!("\\if :is_open\n{bulk}\n\\else\n{single}\n\\endif\n\\set is_open 1\n");
                last_rate(&self.pgbench(&script, &["-t2", "--define=is_open=0"])?)
            }
            Workload::SingleRows => {
                let clients = format!("--client={CONNECTIONS}");
                let time = format!("--time={}", WARM_UP.as_secs() + self.seconds);
                rate_after_warm_up(&self.pgbench(&single, &[&clients, &time])?)
            }
        };
        rate.map(rounded).ok_or(BenchError::NoTransactions)
    }

    /// Runs a script, and returns its transactions in the order in which they ended.
    fn pgbench(&self, script: &str, options: &[&str]) -> Result<Vec<Transaction>, BenchError> {
        let directory = tempfile::tempdir().map_err(BenchError::file("a directory", "create"))?;
        let file = directory.path().join("script");
        fs::write(&file, script).map_err(BenchError::file(&file, "write"))?;
        let mut pgbench = self.client("pgbench");
        pgbench.args([
            "--no-vacuum",
            "--protocol=prepared",
            "--log",
            "--file=script",
        ]);
        process::run("pgbench", pgbench.args(options).current_dir(&directory))?;
        // The log's name ends with pgbench's process id.
        let entries = directory.path().read_dir().into_iter().flatten().flatten();
        let log = entries.map(|entry| entry.path()).find(|path| *path != file);
        let log = log.ok_or(BenchError::NoTransactions)?;
        let text = fs::read_to_string(&log).map_err(BenchError::file(&log, "read"))?;
        let transactions: Option<_> = text.lines().map(Transaction::parse).collect();
        transactions.ok_or(BenchError::NoTransactions)
    }
}

/// One line of pgbench's log.
struct Transaction {
    latency: Duration,
    /// The Unix time.
    ended: Duration,
}

impl Transaction {
    fn parse(line: &str) -> Option<Self> {
        let fields: Option<Vec<u64>> = line.split(' ').map(|field| field.parse().ok()).collect();
        let [_client, _number, latency_us, _script, seconds, micros] = *fields?.as_slice() else {
            return None;
        };
        Some(Self {
            latency: Duration::from_micros(latency_us),
            ended: Duration::from_secs(seconds) + Duration::from_micros(micros),
        })
    }
}

/// Returns the inverse of the last transaction's latency.
fn last_rate(transactions: &[Transaction]) -> Option<f64> {
    Some(transactions.last()?.latency.as_secs_f64().recip())
}

fn rate_after_warm_up(transactions: &[Transaction]) -> Option<f64> {
    let begin = transactions.first()?.ended + WARM_UP;
    let time = transactions.last()?.ended.checked_sub(begin)?;
    let measured = transactions.iter().filter(|each| each.ended > begin);
    Some(u64_to_f64(measured.count().try_into().ok()?) / time.as_secs_f64())
}
