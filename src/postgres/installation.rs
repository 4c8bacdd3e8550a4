//! Compares the routines and the registers in a shard with those that `convert` has installed.
//!
//! It reads only the catalog, because the routines themselves may be missing or altered.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::error::Error;
use super::record::ShardRecord;
use super::shard::{Shard, Transaction};
use super::sql;

/// The release of this command.
pub(super) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The differences between a shard's schema `highwater` and its record.
#[derive(Debug, Default)]
pub(super) struct Installation {
    /// The objects that all sequences need, and that are missing or altered.
    pub(super) damaged: Vec<String>,
    /// The sequences whose buffers have such a register.
    pub(super) damaged_buffers: BTreeSet<String>,
    /// The increment of each buffer.
    pub(super) increments: BTreeMap<String, u64>,
}

#[derive(Debug, Deserialize)]
struct Routine {
    signature: String,
    /// The digests of the source, and of the parsed body. Only the first is the same in all
    /// releases of PostgreSQL.
    digest: String,
    /// Whether the routine holds data or has several valid definitions, one of which it has.
    is_accepted: bool,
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
    /// Compares the routines and the shared registers.
    pub(super) async fn read(shard: &Shard, record: Option<&ShardRecord>) -> Result<Self, Error> {
        let routines: Vec<Routine> = shard.read(&sql::routines()).await?;
        let mut installation = Self::default();
        if let Some(record) = record {
            installation.damaged = differing_routines(record, &routines, shard.setup.release());
        } else if shard.setup.needs_record {
            installation.damaged.push("record_of_shard()".to_owned());
        }
        Ok(installation)
    }

    /// Adds the differences in the registers, for the buffers of these sequences.
    pub(super) async fn read_registers(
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
pub(super) async fn digests(
    transaction: Transaction<'_>,
) -> Result<BTreeMap<String, String>, Error> {
    let routines: Vec<Routine> = transaction.read(&sql::routines()).await?;
    Ok((routines.into_iter().map(|it| (it.signature, it.digest))).collect())
}

fn differing_routines(
    record: &ShardRecord,
    found: &[Routine],
    postgres_release: u32,
) -> Vec<String> {
    let found: BTreeMap<_, _> = found.iter().map(|it| (&it.signature, it)).collect();
    let is_same = |recorded: &str, digest: &str| {
        if record.postgres_release == postgres_release {
            return recorded == digest;
        }
        recorded.split(' ').next() == digest.split(' ').next()
    };
    let differing = record.routines.iter().filter(|(signature, recorded)| {
        let routine = found.get(signature);
        !routine.is_some_and(|it| it.is_accepted || is_same(recorded, &it.digest))
    });
    differing.map(|(signature, _)| signature.clone()).collect()
}

/// Returns the numbers of a release, for a comparison.
pub(super) fn release_numbers(release: &str) -> Vec<u64> {
    let numbers = release.split(['.', '-']);
    numbers.map_while(|number| number.parse().ok()).collect()
}
