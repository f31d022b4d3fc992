// A client of grpc-java and the classes that protoc generates. Usage: Client ADDRESS
import com.google.protobuf.ByteString;
import io.grpc.*;
import io.grpc.netty.*;
import io.grpc.stub.*;
import java.util.*;
import java.util.concurrent.*;
import quorate.v1.KVGrpc;
import quorate.v1.Kv.*;

public class Client {
  static final ByteString large = bytes("v".repeat(1_000_000));

  static ByteString bytes(String text) {
    return ByteString.copyFromUtf8(text);
  }

  static PutRequest put(String key, ByteString value) {
    return PutRequest.newBuilder().setKey(bytes(key)).setValue(value).build();
  }

  static void check(boolean holds, String what) {
    if (!holds) throw new AssertionError(what);
  }

  static void unary(KVGrpc.KVBlockingStub kv) {
    for (var each : List.of(kv, kv.withCompression("gzip"))) {
      long revision = each.put(put("java", large)).getRevision();
      var got = each.get(GetRequest.newBuilder().setKey(bytes("java")).build()).getKv();
      check(got.getRevision() == revision && got.getValue().equals(large), "a large value");
    }
    try {
      kv.put(put("", bytes("v")));
      check(false, "an empty key was taken");
    } catch (StatusRuntimeException error) {
      check(error.getStatus().getCode() == Status.Code.INVALID_ARGUMENT, error.toString());
      var details = Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER);
      check(error.getTrailers().get(details).length > 0, "details of an error");
    }
  }

  // Cancels every other call: the rest would fail if that broke the connection.
  static void concurrent(KVGrpc.KVFutureStub kv) throws Exception {
    var kept = new ArrayList<Future<PutReply>>();
    for (int n = 0; n < 50; n++) {
      kept.add(kv.put(put("java-kept", bytes("v"))));
      kv.put(put("java-cancelled", large.substring(0, 40_000))).cancel(true);
    }
    for (var call : kept) check(call.get().getApplied(), "a call among cancelled ones");
  }

  static void streams(ManagedChannel channel) throws Exception {
    var ids = new HashSet<Long>();
    var done = new CompletableFuture<Void>();
    var batches = KVGrpc.newStub(channel).pipeline(new StreamObserver<BatchReply>() {
      public void onNext(BatchReply reply) { ids.add(reply.getId()); }
      public void onError(Throwable error) { done.completeExceptionally(error); }
      public void onCompleted() { done.complete(null); }
    });
    for (int id = 0; id < 20; id++) {
      var operation = Operation.newBuilder().setPut(put("java/" + id, bytes("v")));
      batches.onNext(BatchRequest.newBuilder().setId(id).addOperations(operation).build());
    }
    batches.onCompleted();
    done.get();
    check(ids.size() == 20, "answered batches: " + ids);
    var pages = KVGrpc.newBlockingStub(channel).scan(ScanRequest.newBuilder().setPrefix(bytes("java/")).build());
    int keys = 0;
    while (pages.hasNext()) keys += pages.next().getKvsCount();
    check(keys == 20, "scanned keys: " + keys);
  }

  public static void main(String[] args) throws Exception {
    var channel = NettyChannelBuilder.forTarget(args[0]).proxyDetector(address -> null).usePlaintext().build();
    unary(KVGrpc.newBlockingStub(channel).withDeadlineAfter(30, TimeUnit.SECONDS));
    concurrent(KVGrpc.newFutureStub(channel));
    streams(channel);
    channel.shutdownNow();
    System.out.println("all well");
  }
}
