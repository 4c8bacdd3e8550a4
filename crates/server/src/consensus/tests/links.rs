//! The links that stay open to each peer, their pings and path check, and large frames on a
//! slow link.

use bytes::Bytes;
use futures::SinkExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, split};
use tokio::time::sleep;

use super::*;
use crate::consensus::peer::channel::Channel;
use crate::consensus::peer::frame::{
    FRAME_BYTES_MAX, PING, PING_BYTES_MAX, RequestReader, padded_ping, ping, tagged, untag,
};
use crate::consensus::peer::pings::{CALLS_PAUSE, PauseMessage, STANDBY_PAUSE, accept_pause};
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
    let (channel, run) = Channel::open(client, limits, CALLS_PAUSE);
    tasks.spawn(async move { drop(run.await) });
    let large = vec![7_u8; 50_000];
    let echo = large.clone();
    tasks.spawn(async move {
        let mut requests = RequestReader::new(server.reader, limits.silence);
        while let Ok(frame) = requests.next().await {
            let reply = match untag(frame).unwrap() {
                (PING, _) => ping(),
                (id, _) => tagged(id, &echo).unwrap(),
            };
            server.writer.send(reply).await.ok();
        }
    });

    let pending = channel.send(&large).await.unwrap();
    let reply = tokio::time::timeout(Duration::from_secs(60), pending.receive::<Vec<u8>>());

    assert_eq!(reply.await.unwrap().unwrap(), large);
}

#[tokio::test]
async fn pause_is_accepted_for_calls_and_appends() {
    let node = Node::start().await;
    for purpose in [Purpose::Calls, Purpose::Append] {
        let hello = (Caller::new().peers).hello(id(NODE), &node.member(), purpose);
        let dialed = handshake::dial(&PeerAuth::default(), &node.address.into(), hello).await;
        let mut connection = dialed.unwrap();

        let request = PauseMessage::Request { millis: 5_000 };
        connection.send(request.to_frame()).await.unwrap();

        let reply = with_timeout(connection.receive()).await.unwrap();
        assert_eq!(PauseMessage::parse(&reply), Some(PauseMessage::Accepted));
    }
}

/// Replies to pings until the connection fails, and counts them.
async fn serve_pings(connection: Connection, count: &mut u32) {
    let Connection {
        reader, mut writer, ..
    } = connection;
    let silence = Limits::from(Timing::default()).silence;
    let mut requests = RequestReader::new(reader, silence);
    loop {
        let frame = requests.next().await.unwrap();
        let reply = accept_pause(&frame).unwrap_or_else(ping);
        *count += 1;
        writer.send(reply).await.unwrap();
    }
}

/// Returns both ends of a connection without any delay.
fn fast_connection() -> (Connection, Connection) {
    let (one, other) = duplex(1_000);
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let connection = |end| Connection::new(Socket::new(split(end), address), FRAME_BYTES_MAX);
    (connection(one), connection(other))
}

#[tokio::test(start_paused = true)]
async fn idle_connection_stays_open_and_pauses_its_pings() {
    for (pause, pings_in_20_seconds) in [(CALLS_PAUSE, 40), (STANDBY_PAUSE, 4)] {
        let (client, server) = fast_connection();
        let (_channel, run) = Channel::open(client, Timing::default().into(), pause);
        let mut count = 0;

        tokio::select! {
            reason = run => panic!("{reason}"),
            () = serve_pings(server, &mut count) => {}
            () = sleep(Duration::from_secs(20)) => {}
        }

        assert_eq!(count, pings_in_20_seconds, "{pause:?}");
    }
}

/// The peer accepts the pause and then falls silent.
#[tokio::test(start_paused = true)]
async fn pause_delays_the_silence_timeout_only_while_nothing_is_sent() {
    let limits = Limits::from(Timing::default());
    for (request, timeout_seconds) in [(None, 6), (Some(Call::Status), 1)] {
        let (client, mut server) = fast_connection();
        let (channel, run) = Channel::open(client, limits, STANDBY_PAUSE);
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(run);
        let acceptance = accept_pause(&server.receive().await.unwrap());
        server.send(acceptance.unwrap()).await.unwrap();
        sleep(Duration::from_millis(1)).await;
        let since = Instant::now();

        if let Some(request) = request {
            // The caller stops waiting, as that of a heartbeat does.
            drop(channel.send(&request).await.unwrap());
        }
        tasks.join_all().await;

        assert_eq!(since.elapsed().as_secs(), timeout_seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn receiver_closes_a_connection_that_is_silent_beyond_its_pause() {
    let pause = PauseMessage::Request { millis: 5_000 }.to_frame();
    for (frame, timeout_seconds) in [(ping(), 1), (padded_ping(14), 1), (pause, 6)] {
        let (mut client, server) = fast_connection();
        let mut requests = RequestReader::new(server.reader, Duration::from_secs(1));
        client.send(frame).await.unwrap();
        requests.next().await.unwrap();
        let since = Instant::now();

        let error = requests.next().await.unwrap_err();

        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
        assert_eq!(since.elapsed().as_secs(), timeout_seconds);
    }
}
