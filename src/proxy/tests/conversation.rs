//! Scripted exchanges of a conversation with its nodes.

use super::TIMEOUT_MS;
use crate::protocol::{Greeting, put_command};
use crate::values::ValueScanner;
use crate::{Conversation, Ending, Rank, Slots, StreamAction};

/// A conversation and a clock. In the texts, `|` stands for CRLF.
struct Script {
    conversation: Conversation,
    now_ms: u64,
    held_bytes_max: usize,
}

fn take_text(buffer: &mut bytes::BytesMut) -> String {
    String::from_utf8(buffer.split().into()).unwrap().replace("\r\n", "|")
}

impl Script {
    fn new() -> Self {
        let conversation = Conversation::new(Slots::new(7).acquire().unwrap(), TIMEOUT_MS, 0);
        let mut script = Self { conversation, now_ms: 0, held_bytes_max: 1 << 20 };
        script.relink();
        script
    }

    /// Replaces the stream, and returns what the new node gets.
    fn relink(&mut self) -> String {
        self.conversation.disconnect(self.now_ms);
        self.conversation.connect(Greeting::default(), self.now_ms);
        self.conversation.to_node.clear();
        self.conversation.receive(b"@ready\r\n", 0, self.now_ms);
        self.sent()
    }

    /// Returns the node's input, without the lengths of the commands.
    fn sent(&mut self) -> String {
        self.action();
        let text = take_text(&mut self.conversation.to_node);
        let lines = text.split_terminator('|').filter(|line| !line.starts_with(['*', '$']));
        Vec::from_iter(lines).join(" ")
    }

    fn action(&mut self) -> StreamAction {
        self.conversation.advance(0, self.now_ms)
    }

    fn send(&mut self, lines: &str) -> String {
        for line in lines.split("; ") {
            let (words, mut encoded) =
                (Vec::from_iter(line.split(' ').map(str::as_bytes)), [].as_slice().into());
            put_command(&mut encoded, &words);
            self.conversation.push(&encoded, &words);
        }
        self.sent()
    }

    /// Passes the node's output byte by byte, and returns what the client gets.
    fn answer(&mut self, text: &str) -> String {
        for byte in text.replace('|', "\r\n").bytes() {
            self.conversation.receive(&[byte], self.held_bytes_max, self.now_ms);
        }
        take_text(&mut self.conversation.to_client)
    }

    fn is_broken(&self) -> bool {
        matches!(self.conversation.ending(), Some(Ending::Broken(_)))
    }
}

#[test]
fn scanner_ends_each_value_at_its_last_byte() {
    for value in
        ["+OK|", "$-1|", "*-1|", "*0|", "$0||", "$4|@|x|", "%1|+a|*2|:1|_|", ">2|=5|txt:x|,1.5|"]
    {
        let (bytes, mut scanner) = (value.replace('|', "\r\n"), ValueScanner::default());
        let ends = (1..=bytes.len()).map(|end| scanner.scan(&bytes.as_bytes()[..end]).unwrap());
        assert_eq!(
            Vec::from_iter(ends).iter().position(|is_end| *is_end),
            Some(bytes.len() - 1),
            "{value}"
        );
    }
    for garbage in ["HTTP/1.1 400\r\n", "$-2\r\n", "*99999999999999999999\r\n", "\n"] {
        assert!(ValueScanner::default().scan(garbage.as_bytes()).is_err(), "{garbage}");
    }
}

#[test]
fn write_in_doubt_is_settled_and_its_delivered_replies_are_skipped() {
    let mut script = Script::new();
    assert_eq!(script.send("GET a; INCR a; INCR a"), "RUN 3 0 7 0 1 GET a INCR a INCR a");
    assert_eq!(script.answer("$1|5|:6"), "$1|5|");
    assert_eq!(script.relink(), "SETTLE 3 7 0 1 GET a INCR a INCR a");
    assert_eq!(script.answer("$1|5|:6|@end 2|"), ":6|");
    assert_eq!(script.sent(), "RUN 1 0 7 0 2 INCR a");
    assert_eq!(script.relink(), "SETTLE 1 7 0 2 INCR a");
    assert_eq!(script.answer("@end 0|"), "");
    assert_eq!(script.sent(), "RUN 1 0 7 0 3 INCR a");
}

