//! Measures inserts into a table with a local sequence, and into the tables that `highwater postgres
//! convert` has given a native range and a buffer. A primary key rejects any repeated id.
//!
//! pgbench and psql run and time the statements, so the build of this program does not affect the
//! results.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use crate::bench::{Bench, log_progress};
use crate::error::BenchError;
use crate::measurement::{rounded, u64_to_f64};
use crate::peers::postgres::programs;
use crate::peers::{self, Setup};
use crate::process;
use crate::report::data::Sample;
use crate::report::figures::Spread;
use crate::report::shards::{
    BULK_ROWS, CONNECTIONS, Inserts, LOAD_FACTOR, PAUSES, QUIET_RATE, Workload,
};

const SUPERUSER: &str = "bench";
/// The role that inserts. A superuser would skip the privilege checks.
const WRITER: &str = "app";
/// The time in which the connections fill their caches. It is not measured.
const WARM_UP: Duration = Duration::from_secs(1);

/// The source of a table's ids.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Table {
    Local,
    Native,
    Buffered,
}

impl Table {
    const ALL: [Self; 3] = [Self::Local, Self::Native, Self::Buffered];

    const fn name(self) -> &'static str {
        match self {
            Self::Local => "local_photos",
            Self::Native => "native_photos",
            Self::Buffered => "buffered_photos",
        }
    }
}

/// The connection of an insert after a pause.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Connection {
    Kept,
    New,
}

/// Runs all workloads on all tables in each round.
pub(crate) async fn run(bench: &mut Bench<'_>) -> Result<(), BenchError> {
    let mut cluster = peers::highwater(bench, Setup::Shards)?;
    let nodes = peers::start(&mut cluster).await?;
    let mut database = peers::postgres(bench)?;
    let server = peers::start(&mut database).await?;
    let shard = Shard {
        address: database.address(),
        seconds: (bench.plan.measured() * LOAD_FACTOR).as_secs().max(1),
        headline_seconds: bench.plan.headline().as_secs().max(1),
    };
    shard.create_tables()?;
    let url = shard.url(SUPERUSER);
    cluster.convert(&url, &["--table", Table::Buffered.name()])?;
    cluster.convert(&url, &["--table", Table::Native.name(), "--native"])?;

    for round in 1..=bench.plan.rounds {
        for workload in Workload::ALL {
            let sample = shard.measure(workload, round)?;
            log_progress(&format!("{sample:?}"));
            bench.record(Sample::Inserts(sample));
        }
    }
    peers::stop(&database, server).await?;
    peers::stop(&cluster, nodes).await
}

/// A running PostgreSQL server.
struct Shard {
    address: SocketAddr,
    /// The duration of a measurement of single rows.
    seconds: u64,
    /// The duration of each other workload.
    headline_seconds: u64,
}

impl Shard {
    fn url(&self, role: &str) -> String {
        format!("postgresql://{role}@{}/postgres", self.address)
    }

    fn execute(&self, sql: &str) -> Result<(), BenchError> {
        let mut psql = Command::new(programs().join("psql"));
        process::run("psql", psql.args(["-X", "-c", sql, &self.url(SUPERUSER)])).map(drop)
    }

    fn create_tables(&self) -> Result<(), BenchError> {
        self.execute(&format!("CREATE ROLE {WRITER} LOGIN"))?;
        for table in Table::ALL.map(Table::name) {
            self.execute(&format!(
                "CREATE TABLE {table} (id bigserial PRIMARY KEY, title text NOT NULL);
                 ALTER TABLE {table} OWNER TO {WRITER}"
            ))?;
        }
        Ok(())
    }

    /// Empties the tables, and runs the workload on them.
    fn measure(&self, workload: Workload, round: u32) -> Result<Inserts, BenchError> {
        let tables = Table::ALL.map(Table::name).join(", ");
        self.execute(&format!("TRUNCATE {tables}"))?;
        let transactions = self.run_workload(workload, round)?;
        let rate = |table| {
            let own = Vec::from_iter(transactions.iter().filter(|each| each.table == table));
            let rate = match workload {
                Workload::SingleRows => rate_after_warm_up(&own),
                _ => median_seconds(&own).map(f64::recip),
            };
            rate.map(rounded).ok_or(BenchError::NoTransactions)
        };
        Ok(Inserts {
            round,
            workload,
            local: rate(Table::Local)?,
            native: rate(Table::Native)?,
            buffered: rate(Table::Buffered)?,
        })
    }

    fn run_workload(&self, workload: Workload, round: u32) -> Result<Vec<Transaction>, BenchError> {
        let single = "VALUES ('sunset')";
        let pool = format!("--client={CONNECTIONS}");
        let quiet = format!("--rate={QUIET_RATE}");
        let headline = format!("--time={}", self.headline_seconds);
        match workload {
            Workload::QuietPool => self.pgbench(&Table::ALL, single, &[&pool, &quiet, &headline]),
            Workload::ConnectionPerRequest => {
                self.pgbench(&Table::ALL, single, &["--connect", &quiet, &headline])
            }
            Workload::PoolAfterPause => self.insert_after_pauses(single, Connection::Kept),
            Workload::ConnectionAfterPause => self.insert_after_pauses(single, Connection::New),
            Workload::Bulk => {
                let rows = format!("SELECT 'sunset' FROM generate_series(1, {BULK_ROWS})");
                self.pgbench(&Table::ALL, &rows, &[&headline])
            }
            Workload::SingleRows => {
                let time = format!("--time={}", WARM_UP.as_secs() + self.seconds);
                let options = ["--protocol=prepared", &pool, &time];
                // Each table needs the whole server, so they take turns to go first.
                let mut tables = Table::ALL;
                tables.rotate_left(round as usize % Table::ALL.len());
                let mut transactions = Vec::new();
                for table in tables {
                    transactions.extend(self.pgbench(&[table], single, &options)?);
                }
                Ok(transactions)
            }
        }
    }

