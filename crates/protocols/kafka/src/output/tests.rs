//! The queue sends everything in order, and counts it until it is sent.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use broker::{ColdReads, Region};
use bytes::Bytes;
use env::net::Stream;
use tokio::io::{AsyncReadExt, duplex};

use super::{BYTES_PER_POLL_MAX, CHUNK_OVERHEAD_BYTES, Chunk, FileChunk, SLICES_MAX, SendQueue};

fn bytes(bytes: &[u8]) -> Chunk {
    Chunk::Bytes(Bytes::copy_from_slice(bytes))
}

/// A region whose bytes count up.
fn file(len: u8) -> Region {
    Region::from_bytes((0..len).collect())
}

fn region(file: &Region, position: u64, len: usize) -> Chunk {
    let mut region = file.clone();
    region.position = position;
    region.len = len;
    Chunk::File(FileChunk::new(region))
}

/// Sends through a pipe that takes few bytes at a time. Returns the received bytes.
async fn through(output: &mut SendQueue, pipe: usize) -> Vec<u8> {
    let (ours, mut theirs) = duplex(pipe);
    let send = async move {
        let mut stream = Stream::Simulated(ours);
        let mut sent = 0;
        let cold_reads = ColdReads::new(env::Env::system().clock);
        poll_fn(|context| output.poll_flush(context, &mut stream, &cold_reads, &mut sent))
            .await
            .unwrap();
        sent
    };

    let mut came = Vec::new();
    let (sent, read) = tokio::join!(send, theirs.read_to_end(&mut came));
    assert_eq!(sent, read.unwrap());
    came
}

#[tokio::test]
async fn pieces_leave_in_order_whatever_the_peer_takes() {
    let file = file(200);
    for pipe in [1, 2, 3, 7, 64, 4096] {
        let mut output = SendQueue::default();
        let mut expected = Vec::new();
        for round in 0..100_u8 {
            output.push(bytes(&[round; 3]));
            expected.extend_from_slice(&[round; 3]);
            if round % 10 == 0 {
                output.push(region(&file, round.into(), 50));
                expected.extend(round..round + 50);
            }
        }

        assert_eq!(
            through(&mut output, pipe).await,
            expected,
            "through a pipe of {pipe} bytes"
        );
        assert!(output.is_empty());
        assert_eq!(output.memory_bytes(), 0);
    }
}

#[test]
fn a_buffer_counts_whole_until_all_of_it_was_sent() {
    let mut output = SendQueue::default();
    output.push(bytes(&[1; 1000]));
    output.push(bytes(&[]));
    output.push(bytes(&[2; 10]));
    assert_eq!(output.memory_bytes(), 1010 + 2 * CHUNK_OVERHEAD_BYTES);

    output.advance(999);
    assert_eq!(output.memory_bytes(), 1010 + 2 * CHUNK_OVERHEAD_BYTES);
    output.advance(1);
    assert_eq!(output.memory_bytes(), 10 + CHUNK_OVERHEAD_BYTES);

    output.advance(10);
    assert_eq!(output.memory_bytes(), 0);
    assert!(output.is_empty());
}

#[test]
fn a_region_costs_its_handle() {
    let mut output = SendQueue::default();
    output.push(region(&file(10), 0, 10));
    output.push(region(&file(10), 0, 0));
    assert_eq!(output.memory_bytes(), CHUNK_OVERHEAD_BYTES);
}

#[tokio::test]
async fn a_file_that_is_too_short_ends_the_connection() {
    let mut output = SendQueue::default();
    output.push(region(&file(10), 10, 10));
    let (ours, _theirs) = duplex(64);
    let mut stream = Stream::Simulated(ours);
    let cold_reads = ColdReads::new(env::Env::system().clock);
    let flushed = poll_fn(|context| output.poll_flush(context, &mut stream, &cold_reads, &mut 0));
    let error = flushed.await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
}

/// Other connections get their turn, even if the peer reads everything at once.
#[tokio::test]
async fn a_connection_that_never_waits_comes_again() {
    struct Woken(AtomicBool);
    impl Wake for Woken {
        fn wake(self: Arc<Woken>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    let mut output = SendQueue::default();
    for _ in 0..SLICES_MAX * 4 {
        output.push(bytes(&[7; BYTES_PER_POLL_MAX / SLICES_MAX]));
    }

    let (ours, _theirs) = duplex(64 << 20);
    let mut stream = Stream::Simulated(ours);
    let mut turns = Vec::new();
    while !output.is_empty() {
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let waker = Waker::from(woken.clone());
        let mut sent = 0;
        let flushed = output.poll_flush(
            &mut Context::from_waker(&waker),
            &mut stream,
            &ColdReads::new(env::Env::system().clock),
            &mut sent,
        );
        assert_eq!(flushed.is_pending(), !output.is_empty(), "{flushed:?}");
        assert_eq!(woken.0.load(Ordering::Relaxed), flushed.is_pending());
        turns.push(sent);
    }
    assert_eq!(turns, [BYTES_PER_POLL_MAX; 4]);
}

#[tokio::test]
async fn a_peer_that_is_gone_is_an_error() {
    let mut output = SendQueue::default();
    output.push(bytes(&[1]));
    let (ours, theirs) = duplex(64);
    drop(theirs);

    let mut context = Context::from_waker(Waker::noop());
    let flushed = output.poll_flush(
        &mut context,
        &mut Stream::Simulated(ours),
        &ColdReads::new(env::Env::system().clock),
        &mut 0,
    );
    assert!(matches!(flushed, Poll::Ready(Err(_))), "{flushed:?}");
}
