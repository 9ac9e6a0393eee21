//! Batches of one megabyte that decompress to gigabytes, for every codec.

use bytes::Bytes;
use records::Codec;
use records::codec::compress;
use wire::ErrorCode;
use wire::messages::produce::ProduceRequest;

use crate::hostile::batch::{forged, produce, produced};
use crate::hostile::peer::BY_NAME;
use crate::hostile::target::{MIB, TOPIC, Target};

/// Errors after which a client does not retry.
const NO: [ErrorCode; 3] = [
    ErrorCode::MessageTooLarge,
    ErrorCode::CorruptMessage,
    ErrorCode::InvalidRecord,
];

fn zeros(codec: Codec, count: usize) -> Vec<u8> {
    compress(codec, None, &vec![0; count]).unwrap()
}

/// The most data that the codec can pack into a megabyte.
fn bomb(codec: Codec) -> Bytes {
    let section = match codec {
        Codec::None => Vec::new(),
        // Frames and members can follow each other: 2 GiB.
        Codec::Zstd => zeros(codec, 64 << 20).repeat(32),
        Codec::Gzip => zeros(codec, 32 << 20).repeat(24),
        Codec::Lz4 => zeros(codec, 200 << 20),
        // It can expand to only 22 times its size, but it can claim 4 GiB.
        Codec::Snappy => [&[0xff, 0xff, 0xff, 0xff, 0x0f][..], &[0; 1000]].concat(),
    };
    assert!(
        section.len() < 1_000_000,
        "{codec}: {} bytes are refused unseen",
        section.len()
    );
    forged(codec, &section)
}

#[test]
fn bombs_are_refused_also_many_at_once() {
    // Enough threads to decompress all of them at once.
    let target = Target::start("hostile-bombs", &["num.network.threads=8"]);
    for codec in [Codec::Zstd, Codec::Gzip, Codec::Lz4, Codec::Snappy] {
        let request = produce(TOPIC, bomb(codec));
        let mut peers: Vec<_> = (0..8).map(|_| target.connect()).collect();
        for peer in &mut peers {
            assert!(peer.ask(BY_NAME, &request));
        }

        for peer in &mut peers {
            let answer = peer.answer::<ProduceRequest>(BY_NAME, 1);
            let (error, offset) = produced(&answer);
            assert!(
                NO.iter().any(|no| no.number() == error),
                "{codec}: error {error}"
            );
            assert_eq!(offset, -1, "{codec}");
        }
    }

    // One batch at a time may take 64 MiB, plus 24 MiB of outgrown buffers. The allocator returns
    // such buffers with a delay, and each thread that decompressed a batch may keep some for a
    // moment (at most 317 MiB in measurements). Eight large batches at once would take 700 MiB.
    target.expect_peak(450 * MIB, "one large batch at a time");
    target.expect_unharmed();
}
