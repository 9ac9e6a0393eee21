//! The URIs in `$id` and `$ref`. They are only names: nothing fetches them.

/// The address and its fragment.
pub(super) fn split_fragment(reference: &str) -> (&str, &str) {
    reference.split_once('#').unwrap_or((reference, ""))
}

/// Splits a URI into its scheme with the host, and its path. The first part is empty for a relative
/// URI.
fn origin_and_path(address: &str) -> (&str, &str) {
    let Some((scheme, rest)) = address
        .split_once(':')
        .filter(|(scheme, _)| !scheme.contains('/'))
    else {
        return ("", address);
    };
    let host_len = rest
        .strip_prefix("//")
        // The 2 is for the slashes before the host.
        .map_or(0, |authority| {
            2 + authority.find('/').unwrap_or(authority.len())
        });
    address
        .split_at_checked(scheme.len() + 1 + host_len)
        .unwrap_or((address, ""))
}

/// Resolves the URI reference `address` against `base`, as in RFC 3986. Neither has a fragment, and
/// the base can be relative.
pub(super) fn resolve_uri(base: &str, address: &str) -> String {
    if !origin_and_path(address).0.is_empty() {
        return address.to_owned();
    }

    let (origin, path) = origin_and_path(base);
    if let (true, Some((scheme, _))) = (address.starts_with("//"), origin.split_once(':')) {
        return format!("{scheme}:{address}");
    }

    let mut segments = Vec::new();
    // A relative path replaces the last segment of the base's path.
    if !address.starts_with('/') {
        segments.extend(
            if path.is_empty() && origin.contains("//") {
                "/"
            } else {
                path
            }
            .split('/'),
        );
        segments.pop();
    }

    for segment in address.split('/') {
        match (segment, segments.last()) {
            (".", _) | ("..", Some(&"")) => {}
            ("..", Some(&last)) if last != ".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    format!("{origin}{}", segments.join("/"))
}

/// Undoes percent-encoding. A stray `%` stays.
pub(super) fn percent_decode(fragment: &str) -> String {
    percent_encoding::percent_decode_str(fragment)
        .decode_utf8_lossy()
        .into_owned()
}
