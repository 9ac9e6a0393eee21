//! Suggests an existing topic for a mistyped name.

use client::{ClientError, Cluster};

use crate::failure::Failure;

/// The existing topic with the most similar name, if one is close.
pub(super) async fn similar_topic(cluster: &Cluster, name: &str) -> Option<String> {
    // This is only a hint, so a failure to list the topics does not matter.
    let topics = cluster.topics().await.ok()?;
    let names = topics
        .iter()
        .filter(|topic| !topic.is_internal)
        .map(|topic| &*topic.name);
    most_similar(name, names).map(str::to_owned)
}

/// Turns an error into a failure. If it is about a missing topic, the message suggests a similar
/// one.
pub(super) async fn suggest_similar_topic(cluster: &Cluster, error: ClientError) -> Failure {
    if let ClientError::UnknownTopic { topic: name } = &error
        && let Some(similar) = similar_topic(cluster, name).await
    {
        return Failure::not_found(format!(
            "there is no topic '{name}'; did you mean '{similar}'?"
        ));
    }
    error.into()
}

/// The one of `names` that is most similar to `name`, ignoring case. `None` unless it differs in at
/// most a third of the characters.
pub(super) fn most_similar<'a>(
    name: &str,
    names: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let lowercase_name = name.to_lowercase();
    let without_digits = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "");
    let distance =
        |other: &str| strsim::damerau_levenshtein(&lowercase_name, &other.to_lowercase());
    names
        // Names that differ only in a number differ on purpose.
        .filter(|other| *other != name && without_digits(other) != without_digits(name))
        .map(|other| (distance(other), other))
        .filter(|(distance, _)| *distance <= lowercase_name.chars().count() / 3)
        .min()
        .map(|(_, other)| other)
}

#[cfg(test)]
mod tests {
    use super::most_similar;

    #[test]
    fn a_typing_error_leads_to_the_name_that_was_meant() {
        let names = ["orders", "order-events", "payments-v1", "t"];
        let found = |name: &str| most_similar(name, names.into_iter());
        for name in ["ordrs", "odrers", "Orders", "ordesr", "orders_"] {
            assert_eq!(found(name), Some("orders"), "{name}");
        }
        for name in ["invoices", "payments-v2", "u", "orders-archive"] {
            assert_eq!(found(name), None, "{name}");
        }
    }
}
