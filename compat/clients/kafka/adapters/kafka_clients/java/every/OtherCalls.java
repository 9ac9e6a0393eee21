import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.DescribeClusterOptions;
import org.apache.kafka.clients.admin.DescribeClusterResult;
import org.apache.kafka.clients.admin.DescribeReplicaLogDirsResult.ReplicaLogDirInfo;
import org.apache.kafka.clients.admin.FeatureMetadata;
import org.apache.kafka.clients.admin.ListPartitionReassignmentsOptions;
import org.apache.kafka.clients.admin.LogDirDescription;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.ReplicaInfo;
import org.apache.kafka.clients.admin.ScramCredentialInfo;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.clients.admin.UserScramCredentialDeletion;
import org.apache.kafka.clients.admin.UserScramCredentialUpsertion;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.TopicPartitionReplica;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.errors.BrokerIdNotRegisteredException;
import org.apache.kafka.common.errors.ElectionNotNeededException;
import org.apache.kafka.common.errors.InvalidReplicaAssignmentException;
import org.apache.kafka.common.errors.LogDirNotFoundException;
import org.apache.kafka.common.errors.NoReassignmentInProgressException;
import org.apache.kafka.common.errors.ResourceNotFoundException;
import org.apache.kafka.common.errors.SecurityDisabledException;
import org.apache.kafka.common.errors.UnsupportedByAuthenticationException;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.quota.ClientQuotaFilter;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;

/** Calls of every version about the cluster and its log directories, and calls that the broker does not serve. */
final class OtherCalls {
    private OtherCalls() {}

    static void register(AdminTable table) {
        table.served("describeCluster", admin -> cluster(admin, table.nodes));
        table.served("describeFeatures", admin -> features(admin, table.complete));
        table.served("describeLogDirs", admin -> logDirs(admin, table, table.prefix + "dirs"));
        table.served("describeReplicaLogDirs", admin -> replicaLogDirs(admin, table, table.prefix + "replica-dirs"));
        table.served("metrics", admin -> AdminTable.holds("no metric of requests", admin.metrics().keySet().stream()
            .anyMatch(name -> name.name().equals("request-total"))));
        table.served("electLeaders", admin -> elect(admin, table.prefix + "elect"));
        table.served("alterPartitionReassignments", admin -> reassign(admin, table, table.prefix + "moved"));
        table.served("alterReplicaLogDirs", admin -> changeLogDir(admin, table.prefix + "other-dir"));
        table.served("unregisterBroker", admin -> AdminTable.fails("a broker that does not exist",
            BrokerIdNotRegisteredException.class, admin.unregisterBroker(4711).all()));

        // These name things that do not exist, so a broker that serves the calls changes nothing.
        TopicPartition nowhere = new TopicPartition(table.prefix + "nowhere", 0);
        AclBinding acl = new AclBinding(
            new ResourcePattern(ResourceType.TOPIC, nowhere.topic(), PatternType.LITERAL),
            new AccessControlEntry("User:nobody", "*", AclOperation.READ, AclPermissionType.ALLOW));
        table.unserved("describeAcls", SecurityDisabledException.class, admin ->
            admin.describeAcls(AclBindingFilter.ANY).values());
        table.unserved("createAcls", SecurityDisabledException.class, admin ->
            admin.createAcls(Set.of(acl)).all());
        table.unserved("deleteAcls", SecurityDisabledException.class, admin ->
            admin.deleteAcls(Set.of(acl.toFilter())).all());
        table.unserved("createDelegationToken", UnsupportedByAuthenticationException.class, admin ->
            admin.createDelegationToken().delegationToken());
        table.unserved("renewDelegationToken", UnsupportedByAuthenticationException.class, admin ->
            admin.renewDelegationToken(new byte[4]).expiryTimestamp());
        table.unserved("expireDelegationToken", UnsupportedByAuthenticationException.class, admin ->
            admin.expireDelegationToken(new byte[4]).expiryTimestamp());
        table.unserved("describeDelegationToken", UnsupportedByAuthenticationException.class, admin ->
            admin.describeDelegationToken().delegationTokens());
        table.served("describeClientQuotas", admin -> quota(admin, table.prefix + "described"));
        table.served("alterClientQuotas", admin -> quota(admin, table.prefix + "limited"));
        table.served("describeUserScramCredentials", admin -> AdminTable.fails("a user that does not exist",
            ResourceNotFoundException.class, admin.describeUserScramCredentials(List.of("nobody")).description("nobody")));
        table.served("alterUserScramCredentials", admin -> user(admin, table.prefix + "user"));
    }