#[test]
fn subscribers_are_not_counted_while_they_move() {
    let mut script = Script::new();
    assert_eq!(script.send("PUBSUB NUMPAT"), "RUN 1 0 PUBSUB NUMPAT");
    script.conversation.plan_move(Rank::Fit, 0);
    assert_eq!(script.answer(":0|@end 1|"), "");
    assert_eq!(script.action(), StreamAction::Close);
    assert_eq!(script.relink(), "");
    script.now_ms = script.conversation.wake_at_ms(0).unwrap();
    assert_eq!(script.sent(), "RUN 1 500 PUBSUB NUMPAT");
    assert_eq!(script.answer(":1|@end 1|"), ":1|");
}

#[test]
fn reads_are_sent_again_without_a_fence() {
    let mut script = Script::new();
    assert_eq!(script.send("GET a; GET b"), "RUN 2 0 GET a GET b");
    assert_eq!(script.answer("$-1|"), "$-1|");
    assert_eq!(script.relink(), "RUN 1 0 GET b");
}

#[test]
fn blocked_command_continues_with_its_elapsed_time_and_its_pinned_id() {
    let mut script = Script::new();
    script.send("XREAD BLOCK 9000 STREAMS s $");
    script.answer("@pinned 22|*2|$5|xread|$1|7|");
    script.now_ms = 4_000;
    assert_eq!(script.relink(), "RUN 1 4000 xread 7");
}

#[test]
fn client_that_has_left_gets_its_write_fenced_and_not_repeated() {
    let mut script = Script::new();
    script.send("SET lock a; PING");
    script.now_ms = 100;
    script.conversation.end_input(100);
    assert_eq!(script.action(), StreamAction::HalfClose);
    assert_eq!(script.relink(), "SETTLE 2 7 0 1 SET lock a PING");
    script.answer("@end 0|");
    assert_eq!(
        (script.sent(), script.conversation.ending()),
        (String::new(), Some(Ending::Closed))
    );
}

#[test]
fn client_that_has_not_waited_gets_its_commands_run_after_a_hang() {
    let mut script = Script::new();
    script.send("INCR a; INCR a");
    script.conversation.end_input(0);
    script.now_ms = 2_000;
    assert_eq!(script.action(), StreamAction::Keep);
    script.relink();
    script.answer("@end 0|");
    assert_eq!(script.sent(), "RUN 2 2000 7 0 2 INCR a INCR a");
}

#[test]
fn request_has_all_commands_up_to_one_that_the_proxy_follows() {
    let mut script = Script::new();
    let sent = script.send("BLPOP q 0; MULTI; INCR a; EXEC; AUTH x; GET a");
    assert_eq!(sent, "RUN 4 0 7 0 1 BLPOP q 0 MULTI INCR a EXEC");
    script.answer("@end 0|");
    assert_eq!(script.sent(), "RUN 1 0 7 0 2 BLPOP q 0");
    script.answer("*-1|@end 1|");
    assert_eq!(script.sent(), "RUN 3 0 7 0 3 MULTI INCR a EXEC");
    script.answer("+OK|+QUEUED|*1|:1|@end 3|");
    assert_eq!(script.sent(), "RUN 1 0 AUTH x");
}

#[test]
fn first_request_of_a_new_client_follows_the_greeting() {
    let conversation = Conversation::new(Slots::new(7).acquire().unwrap(), TIMEOUT_MS, 0);
    let mut script = Script { conversation, ..Script::new() };
    script.conversation.connect(Greeting::default(), 0);
    assert_eq!(script.send("GET a"), "RAFTKV.PROXY 1 - 0 0 0 RUN 1 0 GET a");
    assert_eq!(script.answer("@ready|$-1|@end 1|"), "$-1|");
}

#[test]
fn client_ends_at_its_timeout_if_its_node_answers_but_has_no_leader() {
    let mut script = Script::new();
    script.conversation.note_service(false, 0);
    script.now_ms = TIMEOUT_MS / 2;
    script.send("INCR a");
    script.now_ms = script.conversation.wake_at_ms(script.now_ms).unwrap();
    script.action();
    assert_eq!((script.now_ms, script.is_broken()), (3 * TIMEOUT_MS / 2, true));
}

