import static com.google.protobuf.ByteString.copyFromUtf8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.grpc.StatusRuntimeException;
import java.util.UUID;
import quorate.v1.KVGrpc.KVBlockingStub;
import quorate.v1.Kv.*;

/**
 * Registers an instance of the service "web", and prints all instances whenever they change.
 * Usage: java ServiceDiscovery ID ADDRESS
 */
public class ServiceDiscovery {
  static final long TTL_MS = 15_000;
  static final String PREFIX = "{services}/web/";

  public static void main(String[] args) throws Exception {
    var kv = Cluster.connect();
    var leaseKey = copyFromUtf8("{services}/leases/" + UUID.randomUUID());
    var grant = GrantRequest.newBuilder().setKey(leaseKey).setTtlMs(TTL_MS);
    LeaseId lease = kv.grant(grant.setSession(Cluster.newSession()).build()).getLease();
    var put = PutRequest.newBuilder().setKey(copyFromUtf8(PREFIX + args[0])).setValue(copyFromUtf8(args[1]));
    kv.put(put.setLease(lease).setSession(Cluster.newSession()).build());

    // Revoking removes the instance at once, instead of after the TTL.
    Runtime.getRuntime().addShutdownHook(new Thread(() ->
        kv.revoke(RevokeRequest.newBuilder().setLease(lease).setSession(Cluster.newSession()).build())));

    var watcher = new Thread(() -> printInstances(kv));
    watcher.setDaemon(true);
    watcher.start();
    while (watcher.isAlive()) renew(kv, lease);
    throw new IllegalStateException("the watch has failed");
  }

  static void renew(KVBlockingStub kv, LeaseId lease) throws InterruptedException {
    try {
      var request = RenewRequest.newBuilder().addLeases(lease).build();
      RenewResult result = kv.withDeadlineAfter(TTL_MS / 5, MILLISECONDS).renew(request).getResults(0);
      if (result.getError().getCode().equals("KV_LEASE_GONE")) {
        throw new IllegalStateException("the registration has expired");
      }
      Thread.sleep(result.hasError() ? 100 : TTL_MS / 3);
    } catch (StatusRuntimeException error) {
      Cluster.throwIfPermanent(error);
    }
  }

  static void printInstances(KVBlockingStub kv) {
    try {
      Watches.follow(kv, PREFIX, instances ->
          System.out.println("web: " + String.join(" ", instances.values().stream().sorted().toList())));
    } catch (InterruptedException interrupted) {
      Thread.currentThread().interrupt();
    }
  }
}
