//! What identifies a binding, and what it keeps of its declaration.

use broker::access::Action;
use broker::topology::{Target, parse_table};
use fields::{TableBuilder, Value};
use walser_amqp::session::connection::BindingChange;

use super::*;

/// Binds or unbinds `orders` with the argument `n`. Returns whether anything has changed.
async fn set_binding(connection: &VhostConnection, n: Value<'_>, change: BindingChange) -> bool {
    let mut arguments = TableBuilder::default();
    arguments.put("n", n);
    let target = Target::Queue("orders".into());
    connection
        .set_binding("amq.headers", "", target, arguments.table(), change)
        .await
        .unwrap()
}

#[test]
fn an_integer_keeps_its_width_and_is_the_same_in_any_other() {
    live(&Sim::new(1), async |bench| {
        let connection = &bench.connection;
        let queue = connection
            .authorized_queue("orders", Action::Describe)
            .unwrap();
        assert!(set_binding(connection, Value::Integer(7, b'I'), BindingChange::Bind).await);
        assert!(!set_binding(connection, Value::long(7), BindingChange::Bind).await);

        // RabbitMQ's Java client unbinds only a binding that is listed with its own types.
        let bindings = connection.bindings_to(&queue);
        let listed = parse_table(&bindings[0].arguments).get("n");
        assert!(
            matches!(listed, Some(Value::Integer(7, b'I'))),
            "{listed:?}"
        );

        assert!(set_binding(connection, Value::long(7), BindingChange::Unbind).await);
        assert!(connection.bindings_to(&queue).is_empty());
    });
}
