//! The comments that Java's parser allows in a schema: `//` and `/* */`, but none after the
//! schema's end.

/// Replaces the comments in an Avro schema with spaces, so that it parses as JSON and an error
/// still names the right line and column.
pub(super) fn blank_comments(text: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.trim_start_matches('\u{feff}').as_bytes();
    let mut depth = 0_usize;
    let mut is_quoted = false;
    loop {
        if !is_quoted && let Some((comment, after)) = split_comment(rest) {
            out.extend(
                comment
                    .iter()
                    .map(|&byte| if byte == b'\n' { byte } else { b' ' }),
            );
            rest = after;
            continue;
        }

        // An escape is copied together with the next byte, so that `\"` does not end the string.
        let len = if is_quoted && rest.starts_with(b"\\") {
            2
        } else {
            1
        };
        let Some((token, after)) = rest.split_at_checked(len) else {
            break;
        };
        out.extend(token);
        rest = after;
        match token {
            b"\"" => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b"[" | b"{" => depth += 1,
            b"]" | b"}" => depth = depth.saturating_sub(1),
            // A slash that starts no whole comment is an error, which the JSON parser reports.
            b"/" => break,
            _ => continue,
        }

        // The top-level value has ended, and Java allows no comments after it.
        if depth == 0 && !is_quoted {
            break;
        }
    }

    out.extend(rest);
    out
}

/// Splits `text` into its leading comment and the rest. `None` if it does not start with a complete
/// comment.
fn split_comment(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let len = match text {
        [b'/', b'/', rest @ ..] => {
            2 + rest.iter().position(|byte| matches!(byte, b'\n' | b'\r'))?
        }
        [b'/', b'*', rest @ ..] => 4 + rest.windows(2).position(|pair| pair == b"*/")?,
        _ => return None,
    };
    text.split_at_checked(len)
}
