//! Tests of the Rust client's sequence handles against a real node: limits, quotas and changes to
//! the sequence.

use std::path::Path;

use highwater::client::{Client, ClientBuilder, Run};
use highwater::wire::{AlterBody, CreateBody, ImportBody};
use highwater::{IdForm, TokenSecret};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::support::client::client_builder;
use crate::support::node::{Node, serve_args, wait_until, wait_until_ready, with_args};

/// A node that requires tokens.
struct Server {
    _node: Node,
    url: String,
    admin: Client,
}

fn body<B: DeserializeOwned>(json: Value) -> B {
    serde_json::from_value(json).unwrap()
}

/// The URL is listed twice, so that the cluster check runs with the client's token.
fn builder(url: &str) -> ClientBuilder {
    client_builder([url, url])
}

impl Server {
    /// Starts the node and creates `photos` with these settings.
    async fn start(directory: &Path, settings: Value) -> Self {
        let data_dir = directory.join("data");
        let token = directory.join("admin.token");
        let arguments = ["--admin-token-file", token.to_str().unwrap()];
        let node = Node::start(
            &directory.join("log"),
            with_args(serve_args(&data_dir), &arguments),
        );
        let url = wait_until_ready(&data_dir).await;
        let admin = builder(&url).token_file(token).build().unwrap();
        let name = "photos".parse().unwrap();
        let settings = body(settings);
        admin.create_sequence(&name, &settings).await.unwrap();
        Self {
            _node: node,
            url,
            admin,
        }
    }

    /// Returns a client whose token may only lease from `photos`, within these limits.
    async fn worker(&self, limits: Value) -> Client {
        let token = TokenSecret::generate();
        let settings = body(json!({
            "hash": blake3::hash(token.reveal().as_bytes()).to_string(),
            "scopes": ["lease:photos"],
            "limits": limits,
        }));
        let name = "worker".parse().unwrap();
        self.admin.tokens().put(&name, &settings).await.unwrap();
        builder(&self.url).token(token).build().unwrap()
    }
}

#[tokio::test]
async fn ranges_shrink_to_a_tokens_lease_max_and_to_the_end_of_the_sequence() {
    let directory = tempdir().unwrap();
    let server = Server::start(directory.path(), json!({"max_value": 45})).await;
    let worker = server.worker(json!({"lease_max": 7})).await;
    let photos = worker.sequence("photos").unwrap();

    assert_eq!(photos.next_id().await.unwrap(), 1);
    assert_eq!(
        photos.remaining(),
        6,
        "the range size must equal the token's limit"
    );
    let rest = photos.next_ids(44).await.unwrap();

    assert_eq!(rest, (2..=45).collect::<Vec<_>>());
}

#[tokio::test]
async fn handle_follows_a_raised_max_lease_and_max_value() {
    let directory = tempdir().unwrap();
    let settings = json!({"max_lease": 3, "max_value": 5});
    let server = Server::start(directory.path(), settings).await;
    let photos = server.admin.sequence_sized("photos", 50..=50).unwrap();
    photos.next_ids(5).await.unwrap();
    photos.next_id().await.unwrap_err();

    let raised: AlterBody = body(json!({"max_lease": 1_000, "max_value": 1_000}));
    let altered = server.admin.alter_sequence(photos.name(), &raised).await;

    altered.unwrap();
    assert_eq!(photos.next_id().await.unwrap(), 6);
    assert_eq!(photos.remaining(), 49);
}

#[tokio::test]
async fn handle_follows_import_retirement_and_recreation() {
    let directory = tempdir().unwrap();
    let server = Server::start(directory.path(), json!({})).await;
    let client = &server.admin;
    let photos = server.admin.sequence("photos").unwrap();
    photos.next_id().await.unwrap();

    let import: ImportBody = body(json!({"sequence": "photos", "at_least": 5_000}));
    client.import(&[import]).await.unwrap();
    assert_eq!(photos.next_id().await.unwrap(), 5_001);

    client.retire_sequence(photos.name()).await.unwrap();
    let retired = photos.next_id().await.unwrap_err().to_string();
    assert!(retired.contains("retired"), "{retired}");

    let settings = json!({"start": 10_000, "increment": 10, "max_value": u64::MAX.to_string()});
    let settings: CreateBody = body(settings);
    client
        .create_sequence(photos.name(), &settings)
        .await
        .unwrap();
    assert_eq!(photos.next_ids(2).await.unwrap(), [10_000, 10_010]);
    assert_eq!(photos.id_form(), IdForm::Text);
}

#[tokio::test]
async fn handle_drops_its_ids_when_a_refill_finds_the_sequence_retired() {
    let directory = tempdir().unwrap();
    let server = Server::start(directory.path(), json!({})).await;
    let photos = server.worker(json!({})).await.sequence("photos").unwrap();
    photos.next_id().await.unwrap();
    server.admin.retire_sequence(photos.name()).await.unwrap();

    // The refill starts with 20 of 100 ids left.
    photos.next_ids(80).await.unwrap();

    wait_until("the ids are dropped", async || photos.remaining() == 0).await;
}

#[tokio::test]
async fn dry_runs_rejected_changes_and_new_settings_keep_the_buffer() {
    let directory = tempdir().unwrap();
    let server = Server::start(directory.path(), json!({"max_value": 1_000})).await;
    let client = &server.admin;
    let photos = server.admin.sequence("photos").unwrap();
    let name = photos.name();
    photos.next_id().await.unwrap();

    client.changes(Run::Dry).advance(name, 500).await.unwrap();
    client.advance(name, 5_000).await.unwrap_err();
    let too_high: ImportBody = body(json!({"sequence": "photos", "at_least": 5_000}));
    assert!(
        client.import(&[too_high]).await.unwrap()[0]
            .problem
            .is_some()
    );
    let same: CreateBody = body(json!({"max_value": 1_000}));
    client.create_sequence(name, &same).await.unwrap();
    let wider: AlterBody = body(json!({"max_value": 2_000}));
    client.alter_sequence(name, &wider).await.unwrap();

    assert_eq!(photos.next_id().await.unwrap(), 2);
}
