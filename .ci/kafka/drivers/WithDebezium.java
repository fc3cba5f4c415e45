import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.producer.ProducerRecord;

/** Copies the changes of the PostgreSQL server at the given loopback port to Kafka, with Debezium's embedded engine. */
public class WithDebezium {
    public static void main(String[] args) throws Exception {
        var config = new Properties();
        config.put("name", "shop");
        config.put("topic.prefix", "shop");
        config.put("connector.class", "io.debezium.connector.postgresql.PostgresConnector");
        config.put("plugin.name", "pgoutput");
        config.put("database.hostname", "127.0.0.1");
        config.put("database.port", args[0]);
        config.put("database.user", "postgres");
        config.put("database.dbname", "postgres");
        config.put("offset.storage", "org.apache.kafka.connect.storage.MemoryOffsetBackingStore");

        try (var producer = WithJava.producer(WithJava.connection());
            var engine = DebeziumEngine.create(Json.class).using(config).notifying(event -> {
                var record = new ProducerRecord<>(event.destination(), event.key(), event.value());
                event.<String>headers().forEach(it -> record.headers().add(it.getKey(), it.getValue().getBytes()));
                try {
                    producer.send(record).get();
                } catch (InterruptedException | ExecutionException error) {
                    WithJava.fail(error);
                }
            }).build()) {
            engine.run();
        }
    }
}
