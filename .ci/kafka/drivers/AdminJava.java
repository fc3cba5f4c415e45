import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.protocol.Errors;

/** The driver for Java's admin client. `checks/admin_clients.py` describes the requests. */
public class AdminJava {
    public static void main(String[] args) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        try (var admin = Admin.create(WithJava.connection())) {
            for (String line; (line = input.readLine()) != null;) {
                try {
                    System.out.println(answer(admin, line.split(" ")).map(String::valueOf).collect(Collectors.joining(" ")));
                } catch (ExecutionException error) {
                    System.err.println(error);
                    System.out.println("error=" + Errors.forException(error.getCause()).code());
                }
            }
        }
    }

    private static Stream<?> answer(Admin admin, String[] words) throws Exception {
        var name = words.length > 1 ? words[1] : "";
        return switch (words[0]) {
            case "brokers" -> admin.describeCluster().nodes().get().stream().map(it -> it.port());
            case "create" -> {
                var topic = new NewTopic(name, Integer.parseInt(words[2]), (short) 3);
                yield done(admin.createTopics(List.of(topic.configs(Map.of(words[3], words[4])))).all());
            }
            case "topics" -> admin.listTopics().names().get().stream();
            case "replicas" -> admin.describeTopics(List.of(name)).allTopicNames().get().get(name)
                .partitions().stream().map(it -> it.replicas().size());
            case "setting" -> {
                var topic = new ConfigResource(ConfigResource.Type.TOPIC, name);
                yield Stream.of(admin.describeConfigs(List.of(topic)).all().get().get(topic).get(words[2]).value());
            }
            case "set" -> {
                var topic = new ConfigResource(ConfigResource.Type.TOPIC, name);
                var change = new AlterConfigOp(new ConfigEntry(words[2], words[3]), AlterConfigOp.OpType.SET);
                yield done(admin.incrementalAlterConfigs(Map.of(topic, List.of(change))).all());
            }
            case "trim" -> {
                var partition = new TopicPartition(name, 0);
                var result = admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(Long.parseLong(words[2]))));
                yield Stream.of(result.lowWatermarks().get(partition).get().lowWatermark());
            }
            case "forget" -> done(admin.deleteConsumerGroupOffsets(name, Set.of(new TopicPartition(words[2], 0))).all());
            case "delete" -> done(admin.deleteTopics(List.of(name)).all());
            case "groups" -> admin.listGroups().all().get().stream().map(it -> it.groupId());
            case "group" -> {
                var group = admin.describeConsumerGroups(List.of(name)).all().get().get(name);
                var assigned = group.members().stream().flatMap(member -> member.assignment().topicPartitions().stream()
                    .map(it -> member.clientId() + ":" + it.topic() + ":" + it.partition()));
                yield Stream.concat(Stream.of(group.groupState().name()), assigned);
            }
            case "offsets" -> admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get().entrySet().stream()
                .map(it -> it.getKey().topic() + ":" + it.getKey().partition() + ":" + it.getValue().offset());
            case "reset" -> {
                var offsets = Map.of(new TopicPartition(words[2], 0), new OffsetAndMetadata(Long.parseLong(words[3])));
                yield done(admin.alterConsumerGroupOffsets(name, offsets).all());
            }
            case "drop" -> done(admin.deleteConsumerGroups(List.of(name)).all());
            default -> throw new IllegalArgumentException(words[0]);
        };
    }

    private static Stream<?> done(KafkaFuture<Void> change) throws Exception {
        change.get();
        return Stream.empty();
    }
}
