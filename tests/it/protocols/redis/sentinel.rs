//! The Sentinel listener, on the wire.

use std::net::SocketAddr;

use futures::future::join_all;
use highwater::chaos::LocalCluster;

use crate::support::node::wait_until;
use crate::support::protocols::{Server, address, three_nodes, three_nodes_with_fast_elections};
use crate::support::redis::{Wire, assert_reply};
use crate::support::timeouts::WAIT_TIMEOUT;

const ADDRESS_QUERY: &str = "SENTINEL get-master-addr-by-name ids";
const SUBSCRIPTION: (&str, &str) = (
    "SUBSCRIBE +switch-master",
    "*3 $9 subscribe $14 +switch-master :1",
);

fn listener(cluster: &LocalCluster, id: u64, name: &str) -> SocketAddr {
    address(cluster.data_dir(id).unwrap(), name)
}

/// Returns the strings of a reply, without the lengths.
fn strings(reply: &str) -> String {
    let words = reply.split(' ');
    let words = words.filter(|word| !word.starts_with(['*', '$']));
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the strings with which `SENTINEL SENTINELS` describes a node.
fn sentinel_entry(address: SocketAddr, flags: &str) -> String {
    let (ip, port) = (address.ip(), address.port());
    format!("name {address} ip {ip} port {port} runid {address} flags {flags}")
}

/// Returns the strings of the reply to [`ADDRESS_QUERY`] that names this node.
fn master(cluster: &LocalCluster, id: u64) -> String {
    let address = listener(cluster, id, "redis");
    format!("{} {}", address.ip(), address.port())
}

#[tokio::test]
async fn sentinel_reports_the_advertised_address_and_grants_nothing() {
    let server = Server::start(&["--auto-create", "--redis-advertise=ids.example:6379"]).await;
    let mut wire = Wire::connect(server.address("sentinel")).await;

    wire.expect(&[
        (ADDRESS_QUERY, "*2 $11 ids.example $4 6379"),
        ("SENTINEL REPLICAS ids", "*0"),
        ("SENTINEL SENTINELS ids", "*0"),
        ("SENTINEL FAILOVER ids", "-ERR unknown command"),
        ("INCR a", "-ERR unknown command"),
        ("SET a 1", "-ERR unknown command"),
        ("GET a", "-ERR unknown command"),
        ("MULTI", "-ERR unknown command"),
    ])
    .await;
}

#[tokio::test]
async fn subscriptions_are_counted_and_limited() {
    let server = Server::start(&[]).await;
    let mut wire = Wire::connect(server.address("sentinel")).await;

    wire.expect(&[
        ("SUBSCRIBE a", "*3 $9 subscribe $1 a :1"),
        ("PSUBSCRIBE b", "*3 $10 psubscribe $1 b :2"),
        ("PING", "*2 $4 pong $0 "),
        (
            &format!("SUBSCRIBE{}", " c".repeat(31)),
            "-ERR a connection can have at most 32",
        ),
        (
            &format!("SUBSCRIBE {}", "c".repeat(129)),
            "-ERR a service name or channel can have at most 128",
        ),
        ("UNSUBSCRIBE", "*3 $11 unsubscribe $1 a :1"),
        ("PUNSUBSCRIBE b", "*3 $12 punsubscribe $1 b :0"),
        ("UNSUBSCRIBE", "*3 $11 unsubscribe $-1 :0"),
        ("PING", "+PONG"),
    ])
    .await;
}

/// Redisson needs 2 sentinels to start, and changes its master if any of them names another one.
#[tokio::test]
async fn every_sentinel_names_the_leader_and_lists_the_others() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let leader = cluster.leader(WAIT_TIMEOUT).await.unwrap();

    for id in cluster.ids() {
        let others = cluster.ids().into_iter().filter(|other| *other != id);
        let others =
            others.map(|id| sentinel_entry(listener(&cluster, id, "sentinel"), "sentinel"));
        let others = others.collect::<Vec<_>>().join(" ");
        let mut wire = Wire::connect(listener(&cluster, id, "sentinel")).await;
        wait_until("the sentinel lists the others", async || {
            strings(&wire.call("SENTINEL SENTINELS ids").await) == others
        })
        .await;

        wire.expect(&[("PING", "+PONG"), ("SENTINEL SLAVES ids", "*0")])
            .await;
        let named = strings(&wire.call(ADDRESS_QUERY).await);
        assert_eq!(named, master(&cluster, leader));
        let description = strings(&wire.call("SENTINEL MASTER ids").await);
        let address = format!("ip {} ", named.replace(' ', " port "));
        assert!(description.contains(&address), "{description}");
        assert!(
            description.contains("num-other-sentinels 2"),
            "{description}"
        );
    }
}

#[tokio::test]
async fn subscribers_learn_of_the_new_leader() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes(directory.path()).await;
    let old = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    let sentinel = listener(&cluster, old % 3 + 1, "sentinel");
    // Jedis subscribes on the connection of its query. go-redis and ioredis open another one.
    let mut jedis = Wire::connect(sentinel).await;
    let mut go_redis = Wire::connect(sentinel).await;
    wait_until("the sentinel names the leader", async || {
        strings(&jedis.call(ADDRESS_QUERY).await) == master(&cluster, old)
    })
    .await;
    jedis.expect(&[SUBSCRIPTION]).await;
    go_redis.expect(&[SUBSCRIPTION]).await;
    let down = sentinel_entry(listener(&cluster, old, "sentinel"), "s_down,sentinel");

    cluster.kill(&[old]).await.unwrap();

    let new = cluster.leader(WAIT_TIMEOUT).await.unwrap();
    for (wire, service) in [(&mut jedis, "ids"), (&mut go_redis, "mymaster")] {
        let prefix = format!("message +switch-master {service} ");
        let first = strings(&wire.reply().await);
        assert!(
            first.starts_with(&format!("{prefix}{} ", master(&cluster, old))),
            "{first}"
        );
        // The node may name itself until the election has ended.
        let mut message = first;
        while !(message.starts_with(&prefix) && message.ends_with(&master(&cluster, new))) {
            message = strings(&wire.reply().await);
            assert_ne!(message, "");
        }
    }
    wait_until("the sentinel reports the old leader as down", async || {
        let mut wire = Wire::connect(sentinel).await;
        strings(&wire.call("SENTINEL SENTINELS ids").await).contains(&down)
    })
    .await;
}

#[tokio::test]
async fn node_without_a_quorum_closes_connections() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = three_nodes_with_fast_elections(directory.path()).await;
    let sentinel = listener(&cluster, 1, "sentinel");
    let mut client = Wire::connect(listener(&cluster, 1, "redis")).await;

    cluster.kill(&[2, 3]).await.unwrap();

    let mut wire = Wire::connect(sentinel).await;
    wait_until("the sentinel closes an open connection", async || {
        wire.call(ADDRESS_QUERY).await.is_empty()
    })
    .await;
    // The first commands of Lettuce and go-redis, Redisson, Jedis, redis-py and Predis.
    let commands = [
        "HELLO 3",
        "PING",
        "CLIENT SETINFO LIB-NAME jedis",
        "SENTINEL MASTERS",
        ADDRESS_QUERY,
    ];
    let queries = commands.map(async |command| {
        let reply = Wire::connect(sentinel).await.call(command).await;
        assert_eq!(reply, "", "{command}");
    });
    let (read, _) = tokio::join!(client.call("GET a"), join_all(queries));
    assert_reply("GET a", &read, "-LOADING");
    assert_eq!(client.reply().await, "");
}
