//! Finds out whether a command changes a sequence, for the field `changed` of `--json`.
//!
//! A node's response to an alter, a retirement or a dry run has only the resulting sequence. The
//! command therefore compares it with a linearizable read that precedes the request.

use highwater_client::{ChangeStatus, Client, ClientError, Consistency};
use highwater_common::sequence::SequenceName;
use highwater_common::wire::SequenceBody;

use crate::cli::output::{Format, Output};

/// Sends `request`, and returns its result and whether that differs from the earlier state. Text
/// output does not show the status, so it needs no read and always gets [`ChangeStatus::Made`].
pub(super) async fn compare(
    client: &Client,
    name: &SequenceName,
    output: &Output,
    request: impl Future<Output = Result<SequenceBody, ClientError>>,
) -> Result<(ChangeStatus, SequenceBody), ClientError> {
    let before = match output.format() {
        Format::Json => read(client, name).await?,
        Format::Text => None,
    };
    let after = request.await?;
    if before.is_some_and(|before| has_same_settings(&before, &after)) {
        return Ok((ChangeStatus::NotNeeded, after));
    }
    Ok((ChangeStatus::Made, after))
}

async fn read(client: &Client, name: &SequenceName) -> Result<Option<SequenceBody>, ClientError> {
    match client.reads(Consistency::Linearizable).sequence(name).await {
        Ok(sequence) => Ok(Some(sequence)),
        // Either the sequence does not exist, or the change gets its own rejection.
        Err(ClientError::Refused { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Compares everything that leases leave alone.
fn has_same_settings(before: &SequenceBody, after: &SequenceBody) -> bool {
    before.retired == after.retired
        && before.start == after.start
        && before.increment == after.increment
        && before.max_value == after.max_value
        && before.cache == after.cache
        && before.max_lease == after.max_lease
        && before.time == after.time
}
