//! Snapshots of the metadata, the vote and the incarnation, chosen by the first byte. The target
//! adds the checksum at the end, so that fuzzing gets past it.
#![no_main]

use metadata::round_trip;

fn check(data: &[u8]) {
    let mut rest = data;
    let [which] = walser_fuzz::number(&mut rest);
    let mut bytes = rest.to_vec();
    bytes.extend(records::crc::crc32c(rest).to_be_bytes());
    let round_trip = [
        round_trip::snapshot,
        round_trip::vote,
        round_trip::incarnation,
    ][usize::from(which % 3)];
    if let Ok(once) = round_trip(&bytes) {
        assert_eq!(round_trip(&once).as_ref(), Ok(&once));
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let seed = |which: u8, file: Vec<u8>| {
        let mut seed = vec![which];
        seed.extend(&file[..file.len() - 4]);
        seed
    };
    vec![
        seed(0, round_trip::sample_snapshot()),
        seed(1, round_trip::sample_vote()),
        seed(2, round_trip::sample_incarnation()),
    ]
}

walser_fuzz::target!(check, seeds);
