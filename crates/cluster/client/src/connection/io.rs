//! The two tasks of a connection: one writes frames, the other reads them.
//!
//! The task that fails first stores the reason in `close_reason` and ends. The other one ends
//! because their shared queue or the socket closes.

use std::io::{self, IoSlice};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes, BytesMut};
use env::Net;
use env::net::Stream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};
use wire::{Encoded, Piece, frame};

use crate::error::ClientError;

/// Frames in one write.
const FRAMES_PER_WRITE: usize = 64;
/// Slices in one vectored write. The kernel's limit is 1024.
const SLICES_PER_WRITE: usize = 128;
/// Largest step in which the read buffer grows, whatever length a frame declares.
const READ_STEP: usize = 256 * 1024;
/// Free bytes in the buffer before each read. Most responses fit.
const READ_MIN: usize = 8 * 1024;

/// Resolves `address`, connects to the first of its IP addresses that accepts, and does the TLS
/// handshake if `net` has TLS.
pub(crate) async fn connect(net: &Net, address: &str) -> Result<Stream, ClientError> {
    let resolve_error = |reason: String| ClientError::Resolve {
        address: address.to_owned(),
        reason,
    };
    let socket_addresses = net
        .resolve(address)
        .await
        .map_err(|error| resolve_error(error.to_string()))?;
    let mut last_error = resolve_error("the name has no address".to_owned());
    for socket_address in socket_addresses {
        match net.connect(socket_address).await {
            Ok(stream) => {
                return net.run_handshake(stream, address).await.map_err(|error| {
                    ClientError::Tls {
                        address: address.to_owned(),
                        kind: error.kind(),
                        reason: error.to_string(),
                    }
                });
            }
            Err(error) => {
                last_error = ClientError::Connect {
                    address: address.to_owned(),
                    kind: error.kind(),
                    reason: error.to_string(),
                };
            }
        }
    }
    Err(last_error)
}

/// The writer task of a connection: writes queued request frames until the queue closes or the
/// socket fails. Passes each request's waiter to the reader task through `in_flight` first, so that
/// no response arrives before its waiter.
pub(super) async fn write_requests(
    mut socket: WriteHalf<Stream>,
    mut outgoing: mpsc::Receiver<OutgoingRequest>,
    in_flight: mpsc::Sender<Waiter>,
    close_reason: Arc<OnceLock<String>>,
) {
    let mut frames = Vec::with_capacity(FRAMES_PER_WRITE);
    loop {
        let frame_count = tokio::select! {
            frame_count = outgoing.recv_many(&mut frames, FRAMES_PER_WRITE) => frame_count,
            // The reader ended and has stored the reason.
            () = in_flight.closed() => return,
        };
        if frame_count == 0 {
            break;
        }

        let mut pieces = Vec::with_capacity(frames.len());
        for OutgoingRequest { frame, waiter } in frames.drain(..) {
            if let Some(waiter) = waiter
                && in_flight.send(waiter).await.is_err()
            {
                // The reader ended and has stored the reason.
                return;
            }
            pieces.extend(frame.into_pieces().filter_map(|piece| match piece {
                Piece::Bytes(bytes) => Some(bytes),
                // Requests never contain file regions.
                Piece::External { .. } => None,
            }));
        }

        if let Err(error) = write_all(&mut socket, pieces).await {
            // Only the first reason is kept.
            let _ = close_reason.set(error.to_string());
            return;
        }
    }
    let _ = socket.shutdown().await;
}

/// Writes all pieces with vectored writes, and flushes the socket.
async fn write_all(socket: &mut WriteHalf<Stream>, pieces: Vec<Bytes>) -> io::Result<()> {
    let mut pieces = std::collections::VecDeque::from(pieces);
    while !pieces.is_empty() {
        let slices: Vec<_> = pieces
            .iter()
            .take(SLICES_PER_WRITE)
            .map(|piece| IoSlice::new(piece))
            .collect();
        let mut written = socket.write_vectored(&slices).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }

        while let Some(first) = pieces.front_mut() {
            if written < first.len() {
                first.advance(written);
                break;
            }
            written -= first.len();
            pieces.pop_front();
        }
    }
    socket.flush().await
}

/// The reader task of a connection: passes responses to their waiters until the socket closes or
/// the peer breaks the protocol. Then stores why in `close_reason`.
pub(super) async fn run_reader(
    mut socket: ReadHalf<Stream>,
    mut in_flight: mpsc::Receiver<Waiter>,
    frame_len_max: usize,
    close_reason: Arc<OnceLock<String>>,
) {
    let reason = read_responses(&mut socket, &mut in_flight, frame_len_max).await;
    let _ = close_reason.set(reason);
    // Dropping the queue drops its waiters. Their callers then read `close_reason`.
}

/// Reads response frames and passes each to its waiter in `in_flight`, until the socket closes or
/// fails. Returns why the connection has ended.
async fn read_responses(
    socket: &mut ReadHalf<Stream>,
    in_flight: &mut mpsc::Receiver<Waiter>,
    frame_len_max: usize,
) -> String {
    let mut buffer = BytesMut::new();
    loop {
        if let Err(reason) = dispatch_responses(&mut buffer, in_flight, frame_len_max) {
            return reason;
        }

        let missing_bytes = match frame::peek_frame_len(&buffer, frame_len_max) {
            Ok(Some(len)) => (len + frame::LEN_SIZE).saturating_sub(buffer.len()),
            Ok(None) => READ_MIN,
            Err(error) => return error.to_string(),
        };
        // Grow the buffer in steps, so that a declared frame length alone allocates little.
        buffer.reserve(missing_bytes.clamp(READ_MIN, READ_STEP));

        match socket.read_buf(&mut buffer).await {
            Ok(0) if buffer.is_empty() => return "the node closed it".to_owned(),
            Ok(0) => return "the node closed it in the middle of a response".to_owned(),
            Ok(_) => {}
            Err(error) => return error.to_string(),
        }
    }
}

/// Passes every complete response in `buffer` to the caller that waits for it. `Err` says why the
/// connection has to end.
fn dispatch_responses(
    buffer: &mut BytesMut,
    in_flight: &mut mpsc::Receiver<Waiter>,
    frame_len_max: usize,
) -> Result<(), String> {
    while let Some(response) =
        frame::take_frame(buffer, frame_len_max).map_err(|error| error.to_string())?
    {
        dispatch_response(response, in_flight)?;
    }
    Ok(())
}

/// Passes a response to the oldest waiting caller. Fails if their correlation ids differ, or if
/// nobody waits.
fn dispatch_response(
    response: Bytes,
    in_flight: &mut mpsc::Receiver<Waiter>,
) -> Result<(), String> {
    let Some(correlation_id) = frame::peek_correlation_id(&response) else {
        return Err(format!("a response of {} bytes", response.len()));
    };
    match in_flight.try_recv() {
        Ok(waiter) if waiter.correlation_id == correlation_id => {
            // The caller may have given up.
            let _ = waiter.response_sender.send(response);
            Ok(())
        }
        Ok(waiter) => Err(format!(
            "response {correlation_id} arrived where response {} was due",
            waiter.correlation_id
        )),
        Err(_) => Err("a response arrived that belongs to no request".to_owned()),
    }
}

/// A frame to send.
#[derive(Debug)]
pub(super) struct OutgoingRequest {
    pub(super) frame: Encoded,
    /// The caller that waits for the response. `None` if there will be no response.
    pub(super) waiter: Option<Waiter>,
}

/// A caller that waits for a response.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) correlation_id: i32,
    pub(super) response_sender: oneshot::Sender<Bytes>,
}
