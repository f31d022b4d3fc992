import static com.google.protobuf.ByteString.copyFromUtf8;

import java.util.Scanner;
import quorate.v1.Kv.IncrementRequest;

/** Adds 1 to a counter for each line of its input. Usage: seq 3 | java Counter KEY */
public class Counter {
  public static void main(String[] args) throws Exception {
    var kv = Cluster.connect();
    var request = IncrementRequest.newBuilder().setKey(copyFromUtf8(args[0])).setDelta(1);
    for (var lines = new Scanner(System.in); lines.hasNextLine(); lines.nextLine()) {
      var reply = kv.increment(request.setSession(Cluster.newSession()).build());
      System.out.println(reply.getValue());
    }
  }
}
