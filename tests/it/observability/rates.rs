//! Tests of the request rates in the cluster's status and history.

use crate::support::cluster::send;
use crate::support::node::{lease_photos, wait_for};
use crate::support::protocols::Server;
use crate::support::socket::Socket;

/// Repeats `request` until the node reports a rate of errors. Returns its rate of lease errors then.
async fn lease_errors_of(request: impl AsyncFn(&Server)) -> f64 {
    let server = Server::start(&[]).await;
    let url = format!("http://{}", server.address("api"));
    lease_photos(std::slice::from_ref(&url)).await;
    wait_for(async || {
        request(&server).await;
        let history = send("GET", &format!("{url}/v1/cluster/history"), "", &[]).await;
        let body = history.json();
        let mut samples = body["samples"].as_array().unwrap().iter();
        let sample = samples.find(|sample| sample["refusals_per_second"].as_u64() > Some(1));
        let rate = sample.map(|sample| sample["lease_errors_per_second"].as_f64().unwrap());
        rate.ok_or(history.text)
    })
    .await
}

#[tokio::test]
async fn only_failed_http_leases_are_lease_errors() {
    for (method, path, body, is_lease) in [
        ("GET", "/v1/sequences/albums", "", false),
        ("POST", "/v1/sequences/albums/leases", "", true),
        ("POST", "/v1/leases", r#"[{"sequence":"albums"}]"#, true),
    ] {
        let rate = lease_errors_of(async |server| {
            let url = format!("http://{}{path}", server.address("api"));
            assert_eq!(send(method, &url, body, &[]).await.status, 404);
        })
        .await;

        assert_eq!(rate > 0.0, is_lease, "{method} {path}");
    }
}

#[tokio::test]
async fn only_failed_redis_leases_are_lease_errors() {
    for (commands, is_lease) in [
        ("LPUSH albums 1\r\n", false),
        ("INCR albums\r\n", true),
        ("INCR albums\r\nINCR albums\r\n", true),
    ] {
        let rate = lease_errors_of(async |server| {
            let mut socket = Socket::plain(server.address("redis"));
            socket.send(commands);
            assert!(socket.line().starts_with('-'));
        })
        .await;

        assert_eq!(rate > 0.0, is_lease, "{commands}");
    }
}
