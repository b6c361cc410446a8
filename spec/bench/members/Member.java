// A benchmark member that uses JGroups with a stock configuration. It runs until it is killed.
//
// README.md describes the options, the messages and the output. To keep the JVM warm, a sender
// starts another run for each line of options on its standard input.

import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Supplier;
import org.jgroups.Address;
import org.jgroups.BytesMessage;
import org.jgroups.Constructable;
import org.jgroups.JChannel;
import org.jgroups.Message;
import org.jgroups.ObjectMessage;
import org.jgroups.Receiver;
import org.jgroups.blocks.MethodCall;
import org.jgroups.blocks.RequestOptions;
import org.jgroups.blocks.RpcDispatcher;
import org.jgroups.conf.ClassConfigurator;
import org.jgroups.conf.ConfiguratorFactory;
import org.jgroups.conf.ProtocolConfiguration;
import org.jgroups.conf.ProtocolStackConfigurator;
import org.jgroups.protocols.BasicTCP;
import org.jgroups.protocols.RSVP;
import org.jgroups.protocols.pbcast.GMS;
import org.jgroups.stack.ProtocolStack;
import org.jgroups.util.SizeStreamable;

public class Member implements Receiver {
  // A body starts with its kind, its sender's rank and the number of DATA messages sent before it.
  static final byte DATA = 0, START = 1, END = 2;
  static final int BURST = 250, SAMPLES_PER_BURST = 16, START_BYTES = 26, MAX_MEMBERS = 16;
  static final int LARGE_BYTES = 50_000; // Larger messages are sent singly.
  static final short ORDER_MAGIC = 2000, ECHO_METHOD = 1;

  // The equivalent of the order in values.lua. With a magic number and create(), JGroups neither
  // sends the class name nor uses reflection.
  public static class Order implements SizeStreamable, Constructable<Order> {
    String item;
    int count, id;
    double price;
    String[] tags;

    static Order of(int id) {
      Order order = new Order();
      order.item = "bolt";
      order.count = 12;
      order.price = 3.25;
      order.id = id;
      order.tags = new String[] {"a", "b"};
      return order;
    }

    @Override
    public Supplier<Order> create() {
      return Order::new;
    }

    @Override
    public int serializedSize() {
      int size = Short.BYTES + item.length() + 2 * Integer.BYTES + Double.BYTES + Byte.BYTES;
      for (String tag : tags) size += Short.BYTES + tag.length();
      return size;
    }

    @Override
    public void writeTo(DataOutput out) throws IOException {
      out.writeUTF(item);
      out.writeInt(count);
      out.writeDouble(price);
      out.writeInt(id);
      out.writeByte(tags.length);
      for (String tag : tags) out.writeUTF(tag);
    }

    @Override
    public void readFrom(DataInput in) throws IOException {
      item = in.readUTF();
      count = in.readInt();
      price = in.readDouble();
      id = in.readInt();
      tags = new String[in.readByte()];
      for (int i = 0; i < tags.length; i++) tags[i] = in.readUTF();
    }
  }

  final Map<String, String> options = new HashMap<>();
  JChannel channel;
  RpcDispatcher dispatcher; // Only for the workload "call".
  Address destination; // Null for multicasts.
  int rank, senders;
  final int[] sent = new int[2]; // Multicasts and unicasts are numbered separately.
  byte[] state; // Only for the workload "state".

  // JGroups delivers the messages of one sender one at a time, and SEQUENCER relays those of several
  // through one member, so these need no lock. The measured interval lasts from the first START to
  // the first END.
  final int[] nextSeqno = new int[MAX_MEMBERS + 1]; // By rank, or at 0 for unicasts.
  final Order[] kept = new Order[64];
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

  static void fail(String reason) {
    IO.println("failed: " + reason);
    Runtime.getRuntime().halt(1);
  }

  void record(long latency) {
    latencies[recorded++ % latencies.length] = latency;
  }

  // ---- Receiving ----

  @Override
  public void receive(Message message) {
    if (message instanceof ObjectMessage) {
      Order order = message.getObject();
      if (order.id != nextSeqno[1]++) fail("a message is missing");
      kept[received++ & (kept.length - 1)] = order;
      return;
    }
    ByteBuffer body = ByteBuffer.wrap(message.getArray(), message.getOffset(), message.getLength());
    byte kind = body.get(), sender = body.get();
    if (body.getInt() != nextSeqno[sender]) fail("a message is missing");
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
    IO.println(line);
  }

  // ---- State transfer ----

  @Override
  public void getState(OutputStream out) throws IOException {
    int chunk = (int) number("chunk");
    for (int at = 0; at < state.length; at += chunk)
      out.write(state, at, Math.min(chunk, state.length - at));
  }

  @Override
  public void setState(InputStream in) throws IOException {
    if (in.readNBytes(state, 0, state.length) != state.length) fail("the state is too short");
  }

  // Fetches the state from m2 repeatedly for `duration`. Returns the transfers per second.
  double fetchFor(long duration) throws Exception {
    long start = System.nanoTime();
    int count = 0;
    for (; System.nanoTime() - start < duration; count++) channel.getState(destination, 0);
    return count * 1e9 / (System.nanoTime() - start);
  }

  // ---- Sending ----

  int numberMessage(boolean isData) {
    int stream = destination == null ? 0 : 1;
    return isData ? sent[stream]++ : sent[stream];
  }

  // JGroups keeps a reference to the array for retransmission, so each message needs its own.
  ByteBuffer newBody(byte kind, int size) {
    byte sender = (byte) (destination == null ? rank : 0);
    return ByteBuffer.allocate(size).put(kind).put(sender).putInt(numberMessage(kind == DATA));
  }

