//! The table of routes. A handler can only be reached through its row, and only with the permission
//! there.
//!
//! Handlers check the names that are not in the path: those in a body, in a list, or in a dead
//! letter.

use broker::access::Action;

use crate::api::{
    access, balance, cluster, dead_letters, follow, groups, insight, monitoring, produce, queues,
    reset, search, session, settings, topics, trim,
};
use crate::response::{BINARY, JSON};
use crate::routes::{RequiredAccess, Route, Routes, route};

/// The table of the API's routes, including `additional_routes` from protocols and applications.
/// Each has its method and path, the permission that it needs, its handler and its summary.
#[rustfmt::skip]
pub(crate) fn all_routes(additional_routes: &[Routes]) -> Vec<Route> {
    use Action::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    use RequiredAccess::{Cluster, Group, Authenticated, Public, Topic};
    let first = [
        route("GET session", Public, session::describe_session, "Reports whether authentication is required, and the current user"),
        route("POST session", Public, session::log_in, "Signs a browser in with a cookie"),
        route("DELETE session", Public, session::log_out, "Signs a browser out"),

        route("GET topics", Authenticated, topics::list_topics, "Lists the topics that the caller may describe"),
        route("POST topics", Authenticated, topics::create_topic, "Creates a topic, if the caller may create it"),
        route("GET topics/{topic}", Topic(Describe), topics::describe_topic, "Describes a topic"),
        route("DELETE topics/{topic}", Topic(Delete), topics::delete_topic, "Deletes a topic with its records"),
        route("GET topics/{topic}/partitions", Topic(Describe), topics::list_partitions, "Lists the partitions"),
        route("POST topics/{topic}/partitions", Topic(Alter), topics::add_partitions, "Adds partitions"),
        route("POST topics/{topic}/trim", Topic(Delete), trim::trim_topic, "Deletes the records before an offset or a time"),
        route("GET topics/{topic}/settings", Topic(DescribeConfigs), settings::list_settings, "Lists a topic's settings"),
        route("PATCH topics/{topic}/settings", Topic(AlterConfigs), settings::change_settings, "Changes a topic's settings"),

        route("POST topics/{topic}/records", Topic(Write), produce::produce_records, "Appends records; 207 if only some were stored").with_records_body(),
        route("POST topics/{topic}/record", Topic(Write), produce::produce_record, "Appends the body as one record").with_records_body(),
        route("GET topics/{topic}/records", Topic(Read), search::search_records, "Reads or searches records, up to a time and size limit"),
        route("GET topics/{topic}/partitions/{partition}/records/{offset}", Topic(Read), search::get_record, "Reads one record"),
        route("GET topics/{topic}/partitions/{partition}/records/{offset}/value", Topic(Read), search::download_record_value, "Reads one value").produces(BINARY),
        route("GET topics/{topic}/follow", Topic(Read), follow::stream_records, "Streams records as Server-Sent Events or over a WebSocket").produces(follow::EVENT_STREAM_TYPE),

        route("GET groups", Authenticated, groups::list_groups, "Lists the groups that the caller may describe"),
        route("GET groups/{group}", Group(Describe), groups::describe_group, "Describes a group, its members and its lag"),
        route("DELETE groups/{group}", Group(Delete), groups::delete_group, "Deletes a group without members"),
        route("GET groups/{group}/queues", Group(Describe), queues::list_queues, "Counts the records of a group's queues by state"),
        route("POST groups/{group}/reset", Group(Read), reset::reset_offsets, "Resets a group's offsets in topics that the caller may read"),
        route("GET groups/{group}/settings", Group(DescribeConfigs), settings::list_settings, "Lists a group's settings"),
        route("PATCH groups/{group}/settings", Group(AlterConfigs), settings::change_settings, "Changes a group's settings"),

        route("GET dead-letters", Authenticated, topics::list_dead_letter_topics, "Lists the dead-letter topics that the caller may describe"),
        route("GET dead-letters/{topic}", Topic(Read), dead_letters::count_dead_letter_errors, "Counts the open dead letters by error"),
        route("GET dead-letters/{topic}/letters", Topic(Read), dead_letters::list_dead_letters, "Lists open dead letters"),
        route("POST dead-letters/{topic}/redrive", Topic(Read), dead_letters::redrive_dead_letters, "Redrives dead letters, if the caller may write to their topics and the ledger"),
        route("POST dead-letters/{topic}/discard", Topic(Read), dead_letters::discard_dead_letters, "Discards dead letters, if the caller may write to the ledger"),
    ];

    let last = [
        route("GET connections", Authenticated, insight::list_connections, "Lists the caller's connections, or all if the caller may describe the cluster"),
        route("DELETE connections/{connection}", Cluster(Alter), insight::close_connection, "Closes a connection"),
        route("GET backlogs", Authenticated, insight::list_backlogs, "Lists the backlogs of the groups, queues and sessions that the caller may describe"),
        route("GET backlogs/messages", Authenticated, insight::peek_backlog, "Shows the oldest messages of a backlog, if the caller may read their topics"),
        route("POST route", Authenticated, insight::explain_route, "Shows where a message would be routed, among the destinations that the caller may describe"),
        route("GET trace", Authenticated, insight::trace_message, "Traces a message through the topics that the caller may read"),
        route("GET drops", Cluster(Describe), insight::list_dropped_messages, "Lists recently dropped messages and refused requests"),

        route("GET cluster", Cluster(Describe), cluster::describe_cluster, "Describes the cluster"),
        route("GET health", Cluster(Describe), insight::describe_health, "Lists problems, each with its fix"),
        route("GET nodes", Cluster(Describe), cluster::list_nodes, "Lists the nodes and their disks"),
        route("GET nodes/{node}/settings", Cluster(DescribeConfigs), settings::list_settings, "Lists a node's settings"),
        route("PATCH nodes/{node}/settings", Cluster(AlterConfigs), settings::change_settings, "Changes a node's settings"),
        route("GET nodes/{node}/can-stop", Cluster(Describe), insight::can_stop_node, "Reports whether a node can be stopped now"),
        route("PUT nodes/{node}/drain", Cluster(Alter), balance::drain_node, "Moves the leaders off a node, for maintenance"),
        route("DELETE nodes/{node}/drain", Cluster(Alter), balance::undrain_node, "Ends the drain or the removal of a node"),
        route("DELETE nodes/{node}", Cluster(Alter), balance::remove_node, "Starts moving a node's replicas away, and then removes the node"),
        route("GET balance", Cluster(Describe), balance::describe_balance, "Shows each node's load, and the progress of replica moves"),
        route("POST balance", Cluster(Alter), balance::rebalance, "Starts a rebalance of the nodes"),
        route("PUT balance/pause", Cluster(Alter), balance::pause_balancer, "Pauses the balancer, so that it starts no new moves"),
        route("DELETE balance/pause", Cluster(Alter), balance::resume_balancer, "Resumes the balancer"),
        route("PUT topics/{topic}/replication", Cluster(Alter), balance::set_replication_factor, "Starts changing a topic's replication factor"),
        route("GET elections", Cluster(Describe), cluster::list_elections, "Lists recent leader changes"),
        route("POST elections", Cluster(Alter), cluster::elect_preferred_leaders, "Elects the preferred leaders of partitions"),

        route("GET users", Cluster(Describe), access::list_users, "Lists the users"),
        route("PUT users/{user}", Cluster(Alter), access::set_user, "Creates a user or sets the password"),
        route("GET users/{user}/remains", Cluster(Describe), access::preview_user_deletion, "Lists what the deletion of a user would end and leave, or why it would be refused"),
        route("DELETE users/{user}", Cluster(Alter), access::delete_user, "Deletes a user with its logins, ACLs and quotas"),
        route("GET acls", Cluster(Describe), access::list_acls, "Lists the ACLs"),
        route("POST acls", Cluster(Alter), access::add_acl, "Adds an ACL"),
        route("DELETE acls", Cluster(Alter), access::remove_acl, "Removes an ACL"),
        route("GET acls/test", Cluster(Describe), access::test_permission, "Checks whether a principal may perform an action, and explains why"),
        route("GET quotas", Cluster(DescribeConfigs), access::list_quotas, "Lists the quotas"),
        route("PUT quotas", Cluster(AlterConfigs), access::set_quota, "Sets or removes a quota"),

        route("GET /metrics", Cluster(Describe), monitoring::render_metrics, "Metrics in the OpenMetrics format").produces("application/openmetrics-text"),
        route("GET /livez", Public, monitoring::liveness_probe, "Succeeds while the process is running and responsive").produces("text/plain"),
        route("GET /readyz", Public, monitoring::readiness_probe, "Succeeds while the node can serve clients").produces("text/plain"),
        route("GET dashboard.json", Public, monitoring::grafana_dashboard, "A dashboard for Grafana").produces(JSON),
        route("GET alerts.json", Public, monitoring::prometheus_alert_rules, "Alert rules for Prometheus").produces(JSON),
        route("GET openapi.json", Public, monitoring::openapi_document, "This document").produces(JSON),
    ];
    first.into_iter().chain(additional_routes.iter().flat_map(|routes| routes())).chain(last).collect()
}
