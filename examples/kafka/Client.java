import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

/** Produces one record, and then consumes in a group until it is interrupted. Needs kafka-clients. */
public class Client {
    public static void main(String[] args) throws Exception {
        var config = new HashMap<String, Object>(Map.of(
            "bootstrap.servers", System.getenv("KAFKA_BROKERS"),
            "security.protocol", "SASL_SSL",
            "ssl.truststore.type", "PEM",
            "ssl.truststore.location", System.getenv("KAFKA_CA"),
            "sasl.mechanism", "PLAIN",
            "sasl.jaas.config", "org.apache.kafka.common.security.plain.PlainLoginModule required"
                + " username=\"token\" password=\"" + System.getenv("KAFKA_TOKEN") + "\";"));
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>("orders", "order-1", "paid")).get();
        }

        config.putAll(Map.of("group.id", "billing", "auto.offset.reset", "earliest"));
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"));
            while (true) {
                consumer.poll(Duration.ofSeconds(1)).forEach(it -> System.out.println(it.offset() + " " + it.value()));
            }
        }
    }
}
