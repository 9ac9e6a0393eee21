import java.util.Set;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.ConsumerGroupState;
import org.apache.kafka.common.TopicPartition;

/** Calls that only version 2 has, or that return something else there. */
final class CallsOnly2 {
    private CallsOnly2() {}

    static void register(AdminTable table) {
        table.served("electPreferredLeaders", admin -> {
            String topic = table.prefix + "elect-2";
            TopicCalls.make(admin, topic, 1);
            Set<TopicPartition> place = Set.of(new TopicPartition(topic, 0));
            AdminTable.equal("partitions", Failures.await(admin.electPreferredLeaders(place).partitions()), place);
        });
        table.served("describeConsumerGroups", admin -> unknownGroup(admin, table.prefix + "nobody"));
    }

    private static void unknownGroup(Admin admin, String name) throws Exception {
        AdminTable.equal("state of a group that is not there", Failures.await(
            admin.describeConsumerGroups(Set.of(name)).all()).get(name).state(), ConsumerGroupState.DEAD);
    }
}
