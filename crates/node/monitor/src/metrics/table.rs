//! Walser's metrics, each with its alias, its dashboard panel and its alert.

use std::sync::atomic::Ordering::Relaxed;

use broker::TopicRef;
use broker::queues::ConsumerKind;
use env::timings::{FSYNC_TIMINGS, TimingTotals};
use prometheus_client::encoding::NoLabelSet;
use wire::ApiKey;

use super::row::ScrapeView::{Node, Partitions, Topics};
use super::row::{Metric, Samples, Scrape, counter, gauge, histogram};
use crate::requests::{self, HTTP_STATUS_COUNTS, KAFKA_CONNECTIONS, KAFKA_ERROR_COUNTS};

#[rustfmt::skip]
pub(super) static TRAFFIC_METRICS: &[Metric] = &[
    counter("walser_records_in", "Records that clients appended.", |scrape, out| out.add_unlabeled(scrape.total_traffic(|traffic| &traffic.records_in)))
        .panel("Records in", "instance"),
    counter("walser_in_bytes", "Bytes that clients appended.", |scrape, out| out.add_unlabeled(scrape.total_traffic(|traffic| &traffic.bytes_in)))
        .panel("Bytes in", "instance"),
    counter("walser_out_bytes", "Bytes sent to consumers.", |scrape, out| out.add_unlabeled(scrape.total_traffic(|traffic| &traffic.bytes_out)))
        .panel("Bytes out", "instance"),
    counter("walser_requests", "Kafka requests.", add_request_counts)
        .strimzi_name("kafka_network_requestmetrics_requests")
        .panel("Requests", "request"),
    counter("walser_request_errors", "Kafka answers with an error, by the first one.", add_request_errors)
        .strimzi_name("kafka_network_requestmetrics_errors")
        .panel("Errors", "request, error")
        .alert(["WalserProduceErrors", "warning", r#"rate(${request="Produce"}[5m]) > 1"#, "10m"],
            "Produce requests keep failing. See the 'error' label and the console's Health page for the cause."),
    histogram("walser_request_duration_seconds", "Time until the answer is ready. A Fetch includes its wait.", add_request_durations)
        .panel("Request time, 99th percentile", "request"),
    counter("walser_http_responses", "HTTP responses.", add_http_responses),
    gauge("walser_connections", "Open Kafka connections.", |_, out| out.add_unlabeled(KAFKA_CONNECTIONS.load(Relaxed)))
        .strimzi_name("kafka_server_socket_server_metrics_connection_count")
        .panel("Connections", "instance"),
    gauge("walser_client_connections", "Open connections of each protocol.", |scrape, out| add_per_protocol(scrape, out, |totals| totals.open as u64))
        .panel("Connections by protocol", "protocol"),
    counter("walser_client_received_bytes", "Bytes that their sockets received.", |scrape, out| add_per_protocol(scrape, out, |totals| totals.traffic[0]))
        .panel("Bytes in by protocol", "protocol"),
    counter("walser_client_sent_bytes", "Bytes that their sockets sent.", |scrape, out| add_per_protocol(scrape, out, |totals| totals.traffic[1]))
        .panel("Bytes out by protocol", "protocol"),
    gauge("walser_group_lag", "Messages that a group has not finished.", |scrape, out| scrape.add_per_group(out, |group| group.lag))
        .panel("Group lag", "group")
        .alert(["WalserGroupFallsBehind", "warning", "$ > 10000 and deriv($[15m]) > 0", "15m"],
            "A group's lag is growing. Check that its consumers are running, or add consumers."),
    counter("walser_group_dropped", "Waiting records that share groups and RocketMQ groups lost.",
        |scrape, out| scrape.add_dropped_counts(out, ConsumerKind::Group)),
    counter("walser_delayed_dropped", "Delayed records and half records that were lost before they were due.",
        |scrape, out| scrape.add_dropped_counts(out, ConsumerKind::Timer)),
    gauge("walser_dead_letters_open", "Dead letters that are neither redriven nor discarded.", add_open_dead_letters)
        .panel("Open dead letters", "topic")
        .alert(["WalserDeadLetters", "warning", "$ > 0", "15m"],
            "A dead-letter topic has open dead letters. Run 'walser dlq list' to see the errors, then redrive or discard them."),
];

/// The metrics of the protocols come before these.
#[rustfmt::skip]
pub(super) static CLUSTER_METRICS: &[Metric] = &[
    gauge("walser_controller", "1 on the node that leads the metadata quorum.", |scrape, out| out.add_unlabeled(scrape.only_on_controller(1)))
        .strimzi_name("kafka_controller_kafkacontroller_activecontrollercount")
        .alert(["WalserNoController", "critical", "sum by (job) ($) < 1", "1m"],
            "The cluster has no controller. Start or reconnect a majority of the nodes."),
    gauge("walser_majority", "1 while this node is in contact with a majority of the voters.",
        |scrape, out| out.add_unlabeled(!scrape.broker.local_node().is_cut_off_from_quorum()))
        .alert(["WalserNoMajority", "critical", "$ < 1", "1m"],
            "A node rejects writes because it cannot reach a majority. Run 'walser cluster status' to see which nodes it waits for."),
    gauge("walser_partitions_awaiting_recovery", "Partitions of which no node is known to have all records. Only the controller counts them.",
        |scrape, out| out.add_unlabeled(scrape.only_on_controller(scrape.broker.cluster().partitions_awaiting_recovery())))
        .alert(["WalserPartitionsAwaitRecovery", "critical", "$ > 0", "1m"],
            "Partitions stay offline until an operator recovers them. Run 'walser topic recover' to see what data each may lose."),
    gauge("walser_nodes_down", "Nodes that are down. Only the controller counts them.",
        |scrape, out| out.add_unlabeled(scrape.only_on_controller(scrape.broker.image().brokers().filter(|node| node.fenced).count())))
        .strimzi_name("kafka_controller_kafkacontroller_fencedbrokercount")
        .panel("Nodes down", "job")
        .alert(["WalserNodeDown", "warning", "$ > 0", "5m"],
            "A node is down. Run 'walser cluster status' to see which node, and restart it."),
    gauge("walser_partitions_offline", "Partitions without a leader. Only the controller counts them.",
        |scrape, out| out.add_unlabeled(scrape.only_on_controller(scrape.survey.partition_counts.offline)))
        .strimzi_name("kafka_controller_kafkacontroller_offlinepartitionscount")
        .panel("Offline partitions", "job")
        .alert(["WalserPartitionsOffline", "critical", "$ > 0", "1m"],
            "Partitions have no leader. Start the nodes that have their in-sync replicas."),
    gauge("walser_partitions_under_replicated", "Led partitions with a replica that is not in sync.",
        |scrape, out| out.add_unlabeled(scrape.local_node_stat(|node| node.leader_partitions.under_replicated)))
        .strimzi_name("kafka_server_replicamanager_underreplicatedpartitions")
        .panel("Under-replicated partitions", "instance")
        .alert(["WalserUnderReplicated", "warning", "$ > 0", "10m"],
            "Partitions are under-replicated. Check the followers' disks and network."),
    gauge("walser_partitions_under_min_in_sync", "Led partitions that refuse acks=all.",
        |scrape, out| out.add_unlabeled(scrape.local_node_stat(|node| node.leader_partitions.under_min_in_sync)))
        .strimzi_name("kafka_server_replicamanager_underminisrpartitioncount")
        .alert(["WalserUnderMinInSync", "critical", "$ > 0", "1m"],
            "Partitions reject writes because they have too few in-sync replicas. Start the nodes that are down."),
    gauge("walser_partitions_moving", "Partitions that move to other nodes. Only the controller counts them.",
        |scrape, out| out.add_unlabeled(scrape.only_on_controller(scrape.broker.image().topics().map(|topic| topic.reassignments.len()).sum::<usize>())))
        .panel("Moving partitions", "job"),
    gauge("walser_replicas_damaged", "Replicas with damage that is not repaired yet.",
        |scrape, out| out.add_unlabeled(scrape.broker.replicas().damaged_count()))
        .alert(["WalserDamageNotRepaired", "critical", "$ > 0", "10m"],
            "Damaged records have not been repaired. Start the nodes that are down, and read the log of the alerting node."),
    counter("walser_damage_passed", "Damaged records that queues, MQTT, NATS or RocketMQ passed over, once for each read.",
        |scrape, out| out.add_unlabeled(scrape.broker.replicas().repair_stats.skipped_offsets.load(Relaxed))),
    counter("walser_damage_repaired", "Damaged ranges and replicas that were repaired from another replica.",
        |scrape, out| out.add_unlabeled(scrape.broker.replicas().repair_stats.repaired.load(Relaxed)))
        .alert(["WalserDiskDamagesRecords", "warning", "increase($[1h]) > 0", "1m"],
            "A node has repaired damaged records. Check its disk."),
    gauge("walser_partitions_at_min_in_sync", "Led partitions that cannot lose another replica.",
        |scrape, out| out.add_unlabeled(scrape.local_node_stat(|node| node.leader_partitions.at_min_in_sync)))
        .strimzi_name("kafka_server_replicamanager_atminisrpartitioncount"),
    gauge("walser_partitions_led", "Partitions that this node leads.", |scrape, out| out.add_unlabeled(scrape.local_node_stat(|node| node.leader_partitions.partitions)))
        .strimzi_name("kafka_server_replicamanager_leadercount")
        .panel("Leaders", "instance"),
    gauge("walser_replicas", "Replicas on this node.", |scrape, out| out.add_unlabeled(scrape.local_node_stat(|node| node.replicas)))
        .strimzi_name("kafka_server_replicamanager_partitioncount"),

    gauge("walser_disk_size_bytes", "Size of a log directory's file system.", |scrape, out| scrape.add_per_disk(out, |disk| disk.total_bytes)),
    gauge("walser_disk_free_bytes", "Free space of a log directory.", |scrape, out| scrape.add_per_disk(out, |disk| disk.free_bytes))
        .panel("Free disk space", "instance, dir")
        .alert(["WalserDiskAlmostFull", "warning", "$ / walser_disk_size_bytes < 0.15", "5m"],
            "A disk is almost full. Lower the retention of large topics, or add space."),
    gauge("walser_disk_used_bytes", "Size of the segments in a log directory.", |scrape, out| scrape.add_per_disk(out, |disk| Some(disk.used_bytes)))
        .panel("Stored bytes", "instance, dir"),
    gauge("walser_disk_sync_seconds", "Recent time of a sync in a log directory, or how long its disk has not answered.", add_sync_times)
        .panel("Sync time of each disk", "instance, dir")
        .alert(["WalserDiskSlow", "warning", "$ > 0.04", "5m"], "A disk is slow or hangs. Check the volume and its IOPS limit."),
    gauge("walser_node_demoted", "1 while this node is demoted, because it is much slower than the others.",
        |scrape, out| out.add_unlabeled(scrape.broker.image().demotion(scrape.broker.node_id()).is_some()))
        .alert(["WalserNodeDemoted", "warning", "$ > 0", "5m"], "The cluster has demoted a slow node. Run 'walser cluster check' to see the cause."),
    gauge("walser_disks_failed", "Log directories that have failed.",
        |scrape, out| out.add_unlabeled(scrape.local_node_stat(|node| node.disks.iter().filter(|disk| disk.error.is_some()).count())))
        .strimzi_name("kafka_log_logmanager_offlinelogdirectorycount")
        .alert(["WalserDiskFailed", "critical", "$ > 0", "1m"],
            "A log directory has failed. Repair or replace the disk, and restart the node."),
    gauge("walser_bucket_lag_bytes", "Size of the led segments that wait for their upload.",
        |scrape, out| scrape.add_bucket_stat(out, |_| scrape.broker.tiers().status().lag_bytes))
        .panel("Bytes waiting for upload", "instance"),
    gauge("walser_bucket_failing", "1 while this node cannot use the bucket.",
        |scrape, out| scrape.add_bucket_stat(out, |_| scrape.broker.tiers().status().failure.is_some().into()))
        .alert(["WalserBucketFails", "warning", "$ > 0", "10m"],
            "A node cannot use object storage, so its disks are filling up. The console's Health page shows the cause and the time left."),
    counter("walser_bucket_written_bytes", "Bytes stored in the bucket.", |scrape, out| scrape.add_bucket_stat(out, |traffic| traffic.bytes_written.load(Relaxed))),
    counter("walser_bucket_read_bytes", "Bytes read from the bucket. Each upload is read back.", |scrape, out| scrape.add_bucket_stat(out, |traffic| traffic.bytes_read.load(Relaxed))),
    counter("walser_bucket_errors", "Requests to the bucket that have failed.", |scrape, out| scrape.add_bucket_stat(out, |traffic| traffic.failures.load(Relaxed))),
    gauge("walser_topic_bucket_bytes", "Size of a topic's led partitions in the bucket.", add_bucket_sizes).min_view(Topics),
    gauge("walser_backup_age_seconds", "Age of the last complete backup. Absent before the first.", |scrape, out| scrape.add_backup_age(out))
        .alert(["WalserBackupIsOld", "warning", "$ > 36 * 3600", "10m"],
            "No backup has completed for 36 hours. Run 'walser backup create', which reports what is missing."),
    counter("walser_syncs", "File syncs.", |_, out| out.add_unlabeled(TimingTotals::sum([&FSYNC_TIMINGS]).count))
        .panel("File syncs", "instance"),
    histogram("walser_sync_duration_seconds", "Time of a file sync.", |_, out| out.add_durations(&[], &TimingTotals::sum([&FSYNC_TIMINGS])))
        .panel("Sync time, 99th percentile", "instance"),

    gauge("process_resident_memory_bytes", "Resident memory.", |scrape, out| crate::process::resident_bytes(scrape.broker.env()).into_iter().for_each(|bytes| out.add_unlabeled(bytes)))
        .strimzi_name("process_resident_memory_bytes")
        .panel("Memory", "instance"),
    gauge("walser_in_flight_bytes", "Memory of requests, answers and deliveries in flight.",
        |scrape, out| out.add_unlabeled(scrape.broker.budget().total() - scrape.broker.budget().free_bytes()))
        .panel("Memory in flight", "instance"),
    gauge("walser_in_flight_limit_bytes", "The budget for that memory: queued.max.request.bytes.",
        |scrape, out| out.add_unlabeled(scrape.broker.budget().total())),
    gauge("walser_memory_waiters", "Connections that are not read, because they wait for memory.",
        |scrape, out| out.add_unlabeled(scrape.broker.budget().wait_stats().waiters))
        .panel("Connections waiting for memory", "instance"),
    gauge("walser_memory_wait_seconds", "How long the oldest of them has waited.", add_longest_memory_wait),
    gauge("walser_certificates_refused", "Listeners that keep their old certificate, because the new files cannot work.",
        |scrape, out| out.add_unlabeled(scrape.broker.guard().rejected_certificates().len())),
    counter("walser_limit_refusals", "Requests and connections that met a limit. The log names it.",
        |_, out| broker::refusals::limit_hit_counts().into_iter().for_each(|(protocol, count)| out.add(&[("protocol", protocol)], count))),
    counter("process_cpu_seconds", "CPU time.", add_cpu_time)
        .strimzi_name("process_cpu_seconds")
        .panel("CPU cores", "instance"),

    counter("walser_topic_records_in", "Records appended to a topic.", |scrape, out| scrape.add_topic_traffic(out, |traffic| &traffic.records_in))
        .min_view(Topics).strimzi_name("kafka_server_brokertopicmetrics_messagesin"),
    counter("walser_topic_in_bytes", "Bytes appended to a topic.", |scrape, out| scrape.add_topic_traffic(out, |traffic| &traffic.bytes_in))
        .min_view(Topics).strimzi_name("kafka_server_brokertopicmetrics_bytesin"),
    counter("walser_topic_out_bytes", "Bytes of a topic sent to consumers.", |scrape, out| scrape.add_topic_traffic(out, |traffic| &traffic.bytes_out))
        .min_view(Topics).strimzi_name("kafka_server_brokertopicmetrics_bytesout"),
    gauge("walser_topic_size_bytes", "Size of a topic's led partitions.", add_topic_sizes)
        .min_view(Topics),
    gauge("walser_group_members", "Members of a group.", |scrape, out| scrape.add_per_group(out, |group| group.members))
        .min_view(Topics),
    gauge("walser_group_topic_lag", "Lag of a group in a topic.", |scrape, out| scrape.add_per_group_topic(out, |position| position.lag))
        .min_view(Topics),

    gauge("walser_partition_start_offset", "Log start offset.", |scrape, out| scrape.add_per_partition(out, |_, offsets| Some(offsets?.start)))
        .min_view(Partitions).strimzi_name("kafka_log_log_logstartoffset"),
    gauge("walser_partition_end_offset", "High watermark.", |scrape, out| scrape.add_per_partition(out, |_, offsets| Some(offsets?.end)))
        .min_view(Partitions).strimzi_name("kafka_log_log_logendoffset"),
    gauge("walser_partition_size_bytes", "Size of a partition.", |scrape, out| scrape.add_per_partition(out, |_, offsets| Some(offsets?.bytes)))
        .min_view(Partitions).strimzi_name("kafka_log_log_size"),
    gauge("walser_partition_replicas", "Replicas of a partition.", |scrape, out| scrape.add_per_partition(out, |partition, _| Some(partition.replicas.len())))
        .min_view(Partitions).strimzi_name("kafka_cluster_partition_replicascount"),
    gauge("walser_partition_under_min_in_sync", "1 if a partition refuses acks=all.", |scrape, out| add_isr_comparison(scrape, out, usize::lt))
        .min_view(Partitions).strimzi_name("kafka_cluster_partition_underminisr"),
    gauge("walser_partition_at_min_in_sync", "1 if a partition cannot lose another replica.", |scrape, out| add_isr_comparison(scrape, out, usize::eq))
        .min_view(Partitions).strimzi_name("kafka_cluster_partition_atminisr"),
    gauge("walser_group_partition_lag", "Lag of a group in a partition.", |scrape, out| scrape.add_per_group_partition(out, |position| position.lag))
        .min_view(Partitions),
];

fn add_per_protocol(
    scrape: &Scrape,
    out: &mut Samples<'_>,
    value_of: fn(broker::activity::ConnectionTotals) -> u64,
) {
    for (protocol, totals) in scrape.broker.connections().totals() {
        out.add(&[("protocol", protocol)], value_of(totals));
    }
}

fn add_request_counts(_: &Scrape, out: &mut Samples<'_>) {
    requests::totals_by_api()
        .for_each(|(api, totals)| out.add(&[("request", api.name())], totals.count));
}

/// Adds a histogram of the request durations of each Kafka API. The smallest view, `Node`, has only
/// the APIs that carry records and offsets.
fn add_request_durations(scrape: &Scrape, out: &mut Samples<'_>) {
    use ApiKey::{Fetch, OffsetCommit, Produce, ShareFetch};
    for (api, totals) in requests::totals_by_api() {
        if scrape.view != Node || matches!(api, Produce | Fetch | ShareFetch | OffsetCommit) {
            out.add_durations(&[("request", api.name())], &totals);
        }
    }
}

fn add_request_errors(_: &Scrape, out: &mut Samples<'_>) {
    for ((api, error), count) in KAFKA_ERROR_COUNTS.lock().iter() {
        out.add(&[("request", api.name()), ("error", error)], *count);
    }
}

fn add_http_responses(_: &Scrape, out: &mut Samples<'_>) {
    HTTP_STATUS_COUNTS
        .lock()
        .iter()
        .for_each(|(status, count)| out.add(&[("status", &status.to_string())], *count));
}

fn add_cpu_time(scrape: &Scrape, out: &mut Samples<'_>) {
    if let Some(seconds) = crate::process::cpu_seconds(scrape.broker.env()) {
        out.write_sample(&[], &|encoder| {
            encoder.encode_counter::<NoLabelSet, _, u64>(&seconds, None)
        });
    }
}

fn add_longest_memory_wait(scrape: &Scrape, out: &mut Samples<'_>) {
    let seconds = scrape
        .broker
        .budget()
        .wait_stats()
        .longest_wait
        .as_secs_f64();
    out.write_sample(&[], &|encoder| encoder.encode_gauge(&seconds));
}

/// Adds the recent sync time of each log directory in seconds, or how long its disk has been
/// stalled if that is longer.
fn add_sync_times(scrape: &Scrape, out: &mut Samples<'_>) {
    let now = scrape.broker.env().clock.monotonic();
    for dir in scrape.broker.log_dirs().dirs() {
        let seconds = dir
            .latency()
            .average(now)
            .max(dir.latency().stalled_for(now))
            .as_secs_f64();
        out.write_sample(&[("dir", &dir.path().to_string_lossy())], &|encoder| {
            encoder.encode_gauge(&seconds)
        });
    }
}

/// Adds the number of dead letters that are neither redriven nor discarded, for each dead-letter
/// topic. The leader of a topic's first partition reports for all its partitions, so that a sum
/// over the nodes counts each once.
fn add_open_dead_letters(scrape: &Scrape, out: &mut Samples<'_>) {
    for topic in scrape.visible_topics() {
        if let Some(count) = scrape.survey.topic(topic.id).open_dead_letters
            && topic
                .partition(0)
                .is_some_and(|partition| partition.leader == Some(scrape.broker.node_id()))
        {
            out.add(&[("topic", &topic.name)], count);
        }
    }
}

/// Adds the size on disk of each topic, summed over the partitions that this scrape reports. Leaves
/// out empty topics.
fn add_topic_sizes(scrape: &Scrape, out: &mut Samples<'_>) {
    for topic in scrape.visible_topics() {
        let bytes: u64 = scrape
            .reported_partitions(topic)
            .filter_map(|(_, _, offsets)| Some(offsets?.bytes))
            .sum();
        if bytes > 0 {
            out.add(&[("topic", &topic.name)], bytes);
        }
    }
}

/// Adds the size in tiered storage of each topic, summed over the partitions that this scrape
/// reports. Leaves out topics without any.
fn add_bucket_sizes(scrape: &Scrape, out: &mut Samples<'_>) {
    for topic in scrape.visible_topics() {
        let bytes: u64 = scrape
            .reported_partitions(topic)
            .filter_map(|(_, partition, _)| Some(partition.remote.as_ref()?.bytes))
            .sum();
        if bytes > 0 {
            out.add(&[("topic", &topic.name)], bytes);
        }
    }
}

/// Adds a sample for each reported partition: 1 if `compare` is true of its number of in-sync
/// replicas and its `min.insync.replicas`, and otherwise 0.
fn add_isr_comparison(scrape: &Scrape, out: &mut Samples<'_>, compare: fn(&usize, &usize) -> bool) {
    for topic in scrape.visible_topics() {
        let Ok(config) = scrape
            .broker
            .topic(TopicRef::Id(topic.id))
            .map(|topic| topic.config())
        else {
            continue;
        };
        for (partition_index, partition, _) in scrape.reported_partitions(topic) {
            let is_match = compare(
                &partition.isr.len(),
                &config.min_in_sync(topic.replication_factor(partition_index)),
            );
            out.add(
                &[
                    ("topic", &topic.name),
                    ("partition", &partition_index.to_string()),
                ],
                is_match,
            );
        }
    }
}
