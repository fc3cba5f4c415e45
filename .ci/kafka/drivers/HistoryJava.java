import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.OffsetOutOfRangeException;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.InvalidRecordException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.LeaderNotAvailableException;
import org.apache.kafka.common.errors.NetworkException;
import org.apache.kafka.common.errors.NotEnoughReplicasException;
import org.apache.kafka.common.errors.NotLeaderOrFollowerException;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.errors.UnknownTopicOrPartitionException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** A Java client in a history. `checks/history/recorder.py` describes the commands. */
public class HistoryJava implements ConsumerRebalanceListener {
    private static final TopicPartition NONE = new TopicPartition("-", -1);
    /** With these errors, a broker states that it has not stored the batch. */
    private static final Set<Class<?>> REFUSALS = Set.of(
        InvalidRecordException.class, LeaderNotAvailableException.class, NotEnoughReplicasException.class,
        NotLeaderOrFollowerException.class, PolicyViolationException.class, UnknownTopicOrPartitionException.class);

    private final String name;
    private final Map<String, Object> config;
    private final Map<TopicPartition, Long> partitions;
    private final Map<TopicPartition, OffsetAndMetadata> uncommitted = new HashMap<>();
    private final Map<TopicPartition, Integer> leaders = new HashMap<>();
    private double leadersReadAt = now();
    private volatile String state = "resume";

    private HistoryJava(String[] words) {
        name = words[1];
        config = WithJava.connection(words[2]);
        config.put("client.id", name);
        partitions = parsePartitions(words[3]);
        for (var setting : List.of(words).subList(4, words.length)) {
            config.put(setting.split("=")[0], setting.split("=")[1]);
        }
    }

    public static void main(String[] args) {
        var clients = new HashMap<String, HistoryJava>();
        new BufferedReader(new InputStreamReader(System.in)).lines().map(line -> line.split(" ")).forEach(words -> {
            if (words.length > 2) {
                var client = new HistoryJava(words);
                clients.put(client.name, client);
                new Thread(() -> client.run(words[0])).start();
            } else {
                clients.get(words[1]).state = words[0];
            }
        });
        System.exit(0);
    }

    private static Map<TopicPartition, Long> parsePartitions(String listed) {
        var parsed = new HashMap<TopicPartition, Long>();
        for (var partition : listed.isEmpty() ? new String[0] : listed.split(",")) {
            var fields = partition.split(":");
            parsed.put(new TopicPartition(fields[0], Integer.parseInt(fields[1])), Long.parseLong(fields[2]));
        }
        return parsed;
    }

    /** Removes and returns a setting that the library does not know. */
    private String take(String setting, String fallback) {
        var value = config.remove(setting);
        return value == null ? fallback : (String) value;
    }

    /** On Linux, this is the clock of Python's `time.monotonic`. */
    private static double now() {
        return System.nanoTime() / 1e9;
    }

    private void emit(double began, String kind, TopicPartition where, long offset, String value) {
        System.out.println(began + " " + now() + " " + name + " " + kind + " "
            + where.topic() + " " + where.partition() + " " + offset + " " + value);
    }

    private void emit(double began, String kind, Map<TopicPartition, OffsetAndMetadata> offsets) {
        offsets.forEach((partition, it) -> emit(began, kind, partition, it == null ? -1 : it.offset(), "-"));
    }

    private void run(String command) {
        try {
            switch (command) {
                case "produce" -> produce();
                case "consume" -> consume();
                case "probe" -> probe();
                default -> throw new IllegalArgumentException(command);
            }
            emit(now(), "closed", NONE, -1, "-");
        } catch (Exception error) {
            error.printStackTrace();
            emit(now(), "crashed", NONE, -1, error.toString().replace('\n', ' '));
        }
    }

    /** Only its message distinguishes the client's own timeout from a broker's `REQUEST_TIMED_OUT`. */
    private static boolean isAbandoned(Exception error) {
        var message = String.valueOf(error.getMessage());
        return error instanceof NetworkException || message.startsWith("Disconnected") || message.startsWith("Expiring");
    }

    /** Waits, and reports the partitions whose broker changes. The library has no callback for that. */
    private void observeLeaders(KafkaProducer<String, String> producer, int milliseconds) throws InterruptedException {
        var end = now() + milliseconds / 1000.0;
        while (now() < end) {
            var began = now();
            for (var topic : partitions.keySet().stream().map(TopicPartition::topic).distinct().toList()) {
                for (var it : producer.partitionsFor(topic)) {
                    var partition = new TopicPartition(topic, it.partition());
                    Integer leader = it.leader() == null ? -1 : it.leader().id();
                    if (!leader.equals(leaders.put(partition, leader))) {
                        emit(leadersReadAt, "rerouted", partition, -1, "-");
                    }
                }
            }
            leadersReadAt = began;
            Thread.sleep(20);
        }
    }

