//! The queue sends everything in order, and counts it until it is sent.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use broker::{ColdReads, Region};
use bytes::Bytes;
use env::net::Stream;
use tokio::io::{AsyncReadExt, duplex};

use super::{FilePiece, Output, PIECE_BYTES, Piece, SLICES_MAX, TURN_BYTES_MAX};

fn bytes(bytes: &[u8]) -> Piece {
    Piece::Bytes(Bytes::copy_from_slice(bytes))
}

/// A region whose bytes count up.
fn file(len: u8) -> Region {
    Region::of((0..len).collect())
}

fn region(file: &Region, position: u64, len: usize) -> Piece {
    let mut region = file.clone();
    region.position = position;
    region.len = len;
    Piece::File(FilePiece::new(region))
}

/// Sends through a pipe that takes few bytes at a time. Returns the received bytes.
async fn through(output: &mut Output, pipe: usize) -> Vec<u8> {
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
        let mut output = Output::default();
        let mut expected = Vec::new();
        for round in 0..100_u8 {
            output.push(bytes(&[round; 3]));
            expected.extend_from_slice(&[round; 3]);
            if round % 10 == 0 {
                output.push(region(&file, round.into(), 50));
                expected.extend(round..round + 50);
            }
        }

        assert_eq!(through(&mut output, pipe).await, expected, "through a pipe of {pipe} bytes");
        assert!(output.is_empty());
        assert_eq!(output.cost(), 0);
    }
}

#[test]
fn a_buffer_counts_whole_until_all_of_it_was_sent() {
    let mut output = Output::default();
    output.push(bytes(&[1; 1000]));
    output.push(bytes(&[]));
    output.push(bytes(&[2; 10]));
    assert_eq!(output.cost(), 1010 + 2 * PIECE_BYTES);

    output.advance(999);
    assert_eq!(output.cost(), 1010 + 2 * PIECE_BYTES);
    output.advance(1);
    assert_eq!(output.cost(), 10 + PIECE_BYTES);

    output.advance(10);
    assert_eq!(output.cost(), 0);
    assert!(output.is_empty());
}

#[test]
fn a_region_costs_its_handle() {
    let mut output = Output::default();
    output.push(region(&file(10), 0, 10));
    output.push(region(&file(10), 0, 0));
    assert_eq!(output.cost(), PIECE_BYTES);
}

#[tokio::test]
async fn a_file_that_is_too_short_ends_the_connection() {
    let mut output = Output::default();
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

    let mut output = Output::default();
    for _ in 0..SLICES_MAX * 4 {
        output.push(bytes(&[7; TURN_BYTES_MAX / SLICES_MAX]));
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
    assert_eq!(turns, [TURN_BYTES_MAX; 4]);
}

#[tokio::test]
async fn a_peer_that_is_gone_is_an_error() {
    let mut output = Output::default();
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
