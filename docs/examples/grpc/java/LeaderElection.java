import static com.google.protobuf.ByteString.copyFromUtf8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.grpc.StatusRuntimeException;
import java.util.UUID;
import quorate.v1.KVGrpc.KVBlockingStub;
import quorate.v1.Kv.*;

/** Runs a job every second in one of several processes. Usage: java LeaderElection NAME */
public class LeaderElection {
  static final long TTL_MS = 15_000;
  static final String ELECTION = "scheduler";
  static final String ID = UUID.randomUUID().toString();

  public static void main(String[] args) throws Exception {
    var kv = Cluster.connect();
    String name = args[0];
    Runtime.getRuntime().addShutdownHook(new Thread(() -> resign(kv)));
    LockReply lock = campaign(kv, name);
    System.out.println(name + " leads with fence " + lock.getFence());
    while (true) {
      try {
        runJob(kv.withDeadlineAfter(TTL_MS / 5, MILLISECONDS), lock, name);
        Thread.sleep(1000);
      } catch (StatusRuntimeException error) {
        Cluster.throwIfPermanent(error);
      }
    }
  }

  /** Returns once this process leads. A repeated request keeps its place in the queue. */
  static LockReply campaign(KVBlockingStub kv, String name) throws InterruptedException {
    var request = LockRequest.newBuilder().setName(ELECTION).setId(ID).setValue(copyFromUtf8(name));
    while (true) {
      try {
        return kv.withDeadlineAfter(TTL_MS / 5, MILLISECONDS).lock(request.setTtlMs(TTL_MS).build());
      } catch (StatusRuntimeException error) {
        Cluster.throwIfPermanent(error);
      }
    }
  }

  /** Renews the lock, which fails with NOT_FOUND if it is lost, and then runs the job once. */
  static synchronized void runJob(KVBlockingStub kv, LockReply lock, String name) {
    kv.keepLock(KeepLockRequest.newBuilder().setName(ELECTION).setId(ID).setFence(lock.getFence()).build());
    // The guard rejects the write of a former leader, even if that process has not noticed yet.
    var put = PutRequest.newBuilder().setKey(copyFromUtf8("{scheduler}/last-run")).setValue(copyFromUtf8(name));
    var txn = TxnRequest.newBuilder().addCompare(lock.getGuard()).addThen(Operation.newBuilder().setPut(put));
    if (kv.txn(txn.setSession(Cluster.newSession()).build()).getSucceeded()) {
      System.out.println(name + " ran the job");
    }
  }

  /** Waits for a running job, and then lets the next candidate lead at once, instead of after the TTL. */
  static synchronized void resign(KVBlockingStub kv) {
    kv.unlock(UnlockRequest.newBuilder().setName(ELECTION).setId(ID).build());
  }
}
