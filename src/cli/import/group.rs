//! Client of one Raft group, for imports and resharding. It follows redirects and retries through a
//! failover, so every request that it is given must be safe to repeat.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use hyper::Method;
use raftkv_api_client::retry::{retry, retry_with};
use raftkv_api_client::{Connection, Endpoint, Error};
use raftkv_storage::keyspace::{Reply, reply_codec};
use raftkv_storage::members::ClusterStatus;
use serde::Deserialize;
use serde_json::Value;

use super::cache::Cache;
use crate::output::Progress;

const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The answer to `GET /import`.
#[derive(Deserialize)]
pub(super) struct Description {
    pub(super) max_value_bytes: u64,
    pub(super) max_body_bytes: u64,
    pub(super) feature_level: u32,
    pub(super) time_ms: u64,
    cache: Option<Cache>,
}

pub(crate) struct Group {
    pub(super) retries_forever: bool,
    /// The declared cache, as the group has last reported it.
    pub(super) cache: Option<Cache>,
    /// The nodes to try in turn: the endpoint given at the start, then the group's members.
    endpoints: Vec<Endpoint>,
    connection: Connection,
}

impl Clone for Group {
    fn clone(&self) -> Self {
        self.at(self.endpoint().clone())
    }
}

impl Group {
    pub(crate) fn new(endpoint: Endpoint) -> Self {
        let connection = Connection::new(endpoint.clone());
        Self { retries_forever: false, cache: None, endpoints: vec![endpoint], connection }
    }

    /// Returns a client with a connection of its own, which calls `node` first.
    pub(crate) fn at(&self, node: Endpoint) -> Self {
        Self { endpoints: self.endpoints.clone(), ..Self::new(node) }
    }

    /// Returns the node that was called last.
    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.connection.endpoint
    }

    /// Returns each known address of the group once.
    pub(super) fn members(&self) -> Vec<Endpoint> {
        let mut seen = BTreeSet::new();
        self.endpoints.iter().filter(|it| seen.insert(it.to_string())).cloned().collect()
    }

    pub(super) fn name(&self) -> String {
        self.endpoint().shard().map_or("the cluster".to_owned(), |shard| shard.to_string())
    }

    pub(super) fn add_shard_context(&self, error: anyhow::Error) -> anyhow::Error {
        if self.endpoint().shard().is_some() { error.context(self.name()) } else { error }
    }

    async fn get(&self, path: &str) -> anyhow::Result<Value> {
        Ok(retry(self.endpoint(), |node| async move { node.get(path).await }).await?)
    }

    /// Fetches the group's limits from `GET /import`, and stores its cache settings.
    pub(super) async fn describe(&mut self) -> anyhow::Result<Description> {
        let answer = Description::deserialize(self.get("/import").await?);
        let mut answer = answer.map_err(|error| self.endpoint().no_answer(error.into()))?;
        self.cache = answer.cache.take();
        Ok(answer)
    }

    /// Fetches the group's member list, to fail over to if the current node fails.
    pub(crate) async fn find_members(&mut self) -> Option<ClusterStatus> {
        let node = &self.connection.endpoint;
        let status = node.get("/cluster/status").await.ok()?;
        let status = ClusterStatus::deserialize(status).ok()?;
        self.endpoints.truncate(1);
        self.endpoints
            .extend(status.members.iter().filter_map(|it| node.redirect(&it.addresses.http)));
        Some(status)
    }

    /// Runs an encoded batch, and returns its replies.
    pub(super) async fn call(&mut self, request: Vec<u8>) -> anyhow::Result<Vec<Reply>> {
        let body = self.post("/import", "application/octet-stream", request).await?;
        reply_codec::decode(&body).context("the reply is malformed")
    }

    pub(crate) async fn post(
        &mut self,
        path: &str,
        media_type: &'static str,
        request: Vec<u8>,
    ) -> Result<Bytes, Error> {
        let (request, started, mut progress) =
            (Bytes::from(request), Instant::now(), Progress::start());
        // Only the first attempt uses the open connection.
        let unconnected = Connection::new(self.endpoint().clone());
        let mut open = Some(std::mem::replace(&mut self.connection, unconnected));
        let call = |node| {
            let connection = open.take().unwrap_or_else(|| Connection::new(node));
            let request = request.clone();
            Box::pin(async move {
                Ok((connection.call(Method::POST, path, media_type, request).await?, connection))
            })
        };
        let (name, mut others) = (self.name(), self.endpoints.iter().cycle());
        let next = |error: &Error, failed: &Endpoint, leader: Option<Endpoint>| {
            if error.is_refusal() || !self.retries_forever && started.elapsed() > RETRY_TIMEOUT {
                return None;
            }
            progress.update(format_args!("waiting for {name}: {error}"));
            // A node that hangs costs a whole timeout, and it can be in the list twice.
            let mut others = others.by_ref().take(self.endpoints.len());
            let is_other = |it: &&Endpoint| it.to_string() != failed.to_string();
            leader.or_else(|| Some(others.find(is_other).unwrap_or(failed).clone()))
        };
        let (body, connection) =
            retry_with(&mut self.connection.endpoint, RETRY_INTERVAL, call, next).await?;
        self.connection = connection;
        Ok(body)
    }

    /// Writes an RDB file of the group's data.
    pub(super) async fn export(&self, mut file: &File) -> anyhow::Result<()> {
        let get = |node: Endpoint| async move { node.download("/export").await };
        let mut download = Box::pin(retry(self.endpoint(), get)).await?;
        while let Some(chunk) = download.chunk().await? {
            file.write_all(&chunk)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn another_node_is_tried_after_a_failure() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (failing, other) = (bind().await, bind().await);
        let at = |node: &TcpListener| node.local_addr().unwrap().to_string().parse().unwrap();
        let mut group = Group::new(at(&failing));
        group.endpoints.extend([at(&failing), at(&other)]);
        let mut failures = 0;
        tokio::select! {
            _ = group.post("/", "text/plain", Vec::new()) => panic!("the call has ended"),
            () = async { while failing.accept().await.is_ok() { failures += 1 } } => {}
            _ = other.accept() => {}
        }
        assert_eq!(failures, 1);
    }
}
