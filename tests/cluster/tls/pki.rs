//! Certificates for tests, from `raftkv certs` and from openssl, and clients that use them.

use std::io;
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::sync::Arc;

use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::{Node, TIMEOUT, cli, run_to_end};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// A directory with a CA.
pub(crate) struct Pki(tempfile::TempDir);

/// The directory and the name of a certificate.
pub(crate) type Identity<'a> = Option<(&'a Pki, &'a str)>;
pub(crate) type TlsStream = StreamOwned<ClientConnection, TcpStream>;

impl Pki {
    pub(crate) fn new(args: &str) -> Self {
        let pki = Self(tempfile::tempdir().unwrap());
        pki.certs(args).unwrap();
        pki
    }

    pub(crate) fn path(&self, file: &str) -> String {
        self.0.path().join(file).to_str().unwrap().to_owned()
    }

    pub(super) fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.path(file)).unwrap()
    }

    /// Replaces a file atomically.
    pub(super) fn write(&self, file: &str, text: &str) {
        std::fs::write(self.path("new"), text).unwrap();
        std::fs::rename(self.path("new"), self.path(file)).unwrap();
    }

    pub(super) fn certs(&self, args: &str) -> Result<String, String> {
        cli(&["certs", "--out", &self.path("")]
            .into_iter()
            .chain(args.split(' '))
            .collect::<Vec<_>>())
    }

    pub(super) fn openssl(&self, args: &str) -> String {
        let output = run_to_end(Command::new("openssl").args(args.split(' ')).current_dir(&self.0));
        assert!(output.status.success(), "openssl {args}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Issues `FILE.pem` with openssl. An existing `FILE.key` is reused.
    pub(super) fn issue(&self, file: &str, common_name: &str, issuer: &str, extensions: &str) {
        if !self.0.path().join(format!("{file}.key")).exists() {
            self.openssl(&format!("ecparam -genkey -name prime256v1 -out {file}.key"));
        }
        self.write("extensions", extensions);
        self.openssl(&format!("req -new -key {file}.key -subj /CN={common_name} -out request"));
        self.openssl(&format!(
            "x509 -req -in request -CA {issuer}.pem -CAkey {issuer}.key -CAcreateserial -days 90 \
             -extfile extensions -out {file}.pem"
        ));
    }

    pub(super) fn flags(&self, name: &str) -> [String; 3] {
        [
            format!("--tls-cert-file={}", self.path(&format!("{name}.pem"))),
            format!("--tls-key-file={}", self.path(&format!("{name}.key"))),
            format!("--tls-ca-cert-file={}", self.path("ca.pem")),
        ]
    }

    pub(crate) fn configure(&self, node: &mut Node) {
        self.flags(&node.id).iter().for_each(|flag| node.add_flag(flag));
    }

    /// Returns the settings of a client that trusts this CA.
    pub(crate) fn client(&self, identity: Identity<'_>) -> Arc<ClientConfig> {
        let certificates = |path| CertificateDer::pem_file_iter(path).unwrap().map(Result::unwrap);
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(self.path("ca.pem")));
        #[allow(deprecated, reason = "ring is the only provider")]
        let builder = ClientConfig::builder().with_root_certificates(roots);
        let Some((pki, name)) = identity else { return builder.with_no_client_auth().into() };
        let key = PrivateKeyDer::from_pem_file(pki.path(&format!("{name}.key"))).unwrap();
        let chain = certificates(pki.path(&format!("{name}.pem"))).collect();
        builder.with_client_auth_cert(chain, key).unwrap().into()
    }

    /// Connects to a port of loopback. The first read or write runs the handshake.
    pub(super) fn connect(&self, port: u16, identity: Identity<'_>) -> io::Result<TlsStream> {
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_nodelay(true)?;
        let session = ClientConnection::new(self.client(identity), Ipv4Addr::LOCALHOST.into());
        Ok(StreamOwned::new(session.unwrap(), socket))
    }

    pub(crate) fn resp(&self, port: u16, identity: Identity<'_>) -> io::Result<Resp<TlsStream>> {
        self.connect(port, identity).map(Resp::over)
    }

    /// Runs a tool against a node's HTTPS port.
    pub(crate) fn cli(&self, node: &Node, args: &[&str]) -> Result<String, String> {
        let (ca, endpoint) = (self.path("ca.pem"), format!("127.0.0.1:{}", node.http));
        cli(&[&["--cacert", &ca, "--endpoint", &endpoint], args].concat())
    }
}
