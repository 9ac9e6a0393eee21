//! The handle of the two tasks that own a socket. It encodes a request, queues it and decodes the
//! response.

use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use env::Env;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use wire::{Encoded, Request, frame};

use super::io::{self, OutgoingRequest, Waiter};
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
    pub(super) queue: mpsc::Sender<OutgoingRequest>,
    pub(super) correlation_id: AtomicI32,
    pub(super) has_tls: bool,
    pub(super) close_reason: Arc<OnceLock<String>>,
    tasks: [AbortHandle; 2],
}

impl Link {
    /// Connects to `address`, through the dialer of `options` if that knows it. Starts the
    /// connection's writer and reader tasks.
    pub(super) async fn open(
        env: &Env,
        address: &str,
        options: &ClientOptions,
    ) -> Result<Self, ClientError> {
        let stream = match options.dialer.as_ref().and_then(|dialer| dialer.0(address)) {
            Some(stream) => stream,
            None => io::connect(&env.net, address).await?,
        };
        // A layered stream is one with TLS on top.
        let has_tls = matches!(stream, env::net::Stream::Layered(_));
        let (read_half, write_half) = tokio::io::split(stream);
        let (queue, outgoing) = mpsc::channel(QUEUE_LEN);
        let (in_flight_sender, in_flight_receiver) = mpsc::channel(IN_FLIGHT_MAX);
        let close_reason = Arc::new(OnceLock::new());
        let writer = env::spawn(io::write_requests(
            write_half,
            outgoing,
            in_flight_sender,
            close_reason.clone(),
        ));
        let reader = env::spawn(io::run_reader(
            read_half,
            in_flight_receiver,
            options.frame_len_max,
            close_reason.clone(),
        ));
        Ok(Link {
            address: address.into(),
            client_id: options.client_id.clone(),
            request_timeout: options.request_timeout,
            queue,
            correlation_id: AtomicI32::new(0),
            has_tls,
            close_reason,
            tasks: [writer.abort_handle(), reader.abort_handle()],
        })
    }

    /// Encodes a request under the next correlation id. Returns that id and the frame.
    pub(super) fn encode<R: Request>(
        &self,
        request: &R,
        version: i16,
    ) -> Result<(i32, Encoded), ClientError> {
        // The mask keeps the id from turning negative when the counter wraps.
        let correlation_id = self.correlation_id.fetch_add(1, Ordering::Relaxed) & i32::MAX;
        frame::encode_request(version, correlation_id, Some(&self.client_id), request)
            .map(|frame| (correlation_id, frame))
            .map_err(|error| ClientError::Encode {
                address: self.address.to_string(),
                api: R::KEY.name(),
                error,
            })
    }

    /// Sends a request and returns the frame of the response, without its length. A timeout closes
    /// the connection.
    pub(super) async fn round_trip<R: Request>(
        &self,
        request: &R,
        version: i16,
        timeout: Duration,
    ) -> Result<Bytes, ClientError> {
        let (correlation_id, frame) = self.encode(request, version)?;
        let (response_sender, response_receiver) = oneshot::channel();
        let waiter = Some(Waiter {
            correlation_id,
            response_sender,
        });
        let exchange = async {
            self.enqueue(OutgoingRequest { frame, waiter }).await?;
            response_receiver
                .await
                .map_err(|_| self.connection_lost_error())
        };
        if let Some(result) = env::clock::timeout(timeout, exchange).await {
            return result;
        }

        let api = R::KEY.name();
        // A broker responds in order, so no later request on this connection could succeed.
        let _ = self.close_reason.set(format!(
            "{api} was not answered within {} ms",
            timeout.as_millis()
        ));
        self.close();
        Err(ClientError::Timeout {
            address: self.address.to_string(),
            api,
            after: timeout,
        })
    }

    /// Decodes the response to a request of type `R`. An error names the broker's address and the
    /// API.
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

    pub(super) async fn enqueue(&self, outgoing: OutgoingRequest) -> Result<(), ClientError> {
        self.queue
            .send(outgoing)
            .await
            .map_err(|_| self.connection_lost_error())
    }

    fn connection_lost_error(&self) -> ClientError {
        let reason = self
            .close_reason
            .get()
            .cloned()
            .unwrap_or_else(|| "it was closed".to_owned());
        ClientError::ConnectionLost {
            address: self.address.to_string(),
            reason,
        }
    }
}

impl Link {
    /// Ends both tasks, which closes the socket and fails outstanding requests.
    pub(super) fn close(&self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.close();
    }
}
