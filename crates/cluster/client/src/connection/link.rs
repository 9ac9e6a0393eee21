//! The handle of the two tasks that own a socket. It encodes a request, queues it and decodes the response.

use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use env::Env;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use wire::{Encoded, Request, frame};

use super::io::{self, Outgoing, Waiter};
use crate::error::ClientError;
use crate::options::ClientOptions;

/// Queued requests, beyond which senders wait for the writer.
const QUEUE_LEN: usize = 64;

/// Outstanding requests, beyond which the writer stops sending.
const IN_FLIGHT_MAX: usize = 256;

/// The socket's two tasks, before and after negotiation.
#[derive(Debug)]
pub(crate) struct Link {
    pub(super) address: Arc<str>,
    client_id: String,
    pub(super) request_timeout: Duration,
    pub(super) queue: mpsc::Sender<Outgoing>,
    pub(super) correlation_id: AtomicI32,
    pub(super) has_tls: bool,
    pub(super) lost: Arc<OnceLock<String>>,
    tasks: [AbortHandle; 2],
}

impl Link {
    /// Connects to `address`, or opens an in-process pipe to it, and starts the writer and the reader.
    pub(super) async fn open(
        env: &Env,
        address: &str,
        options: &ClientOptions,
    ) -> Result<Self, ClientError> {
        let stream = match &options.shortcut {
            Some((local_address, pipes)) if local_address == address => pipes.0(),
            _ => io::connect(&env.net, address).await?,
        };
        let has_tls = matches!(stream, env::net::Stream::Layered(_));
        let (read_half, write_half) = tokio::io::split(stream);
        let (queue, outgoing) = mpsc::channel(QUEUE_LEN);
        let (expect, expected) = mpsc::channel(IN_FLIGHT_MAX);
        let lost = Arc::new(OnceLock::new());
        let writer = env::spawn(io::write(write_half, outgoing, expect, lost.clone()));
        let reader = env::spawn(io::read(read_half, expected, options.frame_len_max, lost.clone()));
        Ok(Link {
            address: address.into(),
            client_id: options.client_id.clone(),
            request_timeout: options.request_timeout,
            queue,
            correlation_id: AtomicI32::new(0),
            has_tls,
            lost,
            tasks: [writer.abort_handle(), reader.abort_handle()],
        })
    }

    /// Encodes a request under the next correlation id. Returns that id and the frame.
    pub(super) fn encode<R: Request>(
        &self,
        request: &R,
        version: i16,
    ) -> Result<(i32, Encoded), ClientError> {
        let correlation_id = self.correlation_id.fetch_add(1, Ordering::Relaxed) & i32::MAX;
        frame::encode_request(version, correlation_id, Some(&self.client_id), request)
            .map(|frame| (correlation_id, frame))
            .map_err(|error| ClientError::Encode {
                address: self.address.to_string(),
                api: R::KEY.name(),
                error,
            })
    }

    /// Sends a request and returns the frame of the response, without its length.
    pub(super) async fn exchange<R: Request>(
        &self,
        request: &R,
        version: i16,
        within: Duration,
    ) -> Result<Bytes, ClientError> {
        let (correlation_id, frame) = self.encode(request, version)?;
        let (answer, arrives) = oneshot::channel();
        let waiter = Some(Waiter { correlation_id, answer });
        let exchange = async {
            self.enqueue(Outgoing { frame, waiter }).await?;
            arrives.await.map_err(|_| self.lost())
        };
        if let Some(result) = env::clock::timeout(within, exchange).await {
            return result;
        }

        let api = R::KEY.name();
        let _ = self.lost.set(format!("{api} was not answered within {} ms", within.as_millis()));
        self.end();
        Err(ClientError::Timeout { address: self.address.to_string(), api, after: within })
    }

    /// Decodes the response to a request of type `R`. An error names the broker's address and the API.
    pub(super) fn decode<R: Request>(
        &self,
        frame: Bytes,
        version: i16,
    ) -> Result<R::Response, ClientError> {
        match frame::decode_response::<R::Response>(frame, version) {
            Ok((_, response)) => Ok(response),
            Err(error) => Err(ClientError::Decode {
                address: self.address.to_string(),
                api: R::KEY.name(),
                error,
            }),
        }
    }

    pub(super) async fn enqueue(&self, outgoing: Outgoing) -> Result<(), ClientError> {
        self.queue.send(outgoing).await.map_err(|_| self.lost())
    }

    fn lost(&self) -> ClientError {
        let reason = self.lost.get().cloned().unwrap_or_else(|| "it was closed".to_owned());
        ClientError::ConnectionLost { address: self.address.to_string(), reason }
    }
}

impl Link {
    /// Ends both tasks, which closes the socket and fails outstanding requests.
    pub(super) fn end(&self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.end();
    }
}
