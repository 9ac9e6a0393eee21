//! Carries the gateway's Kafka requests that change something over the link, which rejects a late
//! one. The receiver passes each to its own Kafka front end.
//!
//! A client sees an ordinary connection, which ends when a request fails on the link.

use std::io;
use std::sync::Arc;

use broker::{Node, NodeId, TopicId};
use bytes::Bytes;
use client::Pipes;
use env::net::Stream;
use link::NodeEpoch;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::error::{Kind, Result, unavailable};
use crate::limits::NODE_TIMEOUT;

/// The buffer between a client and the task that forwards its requests.
const BUFFER_BYTES: usize = 64 << 10;

/// What has to hold when a request arrives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteConditions {
    /// This node's epoch when its client's request arrived.
    pub epoch: NodeEpoch,
    /// A topic that must still exist, because Kafka's request has only its name.
    pub topic: Option<TopicId>,
}

/// One Kafka request, without its length.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KafkaWrite {
    frame: Bytes,
    topic: Option<TopicId>,
}
link::request!(KafkaWrite, "gateway.kafka", Write, Background => Result<Bytes>);

impl KafkaWrite {
    /// Passes the request to this node's Kafka front end, and returns the response.
    pub(crate) async fn handle(self, node: &Node, pipes: &Pipes) -> Result<Bytes> {
        let exists = |topic| node.image().topic_by_id(topic).is_some();
        Kind::NoTopic.ensure(self.topic.is_none_or(exists), "The topic was deleted.")?;

        let mut pipe = pipes.0();
        write_frame(&mut pipe, &self.frame)
            .await
            .map_err(unavailable)?;
        read_frame(&mut pipe).await.map_err(unavailable)
    }
}

/// Opens a connection to the Kafka front end of node `to`.
pub(crate) fn connect(node: Arc<Node>, to: NodeId, conditions: WriteConditions) -> Stream {
    let (client_end, mut link_end) = tokio::io::duplex(BUFFER_BYTES);
    let WriteConditions { epoch, topic } = conditions;
    env::spawn(async move {
        let link = node.link();
        while let Ok(frame) = read_frame(&mut link_end).await
            && let request = (KafkaWrite { frame, topic })
            && let validity = link.validity_in(epoch, NODE_TIMEOUT)
            && let Ok(Ok(response)) = link.call_with(to, &request, validity).await
            && write_frame(&mut link_end, &response).await.is_ok()
        {}
    });
    Stream::Simulated(client_end)
}

/// Reads a frame from a pipe. Its length needs no limit, because this process has written it.
async fn read_frame(pipe: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let mut frame = vec![0; pipe.read_u32().await? as usize];
    pipe.read_exact(&mut frame).await?;
    Ok(frame.into())
}

async fn write_frame(pipe: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    let len = u32::try_from(frame.len()).map_err(io::Error::other)?;
    pipe.write_u32(len).await?;
    pipe.write_all(frame).await
}
