//! Unit tests of the address rules, and of the reports of unsupported releases.

use std::collections::BTreeSet;

use raftkv_proto::report::v1 as proto;
use raftkv_storage::members::{Addresses, Roster};
use raftkv_storage::types::NodeId;

use super::address_book::{AddressBook, Answer, HINTS_MAX, Route};
use super::advertise::{local_ip, to_member};
use super::report_format::{decode, decode_caller};

fn peer() -> NodeId {
    "B".parse().unwrap()
}

fn at(name: &str) -> Addresses {
    Addresses { grpc: name.into(), http: name.into(), resp: name.into() }
}

fn log(book: &mut AddressBook, founding: &str, logged: &str) {
    let mut roster = Roster::default();
    let record = roster.members.entry(peer()).or_default();
    (record.founding, record.addresses) = (at(founding), at(logged));
    book.set_peers(&[peer()].into(), &roster);
}

fn book(flag: &str, founding: &str, logged: &str, hint: &str) -> AddressBook {
    let mut book = AddressBook::new([(peer(), at(flag))].into());
    log(&mut book, founding, logged);
    book.add_hint(peer(), at(hint));
    book
}

fn route(book: &AddressBook) -> Route {
    book.routes().remove(&peer()).expect("the peer has a route")
}

/// Answers the next poll, and returns the address that it went to.
fn poll(book: &mut AddressBook, answer: Answer<'_>) -> String {
    let probe = route(book).probe;
    book.record_poll(peer(), &probe, answer);
    probe
}

#[test]
fn flag_is_exclusive_until_the_peer_moves() {
    for (flag, founding, logged, hint, used, probed) in [
        ("flag", "", "", "old", "flag", "flag"),
        ("flag", "old", "old", "old", "flag", "flag"),
        ("flag", "old", "old", "new", "flag", "flag new"),
        ("flag", "old", "new", "new", "new", "flag new"),
        ("flag", "", "new", "newer", "new", "flag new newer"),
        ("", "old", "old", "", "old", "old"),
        ("", "", "", "hint", "hint", "hint"),
    ] {
        let mut book = book(flag, founding, logged, hint);
        let tried: BTreeSet<_> = (0..4).map(|_| poll(&mut book, Answer::Failed)).collect();
        assert_eq!(Vec::from_iter(tried).join(" "), probed);
        assert_eq!(book.addresses().next(), Some((peer(), at(used))));
    }
}

#[test]
fn fallback_becomes_the_route_only_when_verified() {
    let (mut book, new) = (book("", "", "old", "new"), at("new"));
    for (answer, expected) in [(Answer::Plausible(&new), "old"), (Answer::Verified(&new), "new")] {
        assert_eq!(poll(&mut book, Answer::Failed), "old");
        assert_eq!(poll(&mut book, answer), "new");
        assert_eq!(route(&book).current, expected);
    }
    log(&mut book, "", "old");
    assert_eq!(route(&book).current, "new", "an unrelated roster entry keeps the route");
    log(&mut book, "", "newer");
    assert!(!book.record_poll(peer(), "new", Answer::Verified(&new)), "the answer is outdated");
    assert_eq!(route(&book).current, "newer");
}

#[test]
fn second_process_with_the_same_id_does_not_take_a_working_route() {
    for logged in ["first", ""] {
        let mut book = book("", "", logged, "first");
        for hint in ["second", "first", "second"] {
            book.add_hint(peer(), at(hint));
            assert_eq!(poll(&mut book, Answer::Verified(&at("first"))), "first");
        }
    }
}

#[test]
fn removed_peer_loses_its_route_despite_flag_and_hint() {
    let mut book = book("flag", "old", "old", "new");
    book.set_peers(&BTreeSet::new(), &Roster::default());
    book.add_hint(peer(), at("newer"));
    assert!(book.routes().is_empty());
}

#[test]
fn hints_of_unknown_nodes_are_bounded_and_do_not_evict_those_of_peers() {
    let mut book = book("", "", "old", "new");
    let ids: BTreeSet<NodeId> = (0..1000).map(|id| id.to_string().parse().unwrap()).collect();
    ids.iter().for_each(|id| book.add_hint(*id, at("other")));
    poll(&mut book, Answer::Failed);
    assert_eq!(route(&book).probe, "new");
    book.set_peers(&ids, &Roster::default());
    assert!((1..=HINTS_MAX).contains(&book.routes().keys().count()));
}

#[test]
fn wildcard_client_address_takes_the_grpc_host() {
    let [grpc, http, resp] = ["[fd00::2]:1", "http://0.0.0.0:2", "proxy:3"].map(String::from);
    let member = to_member(peer(), &Addresses { grpc, http, resp });
    assert_eq!((&*member.http_url, &*member.resp_host), ("http://[fd00::2]:2", "proxy"));
}

#[tokio::test]
async fn local_ip_is_of_a_family_that_the_listener_accepts() {
    assert_eq!(local_ip("0.0.0.0", "127.0.0.1:1").await, Some([127, 0, 0, 1].into()));
    assert_eq!(local_ip("0.0.0.0", "[::1]:1").await, None);
}

#[test]
fn report_without_a_state_gives_the_release_and_an_unknown_standing() {
    for standing in [None, Some(proto::Standing { serving: true, ..Default::default() })] {
        let (node, version) = (peer().to_string(), "0.1.1".to_owned());
        let poll = proto::ReportRequest { node, standing, ..Default::default() };
        assert!(decode_caller(&poll).unwrap().peer().is_unknown());
        let proto::ReportRequest { node, standing, .. } = poll;
        let wire =
            proto::Report { node, standing, version, supported_level: 7, ..Default::default() };
        let answer = decode(&wire).unwrap();
        assert_eq!(answer.report.settings.supported_level.0, 7);
        assert_eq!(answer.report.version, "0.1.1");
        assert!(answer.peer().is_unknown() && !answer.peer().standing.is_serving);
    }
}
