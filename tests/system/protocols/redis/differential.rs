//! Sends the same commands to Redis and to Highwater.

use tokio::io::BufReader;
use tokio::net::UnixStream;

use crate::support::databases::Redis;
use crate::support::protocols::Server;
use crate::support::redis::{Wire, assert_reply};

/// Commands with equal replies. For an error, only the prefix must be equal.
const SAME: &str = "PING; ping text; ECHO text; ECHO; SELECT 0; SELECT x; CLIENT GETNAME; \
    CLIENT SETNAME app; HELLO 4; CONFIG GET nothing; NOTHING; \
    GET a; EXISTS a; TTL a; TYPE a; GET {a}; INCR a; incr a; INCRBY a 10; INCRBY a 0; GET a; \
    INCR; INCR a b; INCRBY a; INCRBY a x; INCRBY a +1; INCRBY a 01; INCRBY a 1.0; \
    INCRBY a 9223372036854775808; EXISTS a a none; MGET a none; TTL a; PTTL a; TYPE a; \
    SET a 12; SET a 100; GET a; INCR a; SET b 7; GET b; INCR b; \
    SETNX a 0; SET a 0 NX; SETNX c 5; SETNX c 5; INCR c; SET d 0 nx; GET d; INCR d; \
    EXEC; DISCARD; MULTI; EXEC; MULTI; INCR a; INCRBY b 3; INCR a; INCR e; EXEC; \
    MULTI; INCR a; DISCARD; MULTI; INCR a; NOTHING; INCR a; EXEC; GET a";

/// Each command with the reply of Redis and the reply of Highwater, as docs/reference/redis.md lists them.
const DIFFERENT: &[(&str, &str, &str)] = &[
    ("SET k 10", "+OK", "+OK"),
    ("INCR unknown", ":1", "-ERR"),
    ("INCR k/1", ":1", "-ERR"),
    ("SET k 5", "+OK", "-ERR"),
    ("SET t text", "+OK", "-ERR"),
    ("SET t -1", "+OK", "-ERR"),
    ("SET k 20 EX 100", "+OK", "-ERR"),
    ("INCRBY k -1", ":19", "-ERR"),
    ("INCRBY k 1000001", ":1000020", "-ERR"),
    ("DECR k", ":1000019", "-ERR"),
    ("GETSET k 0", "$7 1000019", "-ERR"),
    ("EXPIRE k 100", ":1", "-ERR"),
    ("WATCH k", "+OK", "-ERR"),
    ("UNWATCH", "+OK", "-ERR"),
    ("EVAL return(1) 0", ":1", "-ERR"),
    ("RENAME k other", "+OK", "-ERR"),
    ("DEL other", ":1", "-ERR"),
    ("FLUSHALL", "+OK", "-ERR"),
    ("INCRBY zero 0", ":0", ":0"),
    ("EXISTS zero", ":1", ":0"),
    ("SET k 10", "+OK", "+OK"),
    ("MULTI", "+OK", "+OK"),
    ("GET k", "+QUEUED", "-ERR"),
    ("EXEC", "*1 $2 10", "-EXECABORT"),
    ("MULTI", "+OK", "+OK"),
    ("INCR k", "+QUEUED", "+QUEUED"),
    ("INCR missing", "+QUEUED", "+QUEUED"),
    ("EXEC", "*2 :11 :1", "-EXECABORT"),
    ("GET k", "$2 11", "$2 10"),
    ("SELECT 1", "+OK", "+OK"),
    ("GET k", "$-1", "$2 10"),
    ("CLIENT SETNAME app", "+OK", "+OK"),
    ("CLIENT GETNAME", "$3 app", "$-1"),
    ("CONFIG GET port", "*2 $4 port $1 0", "*0"),
    ("AUTH anything", "-ERR", "+OK"),
];

async fn connect(redis: &Redis) -> Wire<UnixStream> {
    let stream = UnixStream::connect(&redis.socket).await.unwrap();
    Wire(BufReader::new(stream))
}

#[tokio::test]
async fn supported_commands_get_the_same_replies_as_from_redis() {
    for hello in ["HELLO 2", "HELLO 3"] {
        let directory = tempfile::tempdir().unwrap();
        let redis = Redis::start(directory.path()).await;
        let server = Server::start(&["--auto-create"]).await;
        let mut theirs = connect(&redis).await;
        let mut ours = Wire::connect(server.address("redis")).await;
        let greetings = [theirs.call(hello).await, ours.call(hello).await];
        let [expected, greeting] = greetings.each_ref().map(|it| it.split_once(" $7 version"));
        assert_eq!(greeting.unwrap().0, expected.unwrap().0);

        for command in SAME.split("; ") {
            let reply = theirs.call(command).await;
            let prefix = reply.split(' ').next().filter(|it| it.starts_with('-'));
            assert_reply(command, &ours.call(command).await, prefix.unwrap_or(&reply));
        }
        for inline in [
            "\r\n*0\r\n incr  a\n",
            "ECHO 'a b'\r\n",
            "GET \"a\"\r\n",
            "QUIT\r\n",
            "",
        ] {
            theirs.send(inline).await;
            ours.send(inline).await;
            assert_eq!(ours.reply().await, theirs.reply().await, "{inline}");
        }
    }
}

#[tokio::test]
async fn deliberate_differences_from_redis_hold() {
    let directory = tempfile::tempdir().unwrap();
    let redis = Redis::start(directory.path()).await;
    let server = Server::start(&[]).await;
    let mut theirs = connect(&redis).await;
    let mut ours = Wire::connect(server.address("redis")).await;

    for (command, from_redis, from_highwater) in DIFFERENT {
        theirs.expect(&[(command, from_redis)]).await;
        ours.expect(&[(command, from_highwater)]).await;
    }
}
