//! The addresses in `$id` and `$ref`. They are only names: nothing fetches them.

/// The address and its fragment.
pub(super) fn split(reference: &str) -> (&str, &str) {
    reference.split_once('#').unwrap_or((reference, ""))
}

/// The scheme with the host, and the path.
fn origin_and_path(address: &str) -> (&str, &str) {
    let Some((scheme, rest)) = address.split_once(':').filter(|it| !it.0.contains('/')) else {
        return ("", address);
    };
    let host = rest.strip_prefix("//").map_or(0, |it| 2 + it.find('/').unwrap_or(it.len()));
    address.split_at_checked(scheme.len() + 1 + host).unwrap_or((address, ""))
}

/// Resolves `address` against `base`, as in RFC 3986. Neither has a fragment, and the base can be relative.
pub(super) fn resolve(base: &str, address: &str) -> String {
    if !origin_and_path(address).0.is_empty() {
        return address.to_owned();
    }

    let (origin, path) = origin_and_path(base);
    if let (true, Some((scheme, _))) = (address.starts_with("//"), origin.split_once(':')) {
        return format!("{scheme}:{address}");
    }

    let mut steps = Vec::new();
    if !address.starts_with('/') {
        steps.extend(if path.is_empty() && origin.contains("//") { "/" } else { path }.split('/'));
        steps.pop();
    }

    for step in address.split('/') {
        match (step, steps.last()) {
            (".", _) | ("..", Some(&"")) => {}
            ("..", Some(&last)) if last != ".." => _ = steps.pop(),
            _ => steps.push(step),
        }
    }
    format!("{origin}{}", steps.join("/"))
}

/// Undoes percent-encoding. A stray `%` stays.
pub(super) fn unescaped(fragment: &str) -> String {
    percent_encoding::percent_decode_str(fragment).decode_utf8_lossy().into_owned()
}