#[test]
fn subscriber_leaves_only_an_unfit_node_and_only_after_it_has_caught_up() {
    let mut script = Script::new();
    script.send("SUBSCRIBE c");
    script.answer("*3|$9|subscribe|$1|c|:1|@state 0 0 1 0 0|@end 1|");
    script.conversation.plan_move(Rank::Fit, 0);
    script.now_ms = 5_000;
    assert_eq!(script.action(), StreamAction::Keep);
    script.conversation.plan_move(Rank::Unfit, 5_000);
    script.conversation.to_client.resize(1 << 20, 0);
    script.now_ms = 9_000;
    assert_eq!(script.action(), StreamAction::Keep);
    script.conversation.to_client.clear();
    assert_eq!(script.action(), StreamAction::Keep);
    script.now_ms = script.conversation.wake_at_ms(9_000).unwrap();
    assert_eq!(script.action(), StreamAction::Close);
}

#[test]
fn monitor_leaves_only_an_unfit_node() {
    let mut script = Script::new();
    script.send("MONITOR");
    script.answer("+OK|@state 0 128 0 0 0|@end 1|");
    script.conversation.plan_move(Rank::Fit, 0);
    script.now_ms = 5_000;
    assert_eq!(script.action(), StreamAction::Keep);
    script.conversation.plan_move(Rank::Unfit, 5_000);
    script.now_ms = 9_000;
    assert_eq!(script.action(), StreamAction::Close);
}

#[test]
fn long_transaction_is_dropped_when_memory_is_short_and_then_cannot_move() {
    let mut script = Script::new();
    script.send(&format!("MULTI; SET k {}", "v".repeat(1_000)));
    script.answer("+OK|+QUEUED|@state 0 3 0 0 0|@end 2|");
    assert!(script.conversation.memory_bytes() > 1_000);
    script.conversation.limit_session(500);
    assert_eq!(script.conversation.memory_bytes(), 0);
    script.conversation.disconnect(0);
    assert!(script.is_broken());
}

#[test]
fn file_of_sync_reaches_the_client_as_it_is() {
    let mut script = Script::new();
    script.send("SYNC");
    assert_eq!(script.answer("@raw|$EOF:mark|@end 1|mark"), "$EOF:mark|@end 1|mark");
    script.conversation.disconnect(0);
    assert_eq!(script.conversation.ending(), Some(Ending::Closed));
}

#[test]
fn commands_of_an_unreachable_client_run_until_one_would_block() {
    let mut script = Script::new();
    script.send("INCR a; PING; BLPOP q 0");
    script.conversation.note_unreachable();
    script.conversation.end_input(0);
    script.answer(":1|@end 1|");
    assert_eq!(script.sent(), "RUN 1 0 PING");
    script.answer("+PONG|@end 1|");
    assert_eq!(script.sent(), "");
    assert_eq!(script.conversation.ending(), Some(Ending::Closed));
}

#[test]
fn client_that_has_left_during_an_outage_takes_no_job_outside_a_transaction() {
    let mut script = Script::new();
    script.conversation.disconnect(0);
    script.send("MULTI; BLPOP a 0; EXEC; BLPOP b 0");
    script.conversation.end_input(0);
    script.now_ms = 300;
    assert_eq!(script.relink(), "RUN 3 0 7 0 1 MULTI BLPOP a 0 EXEC");
    script.answer("+OK|+QUEUED|*1|*-1|@end 3|");
    assert_eq!(script.sent(), "");
    assert_eq!(script.conversation.ending(), Some(Ending::Closed));
}

#[test]
fn script_that_has_not_run_does_not_excuse_a_long_wait() {
    let mut script = Script::new();
    script.send("SET a 1; EVAL x 0");
    script.conversation.end_input(500);
    script.now_ms = 2_000;
    script.answer("+OK|@end 1|");
    assert_eq!(script.sent(), "");
}

#[test]
fn first_write_is_withdrawn_if_its_client_gives_up_before_the_node_is_ready() {
    let conversation = Conversation::new(Slots::new(7).acquire().unwrap(), TIMEOUT_MS, 0);
    let mut script = Script { conversation, ..Script::new() };
    script.conversation.connect(Greeting::default(), 0);
    script.send("SET lock a");
    script.now_ms = 1_000;
    script.conversation.end_input(1_000);
    assert_eq!(script.action(), StreamAction::Close);
    assert_eq!(script.relink(), "SETTLE 1 7 0 1 SET lock a");
}

