// A benchmark member that uses JGroups with a stock configuration. It runs until it is killed.
//
// README.md describes the options, the messages and the output. To keep the JVM warm, a sender
// starts another run for each line of options on its standard input.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.jgroups.BytesMessage;
import org.jgroups.JChannel;
import org.jgroups.Message;
import org.jgroups.Receiver;
import org.jgroups.protocols.BasicTCP;
import org.jgroups.protocols.RSVP;
import org.jgroups.protocols.pbcast.GMS;
import org.jgroups.stack.ProtocolStack;

public class Member implements Receiver {
  // A body starts with its kind, its sender's rank and the number of DATA messages sent before it.
  static final byte DATA = 0, START = 1, END = 2;
  static final int BURST = 250, SAMPLES_PER_BURST = 16, START_BYTES = 26, MAX_MEMBERS = 16;

  final Map<String, String> options = new HashMap<>();
  JChannel channel;
  int rank, senders, sent;

  // JGroups delivers the messages of one sender one at a time, and SEQUENCER relays those of several
  // through one member, so these need no lock. The measured interval lasts from the first START to
  // the first END.
  final int[] nextSeqno = new int[MAX_MEMBERS + 1];
  int received, receivedAtStart, burst, starts, ends;
  String rates;
  long startTime, startCpu, firstDue, interval;
  final long[] latencies = new long[1 << 20];
  int recorded;

  void readOptions(String[] words) {
    for (String word : words) options.put(word.split("=")[0], word.split("=")[1]);
  }

  double number(String name) {
    return Double.parseDouble(options.getOrDefault(name, "0"));
  }

  long nanoseconds(String name) {
    return (long) (number(name) * 1e9);
  }

  static long cpu() {
    return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos();
  }

  void record(long latency) {
    latencies[recorded++ % latencies.length] = latency;
  }

  // ---- Receiving ----

  @Override
  public void receive(Message message) {
    ByteBuffer body = ByteBuffer.wrap(message.getArray(), message.getOffset(), message.getLength());
    byte kind = body.get(), sender = body.get();
    if (body.getInt() != nextSeqno[sender]) {
      System.out.println("failed: a message is missing");
      Runtime.getRuntime().halt(1);
    }
    if (kind == DATA) {
      if (burst > 0 && rank != 1 && received % (1 + burst / SAMPLES_PER_BURST) == 0)
        record(System.nanoTime() - (firstDue + (received - receivedAtStart) / burst * interval));
      received++;
      nextSeqno[sender]++;
    } else if (kind == START) {
      if (starts++ > 0) return;
      firstDue = body.getLong();
      interval = body.getLong();
      burst = body.getInt();
      receivedAtStart = received;
      startCpu = cpu();
      startTime = System.nanoTime();
    } else {
      onEnd();
    }
  }

  void onEnd() {
    if (ends++ == 0) {
      double elapsed = System.nanoTime() - startTime;
      rates = "rate=" + (received - receivedAtStart) / elapsed * 1e9
          + " cores=" + (cpu() - startCpu) / elapsed;
    }
    if (ends < senders) return;
    printResult();
    burst = recorded = starts = ends = 0;
  }

  void printResult() {
    String line = "result " + rates;
    int count = Math.min(recorded, latencies.length);
    Arrays.sort(latencies, 0, count);
    if (count > 0)
      line += " samples=" + count + " p50=" + latencies[count / 2] / 1e9
          + " p99=" + latencies[count * 99 / 100] / 1e9;
    System.out.println(line);
  }

  // ---- Sending ----

  // JGroups keeps a reference to the array for retransmission, so each message needs its own.
  ByteBuffer newBody(byte kind, int size) {
    return ByteBuffer.allocate(size).put(kind).put((byte) rank).putInt(kind == DATA ? sent++ : sent);
  }

  void sendFor(long start, long duration, boolean isMeasured) throws Exception {
    boolean isRsvp = options.get("workload").equals("rsvp");
    int size = (int) number("size"), paced = (int) number("burst");
    long due = start, period = nanoseconds("interval");
    for (long now; (now = System.nanoTime()) - start < duration; ) {
      if (isRsvp) {
        channel.send(new BytesMessage(null, newBody(DATA, size).array())
            .setFlag(Message.Flag.RSVP));
        if (isMeasured) record(System.nanoTime() - now);
        continue;
      }
      for (int i = paced > 0 ? paced : BURST; i > 0; i--)
        channel.send(new BytesMessage(null, newBody(DATA, size).array()));
      due += period;
      while (paced > 0 && (now = System.nanoTime()) < due) LockSupport.parkNanos(due - now);
    }
  }

  void runSender() throws Exception {
    sendFor(System.nanoTime(), nanoseconds("warmup"), false);
    long start = System.nanoTime();
    channel.send(new BytesMessage(null, newBody(START, START_BYTES).putLong(start)
        .putLong(nanoseconds("interval")).putInt((int) number("burst")).array()));
    sendFor(start, nanoseconds("seconds"), true);
    channel.send(new BytesMessage(null, newBody(END, START_BYTES).array()));
  }

  void run(String[] arguments) throws Exception {
    readOptions(arguments);
    rank = (int) number("rank");
    senders = (int) number("senders");
    channel = new JChannel(options.getOrDefault("config", "udp.xml")).name("m" + rank).setReceiver(this);
    if (options.get("workload").equals("rsvp")) {
      // udp.xml has no RSVP. The JGroups manual places it above GMS.
      RSVP rsvp = new RSVP();
      channel.getProtocolStack().insertProtocol(rsvp, ProtocolStack.Position.ABOVE, GMS.class);
      rsvp.setProtocolStack(channel.getProtocolStack());
      rsvp.init();
    }
    // Several groups run at the same time, and tcp.xml has no property for its port.
    if (channel.getProtocolStack().getTransport() instanceof BasicTCP)
      channel.getProtocolStack().getTransport().setBindPort(Integer.getInteger("bench.tcp_port"));
    channel.connect(options.get("group"));
    System.out.println("joined");
    while (channel.getView().size() < number("members")) Thread.sleep(5);
    if (rank <= senders) runSender();
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
    for (String line; (line = input.readLine()) != null; ) {
      options.clear();
      readOptions(line.split(" "));
      runSender();
    }
    channel.close();
  }

  public static void main(String[] arguments) throws Exception {
    new Member().run(arguments);
  }
}
