//! Measures inserts into a table that `highwater postgres convert` has converted, and into one with
//! a local sequence. A primary key rejects any repeated id.
//!
//! pgbench runs and times the statements, so the build of this program does not affect the results.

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
use crate::report::shards::{BULK_ROWS, CONNECTIONS, Inserts, LOAD_FACTOR, QUIET_RATE, Workload};

const SUPERUSER: &str = "bench";
/// The role that inserts. A superuser would skip the privilege checks.
const WRITER: &str = "app";
/// The time in which the connections fill their caches. It is not measured.
const WARM_UP: Duration = Duration::from_secs(1);

/// The source of a table's ids.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Table {
    Local,
    Highwater,
}

impl Table {
    const ALL: [Self; 2] = [Self::Local, Self::Highwater];

    const fn name(self) -> &'static str {
        match self {
            Self::Local => "local_photos",
            Self::Highwater => "shared_photos",
        }
    }
}

/// Runs all workloads on both tables in each round.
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
    cluster.convert(&shard.url(SUPERUSER), Table::Highwater.name())?;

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

    /// Empties both tables, and runs the workload on them.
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
            highwater: rate(Table::Highwater)?,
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
            Workload::Bulk => {
                let rows = format!("SELECT 'sunset' FROM generate_series(1, {BULK_ROWS})");
                self.pgbench(&Table::ALL, &rows, &[&headline])
            }
            Workload::SingleRows => {
                let time = format!("--time={}", WARM_UP.as_secs() + self.seconds);
                let options = ["--protocol=prepared", &pool, &time];
                // Each table needs the whole server, so they take turns to go first.
                let mut tables = Table::ALL;
                if round.is_multiple_of(2) {
                    tables.reverse();
                }
                let mut transactions = Vec::new();
                for table in tables {
                    transactions.extend(self.pgbench(&[table], single, &options)?);
                }
                Ok(transactions)
            }
        }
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

/// One line of pgbench's log.
struct Transaction {
    client: u64,
    table: Table,
    /// The time of the statement and its commit, without the time to connect.
    latency: Duration,
    /// The Unix time.
    ended: Duration,
}

impl Transaction {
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
