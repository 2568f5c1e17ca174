//! The expiry metric and warning, for every certificate in a node's files.

use std::io::{Read, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use raftkv_test_support::needs;
use raftkv_test_support::process::{Node, wait_for};

use super::{Pki, start, write};

fn wait_for_days_left(pki: &Pki, node: &Node, days: f64) {
    wait_for(&format!("an expiry in {days} days"), || {
        let (mut scraper, mut response) = (pki.connect(node.http, None).ok()?, String::new());
        scraper.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").ok()?;
        let _ = scraper.read_to_string(&mut response);
        let name = "raftkv_certificate_expiry_timestamp_seconds ";
        let expiry: f64 = response.lines().find_map(|it| it.strip_prefix(name))?.parse().unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
        (((expiry - now) / 86_400.0 - days).abs() < 0.5).then_some(())
    });
}

#[needs("openssl", "slow-tests")]
#[test]
fn metric_and_warning_follow_the_earliest_certificate_through_reloads() {
    let pki = Pki::new("A");
    pki.issue("middle", "middle", "ca", "basicConstraints=CA:TRUE");
    pki.openssl(
        "x509 -req -in request -CA ca.pem -CAkey ca.key -days 5 -extfile extensions -out short.pem",
    );
    pki.issue("A", "A", "middle", "subjectAltName=IP:127.0.0.1");
    let (leaf, ca) = (pki.read("A.pem"), pki.read("ca.pem"));
    pki.write("A.pem", &(leaf.clone() + &pki.read("short.pem")));
    let cluster = start(&pki, 1, &[]);
    let node = &cluster.nodes[0];
    write(&pki, node);
    wait_for_days_left(&pki, node, 5.0);
    node.wait_for_log(r#"alarm="certificate_expiry""#);
    node.wait_for_log(&format!(r#"subject="CN=middle" file={}"#, pki.path("A.pem")));

    pki.openssl("req -x509 -key middle.key -subj /CN=old-root -days 2 -out old.pem");
    pki.write("ca.pem", &(ca.clone() + &pki.read("old.pem")));
    wait_for_days_left(&pki, node, 2.0);
    node.wait_for_log(&format!(r#"subject="CN=old-root" file={}"#, pki.path("ca.pem")));

    pki.write("ca.pem", &ca);
    pki.write("A.pem", &(leaf + &pki.read("middle.pem")));
    wait_for_days_left(&pki, node, 90.0);
}
