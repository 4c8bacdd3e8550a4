//! Helpers shared by the examples: node addresses, uniquely named sequences and console output.

use std::error::Error;

use highwater::SequenceName;
use highwater::client::{Client, IdempotencyKey};
use highwater::wire::CreateBody;

/// The return type of an example's `main`.
pub(crate) type ExampleResult = Result<(), Box<dyn Error>>;

/// Returns the node addresses from the command line, or else from `HIGHWATER_URL`, or else the
/// default address of `highwater serve`.
pub(crate) fn nodes() -> Vec<String> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if !arguments.is_empty() {
        return arguments;
    }
    let addresses = std::env::var("HIGHWATER_URL");
    let addresses = addresses.unwrap_or_else(|_unset| "http://127.0.0.1:7101".to_owned());
    addresses.split(',').map(str::to_owned).collect()
}

/// Creates a sequence with a random suffix, so that every run gets the same ids. Only a
/// demonstration should do this. An application uses a sequence that the operator has created.
pub(crate) async fn new_sequence(
    client: &Client,
    name: &str,
    settings: CreateBody,
) -> Result<SequenceName, Box<dyn Error>> {
    let name = format!("{name}.{}", IdempotencyKey::random()).parse()?;
    client.create_sequence(&name, &settings).await?;
    Ok(name)
}

#[expect(clippy::print_stdout, reason = "examples print their progress")]
pub(crate) fn print_step(line: impl AsRef<str>) {
    println!("{}", line.as_ref());
}
