import static com.google.protobuf.ByteString.copyFromUtf8;

import io.grpc.StatusRuntimeException;
import java.util.ArrayList;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.Consumer;
import quorate.v1.KVGrpc.KVBlockingStub;
import quorate.v1.Kv.*;

/** The watch loop of ConfigReload and ServiceDiscovery. */
final class Watches {
  /** Passes the keys under a prefix to onChange, at the start and after each change. */
  static void follow(KVBlockingStub kv, String prefix, Consumer<Map<String, String>> onChange)
      throws InterruptedException {
    var request = KeyWatchRequest.newBuilder().setKey(copyFromUtf8(prefix)).setPrefix(true).setCurrent(true);
    var values = new TreeMap<String, String>();
    while (true) {
      // Events count only once a token confirms them, because a resumed watch repeats the others.
      var pending = new ArrayList<KeyEvent>();
      try {
        for (var replies = kv.withWaitForReady().watch(request.build()); replies.hasNext(); ) {
          KeyWatchReply reply = replies.next();
          pending.addAll(reply.getEventsList());
          if (reply.getResumeToken().isEmpty()) continue;
          request.setResumeToken(reply.getResumeToken());
          for (KeyEvent event : pending) {
            String key = event.getKv().getKey().toStringUtf8();
            switch (event.getKind()) {
              case PUT -> values.put(key.substring(prefix.length()), event.getKv().getValue().toStringUtf8());
              case DELETE, EXPIRED -> values.remove(key.substring(prefix.length()));
              case RESET -> values.clear();
              default -> {}
            }
          }
          if (!pending.isEmpty()) onChange.accept(values);
          pending.clear();
        }
      } catch (StatusRuntimeException error) {
        Cluster.throwIfPermanent(error);
      }
    }
  }
}