    private static void quota(Admin admin, String user) throws Exception {
        ClientQuotaEntity entity = new ClientQuotaEntity(Map.of(ClientQuotaEntity.USER, user));
        for (Double rate : new Double[] {1000.0, null}) {
            ClientQuotaAlteration.Op change = new ClientQuotaAlteration.Op("producer_byte_rate", rate);
            admin.alterClientQuotas(Set.of(new ClientQuotaAlteration(entity, Set.of(change)))).all().get();
            AdminTable.soon("the quota",
                () -> admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get().getOrDefault(entity, Map.of()),
                rate == null ? Map.of() : Map.of(change.key(), rate));
        }
    }

    private static void user(Admin admin, String user) throws Exception {
        ScramCredentialInfo info = new ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 8192);
        admin.alterUserScramCredentials(List.of(new UserScramCredentialUpsertion(user, info, "secret"))).all().get();
        AdminTable.soon("the user", () -> admin.describeUserScramCredentials().users().get().contains(user), true);
        admin.alterUserScramCredentials(List.of(new UserScramCredentialDeletion(user, info.mechanism()))).all().get();
        AdminTable.soon("the user", () -> admin.describeUserScramCredentials().users().get().contains(user), false);
    }

    private static void cluster(Admin admin, int nodes) throws Exception {
        DescribeClusterResult found = admin.describeCluster();
        AdminTable.equal("length of the cluster's id", Failures.await(found.clusterId()).length(), 22);
        AdminTable.equal("brokers", Failures.await(found.nodes()).size(), nodes);
        AdminTable.holds("controller " + Failures.await(found.controller()),
            Failures.await(found.nodes()).contains(Failures.await(found.controller())));
        AdminTable.equal("operations that were not asked for", Failures.await(found.authorizedOperations()), null);
        AdminTable.equal("operations", TopicCalls.names(Failures.await(admin.describeCluster(
            new DescribeClusterOptions().includeAuthorizedOperations(true)).authorizedOperations())),
            "ALTER ALTER_CONFIGS CLUSTER_ACTION CREATE DESCRIBE DESCRIBE_CONFIGS IDEMPOTENT_WRITE");
    }

    /** Leaves one replica, on another node than the leader if there is one. */
    private static void reassign(Admin admin, AdminTable table, String topic) throws Exception {
        TopicCalls.make(admin, topic, 1);
        TopicCalls.fill(table, topic, 3);
        TopicPartition place = new TopicPartition(topic, 0);
        int from = TopicCalls.leader(admin, topic);
        int to = Failures.await(admin.describeCluster().nodes()).stream()
            .map(node -> node.id()).filter(id -> id != from).findAny().orElse(from);
        AdminTable.fails("to a broker that does not exist", InvalidReplicaAssignmentException.class,
            admin.alterPartitionReassignments(Map.of(place, Optional.of(new NewPartitionReassignment(List.of(4711))))).all());
        Failures.await(
            admin.alterPartitionReassignments(Map.of(place, Optional.of(new NewPartitionReassignment(List.of(to))))).all());
        AdminTable.soon("leader", () -> TopicCalls.leader(admin, topic), to);
        AdminTable.soon("end", () -> TopicCalls.offset(admin, place, OffsetSpec.latest()), 3L);
        AdminTable.soon("moves", () -> Failures.await(admin.listPartitionReassignments(Set.of(place)).reassignments()), Map.of());
        AdminTable.equal("among all moves", Failures.await(admin.listPartitionReassignments().reassignments()).get(place), null);
        AdminTable.equal("moves, with options", Failures.await(admin.listPartitionReassignments(
            Optional.of(Set.of(place)), new ListPartitionReassignmentsOptions()).reassignments()), Map.of());
        AdminTable.fails("cancelling it afterwards", NoReassignmentInProgressException.class,
            admin.alterPartitionReassignments(Map.of(place, Optional.empty())).all());
    }

    /** These brokers have one log directory; `compat/tools/admin` moves replicas between two. */
    private static void changeLogDir(Admin admin, String topic) throws Exception {
        TopicCalls.make(admin, topic, 1);
        TopicPartitionReplica replica = new TopicPartitionReplica(topic, 0, TopicCalls.leader(admin, topic));
        AdminTable.Look dir = () ->
            Failures.await(admin.describeReplicaLogDirs(Set.of(replica)).all()).get(replica).getCurrentReplicaLogDir();
        AdminTable.soon("the replica is there", () -> dir.get() != null, true);
        Failures.await(admin.alterReplicaLogDirs(Map.of(replica, (String) dir.get())).all());
        AdminTable.fails("to a directory that does not exist", LogDirNotFoundException.class,
            admin.alterReplicaLogDirs(Map.of(replica, "/nowhere")).all());
    }

    private static void elect(Admin admin, String topic) throws Exception {
        TopicCalls.make(admin, topic, 1);
        TopicPartition partition = new TopicPartition(topic, 0);
        AdminTable.soon("election of a leader that leads already", () ->
            Failures.await(admin.electLeaders(ElectionType.PREFERRED, Set.of(partition)).partitions()).get(partition)
                .map(error -> error.getClass().getSimpleName()).orElse("none"),
            ElectionNotNeededException.class.getSimpleName());
    }

    private static void features(Admin admin, boolean complete) throws Exception {
        FeatureMetadata found = Failures.await(admin.describeFeatures().featureMetadata());
        // A broker names only the features it serves, and old clients do not get all of them.
        AdminTable.holds("no feature of a broker that serves all", !complete || !found.finalizedFeatures().isEmpty());
        found.finalizedFeatures().forEach((name, level) -> AdminTable.holds(name + " is at a level not supported",
            !found.supportedFeatures().containsKey(name)
                || level.maxVersionLevel() <= found.supportedFeatures().get(name).maxVersion()));
    }

    private static void logDirs(Admin admin, AdminTable table, String topic) throws Exception {
        TopicCalls.make(admin, topic, 2);
        TopicCalls.fill(table, topic, 10);
        int node = TopicCalls.leader(admin, topic);
        Map<String, LogDirDescription> dirs =
            Failures.await(admin.describeLogDirs(Set.of(node)).descriptions().get(node));
        AdminTable.equal("log directories", dirs.size(), 1);
        LogDirDescription dir = dirs.values().iterator().next();
        AdminTable.equal("its error", dir.error(), null);
        ReplicaInfo replica = dir.replicaInfos().get(new TopicPartition(topic, 0));
        AdminTable.holds("size " + replica.size(), replica.size() > 1000 && replica.size() < 10_000);
        AdminTable.equal("lag", replica.offsetLag(), 0L);
        AdminTable.equal("future", replica.isFuture(), false);
        AdminTable.equal("size of an empty one", dir.replicaInfos().get(new TopicPartition(topic, 1)).size(), 0L);
    }

    private static void replicaLogDirs(Admin admin, AdminTable table, String topic) throws Exception {
        TopicCalls.make(admin, topic, 1);
        TopicCalls.fill(table, topic, 1);
        int node = TopicCalls.leader(admin, topic);
        TopicPartitionReplica replica = new TopicPartitionReplica(topic, 0, node);
        TopicPartitionReplica nowhere = new TopicPartitionReplica(topic + ".nowhere", 0, node);
        Map<TopicPartitionReplica, ReplicaLogDirInfo> found =
            Failures.await(admin.describeReplicaLogDirs(Set.of(replica, nowhere)).all());
        String dir = Failures.await(admin.describeLogDirs(Set.of(node)).descriptions().get(node))
            .keySet().iterator().next();
        AdminTable.equal("log directory", found.get(replica).getCurrentReplicaLogDir(), dir);
        AdminTable.equal("lag", found.get(replica).getCurrentReplicaOffsetLag(), 0L);
        AdminTable.equal("future log directory", found.get(replica).getFutureReplicaLogDir(), null);
        AdminTable.equal("log directory of a missing replica", found.get(nowhere).getCurrentReplicaLogDir(), null);
    }
}
