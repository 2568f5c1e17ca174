//! Client of the import routes of one Raft group. It follows redirects and retries through a
//! failover, so every request that it is given must be safe to repeat.

use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use hyper::Method;
use raftkv_api_client::retry::retry;
use raftkv_api_client::{Connection, Endpoint, Error};
use raftkv_storage::keyspace::{Reply, reply_codec};
use serde_json::Value;

use super::cache::Cache;
use crate::output::Progress;

const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Group {
    /// Whether to wait for an unavailable group without a time limit.
    pub(super) retries_forever: bool,
    /// The declared cache, as the group has last reported it.
    pub(super) cache: Option<Cache>,
    /// The nodes to try in turn: the endpoint given at the start, then the group's members.
    endpoints: Vec<Endpoint>,
    connection: Connection,
}

impl Group {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        let connection = Connection::new(endpoint.clone());
        Self { retries_forever: false, cache: None, endpoints: vec![endpoint], connection }
    }

    /// Returns the node that was called last.
    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.connection.endpoint
    }

    pub(super) fn name(&self) -> String {
        self.endpoint().shard().map_or("the cluster".to_owned(), |shard| shard.to_string())
    }

    /// Adds the shard's name to an error, if the cluster is sharded.
    pub(super) fn add_shard_context(&self, error: anyhow::Error) -> anyhow::Error {
        if self.endpoint().shard().is_some() { error.context(self.name()) } else { error }
    }

    pub(super) async fn get(&self, path: &str) -> anyhow::Result<Value> {
        Ok(retry(self.endpoint(), |node| async move { node.get(path).await }).await?)
    }

    /// Fetches the group's limits from `GET /import`, and stores its cache settings.
    pub(super) async fn describe(&mut self) -> anyhow::Result<Value> {
        let answer = self.get("/import").await?;
        self.cache = Cache::of(&answer);
        Ok(answer)
    }

    /// Fetches the group's member list, to fail over to if the current node fails.
    pub(super) async fn find_members(&mut self) {
        let node = &self.connection.endpoint;
        let Ok(status) = node.get("/cluster/status").await else { return };
        let members = status["members"].as_array().into_iter().flatten();
        self.endpoints.truncate(1);
        self.endpoints.extend(members.filter_map(|it| node.redirect(it["http"].as_str()?)));
    }

    /// Runs an encoded batch, and returns its replies.
    pub(super) async fn call(&mut self, request: Vec<u8>) -> anyhow::Result<Vec<Reply>> {
        let body = self.post("/import", "application/octet-stream", request).await?;
        reply_codec::decode(&body).context("the reply is malformed")
    }

    pub(super) async fn post(
        &mut self,
        path: &str,
        media_type: &'static str,
        request: Vec<u8>,
    ) -> Result<Bytes, Error> {
        let (request, started, mut progress) =
            (Bytes::from(request), Instant::now(), Progress::start());
        let mut others = self.endpoints.iter().cycle();
        loop {
            let call = self.connection.call(Method::POST, path, media_type, request.clone());
            let error = match Box::pin(call).await {
                Ok(body) => return Ok(body),
                Err(error) => error,
            };
            if error.is_refusal() || !self.retries_forever && started.elapsed() > RETRY_TIMEOUT {
                return Err(error);
            }
            progress.update(format_args!("waiting for {}: {error}", self.name()));
            let leader = match &error {
                Error::Response { leader: Some(url), .. } => self.connection.endpoint.redirect(url),
                _ => None,
            };
            let next = leader.or_else(|| others.next().cloned());
            self.connection = Connection::new(next.expect("there is an endpoint"));
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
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
