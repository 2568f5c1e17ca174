//! gRPC client for etcd.

use bytes::Bytes;
use prost::Message;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tonic::Streaming;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::etcd_messages::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchRequest,
    WatchResponse,
};
use super::{ANSWER_DEADLINE, Client, Request, Target, key_name};
use crate::common::Fallible;

/// A connection of its own, not one that others share.
#[derive(Clone, Debug)]
pub(crate) struct EtcdGrpc {
    grpc: Grpc<Channel>,
    value: Bytes,
}

impl Client for EtcdGrpc {
    async fn connect(target: &Target) -> Fallible<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{}", target.address))?;
        let channel = endpoint.timeout(ANSWER_DEADLINE).connect().await?;
        let value = Bytes::copy_from_slice(target.value.as_bytes());
        // The default is less than the largest value that is measured, with what is around it.
        let grpc = Grpc::new(channel).max_decoding_message_size(16 << 20);
        Ok(Self { grpc, value })
    }

    /// Requests that are sent together are streams of one connection.
    async fn call(&mut self, requests: &[Request]) -> Fallible<usize> {
        if let [request] = requests {
            return Ok(self.is_refused(*request).await.into());
        }
        let mut streams = JoinSet::new();
        for request in requests {
            let (mut client, request) = (self.clone(), *request);
            streams.spawn_local(async move { client.is_refused(request).await });
        }
        let mut errors = 0;
        while let Some(answer) = streams.join_next().await {
            errors += usize::from(answer?);
        }
        Ok(errors)
    }
}

impl EtcdGrpc {
    /// Returns a write of the target's value.
    pub(crate) fn put_request(&self, key: String) -> PutRequest {
        PutRequest { key: key.into(), value: self.value.clone() }
    }

    pub(crate) async fn range(&mut self, request: RangeRequest) -> Fallible<RangeResponse> {
        self.unary("/etcdserverpb.KV/Range", request).await
    }

    pub(crate) async fn txn(&mut self, request: TxnRequest) -> Fallible<TxnResponse> {
        self.unary("/etcdserverpb.KV/Txn", request).await
    }

    /// Opens a watch stream with one request.
    pub(crate) async fn watch(
        &mut self,
        request: WatchRequest,
    ) -> Fallible<Streaming<WatchResponse>> {
        self.grpc.ready().await?;
        let requests =
            tonic::Request::new(tokio_stream::once(request).chain(tokio_stream::pending()));
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        Ok(self.grpc.streaming(requests, path, ProstCodec::default()).await?.into_inner())
    }

    async fn unary<Q, A>(&mut self, path: &'static str, request: Q) -> Fallible<A>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.grpc.ready().await?;
        let (request, path) = (tonic::Request::new(request), PathAndQuery::from_static(path));
        Ok(self.grpc.unary(request, path, ProstCodec::default()).await?.into_inner())
    }

    /// Returns whether the response is an error or has no value.
    async fn is_refused(&mut self, request: Request) -> bool {
        let key = key_name(request.key);
        if request.is_write {
            let put = self.put_request(key);
            return self.unary::<_, PutResponse>("/etcdserverpb.KV/Put", put).await.is_err();
        }
        let range = self.range(RangeRequest { key: key.into(), ..RangeRequest::default() }).await;
        !range.is_ok_and(|range| !range.kvs.is_empty())
    }
}
