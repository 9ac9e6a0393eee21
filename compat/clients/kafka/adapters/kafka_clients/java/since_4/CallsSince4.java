import java.time.Duration;
import java.util.Collection;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ClassicGroupDescription;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.DescribeClusterOptions;
import org.apache.kafka.clients.admin.FeatureUpdate;
import org.apache.kafka.clients.admin.GroupListing;
import org.apache.kafka.clients.admin.ListConfigResourcesOptions;
import org.apache.kafka.clients.admin.ListGroupsOptions;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.admin.ListStreamsGroupOffsetsSpec;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.ClassicGroupState;
import org.apache.kafka.common.GroupState;
import org.apache.kafka.common.GroupType;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.GroupIdNotFoundException;
import org.apache.kafka.common.errors.InvalidUpdateVersionException;
import org.apache.kafka.common.metrics.KafkaMetric;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** Calls that came with 4.0 to 4.4. */
final class CallsSince4 {
    private CallsSince4() {}

    static void register(AdminTable table) {
        table.served("listGroups", admin -> groups(admin, table, table.prefix + "groups"));
        table.served("describeClassicGroups", admin -> classic(admin, table, table.prefix + "classic"));
        table.served("describeConsumerGroups", admin -> AdminTable.fails("a group that is not there",
            GroupIdNotFoundException.class, admin.describeConsumerGroups(Set.of(table.prefix + "nobody")).all()));
        table.served("describeCluster", admin -> AdminTable.equal("brokers, fenced ones too", Failures.await(
            admin.describeCluster(new DescribeClusterOptions().includeFencedBrokers(true)).nodes()).size(), table.nodes));
        table.served("listOffsets", admin -> offsets(admin, table.prefix + "offsets-4"));
        table.served("registerMetricForSubscription", CallsSince4::registered);
        table.served("unregisterMetricFromSubscription", CallsSince4::registered);
        // These use the protocol of ordinary groups.
        table.served("alterStreamsGroupOffsets", admin -> streams(admin, table.prefix + "streams"));
        table.served("listStreamsGroupOffsets", admin -> streams(admin, table.prefix + "streams-list"));
        table.served("deleteStreamsGroupOffsets", admin -> streams(admin, table.prefix + "streams-forget"));
        table.served("deleteStreamsGroups", admin -> streams(admin, table.prefix + "streams-delete"));
        table.served("deleteShareGroups", admin -> AdminTable.fails("a group that is not there",
            GroupIdNotFoundException.class, admin.deleteShareGroups(Set.of(table.prefix + "nobody")).all()));

        String nobody = table.prefix + "nobody";
        table.served("updateFeatures", admin -> AdminTable.fails("a feature that does not exist",
            InvalidUpdateVersionException.class, admin.updateFeatures(
                Map.of("no.such.feature", new FeatureUpdate((short) 1, FeatureUpdate.UpgradeType.UPGRADE))).all()));
        table.served("listConfigResources", admin -> resources(admin, table.prefix + "configured"));
        table.served("forceTerminateTransaction", admin -> TransactionCalls.endedByOthers(admin, table, "txn-ended",
            id -> admin.forceTerminateTransaction(id).result()));
        table.served("alterShareGroupOffsets", admin -> shared(admin, table, table.prefix + "shared"));
        table.served("describeStreamsGroups", admin -> AdminTable.fails("a group that is not there",
            GroupIdNotFoundException.class, admin.describeStreamsGroups(Set.of(nobody)).all()));
        table.unserved("unregisterController", admin -> admin.unregisterController(4711).all());
    }

    private static void resources(Admin admin, String name) throws Exception {
        ConfigResource group = new ConfigResource(ConfigResource.Type.GROUP, name);
        ConfigEntry entry = new ConfigEntry("share.auto.offset.reset", "earliest");
        Failures.await(admin.incrementalAlterConfigs(
            Map.of(group, Set.of(new AlterConfigOp(entry, AlterConfigOp.OpType.SET)))).all());
        TopicCalls.soonSet(admin, group, entry.name(), entry.value());
        AdminTable.soon("listed", () -> Failures.await(admin.listConfigResources().all()).contains(group), true);
        AdminTable.holds("among topics", !Failures.await(admin.listConfigResources(
            Set.of(ConfigResource.Type.TOPIC), new ListConfigResourcesOptions()).all()).contains(group));
    }

