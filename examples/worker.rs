//! A minimal worker that takes ids from an in-memory buffer.
//!
//! Start a new cluster with `highwater init` and `highwater serve`. In another terminal, run
//! `highwater sequence create albums` once, and then `cargo run --example worker`.
#![expect(clippy::print_stdout, reason = "it is what an example is for")]

use highwater::client::Client;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = std::env::var("HIGHWATER_URL").unwrap_or("http://127.0.0.1:7101".to_owned());
    let client = Client::builder().nodes(nodes.split(',')).build()?;

    let albums = client.sequence("albums")?;
    for _ in 0..3 {
        println!("{}", albums.next_id().await?);
    }
    println!("unused: {:?}", albums.close().await);
    Ok(())
}
