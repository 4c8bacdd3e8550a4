//! Statements that create sequences.

use super::packets::Client;
use crate::support::protocols::Server;

#[tokio::test]
async fn only_an_explicit_create_continues_a_retired_sequence() {
    let server = Server::start(&["--auto-create-prefix=ruled*"]).await;
    let mut client = Client::login(&server).await;
    let columns = "(id int AUTO_INCREMENT PRIMARY KEY)";

    for (kind, name, rest) in [
        ("SEQUENCE", "s", ""),
        ("TABLE", "t", columns),
        ("TABLE", "ruled", columns),
    ] {
        let conditional = format!("CREATE {kind} IF NOT EXISTS {name} {rest}");
        let ticket = format!("REPLACE INTO {name} (stub) VALUES ('a')");
        for id in 1..=2 {
            client.execute(&conditional).await;
            assert_eq!(client.insert_id(&ticket).await, Ok(id));
        }
        server.cli(&format!("sequence retire {name}")).await;

        client.execute(&conditional).await;

        let error = client.insert_id(&ticket).await.unwrap_err();
        assert!(error.contains("retired"), "{error}");
        let explicit = format!("CREATE {kind} {name} {rest}");
        client.execute(&explicit).await;
        assert_eq!(client.insert_id(&ticket).await, Ok(3));
    }
}
