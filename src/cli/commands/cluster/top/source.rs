//! Fetches `/cluster/activity` from one node, and changes to another node when that one fails.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use raftkv_api_client::responses::decode_shards;
use raftkv_api_client::{Download, Endpoint, Error};
use raftkv_frontends::activity::Activity;
use serde::Deserialize;
use serde_json::Value;

use crate::commands::remote::Target;
use crate::output::CodedError;

/// How long a node may take beyond the window. It waits for members that hang.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(9);
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);
/// Fits the longest lists, with every byte of their names escaped.
const ANSWER_BYTES_MAX: usize = 32 << 20;

/// A report, and the node that has given it.
pub(super) struct Answer {
    pub(super) node: Endpoint,
    pub(super) activity: Activity,
    /// Also has the fields that only a later release knows.
    pub(super) json: Value,
}

pub(super) struct Source {
    /// The nodes to ask, of which there is at least one. The first is asked until it fails, because
    /// a node refines its estimate of the memory with each request.
    nodes: VecDeque<Endpoint>,
    window: Duration,
    limit: u8,
}

impl Source {
    pub(super) fn new(target: &Target, window: Duration, limit: u8) -> Result<Self, CodedError> {
        let mut source = Self { nodes: [target.endpoint()?].into(), window, limit };
        source.add(target.endpoints()?);
        Ok(source)
    }

    fn add(&mut self, nodes: impl IntoIterator<Item = Endpoint>) {
        for node in nodes {
            if !self.nodes.iter().any(|known| known.to_string() == node.to_string()) {
                self.nodes.push_back(node);
            }
        }
    }

    /// Adds the members that the current node hears from. Others get no password, because the
    /// address of a node that has yet to join may be mistyped.
    pub(super) async fn learn_members(&mut self) {
        let node = self.nodes[0].clone();
        let Ok(Ok(answer)) = node.limit(MEMBERS_TIMEOUT, node.get("/shards")).await else { return };
        let groups = decode_shards(&answer).into_iter().flat_map(|map| map.shards);
        let members = groups.flat_map(|group| group.members).filter(|member| member.live);
        self.add(members.filter_map(|member| node.redirect(&member.http)));
    }

    /// Asks each node in turn until one answers. Returns the first error if none does.
    pub(super) async fn ask_any(&mut self) -> Result<Answer, Error> {
        let first = match self.ask().await {
            Err(error) if !error.is_about_access() => error,
            result => return result,
        };
        for _ in 1..self.nodes.len() {
            if let Ok(answer) = self.ask().await {
                return Ok(answer);
            }
        }
        Err(first)
    }

    /// Asks the current node. If that fails, the next node becomes the current one.
    pub(super) async fn ask(&mut self) -> Result<Answer, Error> {
        let (node, window_ms) = (&self.nodes[0], self.window.as_millis());
        let path = format!("/cluster/activity?window_ms={window_ms}&limit={}", self.limit);
        let time_limit = self.window + ANSWER_TIMEOUT;
        let result = node.limit(time_limit, Box::pin(fetch(node, &path))).await;
        let result = result
            .unwrap_or_else(|_| Err(node.no_answer(anyhow!("timed out after {time_limit:?}"))));
        if result.is_err() {
            self.nodes.rotate_left(1);
        }
        result
    }
}

async fn fetch(node: &Endpoint, path: &str) -> Result<Answer, Error> {
    let json = read_json(node.download(path).await?).await.map_err(|it| node.no_answer(it))?;
    let activity = Activity::deserialize(&json)
        .map_err(|_| node.no_answer(anyhow!("the JSON is not a report of activity")))?;
    Ok(Answer { node: node.clone(), activity, json })
}

async fn read_json(mut download: Download) -> anyhow::Result<Value> {
    let mut body = Vec::new();
    while let Some(chunk) = download.chunk().await? {
        body.extend_from_slice(&chunk);
        ensure!(body.len() <= ANSWER_BYTES_MAX, "the answer exceeds {ANSWER_BYTES_MAX} bytes");
    }
    Ok(serde_json::from_slice(&body)?)
}