  void sendFor(long start, long duration, boolean isMeasured) throws Exception {
    boolean isRsvp = options.get("workload").equals("rsvp");
    boolean isTable = options.containsKey("value");
    int size = (int) number("size"), paced = (int) number("burst");
    long due = start, period = nanoseconds("interval");
    for (long now; (now = System.nanoTime()) - start < duration; ) {
      if (isRsvp) {
        channel.send(new BytesMessage(null, newBody(DATA, size).array())
            .setFlag(Message.Flag.RSVP));
        if (isMeasured) record(System.nanoTime() - now);
        continue;
      }
      for (int i = paced > 0 ? paced : size > LARGE_BYTES ? 1 : BURST; i > 0; i--) {
        if (isTable) channel.send(new ObjectMessage(null, Order.of(numberMessage(true))));
        else channel.send(new BytesMessage(destination, newBody(DATA, size).array()));
      }
      due += period;
      while (paced > 0 && (now = System.nanoTime()) < due) LockSupport.parkNanos(due - now);
    }
  }

  // Keeps `outstanding` calls to m2 pending for `duration`. Returns the calls per second.
  double callFor(long duration) throws Exception {
    int outstanding = (int) number("outstanding"), count = 0;
    Semaphore window = new Semaphore(outstanding);
    RequestOptions sync = RequestOptions.SYNC();
    long start = System.nanoTime();
    while (System.nanoTime() - start < duration) {
      window.acquire();
      int id = count++;
      MethodCall call = new MethodCall(ECHO_METHOD, Order.of(id));
      dispatcher.<Order>callRemoteMethodWithFuture(destination, call, sync)
          .whenComplete((reply, problem) -> {
            if (reply == null || reply.id != id) fail("call: wrong reply or " + problem);
            window.release();
          });
    }
    window.acquire(outstanding);
    return count * 1e9 / (System.nanoTime() - start);
  }

  void runSender() throws Exception {
    boolean isPair = List.of("unicast", "call", "state").contains(options.get("workload"));
    destination = !isPair ? null : channel.getView().getMembers().stream()
        .filter(member -> member.toString().equals("m2")).findAny().orElseThrow();
    if (dispatcher != null) {
      callFor(nanoseconds("warmup"));
      IO.println("result rate=" + callFor(nanoseconds("seconds")));
      return;
    }
    if (state != null) {
      fetchFor(nanoseconds("warmup"));
      IO.println("result rate=" + fetchFor(nanoseconds("seconds")));
      return;
    }
    sendFor(System.nanoTime(), nanoseconds("warmup"), false);
    long start = System.nanoTime();
    channel.send(new BytesMessage(destination, newBody(START, START_BYTES).putLong(start)
        .putLong(nanoseconds("interval")).putInt((int) number("burst")).array()));
    int first = numberMessage(false);
    sendFor(start, nanoseconds("seconds"), true);
    channel.send(new BytesMessage(destination, newBody(END, START_BYTES).array()));
    double rate = (numberMessage(false) - first) * 1e9 / (System.nanoTime() - start);
    if (isPair) IO.println("result rate=" + rate);
  }

  // The stock configurations end with STATE_TRANSFER, which the option `transfer` replaces.
  JChannel newChannel() throws Exception {
    ProtocolStackConfigurator config =
        ConfiguratorFactory.getStackConfigurator(options.getOrDefault("config", "udp.xml"));
    String transfer = options.get("transfer");
    if (transfer == null) return new JChannel(config);
    List<ProtocolConfiguration> protocols = config.getProtocolStack();
    Map<String, String> properties = new HashMap<>();
    if (options.containsKey("buffer")) properties.put("buffer_size", options.get("buffer"));
    protocols.set(protocols.size() - 1,
        new ProtocolConfiguration("pbcast." + transfer, properties));
    JChannel created = new JChannel(config);
    if (created.getProtocolStack().findProtocol(transfer) == null) fail(transfer + " is missing");
    return created;
  }

  void main(String[] arguments) throws Exception {
    readOptions(arguments);
    rank = (int) number("rank");
    senders = (int) number("senders");
    channel = newChannel().name("m" + rank).setReceiver(this);
    if (options.get("workload").equals("state")) {
      state = new byte[(int) number("size")];
      Arrays.fill(state, (byte) 's');
    }
    if (options.get("workload").equals("rsvp")) {
      // udp.xml has no RSVP. The JGroups manual places it above GMS.
      RSVP rsvp = new RSVP();
      channel.getProtocolStack().insertProtocol(rsvp, ProtocolStack.Position.ABOVE, GMS.class);
      rsvp.setProtocolStack(channel.getProtocolStack());
      rsvp.init();
    }
    ClassConfigurator.add(ORDER_MAGIC, Order.class);
    if (options.get("workload").equals("call")) {
      // A MethodInvoker avoids reflection.
      dispatcher = new RpcDispatcher(channel, this).setMethodInvoker((_, _, args) -> args[0]);
    }
    // Several groups run at the same time, and tcp.xml has no property for its port.
    if (channel.getProtocolStack().getTransport() instanceof BasicTCP)
      channel.getProtocolStack().getTransport().setBindPort(Integer.getInteger("bench.tcp_port"));
    channel.connect(options.get("group"));
    IO.println("joined");
    while (channel.getView().size() < number("members")) Thread.sleep(5);
    if (rank <= senders) runSender();
    for (String line; (line = IO.readln()) != null; ) {
      options.clear();
      readOptions(line.split(" "));
      runSender();
    }
    channel.close();
  }
}