    /// Inserts `rows` into each table in turn. Before each insert, another connection makes the
    /// buffer's review due, as a pause would.
    fn insert_after_pauses(
        &self,
        rows: &str,
        connection: Connection,
    ) -> Result<Vec<Transaction>, BenchError> {
        let psql = programs().join("psql");
        let pause = format!(
            "{} -Xq -o /dev/null {} -c \"SELECT highwater.set_review('{}_id_seq', highwater.clock_ms() - 1)\"",
            psql.display(),
            self.url(SUPERUSER),
            Table::Buffered.name()
        );
        // The first insert into each table is its warm-up.
        let tables = Table::ALL.repeat(1 + PAUSES);
        let mut command = Command::new(&psql);
        command.args([
            "-Xq",
            "-v",
            "ON_ERROR_STOP=1",
            "-c",
            "\\timing on",
            &self.url(WRITER),
        ]);
        for table in &tables {
            let insert = format!("INSERT INTO {} (title) {rows}", table.name());
            // The insert must not follow this directly. It would wait for the CPU, for a random
            // time, while the previous connection's process exits.
            if connection == Connection::New {
                command.args(["-c", "\\connect"]);
            }
            command.args(["-c", &format!("\\! {pause}")]);
            command.args(["-c", &insert]);
        }
        let output = process::run("psql", command.env("LC_ALL", "C"))?;
        let timings = output.lines().zip(tables);
        timings
            .map(|(line, table)| {
                Transaction::parse_timing(line, table).ok_or(BenchError::NoTransactions)
            })
            .collect()
    }

    /// Runs transactions that each insert `rows` into a random one of `tables`. Returns them in the
    /// order in which they ended.
    fn pgbench(
        &self,
        tables: &[Table],
        rows: &str,
        options: &[&str],
    ) -> Result<Vec<Transaction>, BenchError> {
        let directory = tempfile::tempdir().map_err(BenchError::file("a directory", "create"))?;
        let mut pgbench = Command::new(programs().join("pgbench"));
        pgbench.args(["--no-vacuum", "--log"]).args(options);
        let mut scripts = Vec::new();
        for table in tables {
            let file = directory.path().join(table.name());
            let insert = format!("INSERT INTO {} (title) {rows};", table.name());
            fs::write(&file, insert).map_err(BenchError::file(&file, "write"))?;
            pgbench.arg("--file").arg(&file);
            scripts.push(file);
        }
        pgbench.arg(self.url(WRITER)).current_dir(&directory);
        process::run("pgbench", &mut pgbench)?;
        // The log's name ends with pgbench's process id.
        let entries = directory.path().read_dir().into_iter().flatten().flatten();
        let mut paths = entries.map(|entry| entry.path());
        let log = paths.find(|path| !scripts.contains(path));
        let log = log.ok_or(BenchError::NoTransactions)?;
        let text = fs::read_to_string(&log).map_err(BenchError::file(&log, "read"))?;
        text.lines()
            .map(|line| Transaction::parse(line, tables).ok_or(BenchError::NoTransactions))
            .collect()
    }
}

/// One line of pgbench's log or of psql's timings.
struct Transaction {
    client: u64,
    table: Table,
    /// The time of the statement and its commit, without the time to connect.
    latency: Duration,
    /// The Unix time, or zero if psql ran it.
    ended: Duration,
}

impl Transaction {
    /// Parses a line such as `Time: 1.250 ms`.
    fn parse_timing(line: &str, table: Table) -> Option<Self> {
        let milliseconds: f64 = line
            .strip_prefix("Time: ")?
            .split(' ')
            .next()?
            .parse()
            .ok()?;
        Some(Self {
            client: 0,
            table,
            latency: Duration::try_from_secs_f64(milliseconds / 1000.0).ok()?,
            ended: Duration::ZERO,
        })
    }

    fn parse(line: &str, tables: &[Table]) -> Option<Self> {
        let fields = line.split(' ').map(|field| field.parse().ok());
        let fields: Vec<u64> = fields.collect::<Option<_>>()?;
        let (required, optional) = fields.split_first_chunk()?;
        let [client, _number, elapsed_us, script, seconds, micros] = *required;
        // With `--rate`, the time counts from the scheduled start. The lag includes connecting.
        let lag_us = optional.first().copied().unwrap_or(0);
        Some(Self {
            client,
            table: *tables.get(usize::try_from(script).ok()?)?,
            latency: Duration::from_micros(elapsed_us.checked_sub(lag_us)?),
            ended: Duration::from_secs(seconds) + Duration::from_micros(micros),
        })
    }
}

/// Returns the median latency. Each client's first transaction is its warm-up.
fn median_seconds(transactions: &[&Transaction]) -> Option<f64> {
    let mut warm = BTreeSet::new();
    let measured = transactions.iter().filter(|each| !warm.insert(each.client));
    Some(Spread::of(measured.map(|each| each.latency.as_secs_f64()))?.median)
}

fn rate_after_warm_up(transactions: &[&Transaction]) -> Option<f64> {
    let begin = transactions.first()?.ended + WARM_UP;
    let time = transactions.last()?.ended.checked_sub(begin)?;
    let measured = transactions.iter().filter(|each| each.ended > begin);
    Some(u64_to_f64(measured.count().try_into().ok()?) / time.as_secs_f64())
}