#[test]
fn half_closed_client_is_served_after_its_own_slow_script() {
    let mut script = Script::new();
    script.send("EVAL slow 0; PING");
    script.conversation.end_input(500);
    script.now_ms = 2_000;
    script.answer(":1|@end 1|");
    assert_eq!(script.sent(), "RUN 1 0 PING");
}

#[test]
fn stopping_proxy_delivers_the_element_that_a_blocked_command_has_taken() {
    let mut script = Script::new();
    script.send("BLPOP q 0");
    script.conversation.stop();
    script.now_ms = 1_000;
    assert_eq!(script.action(), StreamAction::Close);
    assert_eq!(script.relink(), "SETTLE 1 7 0 1 BLPOP q 0");
    assert_eq!(script.answer("*2|$1|q|$1|j|@end 1|"), "*2|$1|q|$1|j|");
}

#[test]
fn session_that_another_node_describes_differently_ends() {
    for (checksum, is_broken) in [(1, false), (2, true)] {
        let mut script = Script::new();
        script.send("HELLO 2 SETNAME auth AUTH user secret");
        assert_eq!(script.answer("+OK|@state 0 0 0 1 0|"), "");
        assert_eq!(script.answer("@end 1|"), "+OK|");
        script.send("AUTH user wrong");
        script.answer("-WRONGPASS|@state 0 0 0 1 0|@end 1|");
        assert_eq!(script.relink(), "RESTORE 1 AUTH user secret");
        assert_eq!(script.answer(&format!("+OK|@state 0 0 0 {checksum} 0|@end 1|")), "");
        assert_eq!(script.is_broken(), is_broken);
    }
}

#[test]
fn move_ends_a_client_whose_request_cannot_be_repeated() {
    for (command, output) in
        [("SHUTDOWN", ""), ("CLIENT KILL ID 1", ""), ("GET a", "$900|0123456789")]
    {
        let mut script = Script { held_bytes_max: 8, ..Script::new() };
        script.send(command);
        assert_eq!(script.answer(output), output);
        script.conversation.plan_move(Rank::Fit, 0);
        script.now_ms = 1_000;
        assert_eq!(script.action(), StreamAction::Keep, "{command}");
        script.conversation.disconnect(1_000);
        assert!(script.is_broken(), "{command}");
    }
}

#[test]
fn client_ends_if_nodes_keep_dropping_its_request() {
    let mut script = Script::new();
    script.send("GET a");
    for _ in 0..3 {
        assert!(!script.is_broken());
        script.now_ms += TIMEOUT_MS / 2;
        script.conversation.disconnect(script.now_ms);
        script.action();
        script.relink();
    }
    assert!(script.is_broken());
}

#[test]
fn blocked_client_outlasts_a_series_of_short_links() {
    let mut script = Script::new();
    script.send("BLPOP q 0");
    for _ in 0..20 {
        script.now_ms += TIMEOUT_MS / 10;
        script.conversation.disconnect(script.now_ms);
        script.action();
        script.relink();
        script.answer("@end 0|");
        script.sent();
    }
    assert!(!script.is_broken());
}

#[test]
fn error_of_the_proxy_cannot_follow_an_incomplete_output() {
    let mut script = Script::new();
    script.send("INCR a");
    script.conversation.receive(b":1\r\n@end 1\r\n", 100, 0);
    assert!(script.conversation.has_whole_output());
    script.conversation.drop_output();
    assert!(!script.conversation.has_whole_output());

    let mut script = Script { held_bytes_max: 4, ..Script::new() };
    assert_eq!(script.answer("@message 1 0|*3|$7|mess"), "*3|$7|mess");
    script.conversation.disconnect(0);
    assert!(!script.conversation.has_whole_output());
}

#[test]
fn subscriber_gets_each_copy_of_a_message_once() {
    let mut script = Script::new();
    script.send("SUBSCRIBE c");
    script.answer("*3|$9|subscribe|$1|c|:1|@position 5 0|@state 0 0 1 0 0|@end 1|");
    assert_eq!(script.answer("@message 8 1|+channel|@message 8 1|+patt"), "+channel|");
    assert_eq!(script.relink(), "RESTORE 1 8 1 subscribe c");
    let restored = "@message 9 0|+early|@state 0 0 1 0 0|@end 1|@message 8 0|+old|";
    assert_eq!(script.answer(restored), "");
    let repeated = "@message 8 1|+channel|@message 8 1|+pattern|@message 9 0|+early|";
    assert_eq!(script.answer(repeated), "+pattern|+early|");
}

