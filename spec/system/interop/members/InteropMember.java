// A JGroups member that ../harness.lua controls. member.lua is its counterpart for Neap, and
// describes the commands, the output and the format of messages and states.

import java.io.*;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import java.util.logging.*;
import java.util.stream.Collectors;
import org.jgroups.*;
import org.jgroups.blocks.*;
import org.jgroups.fork.ForkChannel;
import org.jgroups.protocols.FRAG2;
import org.jgroups.stack.Protocol;
import org.jgroups.stack.ProtocolStack;
import org.jgroups.stack.ProtocolStack.Position;
import org.jgroups.util.ExtendedUUID;
import org.jgroups.util.MessageBatch;
import org.jgroups.util.Rsp;
import org.jgroups.util.RspList;
import org.jgroups.util.Util;

public class InteropMember implements Receiver {
  static final byte MAGIC = (byte) 0xA7;
  static final int HEADER_BYTES = 7, PERIOD = 251, MAX_STRAYS = 10;

  /** What has been delivered of one stream. */
  static class Stream {
    final BitSet seen = new BitSet();
    boolean multicast;
    int count, first, highest, duplicates, reordered, corrupt, oob, smallest, largest;
  }

  /** Reports the suspicions that pass, and changes nothing. */
  static class SuspicionTap extends Protocol {
    final String kind;

    SuspicionTap(String kind) { this.kind = kind; }

    @Override public Object up(Event event) {
      if (event.getType() == Event.SUSPECT) {
        for (Address peer : event.<Collection<Address>>getArg()) emit("event", kind, "peer", peer);
      }
      return up_prot.up(event);
    }

    @Override public void up(MessageBatch batch) { up_prot.up(batch); }
  }

  /**
   * Passes multicasts up singly while a state is being fetched. A closed BARRIER lets batches of
   * the provider through, and setState would then erase multicasts that count as delivered.
   */
  static class BatchSplitter extends Protocol {
    volatile boolean enabled;

    @Override public void up(MessageBatch batch) {
      if (!enabled || batch.dest() != null) up_prot.up(batch);
      else for (Message msg : batch) up_prot.up(msg);
    }
  }

  final BatchSplitter splitter = new BatchSplitter();

  /** Delays the messages of the protocol above it. */
  static class Delay extends Protocol {
    final int millis;

    Delay(int millis) { this.millis = millis; }

    @Override public Object up(Message msg) {
      if (msg.getDest() == null && msg.getHeader(up_prot.getId()) != null) Util.sleep(millis);
      return up_prot.up(msg);
    }

    @Override public void up(MessageBatch batch) {
      for (Message msg : batch) up(msg);
    }
  }

  final String name;
  final Map<Integer, Stream> streams = new TreeMap<>(); // Guarded by this, like the strays.
  final List<String> strays = new ArrayList<>();
  final Set<Integer> stopped = ConcurrentHashMap.newKeySet();
  int strayCount;
  volatile MessageDispatcher dispatcher;
  volatile JChannel channel, fork;
  volatile Map<String, String> provided = Map.of();
  volatile Map<String, Object> fetched;

  InteropMember(String name) { this.name = name; }

  // ---- Output ----

  static Map<String, Object> table(Object... pairs) {
    Map<String, Object> table = new LinkedHashMap<>();
    for (int i = 0; i < pairs.length; i += 2) table.put((String) pairs[i], pairs[i + 1]);
    return table;
  }

  static String json(Object value) {
    if (value == null || value instanceof Number || value instanceof Boolean) return "" + value;
    if (value instanceof Collection<?> list)
      return list.stream().map(InteropMember::json).collect(Collectors.joining(",", "[", "]"));
    if (value instanceof Map<?, ?> map) {
      return map.entrySet().stream().map(e -> json("" + e.getKey()) + ":" + json(e.getValue()))
          .collect(Collectors.joining(",", "{", "}"));
    }
    StringBuilder text = new StringBuilder("\"");
    for (char c : value.toString().toCharArray())
      text.append(c < ' ' || c > '~' || c == '"' || c == '\\' ? "\\u%04x".formatted((int) c) : c);
    return text + "\"";
  }

