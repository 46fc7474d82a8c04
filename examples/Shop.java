// A session, a counter and a lock by HTTP, without a library. Argument: the URL of a server.

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.time.Duration;

public record Shop(HttpClient client, String server, String credential) {
    public static void main(String[] arguments) throws IOException, InterruptedException {
        var server = arguments.length > 0 ? arguments[0] : "http://127.0.0.1:8080";
        var client = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
        var shop = new Shop(client, server, System.getenv("DKVS_CREDENTIAL"));

        // Quorum keys suit sessions and caches. `latest` chooses one value if there were concurrent writes.
        shop.send("PUT", "/v2/keys/session:42?overwrite&ttl=1800", "alice");
        System.out.println("session: " + shop.send("GET", "/v2/keys/session:42?latest", "").body());

        // Registers are atomic, so they can count and lock. Redis clients see these in database 101.
        System.out.println("orders: " + shop.send("POST", "/v2/registers/1/orders?add=1", "").body());

        // The lock expires if its holder dies. The ETag keeps a late holder from freeing the lock of the next one.
        var lock = shop.send("PUT", "/v2/registers/1/lock:invoices?ttl=30", "me", "If-None-Match", "*");
        if (lock.statusCode() == 412) {
            System.out.println("lock: busy");
            return;
        }
        System.out.println("lock: taken");
        shop.send("DELETE", "/v2/registers/1/lock:invoices", "", "If-Match", lock.headers().firstValue("ETag").get());
    }

    /** Returns the answer if the request was done, or if its condition was false (412). */
    HttpResponse<String> send(String method, String path, String body, String... condition)
            throws IOException, InterruptedException {
        var request = HttpRequest.newBuilder(URI.create(server + path)).timeout(Duration.ofSeconds(10));
        if (condition.length > 0) request.headers(condition);
        if (credential != null) request.header("Authorization", "Bearer " + credential);
        var answer = client.send(request.method(method, BodyPublishers.ofString(body)).build(), BodyHandlers.ofString());
        // After a 504 the outcome of a write is unknown.
        if (answer.statusCode() >= 300 && answer.statusCode() != 412) {
            throw new IOException(method + " " + path + ": " + answer.statusCode() + " " + answer.body());
        }
        return answer;
    }
}
