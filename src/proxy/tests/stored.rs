//! The state that release 0.2.0 passes on in a reload. The next release must still read it.
//!
//! The samples are JSON, which has the same fields as the MessagePack of a real reload.

use serde_json::{from_value, json};

use super::TIMEOUT_MS;
use crate::protocol::Greeting;
use crate::{Address, Conversation, Locator, Nodes, Slots};

#[test]
fn conversation_of_the_previous_release_continues() {
    let id = json!({"session": 7, "slot": 0, "sequence": 4, "attempt": 0});
    let state = json!({"flags": 0, "subscriptions": 0, "checksum": 1, "commands": 0, "script": []});
    let session = json!({
        "state": state, "settled": state, "login": b"*2\r\n$4\r\nAUTH\r\n$1\r\np\r\n",
        "has_unknown_subscriptions": false, "is_redirect_target": false,
        "journal": {"commands": [], "bytes": 0, "is_incomplete": false, "is_unrepeatable": false,
                    "has_subscription": false},
        "subscriptions": {"names": [[], [], []], "bytes": 0, "copies": 0, "repeats": 0,
                          "position": {"index": 0, "ordinal": 0}},
    });
    let stored = json!({
        "output": b"+OK\r\n", "commands": [b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n"],
        "in_doubt": {"id": id, "commands": 1, "delivered": 0, "is_held": false},
        "session": session, "last_id": id, "input": "Open", "served_streams": 1,
        "is_unreachable": false, "may_be_gone": false, "is_cut": false, "has_ended": false,
        "first_sent_ms": 5, "failing_ms": 9, "waiting_ms": 5,
    });
    // The reload has taken longer than the timeout.
    let now_ms = 2 * TIMEOUT_MS;
    let mut conversation = Conversation::resume(from_value(stored).unwrap(), TIMEOUT_MS, now_ms);
    conversation.advance(0, now_ms);
    conversation.connect(Greeting::default(), now_ms);
    conversation.receive(b"@ready\r\n+OK\r\n@state 0 0 0 1 0\r\n@end 1\r\n", 100, now_ms);
    conversation.advance(0, now_ms);
    let sent = String::from_utf8_lossy(&conversation.to_node);
    assert!(sent.contains("AUTH") && sent.contains("SETTLE 1 7 0 4"), "{sent}");
    assert_eq!(conversation.to_client, b"+OK\r\n"[..]);
}

#[test]
fn slots_and_addresses_of_the_previous_release_are_read() {
    let stored = json!({"session": 7, "freed": [], "unused": {"start": 3, "end": 9}});
    assert_eq!(from_value::<Slots>(stored).unwrap().acquire().unwrap().slot, 3);
    let at = "10.0.0.1:7001";
    let stored = json!({"listed": [], "current": at, "proven": at, "original": ["A", at]});
    assert_eq!(from_value::<Locator>(stored).unwrap().candidates(), [at.parse().unwrap()]);
    let (seed, member) = (Address { host: "a".into(), port: 1 }, json!({"host": "b", "port": 1}));
    let stored = json!({"seeds": [seed], "cluster": 5, "members": [member], "foreign": []});
    let mut nodes = Nodes::new(vec![seed], TIMEOUT_MS);
    nodes.resume(from_value(stored).unwrap());
    assert_eq!(nodes.addresses().count(), 2);
}
