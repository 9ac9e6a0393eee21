//! Finds the `:authority` in the frames of HTTP/2, and overwrites it. No I/O.

pub(super) const PREFACE_LEN: usize = 24;
pub(super) const FRAME_HEAD_LEN: usize = 9;
pub(super) const HEADERS: u8 = 1;

/// The header's name, preceded by its length. That length is the byte of a line feed, which no header value may contain.
pub(super) const NAME: &[u8] = b"\x0a:authority";

/// Follows the frames of HTTP/2.
pub(crate) struct Scanner {
    head: Vec<u8>,
    /// The rest of the current payload.
    left: usize,
    /// `None` outside of a frame with headers.
    state: Option<ScanState>,
}

#[derive(Clone, Copy)]
enum ScanState {
    /// So many bytes of [`NAME`] have matched.
    Name(usize),
    /// In a length of several bytes: the sum so far, and the weight of the next byte.
    Length(usize, usize),
    /// So many bytes of the value are still to be overwritten.
    Value(usize),
}

impl Scanner {
    pub(crate) fn new() -> Scanner {
        Scanner { head: Vec::new(), left: PREFACE_LEN, state: None }
    }

    /// Scans the next bytes of the connection, and overwrites the value of every `:authority` in them.
    pub(crate) fn scan(&mut self, mut bytes: &mut [u8]) {
        while let Some(payload) = bytes.split_off_mut(..self.left.min(bytes.len())) {
            self.left -= payload.len();
            self.state = self.state.map(|state| payload.iter_mut().fold(state, ScanState::pass));
            let wanted = (FRAME_HEAD_LEN - self.head.len()).min(bytes.len());
            self.head.extend_from_slice(bytes.split_off_mut(..wanted).unwrap_or_default());
            let Some(&[a, b, c, kind, ..]) = self.head.first_chunk::<FRAME_HEAD_LEN>() else {
                return;
            };
            self.left = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
            self.state = (kind == HEADERS).then_some(ScanState::Name(0));
            self.head.clear();
        }
    }
}

impl ScanState {
    /// Advances by one byte of a header block, and overwrites that byte if it belongs to the authority.
    fn pass(self, byte: &mut u8) -> ScanState {
        let low = usize::from(*byte & 0x7f);
        let is_high = *byte > 0x7f;
        match self {
            ScanState::Name(seen) if NAME.get(seen) == Some(byte) => ScanState::Name(seen + 1),
            // The high bit would mean Huffman coding.
            ScanState::Name(seen) if seen == NAME.len() && !is_high => {
                if low == 0x7f {
                    ScanState::Length(low, 1)
                } else {
                    ScanState::Value(low)
                }
            }
            ScanState::Length(sum, weight) => {
                let sum = sum.saturating_add(low.saturating_mul(weight));
                if is_high {
                    ScanState::Length(sum, weight.saturating_mul(0x80))
                } else {
                    ScanState::Value(sum)
                }
            }
            ScanState::Value(left @ 1..) => {
                *byte = b'x';
                ScanState::Value(left - 1)
            }
            ScanState::Name(_) | ScanState::Value(_) => ScanState::Name(0),
        }
    }
}
