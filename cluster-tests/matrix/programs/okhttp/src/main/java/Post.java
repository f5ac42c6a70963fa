import com.google.gson.Gson;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.concurrent.Executors;
import okhttp3.OkHttpClient;
import okhttp3.Request;
import okhttp3.RequestBody;
import okhttp3.Response;

/**
 * Sends concurrent POST requests with one client of OkHttp. The argument is the endpoint.
 * {@code Imitation} in resends.py describes the input and the output.
 */
public class Post {
    public static void main(String[] arguments) {
        // The Kotlin SDK sets this option too.
        OkHttpClient client = new OkHttpClient.Builder().retryOnConnectionFailure(true).build();

        var gson = new Gson();
        var threads = Executors.newCachedThreadPool();
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            JsonObject call = JsonParser.parseString(line).getAsJsonObject();
            threads.execute(() -> System.out.println(gson.toJson(post(client, arguments[0], call))));
        });
        System.exit(0);
    }

    private static Map<String, Object> post(OkHttpClient client, String endpoint, JsonObject call) {
        JsonObject members = call.getAsJsonObject("members");
        byte[] body = members.get("Body").getAsString().getBytes(StandardCharsets.UTF_8);
        var request = new Request.Builder().url(endpoint).post(RequestBody.create(body));
        members.getAsJsonObject("Headers").asMap().forEach((name, value) -> request.header(name, value.getAsString()));

        try (Response response = client.newCall(request.build()).execute()) {
            var result = Map.of("Status", response.code(), "Body", response.body().string());
            return Map.of("id", call.get("id"), "response", result);
        } catch (IOException error) {
            return Map.of("id", call.get("id"), "error", Map.of("Code", "", "Message", error.toString()));
        }
    }
}
