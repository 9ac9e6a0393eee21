//! The scanner on input that arrives in pieces of every size.

use super::scanner::*;

fn frame(kind: u8, length: &[u8], value: &[u8]) -> Vec<u8> {
    let payload = [b"\x40", AUTHORITY_NAME, length, value, b"\x83"].concat();
    let [_, a, b, c] = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&[a, b, c, kind, 4, 0, 0, 0, 1], &payload[..]].concat()
}

#[test]
fn only_plain_authorities_change_and_never_the_body_of_a_message() {
    let input = |fill: u8| {
        let data = frame(0, &[3], b":::");
        let huffman = frame(HEADERS, &[0x83], b":::");
        let short = frame(HEADERS, &[3], &[fill; 3]);
        let long = frame(HEADERS, &[0x7f, 0x81, 1], &[fill; 256]);
        [
            vec![1; PREFACE_LEN],
            vec![0; FRAME_HEAD_LEN],
            short,
            data.clone(),
            huffman,
            long,
            data,
        ]
        .concat()
    };
    for size in 1..=input(0).len() {
        let mut bytes = input(b':');
        let mut scanner = Scanner::new();
        bytes.chunks_mut(size).for_each(|piece| scanner.scan(piece));
        assert_eq!(bytes, input(b'x'), "pieces of {size}");
    }
}