    private void produce() throws InterruptedException {
        var period = Integer.parseInt((String) config.remove("period.ms"));
        var records = Integer.parseInt((String) config.remove("records"));
        var invalidEvery = Integer.parseInt(take("invalid.every", "0"));
        var isIdempotent = config.get("enable.idempotence").equals("true");
        var number = 0;
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            while (!state.equals("stop")) {
                for (var it : partitions.keySet()) {
                    for (var count = 0; count < records && !state.equals("hold"); count++) {
                        var began = now();
                        var value = name + ":" + number++;
                        var record = it.partition() < 0
                            ? new ProducerRecord<>(it.topic(), value, value)
                            : new ProducerRecord<String, String>(it.topic(), it.partition(), null, value);
                        if (invalidEvery > 0 && number % invalidEvery == 0) {
                            record.headers().add("kafka.null", new byte[0]);
                        }
                        producer.send(record, (stored, error) -> {
                            var chosen = new TopicPartition(it.topic(), stored.partition());
                            if (error != null) {
                                System.err.println(value + " " + error);
                                if (!isIdempotent && REFUSALS.contains(error.getClass())) {
                                    emit(began, "refused", chosen, -1, value);
                                } else if (!isIdempotent && isAbandoned(error)) {
                                    emit(began, "abandoned", chosen, -1, value);
                                }
                            }
                            emit(began, error == null ? "acked" : "failed", chosen, stored.offset(), value);
                        });
                    }
                }
                if (isIdempotent) {
                    Thread.sleep(period);
                } else {
                    observeLeaders(producer, period);
                }
            }
        }
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> assigned) {
        assigned.forEach(it -> emit(now(), "assigned", it, -1, "-"));
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> revoked) {
        uncommitted.clear();
        revoked.forEach(it -> emit(now(), "revoked", it, -1, "-"));
    }

    private void poll(KafkaConsumer<String, String> consumer) {
        for (var record : consumer.poll(Duration.ofMillis(100))) {
            var partition = new TopicPartition(record.topic(), record.partition());
            emit(now(), "read", partition, record.offset(), record.value());
            uncommitted.put(partition, new OffsetAndMetadata(record.offset() + 1));
        }
    }

    private boolean commit(KafkaConsumer<String, String> consumer) {
        var began = now();
        try {
            consumer.commitSync(uncommitted, Duration.ofSeconds(5));
            emit(began, "committed", uncommitted);
            uncommitted.clear();
            return true;
        } catch (RetriableException | CommitFailedException | RebalanceInProgressException error) {
            System.err.println(name + " " + error);
            emit(began, "uncertain", uncommitted);
            return false;
        }
    }

    private void consume() throws InterruptedException {
        var period = Integer.parseInt((String) config.remove("period.ms"));
        var idle = parsePartitions(take("idle.partitions", "")).keySet();
        var idleOffsets = take("idle.offsets", "0").split(",");
        var idleCommits = 0;
        config.put("partition.assignment.strategy", RangeAssignor.class.getName());
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(partitions.keySet().stream().map(TopicPartition::topic).distinct().toList(), this);
            // After a timeout, the next call of `committed` may return the response to the earlier request.
            var asked = now();
            var isPending = false;
            for (var turn = 0; !state.equals("stop"); turn++) {
                var due = new HashSet<TopicPartition>();
                if (turn % 4 == 0) {
                    due.addAll(partitions.keySet());
                    due.addAll(idle);
                }
                if (!state.equals("hold")) {
                    poll(consumer);
                    if (!consumer.assignment().isEmpty()) {
                        var offset = Long.parseLong(idleOffsets[idleCommits++ % idleOffsets.length]);
                        idle.forEach(it -> uncommitted.put(it, new OffsetAndMetadata(offset)));
                    }
                    if (!uncommitted.isEmpty() && commit(consumer)) {
                        due.addAll(idle);
                    }
                }
                if (!due.isEmpty()) {
                    asked = isPending ? asked : now();
                    isPending = true;
                    try {
                        emit(asked, "found", consumer.committed(due, Duration.ofSeconds(1)));
                        isPending = false;
                    } catch (RetriableException error) {
                        System.err.println(name + " " + error);
                    }
                }
                Thread.sleep(period);
            }
        }
    }

    private void probe() {
        config.put("auto.offset.reset", "none");
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(partitions.keySet());
            partitions.forEach((partition, offset) -> {
                if (offset < 0) {
                    consumer.seekToBeginning(List.of(partition));
                } else {
                    consumer.seek(partition, offset);
                }
            });
            while (consumer.paused().size() < partitions.size()) {
                try {
                    poll(consumer);
                    consumer.pause(uncommitted.keySet());
                } catch (OffsetOutOfRangeException error) {
                    error.offsetOutOfRangePartitions().forEach((it, offset) -> emit(now(), "reset", it, offset, "-"));
                    consumer.pause(error.partitions());
                }
            }
        }
    }
}
