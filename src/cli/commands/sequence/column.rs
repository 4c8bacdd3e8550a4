//! The `--column` option of `sequence create` and `sequence alter`.

use highwater_common::wire::{Column, ColumnType, Number};

use crate::cli::diagnostic::Diagnostic;
use crate::cli::error::CliError;

/// Converts `--max-value` and `--column` to fields that a 0.1.0 node accepts. Such a node knows
/// only the types of [`Column`].
pub(super) fn limit(
    max_value: Option<u64>,
    column: Option<ColumnType>,
) -> Result<(Option<Number>, Option<Column>), CliError> {
    match column {
        Some(column) if column.as_column().is_none() => {
            let max_value = column.limit(max_value).map_err(|error| CliError::Usage {
                text: error.to_string(),
                diagnostic: Diagnostic::new(error).hint("lower --max-value, or omit it"),
            })?;
            Ok((Some(max_value.into()), None))
        }
        _ => Ok((
            max_value.map(Number::from),
            column.and_then(ColumnType::as_column),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_is_sent_in_a_form_that_release_0_1_0_accepts() {
        let sent = |column: &str| limit(None, Some(column.parse().unwrap())).unwrap();

        assert_eq!(sent("integer"), (None, Some(Column::Int4)));
        assert_eq!(sent("smallint"), (Some(32_767.into()), None));
        assert_eq!(sent("bigint unsigned"), (Some(u64::MAX.into()), None));
    }
}
