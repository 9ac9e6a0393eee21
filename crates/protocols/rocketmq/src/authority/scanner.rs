//! Finds the `:authority` in the frames of HTTP/2, and overwrites it. No I/O.

pub(super) const PREFACE_LEN: usize = 24;
pub(super) const FRAME_HEAD_LEN: usize = 9;
pub(super) const HEADERS: u8 = 1;

/// The header's name, preceded by its length. That length is the byte of a line feed, which no
/// header value may contain.
pub(super) const AUTHORITY_NAME: &[u8] = b"\x0a:authority";

/// Follows the frames of HTTP/2.
pub(crate) struct Scanner {
    frame_header: Vec<u8>,
    /// The rest of the current payload.
    payload_remaining: usize,
    /// `None` outside of a frame with headers.
    state: Option<ScanState>,
}

#[derive(Clone, Copy)]
enum ScanState {
    /// So many bytes of [`AUTHORITY_NAME`] have matched.
    Name(usize),
    /// In a length of several bytes: the sum so far, and the weight of the next byte.
    Length(usize, usize),
    /// So many bytes of the value are still to be overwritten.
    Value(usize),
}

impl Scanner {
    pub(crate) fn new() -> Scanner {
        Scanner {
            frame_header: Vec::new(),
            payload_remaining: PREFACE_LEN,
            state: None,
        }
    }

    /// Scans the next bytes of an HTTP/2 connection, and overwrites the value of every `:authority`
    /// header in them. A frame may span several calls.
    pub(crate) fn scan(&mut self, mut bytes: &mut [u8]) {
        while let Some(payload) = bytes.split_off_mut(..self.payload_remaining.min(bytes.len())) {
            self.payload_remaining -= payload.len();
            self.state = self
                .state
                .map(|state| payload.iter_mut().fold(state, ScanState::advance));
            let header_missing = (FRAME_HEAD_LEN - self.frame_header.len()).min(bytes.len());
            self.frame_header
                .extend_from_slice(bytes.split_off_mut(..header_missing).unwrap_or_default());
            let Some(&[a, b, c, frame_type, ..]) =
                self.frame_header.first_chunk::<FRAME_HEAD_LEN>()
            else {
                return;
            };
            // A frame header begins with the payload's length, in 24 bits.
            self.payload_remaining = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
            self.state = (frame_type == HEADERS).then_some(ScanState::Name(0));
            self.frame_header.clear();
        }
    }
}

impl ScanState {
    /// Advances the search for the `:authority` header by one byte of an HPACK (HTTP/2 header
    /// compression) block. The states match the header's name, read the length of its value, and
    /// then overwrite each byte of that value with `x`.
    ///
    /// Some gRPC clients send an authority that the HTTP library would reject.
    fn advance(self, byte: &mut u8) -> ScanState {
        let low_bits = usize::from(*byte & 0x7f);
        let has_high_bit = *byte > 0x7f;
        match self {
            ScanState::Name(matched_len) if AUTHORITY_NAME.get(matched_len) == Some(byte) => {
                ScanState::Name(matched_len + 1)
            }
            // The high bit would mean Huffman coding.
            ScanState::Name(matched_len)
                if matched_len == AUTHORITY_NAME.len() && !has_high_bit =>
            {
                // In HPACK, a length of 127 continues in the following bytes.
                if low_bits == 0x7f {
                    ScanState::Length(low_bits, 1)
                } else {
                    ScanState::Value(low_bits)
                }
            }
            ScanState::Length(sum, weight) => {
                let sum = sum.saturating_add(low_bits.saturating_mul(weight));
                if has_high_bit {
                    ScanState::Length(sum, weight.saturating_mul(0x80))
                } else {
                    ScanState::Value(sum)
                }
            }
            ScanState::Value(remaining @ 1..) => {
                *byte = b'x';
                ScanState::Value(remaining - 1)
            }
            ScanState::Name(_) | ScanState::Value(_) => ScanState::Name(0),
        }
    }
}
