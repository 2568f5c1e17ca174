//! The cursors of FT.AGGREGATE: pages, ownership, timeouts and limits.

use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::resp::{Options, Server};
use raftkv_frontends::{Error, Routing};
use tokio::time::sleep;

use crate::conversation::{Client, assert_contains, server};
use crate::support::{Memory, talk_to, words};

const QUERY: &str = "FT.AGGREGATE i * LOAD 1 t";

/// Returns a store with an index over documents with these values.
async fn indexed(values: impl IntoIterator<Item = String>) -> Memory {
    let kv = Memory::upgraded(Routing::Redirect);
    let mut input = words("FT.CREATE i SCHEMA n NUMERIC");
    for (key, value) in values.into_iter().enumerate() {
        input.extend(words(&format!("HSET d{key} n 1 t {value}")));
    }
    talk_to(&server(&kv), &[&input]).await;
    kv
}

fn numbers(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("v{number}"))
}

/// Sends requests on a connection of their own, and shows the replies like [`Client::ask`].
async fn ask(server: &Arc<Server>, requests: &str) -> String {
    let input: Vec<u8> = requests.split('|').flat_map(words).collect();
    let replies = String::from_utf8(talk_to(server, &[&input]).await).unwrap();
    replies.replace("\r\n", " ").trim_end().to_owned()
}

fn id_of(page: &str) -> u64 {
    page.rsplit_once(" :").and_then(|(_, id)| id.parse().ok()).unwrap_or_else(|| panic!("{page}"))
}

fn values(reply: &str) -> Vec<String> {
    let values = reply.split(" t $").skip(1);
    values.map(|rest| rest.split(' ').nth(1).unwrap().to_owned()).collect()
}

async fn open(server: &Arc<Server>, options: &str) -> u64 {
    id_of(&ask(server, &format!("{QUERY} WITHCURSOR {options}")).await)
}

/// Reads a cursor to its end, and returns the values of each page.
async fn pages(server: &Arc<Server>, options: &str) -> Vec<Vec<String>> {
    let (mut request, mut pages) = (format!("{QUERY} {options}"), Vec::new());
    loop {
        let page = ask(server, &request).await;
        pages.push(values(&page));
        match id_of(&page) {
            0 => return pages,
            id => request = format!("FT.CURSOR READ i {id}"),
        }
    }
}

#[tokio::test]
async fn pages_have_every_row_once_and_in_order() {
    let server = server(&indexed(numbers(10_500)).await);
    let all = values(&ask(&server, QUERY).await);
    let by_default = [vec![1000; 10], vec![500]].concat();
    for (options, lengths) in [
        ("WITHCURSOR", &by_default[..]),
        ("WITHCURSOR COUNT 3500", &[3500; 3]),
        ("WITHCURSOR COUNT 20000", &[10_000, 500]),
    ] {
        let pages = pages(&server, options).await;
        assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), lengths, "{options}");
        assert_eq!(pages.concat(), all, "{options}");
    }
    let empty = ["search_used_memory_cursors:0 ", "search_number_of_cursors:0 "];
    assert_contains(&ask(&server, "INFO memory").await, &empty);
}

#[tokio::test]
async fn later_page_ends_after_4_mib() {
    let server = server(&indexed(vec!["x".repeat(2 << 20); 7]).await);
    let pages = pages(&server, "WITHCURSOR COUNT 3").await;
    assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [3, 2, 2]);
}

#[tokio::test(start_paused = true)]
async fn page_has_the_shape_of_the_plain_reply_in_the_readers_protocol() {
    let server = server(&indexed(vec!["x".to_owned(); 4]).await);
    for hello in ["HELLO 2", "HELLO 3"] {
        let mut client = Client::connect(&server);
        client.ask(hello).await;
        let plain = client.ask(QUERY).await;
        assert_eq!(client.ask(&format!("{QUERY} WITHCURSOR")).await, format!("*2 {plain} :0"));
        let id = open(&server, "COUNT 3").await;
        let last = client.ask(&format!("FT.CURSOR READ i {id}")).await;
        let first = client.ask(&format!("{QUERY} WITHCURSOR COUNT 1")).await;
        assert_eq!(last, first.replace(&id_of(&first).to_string(), "0"));
        assert_eq!((values(&last).len(), last.contains("total_results")), (1, hello == "HELLO 3"));
        let none = client.ask("FT.AGGREGATE i '@n:[5 6]' WITHCURSOR").await;
        assert!(none.starts_with("*2 ") && id_of(&none) == 0, "{none}");
    }
}

#[tokio::test]
async fn cursor_shows_earlier_writes_of_its_pipeline_and_no_later_ones() {
    let kv = indexed([]).await;
    let (server, batches) = (server(&kv), kv.batches().len());
    let requests = format!("HSET a t x|HSET b t x|{QUERY} WITHCURSOR COUNT 1|DEL a b|PING");
    let replies = ask(&server, &requests).await;
    let page = replies.strip_prefix(":1 :1 *2 ").unwrap().strip_suffix(" :2 +PONG").unwrap();
    assert_eq!(kv.batches()[batches..], [2, 1, 1], "the query shares no entry with a write");
    let last = ask(&server, &format!("FT.DROPINDEX i|FT.CURSOR READ i {}|PING", id_of(page))).await;
    assert_eq!(last, "+OK *2 *2 :2 *2 $1 t $1 x :0 +PONG");
}

#[tokio::test]
async fn options_of_a_read_stay_in_effect() {
    let server = server(&indexed(numbers(9)).await);
    let id = open(&server, "COUNT 1").await;
    for (options, rows) in [("", 1), (" MAXIDLE 9000.0 count 2 PARAMS 2 a b", 2), ("", 2)] {
        let page = ask(&server, &format!("FT.CURSOR READ i {id}{options}")).await;
        assert_eq!((values(&page).len(), id_of(&page)), (rows, id), "{options}");
    }
}

