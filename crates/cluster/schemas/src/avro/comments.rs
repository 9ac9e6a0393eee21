//! The comments that Java's parser allows in a schema: `//` and `/* */`, but none after the schema's end.

/// Replaces comments with spaces, so that an error still names the right line and column.
pub(super) fn blanked(text: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.trim_start_matches('\u{feff}').as_bytes();
    let mut depth = 0_usize;
    let mut is_quoted = false;
    loop {
        if !is_quoted && let Some((comment, after)) = comment(rest) {
            out.extend(comment.iter().map(|&it| if it == b'\n' { it } else { b' ' }));
            rest = after;
            continue;
        }

        let len = if is_quoted && rest.starts_with(b"\\") { 2 } else { 1 };
        let Some((taken, after)) = rest.split_at_checked(len) else { break };
        out.extend(taken);
        rest = after;
        match taken {
            b"\"" => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b"[" | b"{" => depth += 1,
            b"]" | b"}" => depth = depth.saturating_sub(1),
            // A slash that starts no whole comment is an error, which the JSON parser reports.
            b"/" => break,
            _ => continue,
        }

        if depth == 0 && !is_quoted {
            break;
        }
    }

    out.extend(rest);
    out
}

/// Splits a comment off the start.
fn comment(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let len = match text {
        [b'/', b'/', rest @ ..] => 2 + rest.iter().position(|it| matches!(it, b'\n' | b'\r'))?,
        [b'/', b'*', rest @ ..] => 4 + rest.windows(2).position(|it| it == b"*/")?,
        _ => return None,
    };
    text.split_at_checked(len)
}
