//! The HTTP API.

mod bad_input;
mod bad_requests;
mod boundaries;
mod cached;
mod column_types;
mod conventions;
mod daily;
mod events;
mod hedging;
mod idempotency;
mod import;
mod isolation;
mod openapi;
mod operations;
mod overload;
mod responses;
mod widening;
