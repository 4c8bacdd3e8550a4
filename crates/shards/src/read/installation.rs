//! Compares the routines and the registers in a shard with those that `convert` has installed.
//!
//! It reads only the catalog, because the routines themselves may be missing or altered.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::error::Error;
use crate::shard::{Shard, Transaction, currval};
use crate::sql::{self, RELEASE};
use crate::state::installation::{Installation, release_numbers};
use crate::state::keys::{Key, Source};
use crate::state::record::ShardRecord;

#[derive(Debug, Deserialize)]
struct Routine {
    signature: String,
    /// The digests of the source, and of the parsed body. Only the first is the same in all
    /// releases of PostgreSQL.
    digest: String,
    /// Whether the routine holds data or has several valid definitions, one of which it has.
    is_accepted: bool,
    /// The release of `highwater.sql`, if this routine records it.
    script_release: Option<String>,
}

impl Routine {
    fn name(&self) -> &str {
        self.signature.split('(').next().unwrap_or_default()
    }
}

#[derive(Debug, Deserialize)]
struct Register {
    /// `None` if all buffers share the register.
    sequence: Option<String>,
    register: String,
    increment: Option<u64>,
    is_intact: bool,
}

impl Installation {
    /// Compares the routines that a shard with these keys needs.
    pub(crate) async fn read(
        shard: &Shard,
        record: Option<&ShardRecord>,
        keys: &[Key],
    ) -> Result<Self, Error> {
        let routines: Vec<Routine> = shard.read(&sql::routines()).await?;
        let mut installation = Self::default();
        if let Some(record) = record {
            installation.damaged = differing_routines(record, &routines, shard.setup.release());
        } else if shard.setup.needs_record {
            installation.damaged.push("record_of_shard()".to_owned());
        }
        // `check` only warns about the routines of an earlier release.
        if record.is_some_and(|it| it.release == RELEASE) {
            let converted =
                (keys.iter()).filter(|key| matches!(key.source, Source::Highwater { .. }));
            let schemas = converted.map(|key| key.schema.as_str()).collect();
            installation.schemas_without_currval = currval::missing(shard, &schemas).await?;
        }
        Ok(installation)
    }

    /// Adds the differences in the registers, for the buffers of these sequences.
    pub(crate) async fn read_registers(
        &mut self,
        shard: &Shard,
        names: impl IntoIterator<Item = &String>,
    ) -> Result<(), Error> {
        let query = sql::REGISTERS.replace("$1::", &format!("{}::", sql::array(names)));
        for found in shard.read::<Register>(&query).await? {
            let Some(sequence) = found.sequence else {
                self.damaged
                    .extend((!found.is_intact).then_some(found.register));
                continue;
            };
            if found.register == "counter" {
                let increment = found.increment.unwrap_or(0);
                self.increments.insert(sequence.clone(), increment);
            }
            self.damaged_buffers
                .extend((!found.is_intact).then_some(sequence));
        }
        Ok(())
    }
}

/// Returns the digest of each routine, for the shard's record.
pub(crate) async fn digests(
    transaction: Transaction<'_>,
) -> Result<BTreeMap<String, String>, Error> {
    let routines: Vec<Routine> = transaction.read(&sql::routines()).await?;
    Ok((routines.into_iter().map(|it| (it.signature, it.digest))).collect())
}

/// Returns the routines that a later `highwater.sql` has replaced since the record was written.
/// Their recorded digests are outdated, and `check` warns about a record of an earlier release.
fn upgraded_routines(record: &ShardRecord, found: &[Routine]) -> BTreeSet<&'static str> {
    let Some(release) = found
        .iter()
        .find_map(|routine| routine.script_release.as_ref())
    else {
        return BTreeSet::new();
    };
    let release = release_numbers(release);
    if release <= release_numbers(&record.release) {
        return BTreeSet::new();
    }
    // This command cannot vouch for the routines of a later release.
    if release > release_numbers(RELEASE) {
        return BTreeSet::new();
    }
    sql::script_routines()
}

fn differing_routines(
    record: &ShardRecord,
    found: &[Routine],
    postgres_release: u32,
) -> Vec<String> {
    let upgraded = upgraded_routines(record, found);
    let found: BTreeMap<_, _> = found.iter().map(|it| (&it.signature, it)).collect();
    let is_same = |recorded: &str, digest: &str| {
        if record.postgres_release == postgres_release {
            return recorded == digest;
        }
        recorded.split(' ').next() == digest.split(' ').next()
    };
    let differing = record.routines.iter().filter(|(signature, recorded)| {
        let routine = found.get(signature);
        !routine.is_some_and(|routine| {
            routine.is_accepted
                || upgraded.contains(routine.name())
                || is_same(recorded, &routine.digest)
        })
    });
    differing.map(|(signature, _)| signature.clone()).collect()
}
