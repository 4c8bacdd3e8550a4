//! Encodes the messages that the server sends.

use bytes::BufMut as _;

use super::error::{Error, Severity};
use super::execute::Transaction;
use super::statement::Column;
use super::value::{Format, Oid, Value, type_size};

/// A message without a body.
#[derive(Debug, Clone, Copy)]
pub(super) enum Signal {
    ParseComplete,
    BindComplete,
    CloseComplete,
    NoData,
    EmptyQuery,
    PortalSuspended,
}

/// A step of the login.
#[derive(Debug, Clone, Copy)]
pub(super) enum Authentication {
    Ok,
    CleartextPassword,
}

pub(super) fn signal(output: &mut Vec<u8>, signal: Signal) {
    let tag = match signal {
        Signal::ParseComplete => b'1',
        Signal::BindComplete => b'2',
        Signal::CloseComplete => b'3',
        Signal::NoData => b'n',
        Signal::EmptyQuery => b'I',
        Signal::PortalSuspended => b's',
    };
    message(output, tag, |_| {});
}

/// Asks for the rows of a `COPY`, as text and without naming any columns.
pub(super) fn copy_in(output: &mut Vec<u8>) {
    message(output, b'G', |body| body.put_bytes(0, 3));
}

pub(super) fn authentication(output: &mut Vec<u8>, step: Authentication) {
    let code = match step {
        Authentication::Ok => 0,
        Authentication::CleartextPassword => 3,
    };
    message(output, b'R', |body| body.put_u32(code));
}

/// Offers protocol version 3.0, and lists the protocol options that are not supported.
pub(super) fn negotiate_version(output: &mut Vec<u8>, options: &[&[u8]]) {
    message(output, b'v', |body| {
        body.put_u32(3 << 16);
        body.put_u32(options.len().try_into().unwrap_or_default());
        options.iter().for_each(|option| string(body, option));
    });
}

pub(super) fn parameter_status(output: &mut Vec<u8>, name: &str, value: &str) {
    message(output, b'S', |body| {
        string(body, name);
        string(body, value);
    });
}

/// Sends a process ID and a cancellation key. Clients expect them, but the node uses neither.
pub(super) fn backend_key(output: &mut Vec<u8>) {
    message(output, b'K', |body| {
        body.put_i32(rand::random_range(1..i32::MAX));
        body.put_u32(rand::random());
    });
}

pub(super) fn ready(output: &mut Vec<u8>, transaction: Option<Transaction>) {
    let status = match transaction {
        None => b'I',
        Some(transaction) if transaction.has_failed => b'E',
        Some(_) => b'T',
    };
    message(output, b'Z', |body| body.put_u8(status));
}

pub(super) fn complete(output: &mut Vec<u8>, tag: &str) {
    message(output, b'C', |body| string(body, tag));
}

pub(super) fn parameter_description(output: &mut Vec<u8>, types: &[Oid]) {
    message(output, b't', |body| {
        count(body, types.len());
        types.iter().for_each(|&oid| body.put_u32(oid));
    });
}

pub(super) fn row_description(output: &mut Vec<u8>, columns: &[Column], formats: &[Format]) {
    message(output, b'T', |body| {
        count(body, columns.len());
        for (position, column) in columns.iter().enumerate() {
            string(body, &column.name);
            // The column belongs to no table.
            body.put_bytes(0, 6);
            body.put_u32(column.oid);
            body.put_i16(type_size(column.oid));
            // The type has no modifier.
            body.put_i32(-1);
            body.put_u16((Format::at(formats, position) == Format::Binary).into());
        }
    });
}

pub(super) fn row(output: &mut Vec<u8>, values: &[Value], columns: &[Column], formats: &[Format]) {
    message(output, b'D', |body| {
        count(body, values.len());
        for (position, (value, column)) in values.iter().zip(columns).enumerate() {
            match value.encode(column.oid, Format::at(formats, position)) {
                Some(bytes) => {
                    body.put_u32(bytes.len().try_into().unwrap_or_default());
                    body.put_slice(&bytes);
                }
                None => body.put_i32(-1),
            }
        }
    });
}

pub(super) fn error(output: &mut Vec<u8>, severity: Severity, error: &Error) {
    let severity = match severity {
        Severity::Error => "ERROR",
        Severity::Fatal => "FATAL",
    };
    // Many clients show only the primary message, so it includes the hint and the outcome.
    report(output, b'E', [severity, error.state, &error.failure.line()]);
}

pub(super) fn warning(output: &mut Vec<u8>, state: &str, text: &str) {
    report(output, b'N', ["WARNING", state, text]);
}

pub(super) fn notice(output: &mut Vec<u8>, state: &str, text: &str) {
    report(output, b'N', ["NOTICE", state, text]);
}

fn report(output: &mut Vec<u8>, tag: u8, [severity, state, text]: [&str; 3]) {
    message(output, tag, |body| {
        for (field, value) in b"SVCM".iter().zip([severity, severity, state, text]) {
            body.put_u8(*field);
            string(body, value);
        }
        body.put_u8(0);
    });
}

fn message(output: &mut Vec<u8>, tag: u8, write_body: impl FnOnce(&mut Vec<u8>)) {
    output.put_u8(tag);
    let start = output.len();
    output.put_u32(0);
    write_body(output);
    let length = u32::try_from(output.len() - start).unwrap_or_default();
    if let Some(header) = output.get_mut(start..start + 4) {
        header.copy_from_slice(&length.to_be_bytes());
    }
}

/// Writes a string and its terminator. It omits zero bytes, which would end the string early.
fn string(body: &mut Vec<u8>, text: impl AsRef<[u8]>) {
    body.extend(text.as_ref().iter().filter(|&&byte| byte != 0));
    body.put_u8(0);
}

fn count(body: &mut Vec<u8>, count: usize) {
    body.put_u16(count.try_into().unwrap_or_default());
}
