//! Which lines an input has.

use super::*;

fn lines(input: &[u8]) -> (Vec<String>, Option<String>) {
    let mut lines = match LineReader::new(input) {
        Ok(lines) => lines,
        Err(error) => return (Vec::new(), Some(error.to_string())),
    };
    let mut all = Vec::new();
    loop {
        let (chunk, is_last) = lines.read_chunk();
        all.extend(
            chunk
                .lines
                .iter()
                .map(|line| String::from_utf8_lossy(line).into_owned()),
        );
        if is_last {
            return (all, chunk.failure);
        }
    }
}

fn check(input: &[u8], expected: &[&str]) {
    let expected = expected.iter().map(|line| (*line).to_owned()).collect();
    assert_eq!(lines(input), (expected, None), "{input:?}");
}

#[test]
fn lines_lose_their_ends_only() {
    check(b"", &[]);
    check(b"a\n\n b\rc \r\nd", &["a", "", " b\rc ", "d"]);
    let many: Vec<String> = (0..50_000).map(|n| n.to_string()).collect();
    assert_eq!(lines((many.join("\n") + "\n").as_bytes()), (many, None));
}

#[test]
fn blank_lines_at_the_end_are_none() {
    check(b"a\n\n\nb\n\r\n\n", &["a", "", "", "b"]);
    check(b"\n\n", &[]);
    let mut input = LineReader::new(&b"a\n\r\n\n"[..]).unwrap();
    assert_eq!(
        (
            input.read_chunk().0.trailing_blank_lines,
            input.read_chunk().0.trailing_blank_lines
        ),
        (0, 2)
    );
}

#[test]
fn a_byte_order_mark_is_no_text() {
    check(b"\xef\xbb\xbfa\nb\n", &["a", "b"]);
    check(b"\xef\xbb\xbf", &[]);
    check(b"\xef\xbb", &["\u{fffd}"]);
    let text = "\u{feff}a\r\né\n\u{1f600}\n\n";
    for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let encoded: Vec<u8> = text.encode_utf16().flat_map(bytes).collect();
        check(&encoded, &["a", "é", "\u{1f600}"]);
        let (_, failure) = lines(&encoded[..encoded.len() - 1]);
        assert!(failure.is_some_and(|what| what.contains("half a character")));
    }

    let half = b"\xff\xfe\x00\xd8a\0";
    assert!(
        lines(half)
            .1
            .is_some_and(|what| what.contains("half a character"))
    );
    assert!(
        lines(b"\xff\xfe\0\0a\0\0\0")
            .1
            .is_some_and(|what| what.contains("UTF-32"))
    );
}

#[test]
fn a_line_without_end_is_refused() {
    let mut input = b"good\n".to_vec();
    input.resize(
        input.len() + usize::try_from(LINE_BYTES_MAX).unwrap() + 1,
        b'x',
    );
    let (found, failure) = lines(&input);
    assert_eq!(found, ["good"]);
    assert!(failure.is_some_and(|line| line.contains("is longer than")));
}

#[test]
fn the_end_is_read_once() {
    struct Terminal(u32);
    impl Read for Terminal {
        fn read(&mut self, _bytes: &mut [u8]) -> io::Result<usize> {
            self.0 += 1;
            assert_eq!(self.0, 1, "it would wait for the end to be typed again");
            Ok(0)
        }
    }
    let (chunk, is_last) = LineReader::new(Terminal(0)).unwrap().read_chunk();
    assert!(is_last && chunk.lines.is_empty());
}
