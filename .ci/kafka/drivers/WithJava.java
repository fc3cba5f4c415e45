import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The driver for the Java client. `checks/clients.py` describes the commands. */
public class WithJava {
    private static volatile boolean isStopping;

    public static void main(String[] args) {
        var topics = List.of(args[1].split(","));
        var config = connection();
        for (var setting : List.of(args).subList(2, args.length)) {
            config.put(setting.split("=")[0], setting.split("=")[1]);
        }
        try {
            switch (args[0]) {
                case "produce" -> produce(config, topics);
                case "pace" -> pace(config, topics.get(0));
                case "consume" -> consume(config, topics);
                case "create" -> create(config, topics.get(0));
                case "delete" -> Admin.create(config).deleteTopics(topics).all().get();
                case "transact" -> transact(config);
                default -> throw new IllegalArgumentException(args[0]);
            }
        } catch (Exception error) {
            fail(error);
        }
    }

    static Map<String, Object> connection() {
        return connection(System.getenv("KAFKA_TOKEN"));
    }

    static Map<String, Object> connection(String token) {
        return new HashMap<>(Map.of(
            "bootstrap.servers", System.getenv("KAFKA_BROKERS"),
            "security.protocol", "SASL_SSL",
            "ssl.truststore.type", "PEM",
            "ssl.truststore.location", System.getenv("KAFKA_CA"),
            "sasl.mechanism", "PLAIN",
            "sasl.jaas.config", "org.apache.kafka.common.security.plain.PlainLoginModule required"
                + " username=\"token\" password=\"" + token + "\";"));
    }

    static KafkaProducer<String, String> producer(Map<String, Object> config) {
        config.put("enable.idempotence", true);
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private static void show(String topic, int partition, long offset, String key, String value) {
        System.out.println(topic + " " + partition + " " + offset + " " + key + " " + value);
    }

    private static void produce(Map<String, Object> config, List<String> topics) {
        try (var producer = producer(config)) {
            new BufferedReader(new InputStreamReader(System.in)).lines().map(line -> line.split(" ")).forEach(words -> {
                for (var topic : topics) {
                    producer.send(new ProducerRecord<>(topic, words[0], words[1]), (stored, error) -> {
                        if (error != null) {
                            fail(error);
                        }
                        show(topic, stored.partition(), stored.offset(), words[0], words[1]);
                    });
                }
            });
        }
    }

    private static void pace(Map<String, Object> config, String topic) throws Exception {
        var rate = Integer.parseInt((String) config.remove("rate"));
        var records = Integer.parseInt((String) config.remove("records"));
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>(topic, "first")).get();
            var began = System.nanoTime();
            for (var number = 0L; number < records; number++) {
                var due = began + number * 1_000_000_000 / rate;
                LockSupport.parkNanos(due - System.nanoTime());
                producer.send(new ProducerRecord<>(topic, "x".repeat(100)), (stored, error) -> {
                    if (error != null) {
                        fail(error);
                    }
                    System.out.println((System.nanoTime() - due) / 1e9);
                });
            }
        }
    }

    private static void consume(Map<String, Object> config, List<String> topics) {
        var closed = new CountDownLatch(1);
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            isStopping = true;
            try {
                closed.await();
            } catch (InterruptedException error) {
                fail(error);
            }
            // The exit code would otherwise be that of SIGTERM.
            Runtime.getRuntime().halt(0);
        }));
        config.put("auto.offset.reset", "earliest");
        config.computeIfPresent("partition.assignment.strategy",
            (key, name) -> (name.equals("range") ? RangeAssignor.class : CooperativeStickyAssignor.class).getName());
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(topics);
            while (!isStopping) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    show(record.topic(), record.partition(), record.offset(), record.key(), record.value());
                }
            }
        }
        closed.countDown();
    }

    private static void create(Map<String, Object> config, String name) throws Exception {
        var topic = new NewTopic(name, Integer.parseInt((String) config.remove("partitions")), (short) 3);
        try (var admin = Admin.create(config)) {
            admin.createTopics(List.of(topic)).all().get();
        }
    }

    private static void transact(Map<String, Object> config) {
        config.put("transactional.id", "payments");
        try (var producer = producer(config)) {
            producer.initTransactions();
        }
    }
}
