//! Replies with many elements. A plain read encodes them as it goes, and a transaction builds a
//! reply for each, so both must give the same bytes.

use raftkv_frontends::Routing;

use crate::support::{Memory, talk, words};

const READS: &str = "LRANGE l 0 -1|LRANGE l 3 2|HGETALL h|HKEYS h|HVALS h|HSCAN h 0 COUNT 1000|\
    SMEMBERS s|SMEMBERS i|SUNION s i|SDIFF s i|SSCAN s 0 COUNT 1000|ZRANGE z 0 -1|\
    ZRANGE z 0 -1 REV WITHSCORES|ZSCAN z 0 COUNT 1000|ZRANDMEMBER z 9000 WITHSCORES|\
    XRANGE x - +|XREVRANGE x + - COUNT 70|XREAD STREAMS x x 0 5|SCAN 0 COUNT 1000 WITHTYPE|\
    HRANDFIELD one -3 WITHVALUES|SRANDMEMBER single -3";

/// Gives the length of the element at an index.
type Length = fn(usize) -> usize;

/// Returns commands that store `count` elements of each type.
fn fill(count: usize, length: Length) -> String {
    let add = |at: usize| {
        let (text, score, id) =
            (format!("{at}{}", "x".repeat(length(at))), at as f64 / 8.0, at + 1);
        format!(
            "RPUSH l {text}|HSET h {text} v{text}|SADD s m{text}|SADD i {at}|\
             ZADD z {score} {text}|XADD x {id}-0 f {text} g{} 1|SET k{text} 1|",
            at % 3
        )
    };
    (0..count).map(add).collect::<String>() + "HSET one f v|SADD single m"
}

#[tokio::test]
async fn encoded_elements_equal_shared_ones() {
    // Nothing but copies, copies that take more than one write, and copies before shared elements.
    let shapes: [(usize, Length); 5] = [
        (12, |_| 0),
        (2_500, |_| 8),
        (200, |at| at),
        (9, |at| if at == 4 { 40_000 } else { 1 }),
        (2, |_| 5_000),
    ];
    for (count, length) in shapes {
        let store = Memory::upgraded(Routing::Redirect);
        let run = async |calls: String| {
            let input = calls.split('|').map(words).collect::<Vec<_>>().concat();
            let output = String::from_utf8(talk(&store, &input).await).unwrap();
            output.rsplit_once("begin\r\n").unwrap().1.to_owned()
        };
        run(format!("{}|ECHO begin|QUIT", fill(count, length))).await;
        for (read, protocol) in READS.split('|').flat_map(|read| [(read, 2), (read, 3)]) {
            // The earlier read is in the other protocol, so it must not decide the encoding.
            let start = format!("HELLO {}|{read}|HELLO {protocol}|ECHO begin", 5 - protocol);
            let plain = run(format!("{start}|{read}|QUIT")).await;
            let queued = run(format!("{start}|MULTI|{read}|EXEC|QUIT")).await;
            assert!(!plain.starts_with('-'), "{read}: {plain}");
            let expected = queued.strip_prefix("+OK\r\n+QUEUED\r\n*1\r\n").unwrap();
            assert!(plain == expected, "{read} of {count} elements in RESP{protocol}");
        }
    }
}
