//! Requests to a deposed leader whose lease has not expired. All times are simulated.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use reqwest::Request;
use serde_json::{Value, json};

use super::failover::Cluster;
use super::machine::{name, url};
use super::processes::run_seeded;
use super::transport;
use crate::config::Timing;

const LEASES: &str = "POST /v1/sequences/orders/leases";

/// The body of a successful response, once it has arrived.
type Response = Rc<RefCell<Option<Value>>>;

/// A partitioned leader that is unaware of its successor.
struct Deposed {
    node: u64,
    successor: u64,
    /// The earliest time at which its lease expires.
    expiry: Duration,
}

impl Cluster {
    /// Sends a request such as `POST /v1/leases` from a new client. An empty key is omitted.
    fn send(&mut self, node: u64, line: &str, body: &Value, key: &str) -> Response {
        let (method, path) = line.split_once(' ').unwrap();
        let target = format!("{}{path}", url(node));
        let mut request = Request::new(method.parse().unwrap(), target.parse().unwrap());
        *request.body_mut() = Some(body.to_string().into());
        let headers = request.headers_mut();
        headers.insert("content-type", "application/json".parse().unwrap());
        if !key.is_empty() {
            headers.insert("idempotency-key", key.parse().unwrap());
        }
        let response = Response::default();
        let received = Rc::clone(&response);
        let host = format!("request-{}", self.sim.elapsed().as_millis());
        self.sim.client(host, async move {
            let response = transport::send(request).await.unwrap();
            let status = response.status();
            let text = response.text().await?;
            assert!(status.is_success(), "{text}");
            received.replace(Some(serde_json::from_str(&text)?));
            Ok(())
        });
        response
    }

    fn wait_for(&mut self, response: &Response) -> Value {
        while response.borrow().is_none() {
            self.run_ms(1);
        }
        response.take().unwrap()
    }

    fn request(&mut self, node: u64, line: &str, body: &Value, key: &str) -> Value {
        let response = self.send(node, line, body, key);
        self.wait_for(&response)
    }

    /// Partitions the leader, and has a follower start an election immediately.
    fn depose(&mut self, leader: u64) -> Deposed {
        let timing = Timing::default();
        let expiry = self.sim.elapsed() + timing.election_max() - timing.heartbeat() * 2;
        let followers = || (1..=3).filter(|id| *id != leader);
        followers().for_each(|id| self.sim.hold(name(leader), name(id)));
        self.run_ms(10);
        let metrics = |id| {
            let metrics = self.board.consensus(id).raft().metrics();
            metrics.borrow_watched().clone()
        };
        let successor = followers().max_by_key(|id| metrics(*id).last_log_index);
        let successor = successor.unwrap();
        let request = TransferLeaderRequest::new(metrics(leader).vote, successor.into(), None);
        let consensus = self.board.consensus(successor);
        self.sim.client("election", async move {
            consensus
                .raft()
                .handle_transfer_leader(request)
                .await?
                .unwrap();
            Ok(())
        });
        while self.leader() != successor {
            self.run_ms(1);
        }
        Deposed {
            node: leader,
            successor,
            expiry,
        }
    }

    /// Sends a request to the deposed leader, and heals the partition after the request arrives.
    fn request_deposed(&mut self, to: &Deposed, line: &str, body: &Value, key: &str) -> Value {
        let node = to.node;
        let response = self.send(node, line, body, key);
        self.run_ms(10);
        assert!(
            self.board.consensus(node).leadership().is_some() && self.sim.elapsed() < to.expiry,
            "the lease of the deposed leader expired before the request arrived"
        );
        for other in (1..=3).filter(|id| *id != node) {
            self.sim.release(name(node), name(other));
        }
        self.wait_for(&response)
    }
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn lease_at_a_deposed_leader_is_above_an_acknowledged_advance_or_import() {
    run_seeded(|| {
        let advance = ("POST /v1/sequences/orders/advance", json!({"to": 500}));
        let import = json!([{"sequence": "orders", "at_least": 500}]);
        let import = ("POST /v1/sequences", import);
        let keyed = (LEASES, json!({}), "later", "/first");
        let plain = (LEASES, json!({}), "", "/first");
        let several = json!([{"sequence": "orders"}, {"sequence": "photos"}]);
        let several = ("POST /v1/leases", several, "", "/grants/0/first");
        for ((raise, to), (lease, body, key, pointer)) in [
            (&advance, &keyed),
            (&advance, &several),
            (&advance, &plain),
            (&import, &keyed),
        ] {
            let mut cluster = Cluster::start(3, name);
            let old = cluster.leader();
            cluster.request(old, "PUT /v1/sequences/orders", &json!({"cache": 1000}), "");
            cluster.request(old, LEASES, &json!({}), "earlier");
            let deposed = cluster.depose(old);
            cluster.request(deposed.successor, raise, to, "");

            let granted = cluster.request_deposed(&deposed, lease, body, key);

            let first = granted.pointer(pointer).and_then(Value::as_u64).unwrap();
            assert!(first > 500, "I2: {lease} got {first} after {raise}");
        }
    });
}

/// An advance below the mark needs the sequence's position, as Redis's `GET` does.
#[test]
#[ignore = "slow: run scripts/test-faults"]
fn position_needs_no_write_once_the_deposed_leader_has_returned() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let old = cluster.leader();
        cluster.request(old, "PUT /v1/sequences/orders", &json!({"cache": 1000}), "");
        cluster.request(old, LEASES, &json!({}), "earlier");
        let Deposed { successor, .. } = cluster.depose(old);
        cluster.run_ms(3_000);
        for other in (1..=3).filter(|id| *id != old) {
            cluster.sim.release(name(old), name(other));
        }
        cluster.run_ms(3_000);
        // A member that fails from now on makes no difference.
        cluster.sim.hold(name(old), name(successor));

        let advance = "POST /v1/sequences/orders/advance";
        cluster.request(successor, advance, &json!({"to": 500}), "");

        let table = cluster.board.consensus(successor).tables().table();
        let orders = "orders".parse().unwrap();
        assert!(table.has_window(&orders), "an entry has ended the window");
        let granted = cluster.request(successor, LEASES, &json!({}), "later");
        assert_eq!(granted["first"], 1_001);
    });
}

#[test]
#[ignore = "slow: run scripts/test-faults"]
fn transfer_to_a_deposed_leader_succeeds_only_once_it_leads_again() {
    run_seeded(|| {
        let mut cluster = Cluster::start(3, name);
        let old = cluster.leader();
        let deposed = cluster.depose(old);

        let transfer = "POST /v1/cluster/transfer-leader";
        cluster.request_deposed(&deposed, transfer, &json!({"to": old}), "");

        assert_eq!(cluster.leader(), old);
    });
}
