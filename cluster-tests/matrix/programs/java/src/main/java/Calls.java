import com.google.gson.Gson;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.net.URI;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import software.amazon.awssdk.auth.credentials.AwsBasicCredentials;
import software.amazon.awssdk.auth.credentials.StaticCredentialsProvider;
import software.amazon.awssdk.awscore.client.builder.AwsClientBuilder;
import software.amazon.awssdk.awscore.exception.AwsServiceException;
import software.amazon.awssdk.core.SdkBytes;
import software.amazon.awssdk.core.SdkField;
import software.amazon.awssdk.core.SdkPojo;
import software.amazon.awssdk.core.traits.ListTrait;
import software.amazon.awssdk.regions.Region;
import software.amazon.awssdk.services.kinesis.KinesisAsyncClient;
import software.amazon.awssdk.services.kinesis.KinesisClient;
import software.amazon.awssdk.utils.builder.Buildable;

/**
 * Makes concurrent calls with one client of the Java SDK 2, which has its defaults. The arguments
 * are "sync" or "async", and the endpoint. bridge.py describes the input and the output.
 */
public class Calls {
    private static final String MODEL = "software.amazon.awssdk.services.kinesis.model.";

    public static void main(String[] arguments) throws Exception {
        boolean isAsync = arguments[0].equals("async");
        Class<?> api = isAsync ? KinesisAsyncClient.class : KinesisClient.class;
        AwsClientBuilder<?, ?> builder = isAsync ? KinesisAsyncClient.builder() : KinesisClient.builder();
        builder.credentialsProvider(StaticCredentialsProvider.create(AwsBasicCredentials.create("test", "test")));
        builder.region(Region.US_EAST_1);
        builder.endpointOverride(URI.create(arguments[1]));
        Object sdk = builder.build();

        var gson = new Gson();
        var threads = Executors.newCachedThreadPool();
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            JsonObject call = JsonParser.parseString(line).getAsJsonObject();
            threads.execute(() -> System.out.println(gson.toJson(perform(api, sdk, call))));
        });
        System.exit(0);
    }

    private static Map<String, Object> perform(Class<?> api, Object sdk, JsonObject call) {
        String operation = call.get("operation").getAsString();
        String name = Character.toUpperCase(operation.charAt(0)) + operation.substring(1);
        try {
            Class<?> type = Class.forName(MODEL + name + "Request");
            Object request = build((SdkPojo) type.getMethod("builder").invoke(null), call.get("members"));
            Object result = api.getMethod(operation, type).invoke(sdk, request);
            Object response = result instanceof CompletableFuture<?> future ? future.get() : result;
            return Map.of("id", call.get("id"), "response", plain(response));
        } catch (InvocationTargetException | ExecutionException wrapper) {
            Throwable cause = wrapper.getCause();
            String code = cause instanceof AwsServiceException it ? it.awsErrorDetails().errorCode() : "";
            var error = Map.of("Code", String.valueOf(code), "Message", cause.toString());
            return Map.of("id", call.get("id"), "error", error);
        } catch (ReflectiveOperationException | InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    /** Builds a structure. The members of the matrix's calls are texts, data and lists of structures. */
    private static Object build(SdkPojo builder, JsonElement members) {
        for (SdkField<?> field : builder.sdkFields()) {
            JsonElement value = members.getAsJsonObject().get(field.memberName());
            if (value == null) {
                continue;
            }

            if (value.isJsonArray()) {
                var entry = field.getTrait(ListTrait.class).memberFieldInfo().constructor();
                field.set(builder, value.getAsJsonArray().asList().stream().map(it -> build((SdkPojo) entry.get(), it)).toList());
            } else if (field.memberName().equals("Data")) {
                field.set(builder, SdkBytes.fromByteArray(Base64.getDecoder().decode(value.getAsString())));
            } else {
                field.set(builder, value.getAsString());
            }
        }
        return ((Buildable) builder).build();
    }

    /** Converts a value of the SDK to maps, lists, numbers and texts. */
    private static Object plain(Object value) {
        if (value instanceof SdkPojo structure) {
            var members = new HashMap<String, Object>();
            structure.sdkFields().forEach(it -> members.put(it.memberName(), plain(it.getValueOrDefault(structure))));
            return members;
        }
        if (value instanceof List<?> list) {
            return list.stream().map(Calls::plain).toList();
        }
        if (value instanceof SdkBytes data) {
            return Base64.getEncoder().encodeToString(data.asByteArray());
        }
        return value == null || value instanceof Number ? value : value.toString();
    }
}