#[tokio::test]
async fn bad_calls_get_an_error_and_leave_the_cursor_open() {
    let kv = indexed(numbers(2)).await;
    let (other_node, server) = (server(&kv), server(&kv));
    let id = open(&server, "COUNT 1").await;
    assert!((1..1 << 53).contains(&id) && open(&other_node, "COUNT 1").await != id);
    let not_found = &format!("-Cursor not found, id: {id}")[..];
    for (requests, error) in [
        ("FT.CURSOR READ other ID", not_found),
        ("SELECT 1|FT.CURSOR READ i ID", not_found),
        ("SELECT 1|FT.CURSOR DEL i ID", not_found),
        ("FT.CURSOR READ i 0", "-Cursor not found, id: 0"),
        ("FT.CURSOR READ i x", "not an integer"),
        ("FT.CURSOR READ i ID COUNT -1", "not an integer"),
        ("FT.CURSOR READ i ID COUNT", "syntax error"),
        ("FT.CURSOR READ i ID LIMIT 1", "syntax error"),
        ("FT.CURSOR READ i ID PARAMS 2 a", "syntax error"),
        ("FT.CURSOR READ i", "wrong number of arguments"),
        ("FT.AGGREGATE other * WITHCURSOR", "-No such index"),
        ("MULTI|FT.CURSOR READ i ID|EXEC", "in a transaction; use LIMIT -EXECABORT"),
        ("MULTI|FT.AGGREGATE i * WITHCURSOR|EXEC", "in a transaction; use LIMIT -EXECABORT"),
    ] {
        assert_contains(&ask(&server, &requests.replace("ID", &id.to_string())).await, &[error]);
    }
    assert_eq!(ask(&other_node, &format!("FT.CURSOR READ i {id}")).await, not_found);
    let replies = ask(&server, &format!("FT.CURSOR DEL i {id}|FT.CURSOR READ i {id}")).await;
    assert_eq!(replies, format!("+OK {not_found}"));
    assert_eq!(values(&ask(&server, &format!("MULTI|{QUERY}|EXEC")).await).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn idle_cursor_is_freed_without_a_request() {
    let server = server(&indexed(numbers(9)).await);
    for (options, idle_ms) in
        [(" MAXIDLE 2499.5", 2_500), (" MAXIDLE 999999", 300_000), ("", 300_000)]
    {
        let read =
            format!("FT.CURSOR READ i {}", open(&server, &format!("COUNT 1{options}")).await);
        for _ in 0..2 {
            sleep(Duration::from_millis(idle_ms - 1)).await;
            assert_eq!(values(&ask(&server, &read).await).len(), 1, "{options}");
        }
        sleep(Duration::from_millis(idle_ms)).await;
        assert_contains(&ask(&server, &read).await, &["-Cursor not found"]);
    }
    open(&server, "COUNT 1 MAXIDLE 5000").await;
    sleep(Duration::from_secs(4)).await;
    assert_contains(&ask(&server, "INFO memory").await, &["search_number_of_cursors:1 "]);
    sleep(Duration::from_secs(3)).await;
    assert_contains(&ask(&server, "INFO memory").await, &["search_used_memory_cursors:0 "]);
    open(&server, "COUNT 1 MAXIDLE 1").await;
    sleep(Duration::from_millis(1)).await;
    assert_eq!(ask(&server, "FT.CURSOR GC i 0|FT.CURSOR GC i 0").await, ":1 :0");
}

#[tokio::test]
async fn cursor_over_the_memory_limit_is_refused_and_evicts_none() {
    let kv = indexed(vec!["x".repeat(100_000); 4]).await;
    let server = Server::new(kv, Options { max_held_bytes: 1_000_000, ..Options::default() }, 1);
    let id = open(&server, "COUNT 1").await;
    let refusal = ask(&server, &format!("{QUERY} WITHCURSOR COUNT 1")).await;
    assert_contains(&refusal, &["-OOM the cursors", "limit of 500000 bytes"]);
    assert_eq!(open(&server, "COUNT 4").await, 0, "a single page needs no cursor");
    assert_eq!(values(&ask(&server, &format!("FT.CURSOR READ i {id} COUNT 3")).await).len(), 3);
    assert_ne!(open(&server, "COUNT 1").await, 0);
}

#[tokio::test]
async fn number_of_cursors_is_limited() {
    let server = server(&indexed(numbers(2)).await);
    let id = open(&server, "COUNT 1").await;
    let replies =
        ask(&server, &vec![format!("{QUERY} WITHCURSOR COUNT 1"); 10_000].join("|")).await;
    assert_eq!(replies.matches("-ERR too many cursors: the fixed limit is 10000").count(), 1);
    assert_eq!(ask(&server, &format!("FT.CURSOR DEL i {id}")).await, "+OK");
    assert_ne!(open(&server, "COUNT 1").await, 0);
}

#[tokio::test]
async fn follower_in_redirect_mode_keeps_the_cursor_itself() {
    let kv = indexed(numbers(3)).await;
    kv.follow(Some("B"));
    let server = server(&kv);
    assert_eq!(pages(&server, "WITHCURSOR COUNT 1").await.len(), 3);
    assert_eq!(kv.forwardable_batches(), [1], "a lagging follower must not answer MOVED");
    kv.fail([Error::Unknown]);
    assert!(ask(&server, &format!("{QUERY} WITHCURSOR")).await.starts_with('-'));
}