#[test]
fn lost_link_invalidates_the_keys_that_no_node_has_invalidated() {
    let mut script = Script::new();
    script.send("CLIENT TRACKING ON");
    script.answer("+OK|@state 0 16 0 0 0|@end 1|");
    script.send("MGET a b; SET c 1");
    script.answer("*2|_|_|+OK|@end 2|>2|$10|invalidate|*1|$1|a|");
    script.conversation.disconnect(0);
    assert_eq!(script.answer(""), ">2|$10|invalidate|*1|$1|b|");
}

#[test]
fn lost_stream_invalidates_all_keys_after_a_script() {
    let mut script = Script::new();
    script.send("CLIENT TRACKING ON; EVAL_RO undeclared 0");
    script.answer("+OK|_|@state 0 16 0 0 0|@end 2|");
    script.conversation.disconnect(0);
    assert_eq!(script.answer(""), ">2|$10|invalidate|_|");
}

#[test]
fn script_of_an_opt_in_client_invalidates_all_keys_only_if_it_may_be_cached() {
    let restore = "*4|$6|CLIENT|$8|TRACKING|$2|ON|$5|OPTIN|";
    let state = format!("@state {} 16 0 0 1|{restore}", restore.replace('|', "\r\n").len());
    for (lines, is_cached) in [
        ("CLIENT CACHING YES; MULTI; PING; EXEC; EVAL x 0", false),
        ("CLIENT CACHING YES; PING; EVAL x 0", false),
        ("CLIENT CACHING YES; CLIENT ID; EVAL x 0", true),
        ("CLIENT CACHING YES; MULTI; PING; EVAL x 0; EXEC", true),
    ] {
        let (mut script, count) = (Script::new(), lines.split("; ").count());
        script.send(lines);
        script.answer(&format!("{}{state}@end {count}|", "+OK|".repeat(count)));
        script.conversation.disconnect(0);
        assert_eq!(script.answer("") == ">2|$10|invalidate|_|", is_cached, "{lines}");
    }
}

#[test]
fn command_is_not_sent_once_the_outage_has_lasted_for_the_timeout() {
    let mut script = Script::new();
    script.conversation.note_service(false, 0);
    script.now_ms = TIMEOUT_MS;
    assert_eq!((script.send("INCR a"), script.is_broken()), (String::new(), true));
}

#[test]
fn stopping_proxy_serves_a_client_that_has_just_connected() {
    let mut script = Script::new();
    script.conversation.stop();
    script.action();
    assert!(script.conversation.takes_input());
    script.now_ms = script.conversation.wake_at_ms(0).unwrap();
    script.action();
    assert_eq!(script.conversation.ending(), Some(Ending::Closed));
}

#[test]
fn reload_settles_the_write_in_flight_and_keeps_the_session_and_the_output() {
    let mut script = Script::new();
    script.send("AUTH user secret");
    script.answer("+OK|@state 0 0 0 1 0|@end 1|");
    script.send("INCR a; INCR a");
    script.conversation.receive(b":1\r\n", 100, 0);
    script.conversation.prepare_to_suspend(0);
    script.send("GET a");
    assert!(!script.conversation.may_suspend(0));
    script.now_ms = script.conversation.wake_at_ms(0).unwrap();
    assert!(script.conversation.may_suspend(script.now_ms));
    let suspended = script.conversation.suspend(script.now_ms);
    script.conversation = Conversation::resume(suspended, TIMEOUT_MS, script.now_ms);
    assert_eq!(script.relink(), "RESTORE 1 AUTH user secret");
    assert_eq!(script.answer("+OK|@state 0 0 0 1 0|@end 1|"), ":1|");
    assert_eq!(script.sent(), "SETTLE 2 7 0 1 INCR a INCR a");
    assert_eq!(script.answer(":1|:2|@end 2|"), ":2|");
    assert_eq!(script.sent(), "RUN 1 0 GET a");
}

#[test]
fn reload_waits_for_a_command_that_cannot_be_repeated_and_begins_no_other() {
    let mut script = Script::new();
    script.send("CLIENT KILL ID 1; GET a");
    script.conversation.prepare_to_suspend(0);
    assert!(!script.conversation.may_suspend(500));
    script.answer(":0|@end 1|");
    assert_eq!((script.sent(), script.conversation.may_suspend(0)), (String::new(), true));
}