  static void emit(Object... pairs) {
    Map<String, Object> line = table(pairs);
    line.put("time", System.nanoTime() / 1e9);
    IO.println(json(line));
  }

  static void reportWarnings() {
    Logger root = Logger.getLogger("");
    for (Handler handler : root.getHandlers()) root.removeHandler(handler);
    root.addHandler(new Handler() {
      @Override public void publish(LogRecord record) {
        boolean warns = record.getLevel().intValue() >= Level.WARNING.intValue();
        String cause = record.getThrown() == null ? "" : ": " + record.getThrown();
        emit("event", warns ? "warning" : "log", "text", record.getMessage() + cause);
      }

      @Override public void flush() {}

      @Override public void close() {}
    });
  }

  // ---- Messages and states ----

  static void fill(byte[] bytes, int from, int seed) {
    for (int i = from; i < bytes.length; i++) bytes[i] = (byte) ((seed + i - from) % PERIOD);
  }

  static boolean isFilled(ByteBuffer bytes, int seed) {
    for (int i = seed; bytes.hasRemaining(); i++)
      if (bytes.get() != (byte) (i % PERIOD)) return false;
    return true;
  }

  static ByteBuffer payload(Message msg) {
    if (msg instanceof ObjectMessage && msg.getObject() instanceof byte[] bytes)
      return ByteBuffer.wrap(bytes);
    if (!msg.hasArray() || msg.getArray() == null) return ByteBuffer.allocate(0);
    return ByteBuffer.wrap(msg.getArray(), msg.getOffset(), msg.getLength());
  }

  @Override public synchronized void receive(Message msg) {
    ByteBuffer body = payload(msg);
    int size = body.remaining();
    if (size < HEADER_BYTES || body.get() != MAGIC) {
      if (strayCount++ < MAX_STRAYS) strays.add(msg + " " + msg.printHeaders());
      return;
    }
    Stream stream = streams.computeIfAbsent(body.getShort() & 0xffff, _ -> new Stream());
    int number = body.getInt();
    if (number < 1 || !isFilled(body, number)) {
      stream.corrupt++;
      return;
    }
    if (stream.seen.get(number)) {
      stream.duplicates++;
      return;
    }
    stream.seen.set(number);
    stream.multicast = msg.getDest() == null;
    if (stream.count++ > 0 && number != stream.highest + 1) stream.reordered++;
    if (msg.isFlagSet(Message.Flag.OOB)) stream.oob++;
    stream.first = stream.seen.nextSetBit(0);
    stream.highest = Math.max(stream.highest, number);
    stream.smallest = stream.smallest == 0 ? size : Math.min(stream.smallest, size);
    stream.largest = Math.max(stream.largest, size);
  }

  @Override public void viewAccepted(View view) {
    List<Object> parts = new ArrayList<>();
    if (view instanceof MergeView merged)
      for (View part : merged.getSubgroups()) parts.add(part.getMembers());
    emit("event", "view", "number", view.getViewId().getId(), "members", view.getMembers(),
        "merged", view instanceof MergeView, "parts", parts);
  }

  @Override public void getState(OutputStream out) throws IOException {
    if (provided.containsKey("fail")) throw new IOException("the state is not available");
    if (provided.containsKey("empty")) return;
    StringBuilder line = new StringBuilder();
    synchronized (this) {
      streams.forEach((id, stream) -> {
        if (stream.multicast) line.append(id + ":" + stream.highest + " ");
      });
    }
    byte[] filler = new byte[number(provided, "size", 0)];
    fill(filler, 0, 0);
    out.write((line + "\n").getBytes(StandardCharsets.US_ASCII));
    out.write(filler);
  }

  @Override public synchronized void setState(InputStream in) throws IOException {
    byte[] state = in.readAllBytes();
    if (state.length == 0) return;
    int end = 0;
    while (state[end] != '\n') end++;
    streams.values().removeIf(stream -> stream.multicast);
    for (String entry : new String(state, 0, end, StandardCharsets.US_ASCII).split(" ")) {
      if (entry.isEmpty()) continue;
      Stream stream = new Stream();
      stream.multicast = true;
      stream.first = 1;
      stream.count = stream.highest = Integer.parseInt(entry.split(":")[1]);
      stream.seen.set(1, stream.highest + 1);
      streams.put(Integer.parseInt(entry.split(":")[0]), stream);
    }
    int size = state.length - end - 1;
    fetched = table("size", size, "intact", isFilled(ByteBuffer.wrap(state, end + 1, size), 0));
  }