    /** A share group starts where Admin says, and forgets that when Admin says so. */
    private static void shared(Admin admin, AdminTable table, String name) throws Exception {
        TopicCalls.make(admin, name, 1);
        TopicCalls.fill(table, name, 3);
        TopicPartition place = new TopicPartition(name, 0);
        AdminTable.Look start = () -> Optional.ofNullable(Failures.await(admin.listShareGroupOffsets(
            Map.of(name, new ListShareGroupOffsetsSpec())).all()).get(name).get(place)).map(found -> found.startOffset());
        AdminTable.Look members = () -> Failures.await(admin.describeShareGroups(Set.of(name)).all()).get(name).members().size();
        Failures.await(admin.alterShareGroupOffsets(name, Map.of(place, 2L)).all());
        AdminTable.soon("start", start, Optional.of(2L));
        Map<String, Object> settings = Map.of("bootstrap.servers", table.bootstrap, "group.id", name);
        try (KafkaShareConsumer<byte[], byte[]> consumer = new KafkaShareConsumer<>(
                settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(Set.of(name));
            AdminTable.soon("first record", () -> consumer.poll(Duration.ofMillis(100)).records(place).stream()
                .map(record -> record.offset()).findFirst(), Optional.of(2L));
            AdminTable.equal("members", members.get(), 1);
        }
        AdminTable.soon("members", members, 0);
        Failures.await(admin.deleteShareGroupOffsets(name, Set.of(name)).all());
        AdminTable.soon("start", start, Optional.empty());
    }

    private static Optional<GroupListing> find(Admin admin, ListGroupsOptions options, String name) throws Exception {
        Collection<GroupListing> groups = Failures.await(admin.listGroups(options).all());
        return groups.stream().filter(group -> group.groupId().equals(name)).findAny();
    }

    private static void groups(Admin admin, AdminTable table, String name) throws Exception {
        TopicCalls.make(admin, name, 1);
        try (KafkaConsumer<byte[], byte[]> member = GroupCalls.member(table, name)) {
            GroupListing found = find(admin, new ListGroupsOptions(), name).get();
            AdminTable.equal("type", found.type(), Optional.of(GroupType.CLASSIC));
            AdminTable.equal("protocol", found.protocol(), "consumer");
            AdminTable.equal("state", found.groupState(), Optional.of(GroupState.STABLE));
            AdminTable.holds("not among the classic",
                find(admin, new ListGroupsOptions().withTypes(Set.of(GroupType.CLASSIC)), name).isPresent());
            AdminTable.holds("among share groups",
                find(admin, new ListGroupsOptions().withTypes(Set.of(GroupType.SHARE)), name).isEmpty());
            AdminTable.holds("not among the stable",
                find(admin, new ListGroupsOptions().inGroupStates(Set.of(GroupState.STABLE)), name).isPresent());
            AdminTable.holds("among connectors",
                find(admin, new ListGroupsOptions().withProtocolTypes(Set.of("connect")), name).isEmpty());
            AdminTable.holds("not among consumer groups",
                find(admin, ListGroupsOptions.forConsumerGroups(), name).isPresent());
        }
    }

    private static void classic(Admin admin, AdminTable table, String name) throws Exception {
        TopicCalls.make(admin, name, 1);
        try (KafkaConsumer<byte[], byte[]> member = GroupCalls.member(table, name)) {
            ClassicGroupDescription found =
                Failures.await(admin.describeClassicGroups(Set.of(name)).describedGroups().get(name));
            AdminTable.equal("state", found.state(), ClassicGroupState.STABLE);
            AdminTable.equal("protocol", found.protocol(), "consumer");
            AdminTable.equal("assignor", found.protocolData(), "range");
            AdminTable.equal("members", found.members().size(), 1);
            AdminTable.equal("holds", found.members().iterator().next().assignment().topicPartitions(),
                Set.of(new TopicPartition(name, 0)));
        }
        AdminTable.fails("a group that is not there", GroupIdNotFoundException.class,
            admin.describeClassicGroups(Set.of(name + ".nobody")).all());
    }

    private static void offsets(Admin admin, String topic) throws Exception {
        TopicCalls.make(admin, topic, 1);
        AdminTable.equal("earliest that is yet to be tiered", TopicCalls.offset(
            admin, new TopicPartition(topic, 0), OffsetSpec.earliestPendingUpload()), -1L);
    }

    /** Both are the client's own affair; without telemetry nothing is to be seen of them. */
    private static void registered(Admin admin) {
        KafkaMetric metric = (KafkaMetric) admin.metrics().values().iterator().next();
        admin.registerMetricForSubscription(metric);
        admin.unregisterMetricFromSubscription(metric);
    }

    private static void streams(Admin admin, String name) throws Exception {
        TopicCalls.make(admin, name, 1);
        TopicPartition place = new TopicPartition(name, 0);
        Failures.await(admin.alterStreamsGroupOffsets(name, Map.of(place, new OffsetAndMetadata(5))).all());
        AdminTable.equal("offset", Failures.await(admin.listStreamsGroupOffsets(
            Map.of(name, new ListStreamsGroupOffsetsSpec())).partitionsToOffsetAndMetadata(name)).get(place).offset(),
            5L);
        Failures.await(admin.deleteStreamsGroupOffsets(name, Set.of(place)).all());
        AdminTable.equal("offsets", Failures.await(admin.listStreamsGroupOffsets(
            Map.of(name, new ListStreamsGroupOffsetsSpec())).partitionsToOffsetAndMetadata(name)).get(place), null);
        Failures.await(admin.alterStreamsGroupOffsets(name, Map.of(place, new OffsetAndMetadata(6))).all());
        Failures.await(admin.deleteStreamsGroups(Set.of(name)).all());
        AdminTable.fails("deleting it twice", GroupIdNotFoundException.class,
            admin.deleteStreamsGroups(Set.of(name)).all());
    }
}
