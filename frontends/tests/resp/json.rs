//! JSON replies in RESP2 and RESP3, and what clients ask to find the type.

use raftkv_frontends::Routing;

use crate::conversation::{assert_contains, resp3};
use crate::support::{Memory, ask};

#[tokio::test]
async fn some_replies_have_another_shape_in_resp3() {
    let kv = Memory::upgraded(Routing::Forward);
    assert_eq!(ask(&kv, "JSON.SET k $ [1,1.5,true]").await, "+OK\r\n");
    for (command, in_resp2, in_resp3) in [
        ("JSON.GET k", "$12|[1,1.5,true]", "$12|[1,1.5,true]"),
        ("JSON.TYPE k", "$5|array", "*1|$5|array"),
        ("JSON.TYPE k $", "*1|$5|array", "*1|*1|$5|array"),
        ("JSON.TYPE none", "$-1", "*1|_"),
        ("JSON.NUMINCRBY k $[*] 0", "$12|[1,1.5,null]", "*3|:1|,1.5|_"),
        ("JSON.NUMMULTBY k [0] 1", "$1|1", "*1|:1"),
        ("JSON.RESP k", "*4|+[|:1|$3|1.5|+true", "*4|+[|:1|,1.5|+true"),
    ] {
        let lines = |text: &str| text.replace('|', "\r\n") + "\r\n";
        assert_eq!(ask(&kv, command).await, lines(in_resp2), "{command}");
        assert_eq!(resp3(&kv, command).await, lines(in_resp3), "{command}");
    }
}

#[tokio::test]
async fn clients_can_discover_the_type() {
    let kv = Memory::upgraded(Routing::Forward);
    for (command, part) in [
        ("MODULE LIST", "name\r\n$6\r\nReJSON\r\n$3\r\nver\r\n:80800\r\n"),
        ("INFO modules", "module:name=ReJSON,ver=80800,"),
        ("COMMAND INFO json.set", "*3\r\n+@write\r\n+@slow\r\n+@json\r\n"),
        ("COMMAND GETKEYS json.mset a $ 1 b $ 2", "*2\r\n$1\r\na\r\n$1\r\nb\r\n"),
        ("COMMAND GETKEYS json.mget a b $", "*2\r\n$1\r\na\r\n$1\r\nb\r\n"),
        ("ACL CAT", "\r\njson\r\n"),
        ("ACL CAT json", "\r\njson.debug|memory\r\n"),
        ("JSON.DEBUG HELP", "+MEMORY <key> [<path>]"),
    ] {
        assert_contains(&ask(&kv, command).await, &[part]);
    }
}
