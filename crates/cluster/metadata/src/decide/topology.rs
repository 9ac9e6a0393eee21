//! Turns what a client wants of the topology into records.

use crate::ids::TopicId;
use crate::image::Image;
use crate::new_topic::NewTopic;
use crate::record::MetadataRecord;
use crate::topology::arguments::Rules;
use crate::topology::objection::Objection;
use crate::topology::state::{Change, Queue};
use crate::topology::wish::Wish;

/// The records for a wish. `create` makes those of a topic.
pub(crate) fn decide(
    image: &Image,
    wish: &Wish,
    create: impl FnOnce(&NewTopic) -> Result<TopicId, crate::refusal::Refusal>,
) -> Result<Option<MetadataRecord>, Objection> {
    let topology = image.topology();
    if !topology.is_changed_by(wish)? {
        return Ok(None);
    }
    let change = match wish.clone() {
        Wish::AddHost(host) => Change::AddHost(host),
        Wish::DeleteHost(host) => Change::RemoveHost(host),
        Wish::DeclareExchange(exchange) => Change::AddExchange(exchange),
        Wish::DeleteExchange { name, .. } => Change::RemoveExchange(name),
        Wish::DeclareQueue { declared, id, topic, may_adopt } => {
            let (topic, owns_topic) = match image.topic(&topic.name) {
                None => (create(&topic).map_err(|it| Objection::Refused(it.to_string()))?, true),
                Some(it) if may_adopt && topology.queue_of(it.id).is_none() => (it.id, false),
                Some(it) => {
                    return Err(Objection::Forbidden(format!(
                        "access to topic '{}' refused",
                        it.name
                    )));
                }
            };
            Change::SetQueue(Queue {
                declared: topology
                    .with_default_type(declared)
                    .into_stored(image.knows(crate::level::Level::CONTRACT)),
                id,
                topic,
                owns_topic,
                was_consumed: false,
                rules: Rules::default(),
                policy: None,
            })
        }
        Wish::DeleteQueue(id, _) if topology.queue_of(id).is_some_and(|it| it.owns_topic) => {
            return Ok(Some(MetadataRecord::RemoveTopic { id }));
        }
        Wish::DeleteQueue(topic, _) => Change::RemoveQueue(topic),
        Wish::NoteConsumer(topic, _) => match topology.queue_of(topic) {
            Some(queue) => Change::SetQueue(Queue { was_consumed: true, ..(**queue).clone() }),
            None => return Ok(None),
        },
        Wish::Bind(binding) => Change::Bind(binding),
        Wish::Unbind(binding) => Change::Unbind(binding),
        Wish::SetPolicy(policy) => Change::SetPolicy(policy),
        Wish::DeletePolicy(name) => Change::RemovePolicy(name),
        Wish::SetQuorumDefault(host, is_quorum) => Change::SetQuorumDefault(host, is_quorum),
    };
    Ok(Some(MetadataRecord::Topology(Box::new(change))))
}