  // ---- Calls ----

  /** From now on, the dispatcher discards the messages that are not part of a call. */
  Object serve(String behaviour) {
    if (dispatcher == null) dispatcher = new MessageDispatcher(channel).setReceiver(this);
    dispatcher.setRequestHandler(msg -> {
      emit("event", "request");
      if (behaviour.equals("fail"))
        throw new IllegalStateException("no th\u00e9", new IOException("disk full"));
      if (behaviour.equals("hang")) Thread.sleep(Long.MAX_VALUE);
      return msg.getObject();
    });
    return true;
  }

  static Message request(Map<String, String> args, byte[] body) {
    if (!args.containsKey("method"))
      return args.containsKey("object") ? new ObjectMessage(null, body)
          : new BytesMessage(null, body);
    // What an RpcDispatcher sends. Most of these arguments need Java's own serialization.
    Object[] values = {7, "tea", new TreeMap<>(Map.of("a", List.of(1.5, Level.INFO))),
        new long[][] {{1, 2}}, ResponseMode.GET_ALL, java.time.Duration.ofDays(1), null};
    Class<?>[] types = {int.class, String.class, Map.class, long[][].class, ResponseMode.class,
        Object.class, Object.class};
    return new ObjectMessage(null, new MethodCall("order", values, types));
  }

  Object call(Map<String, String> args) throws Exception {
    byte[] body = new byte[number(args, "size", 100)];
    fill(body, 0, 0);
    Address to = member(args.get("to"));
    String mode = "GET_" + args.getOrDefault("mode", "all").toUpperCase();
    RequestOptions options = new RequestOptions(ResponseMode.valueOf(mode), 0, to != null);
    if (args.containsKey("exclude")) options.exclusionList(member(args.get("exclude")));
    RspList<Object> list =
        dispatcher.castMessage(to == null ? null : List.of(to), request(args, body), options);
    Map<String, Object> results = new TreeMap<>();
    if (list != null) list.forEach((member, rsp) -> results.put("" + member, outcome(rsp, body)));
    return results;
  }

  static String outcome(Rsp<Object> rsp, byte[] body) {
    if (rsp.hasException()) return "error: " + rsp.getException();
    if (!rsp.wasReceived()) return rsp.wasSuspected() ? "left" : "no answer";
    return rsp.getValue() instanceof byte[] bytes && Arrays.equals(bytes, body) ? "echo" : "wrong";
  }

  // ---- Commands ----

  static int number(Map<String, String> args, String key, int otherwise) {
    return args.containsKey(key) ? Integer.parseInt(args.get(key)) : otherwise;
  }

  Address member(String wanted) {
    if (wanted == null) return null;
    return channel.getView().getMembers().stream().filter(a -> a.toString().equals(wanted))
        .findFirst().orElseThrow(() -> new IllegalArgumentException(wanted + " is not a member"));
  }

  Object connect(Map<String, String> args) throws Exception {
    channel = new JChannel(args.get("config")).name(args.getOrDefault("alias", name));
    channel.setReceiver(this);
    if (args.containsKey("uuid"))
      channel.addAddressGenerator(() -> org.jgroups.util.UUID.fromString(args.get("uuid")));
    if (args.containsKey("extended"))
      channel.addAddressGenerator(() -> ExtendedUUID.randomUUID(name));
    ProtocolStack stack = channel.getProtocolStack();
    if (args.containsKey("view_delay_ms")) {
      stack.insertProtocolInStack(new Delay(number(args, "view_delay_ms", 0)),
          stack.findProtocol("GMS"), Position.BELOW);
    }
    if (args.containsKey("fork"))
      fork = new ForkChannel(channel, "side", "one", true, Position.ABOVE, FRAG2.class);
    Protocol barrier = stack.findProtocol("BARRIER");
    if (barrier != null) stack.insertProtocolInStack(splitter, barrier, Position.BELOW);
    Protocol verifier = stack.findProtocol("VERIFY_SUSPECT2");
    if (verifier == null) verifier = stack.findProtocol("VERIFY_SUSPECT");
    if (verifier != null) {
      stack.insertProtocolInStack(new SuspicionTap("suspect"), verifier, Position.BELOW);
      stack.insertProtocolInStack(new SuspicionTap("failed"), verifier, Position.ABOVE);
    }
    channel.connect(args.get("cluster"));
    if (fork != null) fork.connect(args.get("cluster"));
    return table("address", ((org.jgroups.util.UUID) channel.getAddress()).toStringLong());
  }

