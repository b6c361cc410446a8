// A voter of the raft benchmarks that uses jgroups-raft. It runs until it is killed.
//
// README.md describes its commands and its output. It measures only the rate. It uses the
// raft.xml of the jar, but syncs its log, and takes snapshots as rarely as Neap does.

import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.concurrent.Semaphore;
import org.jgroups.JChannel;
import org.jgroups.protocols.raft.FileBasedLog;
import org.jgroups.raft.RaftHandle;
import org.jgroups.raft.StateMachine;

public class Voter implements StateMachine {
  static final int SIZE = 100, SLOTS = 10000, SNAPSHOT_BYTES = 16_000_000;

  final byte[] state = new byte[SIZE * SLOTS];

  @Override
  public byte[] apply(byte[] data, int offset, int length, boolean wantsResult) {
    int seqno = ByteBuffer.wrap(data).getInt(offset);
    System.arraycopy(data, offset, state, seqno % SLOTS * SIZE, SIZE);
    return null;
  }

  @Override
  public void readContentFrom(DataInput in) throws IOException {
    in.readFully(state);
  }

  @Override
  public void writeContentTo(DataOutput out) throws IOException {
    out.write(state);
  }

  static void propose(RaftHandle handle, int outstanding, double seconds) throws Exception {
    Semaphore window = new Semaphore(outstanding);
    long start = System.nanoTime();
    int sent = 0;
    IO.println("measuring");
    while (System.nanoTime() - start < seconds * 1e9) {
      window.acquire();
      byte[] entry = ByteBuffer.allocate(SIZE).putInt(sent++).array();
      handle.setAsync(entry, 0, SIZE).whenComplete((_, problem) -> {
        if (problem != null) {
          IO.println("failed: " + problem);
          Runtime.getRuntime().halt(1);
        }
        window.release();
      });
    }
    window.acquire(outstanding);
    IO.println("result rate=" + sent * 1e9 / (System.nanoTime() - start));
  }

  void main(String[] args) throws Exception {
    String name = "m" + args[0].substring("rank=".length());
    System.setProperty("raft_id", name);
    System.setProperty("fixed_members", System.getenv("NEAP_VOTERS"));
    System.setProperty("log_dir", System.getenv("NEAP_DATA_DIR"));
    JChannel channel = new JChannel("raft.xml").name(name);
    RaftHandle handle = new RaftHandle(channel, this);
    handle.raft().logUseFsync(true).maxLogSize(SNAPSHOT_BYTES);
    channel.connect("bench");
    if (!handle.raft().logClass().equals(FileBasedLog.class.getName()) || !handle.log().useFsync())
      throw new IllegalStateException("the log is not synced to a file");
    IO.println("joined");
    while (handle.leader() == null || channel.view().size() < 3) Thread.sleep(10);
    IO.println("leader " + handle.leader() + "\nready");
    for (String line; (line = IO.readln()) != null;) {
      String[] words = line.split(" ");
      propose(handle, Integer.parseInt(words[0]), Double.parseDouble(words[1]));
    }
  }
}
