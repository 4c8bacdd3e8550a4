//! The `--column` option of `sequence create` and `sequence alter`.

use highwater_common::wire::{Column, Number};

use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;

/// Converts `--max-value` and `--column` to the request's `max_value`.
pub(super) fn limit(
    max_value: Option<u64>,
    column: Option<Column>,
) -> Result<Option<Number>, CliError> {
    let Some(column) = column else {
        return Ok(max_value.map(Number::from));
    };
    let max_value = column.limit(max_value).map_err(|error| CliError::Usage {
        text: error.to_string(),
        diagnostic: Diagnostic::new(error).hint("lower --max-value, or omit it"),
    })?;
    Ok(Some(max_value.into()))
}
