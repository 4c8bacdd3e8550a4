//! What the examples share: which nodes they ask, a sequence that nobody used before, and how they tell their story.

use std::error::Error;

use highwater::SequenceName;
use highwater::client::{Client, IdempotencyKey};
use highwater::wire::CreateBody;

/// What an example ends with.
pub(crate) type ExampleResult = Result<(), Box<dyn Error>>;

/// The addresses that are its arguments, else those of `HIGHWATER_URL`, else that of `highwater serve`.
pub(crate) fn nodes() -> Vec<String> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if !arguments.is_empty() {
        return arguments;
    }
    let addresses = std::env::var("HIGHWATER_URL");
    let addresses = addresses.unwrap_or_else(|_unset| "http://127.0.0.1:7101".to_owned());
    addresses.split(',').map(str::to_owned).collect()
}

/// A sequence of its own for each run, so that the numbers are those of the story.
pub(crate) async fn new_sequence(
    client: &Client,
    name: &str,
    settings: CreateBody,
) -> Result<SequenceName, Box<dyn Error>> {
    let name = format!("{name}.{}", IdempotencyKey::random()).parse()?;
    client.create_sequence(&name, &settings).await?;
    Ok(name)
}

#[expect(clippy::print_stdout, reason = "a story is told")]
pub(crate) fn print_step(line: impl AsRef<str>) {
    println!("{}", line.as_ref());
}
