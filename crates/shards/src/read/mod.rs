//! Reads the keys, the records, the routines and the buffers of the shards. `sequences` reads their ids.

mod buffers;
mod columns;
pub(crate) mod constraints;
mod currval;
pub(crate) mod installation;
pub(crate) mod positions;
pub(crate) mod samples;
pub(crate) mod sequences;

use std::collections::BTreeSet;

use highwater_client::Client;
use highwater_common::sequence::SequenceName;

use crate::error::Error;
use crate::shard::buffer;
use crate::shard::{Shard, each};
use crate::sql;
use crate::state::installation::Installation;
use crate::state::keys::Source;
use crate::state::names;
use crate::state::record::{ExpectedKeys, Records};
use crate::state::survey::Survey;
use highwater_import::existing;

const RECORDS: &str = r"SELECT substring(prosrc FROM '\$record\$(.*)\$record\$') FROM pg_proc
    JOIN pg_namespace n ON n.oid = pronamespace AND nspname = 'highwater'
    WHERE proname ~ '^record_of_' AND prosrc ~ '\$record\$'";

/// Returns the survey of each shard, in the same order.
pub async fn surveys(shards: &[Shard]) -> Result<Vec<Survey>, Error> {
    let records = each(shards, records).await?;
    // A shard that has lost its records has the same keys as the others.
    let expected = Records::expected_keys(&records);
    let read =
        async |(shard, records)| Box::pin(survey_with(shard, records, expected.clone())).await;
    let mut surveys = each(shards.iter().zip(records), read).await?;
    // A new shard follows the others.
    let native = surveys.iter().flat_map(Survey::native_keys);
    let native: BTreeSet<_> = native.map(|(key, _)| key.owned_path()).collect();
    for survey in &mut surveys {
        survey.include_named(|key| native.contains(&key.owned_path()));
    }
    Ok(surveys)
}

/// Returns the survey of a database that is compared with no other.
pub async fn survey(shard: &Shard) -> Result<Survey, Error> {
    survey_with(shard, records(shard).await?, ExpectedKeys::new()).await
}

/// Finds the lost defaults of shards whose whole schema `highwater` is gone. Only the foreign server
/// shows that they were converted, and only the names in the cluster show which keys.
pub async fn find_keys_in_cluster(surveys: &mut [Survey], client: &Client) -> Result<(), Error> {
    let bare = surveys
        .iter_mut()
        .filter(|it| it.shard.setup.server.is_some() && !it.shard.setup.has_next_id);
    for key in bare
        .flat_map(|it| &mut it.keys)
        .filter(|key| key.source == Source::Application)
    {
        let sequence = names::usual_name(key);
        let name = sequence.parse::<SequenceName>().ok();
        if existing::read(client, &name)
            .await?
            .values()
            .any(|it| !it.retired)
        {
            key.source = Source::Lost { sequence };
        }
    }
    Ok(())
}

async fn records(shard: &Shard) -> Result<Records, Error> {
    Ok(Records::new(shard.read(RECORDS).await?))
}

async fn survey_with(
    shard: &Shard,
    records: Records,
    mut expected: ExpectedKeys,
) -> Result<Survey, Error> {
    expected.extend(Records::expected_keys([&records]));
    let mut keys = shard.read(&sql::keys(expected.keys())).await?;
    columns::describe(shard, &mut keys).await?;
    let mut installation = Installation::read(shard, records.shard.as_ref(), &keys).await?;
    let modes = buffer::read_modes(shard, &records).await?;
    installation.read_registers(shard, modes.keys()).await?;
    let mut survey = Survey {
        shard: shard.database.clone(),
        keys,
        records,
        buffers: buffer::read(shard, modes, &installation).await?,
        installation,
        currval_calls: currval::calls(shard).await?,
        is_original: is_original(shard).await?,
        ..Survey::default()
    };
    survey.match_records(&expected);
    Ok(survey)
}

async fn is_original(shard: &Shard) -> Result<bool, Error> {
    if !shard.setup.has_routines {
        return Ok(false);
    }
    match shard
        .read::<bool>("SELECT to_json(highwater.is_shard() IS NOT FALSE)")
        .await
    {
        Ok(result) => Ok(result == [true]),
        // The function is damaged or withheld. To take a shard for a copy would be the worse error.
        Err(Error::Sql { state: Some(_), .. }) => Ok(true),
        Err(error) => Err(error),
    }
}
