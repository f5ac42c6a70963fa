package walk;

import io.micrometer.observation.ObservationRegistry;
import java.util.function.Consumer;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.stream.binder.kinesis.KinesisMessageChannelBinder;
import org.springframework.context.annotation.Bean;

/**
 * A consumer of Spring Cloud Stream for connector.py. One endpoint covers all services, and with a static region and key
 * nothing asks EC2's metadata address. It must not enable the KPL, which ignores that endpoint.
 */
@SpringBootApplication
public class Reader {
    @Bean
    Consumer<byte[]> read() {
        return data -> System.out.println("record " + new String(data));
    }

    @Bean
    ObservationRegistry observations() {
        return ObservationRegistry.NOOP;
    }

    public static void main(String[] arguments) throws Exception {
        String stream = arguments[0];
        System.out.println("version " + KinesisMessageChannelBinder.class.getPackage().getImplementationVersion());
        System.out.println("unordered after a restart, the binder reads a parent and its children together");
        var context = SpringApplication.run(Reader.class,
                "--spring.cloud.aws.endpoint=" + System.getenv("AWS_ENDPOINT_URL"),
                "--spring.cloud.aws.region.static=us-east-1",
                "--spring.cloud.aws.credentials.access-key=" + System.getenv("AWS_ACCESS_KEY_ID"),
                "--spring.cloud.aws.credentials.secret-key=" + System.getenv("AWS_SECRET_ACCESS_KEY"),
                "--spring.cloud.function.definition=read",
                "--spring.cloud.stream.bindings.read-in-0.destination=" + stream,
                "--spring.cloud.stream.bindings.read-in-0.group=billing",
                "--spring.cloud.stream.kinesis.binder.checkpoint.table=" + stream,
                "--spring.cloud.stream.kinesis.binder.locks.table=" + stream + "-locks");
        System.in.readAllBytes();
        System.exit(SpringApplication.exit(context));
    }
}
