//! The links that stay open to each peer, their path check, and large frames on a slow link.

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, split};
use tokio::time::sleep;

use super::*;
use crate::consensus::peer::channel::Channel;
use crate::consensus::peer::frame::{
    FRAME_BYTES_MAX, PING, PING_BYTES_MAX, next_request, padded_ping, ping, tagged, untag,
};
use crate::host::Socket;

#[tokio::test]
async fn padded_ping_is_echoed_up_to_the_limit() {
    let node = Node::start().await;
    let hello = (Caller::new().peers).hello(id(NODE), &node.member(), Purpose::Append);
    let dialed = handshake::dial(&PeerAuth::default(), &node.address.into(), hello).await;
    let mut connection = dialed.unwrap();
    let largest = padded_ping(usize::MAX);
    let too_large = Bytes::from(vec![0; PING_BYTES_MAX + 1]);
    assert_eq!(largest.len(), PING_BYTES_MAX);

    connection.send(largest.clone()).await.unwrap();
    connection.send(too_large).await.unwrap();

    assert_eq!(with_timeout(connection.receive()).await.unwrap(), largest);
    assert_eq!(with_timeout(connection.receive()).await.unwrap(), ping());
}

/// Returns both ends of a connection that carries 10 KB per second in each direction.
fn slow_connection(tasks: &Tasks) -> (Connection, Connection) {
    let (one, one_far) = duplex(1_000);
    let (other, other_far) = duplex(1_000);
    let (from_one, to_one) = split(one_far);
    let (from_other, to_other) = split(other_far);
    for (mut from, mut to) in [(from_one, to_other), (from_other, to_one)] {
        tasks.spawn(async move {
            let mut packet = [0; 100];
            while let Ok(length @ 1..) = from.read(&mut packet).await
                && to.write_all(&packet[..length]).await.is_ok()
            {
                sleep(Duration::from_millis(10)).await;
            }
        });
    }
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let connection = |end| Connection::new(Socket::new(split(end), address), FRAME_BYTES_MAX);
    (connection(one), connection(other))
}

/// The request and the reply each take 5 times the silence timeout.
#[tokio::test(start_paused = true)]
async fn large_frames_on_a_slow_link_do_not_close_the_connection() {
    let tasks = Tasks::default();
    let limits = Limits::from(Timing::default());
    let (client, mut server) = slow_connection(&tasks);
    let (channel, run) = Channel::open(client, limits);
    tasks.spawn(async move { drop(run.await) });
    let large = vec![7_u8; 50_000];
    let echo = large.clone();
    tasks.spawn(async move {
        while let Ok(frame) = next_request(&mut server.reader, limits.silence).await {
            let reply = match untag(frame).unwrap() {
                (PING, _) => ping(),
                (id, _) => tagged(id, &echo).unwrap(),
            };
            server.send(reply).await.ok();
        }
    });

    let pending = channel.send(&large).await.unwrap();
    let reply = tokio::time::timeout(Duration::from_secs(60), pending.receive::<Vec<u8>>());

    assert_eq!(reply.await.unwrap().unwrap(), large);
}
