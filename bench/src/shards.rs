//! Measures inserts into PostgreSQL with the column default `highwater.next_id`, and with a local
//! sequence. pgbench runs the statements, and a primary key rejects any repeated id.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::bench::{Bench, log_progress};
use crate::error::BenchError;
use crate::measurement::rounded;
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

/// Runs both workloads on both tables in each round, and alternates the order of the tables.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let mut cluster = peers::highwater(bench, Setup::Shards)?;
    let nodes = peers::start(&mut cluster).await?;
    let mut database = peers::postgres(bench)?;
    let server = peers::start(&mut database).await?;
    let shard = Shard {
        address: database.address(),
        script: bench.directory.join("insert.sql"),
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
    /// The file from which pgbench reads its statement.
    script: PathBuf,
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
        let mut pgbench = self.client("pgbench");
        pgbench.args(["--no-vacuum", "--protocol=prepared", "--file"]);
        pgbench.arg(&self.script);
        let rows = match workload {
            Workload::Bulk => {
                pgbench.arg("--transactions=1");
                format!("SELECT 'sunset' FROM generate_series(1, {BULK_ROWS})")
            }
            Workload::SingleRows => {
                pgbench.arg(format!("--client={CONNECTIONS}"));
                pgbench.arg(format!("--time={}", self.seconds));
                "VALUES ('sunset')".to_owned()
            }
        };
        let statement = format!("INSERT INTO {table} (title) {rows};");
        fs::write(&self.script, statement).map_err(BenchError::file(&self.script, "write"))?;
        let report = process::run("pgbench", &mut pgbench)?;
        let rate = report.lines().find_map(|line| line.strip_prefix("tps = "));
        let rate = rate.and_then(|text| text.split(' ').next()?.parse().ok());
        rate.map(rounded).ok_or(BenchError::NoRate { report })
    }
}
