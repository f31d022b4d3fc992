import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.gson.Gson;
import com.google.gson.reflect.TypeToken;
import com.google.protobuf.ByteString;
import io.grpc.ManagedChannelBuilder;
import io.grpc.StatusRuntimeException;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.SecureRandom;
import java.util.Map;
import quorate.v1.KVGrpc;
import quorate.v1.Kv.Session;

/** The channel and the sessions that the four programs share. */
final class Cluster {
  private static final SecureRandom RANDOM = new SecureRandom();

  /** Returns a stub that spreads its calls over the healthy nodes, and retries them. */
  static KVGrpc.KVBlockingStub connect() throws IOException {
    String json = Files.readString(Path.of("service-config.json"));
    Map<String, ?> config = new Gson().fromJson(json, new TypeToken<Map<String, ?>>() {}.getType());
    String target = System.getenv().getOrDefault("QUORATE_TARGET", "127.0.0.1:7400");
    return KVGrpc.newBlockingStub(
        ManagedChannelBuilder.forTarget(target)
            .usePlaintext()
            .defaultServiceConfig(config)
            .enableRetry()
            // Pings detect a node that stops answering without closing its connections.
            .keepAliveTime(10, SECONDS)
            .keepAliveTimeout(2, SECONDS)
            .maxInboundMessageSize(64 << 20)
            .keepAliveWithoutCalls(true)
            .build());
  }

  /** Returns a session for one write, which then counts once however often gRPC sends it. */
  static Session newSession() {
    byte[] id = new byte[16];
    RANDOM.nextBytes(id);
    return Session.newBuilder()
        .setClientId(ByteString.copyFrom(id))
        .setSequence(1)
        .setNotAfterMs(System.currentTimeMillis() + 45_000)
        .build();
  }

  /** Throws an error that another attempt would not cure, and otherwise pauses briefly. */
  static void throwIfPermanent(StatusRuntimeException error) throws InterruptedException {
    switch (error.getStatus().getCode()) {
      case UNAVAILABLE, ABORTED, RESOURCE_EXHAUSTED, DEADLINE_EXCEEDED -> Thread.sleep(100);
      default -> throw error;
    }
  }
}