  Object send(Map<String, String> args) throws Exception {
    int id = number(args, "stream", 0), count = number(args, "count", 0), sent = 0;
    int size = number(args, "size", 0), interval = number(args, "interval_ms", 0);
    Address to = member(args.get("to"));
    long started = System.nanoTime(), longest = 0;
    while (sent < count && !stopped.contains(id)) {
      byte[] body = new byte[size];
      ByteBuffer.wrap(body).put(MAGIC).putShort((short) id).putInt(++sent);
      fill(body, HEADER_BYTES, sent);
      Message msg =
          args.containsKey("object") ? new ObjectMessage(to, body) : new BytesMessage(to, body);
      if (args.containsKey("oob")) msg.setFlag(Message.Flag.OOB);
      if (args.containsKey("rsvp")) msg.setFlag(Message.Flag.RSVP);
      long before = System.nanoTime();
      (args.containsKey("forked") ? fork : channel).send(msg);
      longest = Math.max(longest, System.nanoTime() - before);
      if (interval > 0) Thread.sleep(interval);
    }
    return table("sent", sent, "seconds", (System.nanoTime() - started) / 1e9,
        "longest", longest / 1e9);
  }

  synchronized Object received(int id) {
    Stream s = streams.getOrDefault(id, new Stream());
    return table("count", s.count, "first", s.first, "highest", s.highest, "oob", s.oob,
        "duplicates", s.duplicates, "reordered", s.reordered, "corrupt", s.corrupt,
        "smallest", s.smallest, "largest", s.largest);
  }

  Object attribute(String layer, String key) throws Exception {
    Protocol protocol = channel.getProtocolStack().findProtocol(layer);
    java.lang.reflect.Field field = Util.getField(protocol.getClass(), key);
    if (field != null) return Util.getField(field, protocol);
    return protocol.getClass().getMethod(key).invoke(protocol);
  }

  Object execute(String command, Map<String, String> args) throws Exception {
    return switch (command) {
      case "connect" -> connect(args);
      case "send" -> send(args);
      case "send_text" -> channel.send(null, args.get("text")) != null;
      case "serve" -> serve(args.get("behaviour"));
      case "call" -> call(args);
      case "stop" -> stopped.add(number(args, "stream", 0));
      case "received" -> received(number(args, "stream", 0));
      case "strays" -> {
        synchronized (this) { yield table("count", strayCount, "first", List.copyOf(strays)); }
      }
      case "provide_state" -> provided = args;
      case "get_state" -> {
        fetched = table("empty", true);
        splitter.enabled = true;
        try {
          channel.getState(member(args.get("from")), number(args, "timeout_ms", 0));
        } finally {
          splitter.enabled = false;
        }
        yield fetched;
      }
      case "get" -> attribute(args.get("layer"), args.get("name"));
      case "leave" -> {
        channel.close();
        yield true;
      }
      default -> throw new IllegalArgumentException("unknown command " + command);
    };
  }

  void answer(String[] words) {
    Map<String, String> args = new HashMap<>();
    for (int i = 2; i < words.length; i++)
      args.put(words[i].split("=", 2)[0], words[i].split("=", 2)[1]);
    try {
      emit("reply", Integer.parseInt(words[0]), "result", execute(words[1], args));
    } catch (Throwable problem) {
      String cause = problem.getCause() == null ? "" : ": " + problem.getCause();
      emit("reply", Integer.parseInt(words[0]), "error", problem + cause);
    }
  }

  static void main(String[] argv) {
    reportWarnings();
    InteropMember member = new InteropMember(argv[0]);
    for (String line; (line = IO.readln()) != null;) {
      String[] words = line.split(" ");
      new Thread(() -> member.answer(words)).start();
    }
    System.exit(0);
  }
}
