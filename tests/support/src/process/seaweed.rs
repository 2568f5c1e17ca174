//! Launcher for SeaweedFS, a real S3 server. Tests that use it declare `#[needs("seaweedfs-4.18")]`.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use serde_json::json;
use tempfile::TempDir;

use super::client::{http, http_get};
use super::{Process, free_port, redis, wait_until};

/// The bucket that exists from the start.
pub const BUCKET: &str = "bucket";
pub const ACCESS_KEY_ID: &str = "test-key-id";
pub const SECRET_ACCESS_KEY: &str = "test-secret-key";

/// A server on loopback ports, which accepts one static key. It is killed on drop.
pub struct Seaweed {
    pub process: Process,
    /// The address of the S3 API.
    pub address: SocketAddr,
    filer: SocketAddr,
    /// The directory with its data and its log.
    pub dir: TempDir,
}

impl Seaweed {
    /// Starts a server, and waits until it stores objects.
    pub fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let credentials = json!([{ "accessKey": ACCESS_KEY_ID, "secretKey": SECRET_ACCESS_KEY }]);
        let identity = json!({ "name": "test", "credentials": credentials, "actions": ["Admin"] });
        let config = json!({ "identities": [identity] }).to_string();
        std::fs::write(dir.path().join("s3.json"), config).unwrap();
        let mut command = Command::new(redis::program("seaweedfs-4.18", "weed"));
        let flags = "server -s3 -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
                     -master.electionTimeout=300ms -master.volumeSizeLimitMB=1024 -volume.max=64 \
                     -volume.minFreeSpace=0 -s3.config=s3.json -s3.port.iceberg=0 \
                     -s3.localSocket=s3.sock -filer.localSocket=filer.sock";
        command.args(flags.split(' ')).env_clear().env("HOME", dir.path()).current_dir(&dir);
        let [_, _, filer, address] = ["master", "volume", "filer", "s3"].map(|part| {
            let port = free_port();
            command.arg(format!("-{part}.port={port}"));
            command.arg(format!("-{part}.port.grpc={}", free_port()));
            SocketAddr::from((Ipv4Addr::LOCALHOST, port))
        });
        let log = File::create(dir.path().join("log")).unwrap();
        let mut process = Process::spawn(command.stdout(log.try_clone().unwrap()).stderr(log));
        // A bucket is a directory of the filer, which takes unsigned requests.
        let probe = format!("/buckets/{BUCKET}/probe");
        wait_until("SeaweedFS to store an object", || {
            let log = || std::fs::read_to_string(dir.path().join("log")).unwrap();
            assert_eq!(process.0.try_wait().unwrap(), None, "SeaweedFS has exited: {}", log());
            http_get(address, "/status").is_ok()
                && http(filer, "PUT", &probe, &[0; 4096]).is_ok_and(|(status, _)| status == 201)
        });
        Self { process, address, filer, dir }
    }

    /// Stores an object in the bucket.
    pub fn put(&self, key: &str, bytes: &[u8]) {
        let path = format!("/buckets/{BUCKET}/{key}");
        assert_eq!(http(self.filer, "PUT", &path, bytes).unwrap().0, 201);
    }

    /// Returns the standard variables with which a client reaches it.
    pub fn env(&self) -> [(&'static str, String); 3] {
        [
            ("AWS_ENDPOINT_URL", format!("http://{}", self.address)),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY_ID.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY.to_owned()),
        ]
    }

    /// Returns the same as flags of `raftkv`, which override any variable.
    pub fn flags(&self) -> [String; 3] {
        [
            format!("--archive-endpoint=http://{}", self.address),
            format!("--archive-access-key-id={ACCESS_KEY_ID}"),
            format!("--archive-secret-access-key={SECRET_ACCESS_KEY}"),
        ]
    }
}
