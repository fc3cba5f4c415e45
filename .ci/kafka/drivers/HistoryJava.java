import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.OffsetOutOfRangeException;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** A Java client in a history. `checks/history/recorder.py` describes the commands. */
public class HistoryJava implements ConsumerRebalanceListener {
    private static final TopicPartition NONE = new TopicPartition("-", -1);

    private final String name;
    private final Map<String, Object> config;
    private final Map<TopicPartition, Long> partitions = new HashMap<>();
    private final Map<TopicPartition, OffsetAndMetadata> uncommitted = new HashMap<>();
    private volatile String state = "resume";

    private HistoryJava(String[] words) {
        name = words[1];
        config = WithJava.connection(words[2]);
        config.put("client.id", name);
        for (var partition : words[3].split(",")) {
            var fields = partition.split(":");
            partitions.put(new TopicPartition(fields[0], Integer.parseInt(fields[1])), Long.parseLong(fields[2]));
        }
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

    private void produce() throws InterruptedException {
        var period = Integer.parseInt((String) config.remove("period.ms"));
        var records = Integer.parseInt((String) config.remove("records"));
        var number = 0;
        try (var producer = WithJava.producer(config)) {
            while (!state.equals("stop")) {
                for (var it : partitions.keySet()) {
                    for (var count = 0; count < records && !state.equals("hold"); count++) {
                        var began = now();
                        var value = name + ":" + number++;
                        var record = it.partition() < 0
                            ? new ProducerRecord<>(it.topic(), value, value)
                            : new ProducerRecord<String, String>(it.topic(), it.partition(), null, value);
                        producer.send(record, (stored, error) -> {
                            if (error != null) {
                                System.err.println(value + " " + error);
                            }
                            var chosen = new TopicPartition(it.topic(), stored.partition());
                            emit(began, error == null ? "acked" : "failed", chosen, stored.offset(), value);
                        });
                    }
                }
                Thread.sleep(period);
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

    private void commit(KafkaConsumer<String, String> consumer) {
        var began = now();
        try {
            consumer.commitSync(uncommitted, Duration.ofSeconds(5));
            emit(began, "committed", uncommitted);
            uncommitted.clear();
        } catch (RetriableException | CommitFailedException | RebalanceInProgressException error) {
            System.err.println(name + " " + error);
            emit(began, "uncertain", uncommitted);
        }
    }

    private void consume() throws InterruptedException {
        var period = Integer.parseInt((String) config.remove("period.ms"));
        config.put("partition.assignment.strategy", RangeAssignor.class.getName());
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(partitions.keySet().stream().map(TopicPartition::topic).distinct().toList(), this);
            // After a timeout, the next call of `committed` may return the response to the earlier request.
            var asked = now();
            for (var turn = 0; !state.equals("stop"); turn++) {
                if (!state.equals("hold")) {
                    poll(consumer);
                    if (!uncommitted.isEmpty()) {
                        commit(consumer);
                    }
                }
                if (turn % 4 == 0) {
                    try {
                        emit(asked, "found", consumer.committed(partitions.keySet(), Duration.ofSeconds(1)));
                        asked = now();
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
