//! `raftkv certs`, and the files that a node accepts or refuses at its start.

use std::os::unix::fs::PermissionsExt;

use raftkv_test_support::needs;
use raftkv_test_support::process::{assert_says, cli};

use super::Pki;

const LOADED: &str = "loaded the TLS certificate";
const NODE: &str = "extendedKeyUsage=serverAuth,clientAuth";

/// Starts a node that fails at its data directory at the latest, and returns its log.
fn load(pki: &Pki, id: &str, file: &str) -> String {
    let [certificate, key, ca] = pki.flags(file);
    cli(&["serve", "--node-id", id, "--data-dir=/dev/null", &certificate, &key, &ca]).unwrap_err()
}

#[needs("openssl")]
#[test]
fn certs_adds_nodes_and_replaces_only_with_renew() {
    let pki = Pki::new("A=host-a,10.0.0.1 b.1=A --client app");
    for key in ["ca.key", "A.key", "app.key"] {
        assert_eq!(std::fs::metadata(pki.path(key)).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let (ca, first) = (pki.read("ca.pem"), pki.read("A.pem"));
    assert_says(&pki.certs("A=host-a D=host-d").unwrap(), "kept");
    assert_says(&pki.certs("E=host-e A=other").unwrap_err(), "--renew");
    assert!(pki.read("A.pem") == first && !std::fs::exists(pki.path("E.pem")).unwrap());
    pki.certs("--renew A").unwrap();
    assert!(pki.read("A.pem") != first && pki.read("ca.pem") == ca);
    for check in ["hostname host-a", "hostname localhost", "ip 10.0.0.1", "ip ::1"] {
        pki.openssl(&format!("verify -x509_strict -CAfile ca.pem -verify_{check} A.pem"));
    }
    pki.openssl("verify -x509_strict -CAfile ca.pem -purpose sslserver D.pem");
    assert_says(&pki.openssl("x509 -in D.pem -text"), "P-256");
    pki.openssl("verify -x509_strict -CAfile ca.pem -purpose sslclient app.pem");
    assert_says(&load(&pki, "A", "b.1"), "does not name node A, but b.1");
    for (args, expected) in [("ca=x", "taken"), ("../x=y", "1 to 32"), ("F=f:1", "port")] {
        assert_says(&pki.certs(args).unwrap_err(), expected);
    }
    std::fs::remove_file(pki.path("ca.key")).unwrap();
    assert_says(&pki.certs("F=f").unwrap_err(), "ca.key");
}

#[needs("openssl", "slow-tests")]
#[test]
fn key_formats_chains_and_crlf_load() {
    let pki = Pki::new("A");
    pki.openssl("genrsa -traditional -out pkcs1.key 2048");
    pki.openssl("genpkey -algorithm ed25519 -out pkcs8.key");
    pki.openssl("req -x509 -key pkcs1.key -subj /CN=root -out ca.pem");
    pki.write("ca.key", &pki.read("pkcs1.key"));
    pki.issue("middle", "middle", "ca", "basicConstraints=CA:TRUE");
    for file in ["pkcs1", "pkcs8", "sec1"] {
        pki.issue(file, "other", "middle", "subjectAltName=DNS:A");
        let (certificate, key) = (format!("{file}.pem"), format!("{file}.key"));
        let chain = pki.read(&certificate) + &pki.read("middle.pem");
        pki.write(&certificate, &chain.replace('\n', "\r\n"));
        pki.write(&key, &pki.read(&key).replace('\n', "\r\n"));
        assert_says(&load(&pki, "A", file), LOADED);
    }
}

#[needs("openssl")]
#[test]
fn bad_files_are_refused_with_the_cause() {
    let (pki, foreign) = (Pki::new("A B --client C"), Pki::new("A"));
    pki.issue("lower", "a", "ca", NODE);
    assert_says(&load(&pki, "a", "lower"), LOADED);
    assert_says(&load(&pki, "A", "lower"), "does not name node A");
    assert_says(&load(&pki, "C", "C"), "extended key usage");
    assert_says(&load(&pki, "A", "missing"), "--tls-cert-file: cannot read");

    let mut params = rcgen::CertificateParams::new(["A".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2001, 2, 3);
    let key = rcgen::KeyPair::from_pem(&pki.read("A.key")).unwrap();
    let expired = params.self_signed(&key).unwrap().pem();
    let (certificate, key) = (pki.read("A.pem"), pki.read("A.key"));
    let encrypt = |options| pki.openssl(&format!("{options} -in A.key -aes128 -passout pass:word"));
    for (certificate, key, expected) in [
        (&*expired, &*key, "expired at 2001-02-03"),
        (&certificate, &pki.read("B.key"), "does not match"),
        (&certificate, &encrypt("pkey"), "is encrypted"),
        (&certificate, &encrypt("ec"), "is encrypted"),
        (&certificate[..200], &key, "truncated"),
        (&key, &key, "no PEM certificate"),
        (&certificate, &certificate, "no PEM private key"),
        (&foreign.read("A.pem"), &foreign.read("A.key"), "unknown issuer"),
    ] {
        pki.write("bad.pem", certificate);
        pki.write("bad.key", key);
        assert_says(&load(&pki, "A", "bad"), expected);
    }
}

#[test]
fn renew_without_names_renews_every_node_and_client() {
    let pki = Pki::new("A=host-a B --client app");
    pki.write("A-old.pem", &pki.read("A.pem"));
    let files = ["A.pem", "B.pem", "app.pem", "ca.pem", "A-old.pem"];
    let before = files.map(|file| (file, pki.read(file)));
    pki.certs("--renew").unwrap();
    assert_eq!(before.map(|(file, old)| pki.read(file) != old), [true, true, true, false, false]);
    assert_says(&pki.certs("A=host-a --client app").unwrap(), "kept");
    std::fs::remove_file(pki.path("ca.key")).unwrap();
    assert_says(&pki.certs("--renew").unwrap_err(), "lacks ca.pem or ca.key");
}

#[test]
fn indented_and_utf16_files_are_loaded_and_swapped_ones_are_named() {
    let pki = Pki::new("A");
    for file in ["A.pem", "A.key", "ca.pem"] {
        let text: String = pki.read(file).lines().flat_map(|it| ["  \t", it, " \r\n"]).collect();
        pki.write(file, &text);
    }
    let ca = format!("\u{feff}{}", pki.read("ca.pem"));
    let ca: Vec<u8> = ca.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(pki.path("ca.pem"), ca).unwrap();
    assert_says(&load(&pki, "A", "A"), LOADED);
    pki.write("A.pem", &pki.read("A.key"));
    assert_says(&load(&pki, "A", "A"), "no PEM certificate, but a private key");
}
