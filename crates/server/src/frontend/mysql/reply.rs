//! Encodes results.

use super::packet::{put_integer, put_string};
use super::type_code;
use super::value::Value;

/// The flags of the server's status.
pub(super) const IN_TRANSACTION: u16 = 1;
pub(super) const AUTOCOMMIT: u16 = 2;
pub(super) const MORE_RESULTS: u16 = 8;

/// The number of the collation `utf8mb4_general_ci`.
pub(super) const UTF8MB4: u8 = 45;

/// A column's type: `BIGINT`, `BIGINT UNSIGNED` or `VARCHAR`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ColumnType {
    Signed,
    Unsigned,
    Text,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) kind: ColumnType,
}

impl Column {
    pub(super) fn new(name: &str, kind: ColumnType) -> Self {
        let name = name.to_owned();
        Self { name, kind }
    }

    fn encode(&self) -> Vec<u8> {
        const BINARY: u8 = 63;
        let (collation, width, code, flags): (u8, u32, u8, u8) = match self.kind {
            ColumnType::Signed => (BINARY, 20, type_code::LONGLONG, 0x80),
            ColumnType::Unsigned => (BINARY, 21, type_code::LONGLONG, 0xa0),
            ColumnType::Text => (UTF8MB4, 1024, type_code::VAR_STRING, 0),
        };
        let mut payload = Vec::new();
        // The catalog, database, table, original table, name and original name.
        for text in ["def", "", "", "", &self.name, ""] {
            put_string(&mut payload, text);
        }
        // The size of the remaining fields comes first, and the decimals and a filler last.
        payload.extend([12, collation, 0]);
        payload.extend(width.to_le_bytes());
        payload.extend([code, flags, 0, 0, 0, 0]);
        payload
    }
}

/// Queries return text rows, and prepared statements return binary rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RowFormat {
    Text,
    Binary,
}

/// The result of a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reply {
    Done { affected_rows: u64, insert_id: u64 },
    Rows(Vec<Column>, Vec<Vec<Value>>),
}

impl Reply {
    pub(super) const OK: Self = Self::Done {
        affected_rows: 0,
        insert_id: 0,
    };

    /// Returns the payloads of the reply's packets.
    pub(super) fn encode(&self, format: RowFormat, status: u16) -> Vec<Vec<u8>> {
        let mut first = Vec::new();
        match self {
            Self::Done {
                affected_rows,
                insert_id,
            } => {
                first.push(0);
                put_integer(&mut first, *affected_rows);
                put_integer(&mut first, *insert_id);
                first.extend(status.to_le_bytes());
                first.extend([0, 0]); // No warnings.
                vec![first]
            }
            Self::Rows(columns, rows) => {
                put_integer(&mut first, count(columns).into());
                let rows = rows.iter().map(|values| match format {
                    RowFormat::Text => text_row(values),
                    RowFormat::Binary => binary_row(values),
                });
                [
                    vec![first],
                    definitions(columns, status),
                    rows.chain([eof(status)]).collect(),
                ]
                .concat()
            }
        }
    }
}

/// The reply to `COM_STMT_PREPARE`.
#[derive(Debug)]
pub(super) struct Description {
    pub(super) id: u32,
    pub(super) parameters: usize,
    pub(super) columns: Vec<Column>,
}

impl Description {
    pub(super) fn encode(&self, status: u16) -> Vec<Vec<u8>> {
        let parameters = vec![Column::new("?", ColumnType::Text); self.parameters];
        let mut first = vec![0];
        first.extend(self.id.to_le_bytes());
        first.extend(count(&self.columns).to_le_bytes());
        first.extend(count(&parameters).to_le_bytes());
        first.extend([0, 0, 0]); // A filler, and no warnings.
        let columns = definitions(&self.columns, status);
        [vec![first], definitions(&parameters, status), columns].concat()
    }
}

/// Returns the packet that ends a list of columns or rows.
pub(super) fn eof(status: u16) -> Vec<u8> {
    let [low, high] = status.to_le_bytes();
    vec![0xfe, 0, 0, low, high]
}

/// Counts columns. The size limit of a statement keeps their number far below 2^16.
fn count(columns: &[Column]) -> u16 {
    u16::try_from(columns.len()).unwrap_or(u16::MAX)
}

fn definitions(columns: &[Column], status: u16) -> Vec<Vec<u8>> {
    let end = (!columns.is_empty()).then(|| eof(status));
    columns.iter().map(Column::encode).chain(end).collect()
}

fn text_row(values: &[Value]) -> Vec<u8> {
    let mut row = Vec::new();
    for value in values {
        match value {
            Value::Null => row.push(0xfb),
            Value::Integer(number) => put_string(&mut row, &number.to_string()),
            Value::Decimal(text) | Value::Text(text) => put_string(&mut row, text),
        }
    }
    row
}

fn binary_row(values: &[Value]) -> Vec<u8> {
    // A header byte precedes the bitmap of null values, whose first two bits are unused.
    const FIRST_BIT: usize = 8 + 2;
    let mut row = vec![0; (FIRST_BIT + values.len()).div_ceil(8)];
    for (bit, value) in (FIRST_BIT..).zip(values) {
        match value {
            Value::Null => {
                if let Some(byte) = row.get_mut(bit / 8) {
                    *byte |= 1 << (bit % 8);
                }
            }
            Value::Integer(number) => row.extend(number.to_le_bytes().into_iter().take(8)),
            Value::Decimal(text) | Value::Text(text) => put_string(&mut row, text),
        }
    }
    row
}
