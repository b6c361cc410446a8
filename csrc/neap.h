/** @file
 * The C API of Neap: join a group of processes, exchange messages and follow its membership.
 *
 * @code
 * struct neap_callbacks on = {.view = on_view, .message = on_message};
 * struct neap *neap = neap_new();
 * if (neap && neap_join(neap, "chat", "lan", "ann", &on, NULL))
 *   while (neap_step(neap, 100) > 0) continue;
 * else
 *   fprintf(stderr, "cannot join: %s\n", neap_last_error());
 * neap_free(neap);
 * @endcode
 *
 * Run `make install`, include `<neap.h>`, and build with
 * `cc app.c $(pkg-config --cflags --libs neap)`. If you installed with `PREFIX=/dir`, first set
 * `PKG_CONFIG_PATH=/dir/lib/pkgconfig`. `examples/basics/embed.c` is a complete program.
 *
 * **Event loop.** Neap sends, receives and runs timers in neap_step(), the only function that waits
 * for the network. Call it regularly, or the other members will suspect this one and exclude it.
 * To use your own event loop, see neap_fd().
 *
 * **Threads.** Use a `struct neap` and its members from one thread at a time; neap_wakeup() is the
 * only exception. Instances are independent, so each thread or plug-in of a program can have its
 * own. The library starts threads, with all signals blocked: one for each open store, such as that
 * of a `raft` member, and short-lived ones to look up host names and for the files of `file_ping`.
 * A lookup reads the environment, so do not call setenv() once a member has joined.
 *
 * **Blocking.** neap_join() reads and verifies the member's whole store before it returns. Closing
 * a store waits for its writes, and a step waits for the disk to read what is not cached.
 * neap_free() also waits for file operations, but not for name servers. It waits for up to 5 s
 * until the last bytes of its TCP connections are acknowledged, or 1 s if none are.
 *
 * **Callbacks** run inside neap_step(). They may call any function except neap_step() and
 * neap_free(), unless their description says otherwise. A callback must return: catch C++
 * exceptions in it, and do not leave it with longjmp(). Otherwise the instance stays in that
 * callback for good, so neap_step() and neap_free() fail with `NEAP_E_INVALID`, and its memory,
 * sockets and stores are never released. Other instances keep working.
 *
 * **Signals and exit.** The library changes no signal's disposition, and its sockets and log raise
 * no SIGPIPE. It never calls exit(), and `os.exit` is an error in stack files and Lua layers.
 * A failed assertion, which means a bug or exhausted memory, calls abort().
 *
 * **Processes.** An instance belongs to the process that created it, so a daemon must fork first.
 * In a child, neap_free() of an inherited instance does nothing, and other calls on it or its
 * members fail with `NEAP_E_INVALID`. The child holds the sockets open until it calls exec or
 * exits. It keeps no store locked, but needs exec to open one that was open at the fork.
 * neap_new() opens `/dev/null` on any of the descriptors 0 to 2 that is closed.
 *
 * **Errors.** A function that fails returns NULL or a negative `enum neap_status`.
 * neap_last_error() then returns a description. Passing NULL for a required pointer fails with
 * `NEAP_E_INVALID`.
 *
 * **Memory.** Arguments are copied before a function returns. Strings, arrays and messages that are
 * passed to a callback are valid until the callback returns. If an allocation fails, the library
 * nearly always aborts the process. neap_new() and neap_reload_keys() may return `NEAP_E_MEMORY`
 * instead, and a function that runs Lua, such as neap_join(), may fail with "not enough memory" and
 * another code. In calls and replies, `NEAP_E_MEMORY` means that the queue of replies is full.
 *
 * **Compatibility.** Structs can gain fields without breaking compiled programs:
 * - A struct that you pass in keeps its size. Initialize it with `{0}` or designated initializers;
 *   zero selects the default of each field. New fields take whole slots from the start of
 *   `reserved`. The last slot is kept for a pointer to further fields, so the space cannot run out.
 *   A library that is too old for a field that you have set fails with `NEAP_E_INVALID`.
 * - A struct that the library passes to you grows at its end. It is always reached through a
 *   pointer, never embedded in another struct or in an array.
 *
 * The functions of this header have the symbol version `NEAP_MAJOR.MINOR`. Before version 1, each
 * minor version may change the ABI. Symbols with the version `NEAP_PRIVATE` are not for programs.
 *
 * **Lua.** The library uses LuaJIT to read stack files and to run the REPL and layers written in
 * Lua. Messages do not pass through it otherwise. It loads LuaJIT privately, so the program may use
 * any version of Lua itself. Layers written in Lua cannot load modules that are written in C.
 *
 * Only the Lua API has membership policies, decisions, batches, stores, the building blocks
 * (replicas, maps and locks), `diff`, `undo`, `effect`, `why`, traces and the simulator. The REPL
 * can inspect a member of a C program; see `neap_options.repl`.
 *
 * **Plug-ins.** To write a protocol layer instead of an application, define `NEAP_LAYER` before
 * including this header. It then provides the layer API described in `plugin/plugin.h`. */

#ifndef NEAP_H
#define NEAP_H

/** The major version of this header. */
#define NEAP_VERSION_MAJOR 0
/** The minor version of this header. */
#define NEAP_VERSION_MINOR 5
/** The patch level of this header. */
#define NEAP_VERSION_PATCH 0

#define NEAP_QUOTE_(text) #text
#define NEAP_DOTTED_(a, b, c) NEAP_QUOTE_(a) "." NEAP_QUOTE_(b) "." NEAP_QUOTE_(c)

/** The version of this header as a string literal, such as "1.2.3". See also neap_version(). */
#define NEAP_VERSION NEAP_DOTTED_(NEAP_VERSION_MAJOR, NEAP_VERSION_MINOR, NEAP_VERSION_PATCH)

#ifdef NEAP_LAYER
#include "plugin/plugin.h"
#else

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define NEAP_API __attribute__((visibility("default")))

/** No time limit. The `timeout_ms` of every request is one of these:
 * - A positive number is a deadline: the request fails after that time, even if it is advancing.
 * - 0 selects the request's default, so that a zeroed struct of options is valid. This differs from
 *   Lua and from the parameters of layers, where 0 means no limit.
 * - NEAP_NO_TIMEOUT waits until the request succeeds or a protocol gives up.
 *
 * neap_step() is not a request; its timeout is that of poll(). */
#define NEAP_NO_TIMEOUT (-1)

/** An instance of the library: an event loop that runs any number of members. */
struct neap;

/** A member of one group, the equivalent of a JGroups channel. The library owns the handle and
 * frees it when the `closed` callback returns, or in neap_free(). */
struct neap_member;

/** Error codes. All are negative. neap_strerror() returns their names. */
enum neap_status {
  NEAP_E_TIMEOUT = -1,      /**< Not all members responded in time. */
  NEAP_E_CLOSED = -2,       /**< The member is closed or is leaving. */
  NEAP_E_NOT_JOINED = -3,   /**< The member has not joined yet; wait for the `view` callback. */
  NEAP_E_NOT_A_MEMBER = -4, /**< The destination is not in the current view. */
  NEAP_E_TOO_BIG = -5,      /**< A payload is too large to send, or a result for its buffer. */
  NEAP_E_WOULD_BLOCK = -6,  /**< The send cannot proceed now; retry after `writable`. */
  NEAP_E_REFUSED = -7,      /**< The stack or another member rejected the request. */
  NEAP_E_RESET = -8,        /**< The connection was reset, or this member had to rejoin. */
  NEAP_E_LEFT = -9,         /**< The other member left the group before it responded. */
  NEAP_E_SPLIT = -10,       /**< The other member is in another partition. */
  NEAP_E_NO_ANSWER = -11,   /**< The other member did not answer. */
  NEAP_E_ADDRESS = -12,     /**< A network address or interface cannot be used. */
  NEAP_E_SYSTEM = -13,      /**< A system call failed, or the library cannot start. */
  NEAP_E_MEMORY = -14,      /**< A memory limit is reached; see "Memory" above. */
  NEAP_E_CONFIG = -15,      /**< A layer or the metrics endpoint rejected a setting. */
  NEAP_E_RAISED = -16,      /**< A handler has failed, or a synchronous send was discarded. */
  NEAP_E_SKIPPED = -17,     /**< A transferred state already includes the request of a call. */
  NEAP_E_TOO_FEW = -18,     /**< Fewer members can acknowledge a multicast than `wait_for` needs. */
  NEAP_E_INVALID = -100,    /**< An argument, a stack file or a parameter value is invalid. */
};

/** The types of the values that Lua members exchange. */
enum neap_value_type {
  NEAP_TYPE_NIL,      /**< No value, as for a key that a table lacks. */
  NEAP_TYPE_BOOLEAN,  /**< In `boolean`. */
  NEAP_TYPE_NUMBER,   /**< In `number`. Lua's ordinary integers have this type. */
  NEAP_TYPE_STRING,   /**< In `string` and `len`. */
  NEAP_TYPE_TABLE,    /**< It has `count` entries. A list is a table with the keys 1, 2, ... */
  NEAP_TYPE_INT64,    /**< In `int64`; LuaJIT's `1LL`. */
  NEAP_TYPE_UINT64,   /**< In `uint64`; LuaJIT's `1ULL`. */
  NEAP_TYPE_DURATION, /**< Nanoseconds, in `uint64`. */
  NEAP_TYPE_SIZE,     /**< Bytes, in `uint64`. */
};

/** A Lua value. It owns no memory: a string or a table is valid as long as the message, the reply
 * or the bytes from which it comes. To keep one, put it into a neap_builder. The fields of other
 * types are zero, but `number` also approximates what is received in `int64` or `uint64`.
 *
 * Make a table with a neap_builder, and any other value with an initializer such as
 * `{.type = NEAP_TYPE_STRING, .string = "tea", .len = 3}`. The struct keeps its size. */
struct neap_value_ref {
  enum neap_value_type type;
  int boolean;
  double number;
  int64_t int64;
  uint64_t uint64;
  const char *string; /**< `len` bytes, which are not followed by a NUL. */
  size_t len;
  size_t count;
  struct {
    const unsigned char *entries, *end, *cursor;
    size_t position;
  } internal;        /**< The library's position in a table. */
  void *reserved[2]; /**< Must be zero. */
};

/** Builds values, one after the other; see neap_builder_new(). */
struct neap_builder;

/** A received message. Copy anything that you need after the `message` callback returns. If a
 * JGroups member sent a Java byte array or string as an object, the payload is its content. */
struct neap_message {
  const char *from;         /**< Name of the sender, or its address if the name is unknown. */
  const char *to;           /**< Name of the destination, or NULL for a multicast. */
  const void *body;         /**< Payload, or NULL if there is none. An empty payload is not NULL. */
  size_t len;               /**< Size of the payload in bytes. */
  int oob;                  /**< Non-zero if the message was sent with NEAP_SEND_OOB. */
  int replayed;             /**< Non-zero if a state from JGroups may include it. */
  const char *from_address; /**< Address of the sender. Unlike a name, it is unique. */
  const char *to_address;   /**< Address of the destination, or NULL for a multicast. */
  uint64_t seqno;           /**< Position in the sender's multicasts, or in its unicasts to us. */
  uint64_t index; /**< On a `raft` stack, the position of the entry in the log; otherwise 0. */
  /** The table that the message carries, or NULL for a string, whatever its bytes are. A malformed
   * table is NULL too, and counts in the channel's metric `malformed_values`. */
  struct neap_value_ref *table;
};

/** A list of members. Both arrays have `count` elements, in the same order. */
struct neap_member_set {
  const char *const *names;     /**< Names; the address if a name is unknown. */
  const char *const *addresses; /**< Addresses. A member that restarts gets a new one. */
  unsigned count;
  /** The IP addresses that the members advertise, as text without a port. An entry is NULL if it
   * was not found within gms.name_timeout; later views have it once it is known. */
  const char *const *ips;
  /** The metadata with which the members joined, each followed by a NUL. It is "" for a member that
   * gave none or runs JGroups. An entry can be NULL, like one of `ips`. */
  const char *const *metadata;
  const size_t *metadata_lens; /**< Their lengths in bytes, without the NUL; 0 for NULL. */
};

/** The membership of a group at one point in time; see neap_member_view(). No set is NULL. */
struct neap_view_info {
  const char *id;  /**< The coordinator and the number, for example "ann|3". */
  uint64_t number; /**< Sequence number of the view. */
  const struct neap_member_set *members; /**< All members, starting with the coordinator. */
  const struct neap_member_set *joined;  /**< Members that were not in the previous view. */
  const struct neap_member_set *left;    /**< Members of the previous view, but not of this one. */
  /** Members from which this one was separated until this merge. Their multicasts from that time
   * are not delivered. */
  const struct neap_member_set *reunited;
  /** The `part_count` subgroups that merged. All members see the same list, in which the subgroup
   * whose state should prevail is first. */
  const struct neap_member_set *const *parts;
  unsigned part_count;
  int merged; /**< Non-zero if the view is the result of a merge. */
  /** With virtual synchrony, the members that come from this member's previous view and have
   * delivered the same multicasts in it, including this one. Otherwise empty. A recent joiner is
   * among them even if it has not fetched the application state yet. */
  const struct neap_member_set *transitional;
};

/** The outcome of a request; see the `done` callback. */
struct neap_done_info {
  int id;   /**< The request id that the function has returned. */
  int code; /**< 0 or an enum neap_status. */
  /** Lists the members that did not respond, separated by newlines, or explains a failure, or is
   * empty. For a send and neap_flush_sent(), it also lists the members that left or were cut off
   * before they acknowledged, and those in `failed`, even if `code` is 0. Never NULL. */
  const char *detail;
  /** On a `raft` stack, the index of the entry for which a send or a read barrier has waited. 0 on
   * other stacks, and after a failure. */
  uint64_t index;
  /** Non-zero if a send on a `raft` stack has timed out before it left this member, and so is never
   * delivered. Any other failed send may be committed, even later. */
  int withdrawn;
  /** Lists the members that have acknowledged a send, separated by newlines. Empty on a `raft`
   * stack, for other requests, and if the member has closed or rejoined. Never NULL. */
  const char *acked;
  /** Lists the members whose handler has raised an error for the message of a send, or that have
   * discarded it, separated by newlines. `code` is then NEAP_E_RAISED, unless `wait_for` could do
   * without them. Empty unless the send waits for delivery. Never NULL. */
  const char *failed;
};

/** Whether a member has executed the request of a call. */
enum neap_run_status {
  NEAP_STATUS_NOT_RUN, /**< It has not, and will not. */
  NEAP_STATUS_UNKNOWN, /**< It may have, or may yet. */
  NEAP_STATUS_RAN,     /**< It has, even if `code` is not 0. */
};

/** What became of a call at one member. */
struct neap_reply_info {
  const char *from;         /**< Name of the member. */
  const char *from_address; /**< Its address; empty if `code` is NEAP_E_NOT_A_MEMBER. */
  /** 0 if the member has answered. Otherwise NEAP_E_RAISED, NEAP_E_REFUSED (it has no handler),
   * NEAP_E_LEFT (it left or crashed), NEAP_E_TIMEOUT, NEAP_E_NO_ANSWER (the call did not wait for
   * it), NEAP_E_NOT_A_MEMBER, NEAP_E_SPLIT, NEAP_E_RESET, NEAP_E_CLOSED, NEAP_E_TOO_BIG (its
   * answer), NEAP_E_MEMORY (it had no space to queue its answer), NEAP_E_SKIPPED,
   * or NEAP_E_WOULD_BLOCK (it is overloaded, or flow control held back the request). */
  int code;
  /** Explains `code`, for example with a Java exception. If a Lua service has returned
   * `nil, code, detail`, it is about 200 bytes of "code: detail". Never NULL. */
  const char *detail;
  const void *body;             /**< The answer if it is a string, and otherwise NULL. */
  size_t len;                   /**< Size of that string in bytes. */
  enum neap_run_status status;  /**< Retry only if not run, and not NEAP_E_SKIPPED. */
  struct neap_value_ref *value; /**< The first result; nil if `code` is not 0. Never NULL. */
};

/** The outcome of neap_call(). */
struct neap_call_info {
  int id; /**< The result of neap_call(). */
  /** 0 if as many members have answered as the mode requires. Otherwise NEAP_E_TIMEOUT, or the code
   * of a member that has failed. */
  int code;
  const char *detail; /**< Names the members that have failed, or is empty if `code` is 0. */
  /** `count` entries, one for each called member, in the order of `to` or of the view. */
  const struct neap_reply_info *const *replies;
  unsigned count;
  const struct neap_reply_info *first; /**< The answer that arrived first, or NULL. */
};

/** The callbacks of a member. Any of them may be NULL, but neap_get_state() needs `state_chunk`.
 * `context` is the pointer that was passed to neap_join(). */
struct neap_callbacks {
  /** Delivers a message. By default, a member also receives its own multicasts. If this is NULL,
   * messages are discarded, and a send that waits for their delivery fails. */
  void (*message)(struct neap_member *member, const struct neap_message *message, void *context);

  /** Reports a new view, that is, a new membership list. The first call completes the join.
   * `id` identifies the view, for example "ann|3". `members` holds `count` names, starting with
   * the coordinator. neap_member_view() returns the details. */
  void (*view)(struct neap_member *member, const char *id, const char *const *members,
    unsigned count, void *context);

  /** Reports that a send that failed with NEAP_E_WOULD_BLOCK can be retried. The retry may fail
   * again, for example if it has another destination. */
  void (*writable)(struct neap_member *member, void *context);

  /** Reports the outcome of a request: neap_set_all(), neap_apply_all(), neap_flush_group(),
   * neap_flush_sent(), neap_get_state(), neap_read_barrier(), or a send with NEAP_SEND_RSVP. It is
   * called once for each request id that these have returned, at the latest before `closed`. */
  void (*done)(struct neap_member *member, const struct neap_done_info *done, void *context);

  /** Reports that the member is closed. `reason` is the error message if the join, the leave or a
   * Lua layer failed, "left" after neap_leave() has delivered all that the member had confirmed,
   * and otherwise "closed". This is the last callback; `member` is freed when it returns. */
  void (*closed)(struct neap_member *member, const char *reason, void *context);

  /** Reports a problem that may need an operator's attention, such as a network outage or a failed
   * automatic fetch of the state. `peer` is the name of the member concerned, or NULL. The warning
   * is also logged. */
  void (*warning)(struct neap_member *member, const char *text, const char *peer, void *context);

  /** Asks for the application state on behalf of the member named `requester`. Start reading the
   * state before returning; see neap_state_write(). Without this callback, requests are refused. */
  void (*state_request)(struct neap_member *member, const char *requester, void *context);

  /** Reports that neap_state_write() can accept more, after it has accepted less than it got. */
  void (*state_writable)(struct neap_member *member, void *context);

  /** Reports that the transfer that began with `state_request` is cancelled. It is not called after
   * neap_state_end() or neap_state_refuse(). */
  void (*state_stop)(struct neap_member *member, void *context);

  /** Reports that the member named `provider` starts to send the state; see neap_get_state(). */
  void (*state_begin)(struct neap_member *member, const char *provider, void *context);

  /** Delivers the next `len` bytes of the state. `total_bytes` is its size, or 0 if unknown. Return
   * 0 to continue, or any other value to fail the transfer. With this callback, a joiner fetches
   * the state by itself; see neap_get_state(). */
  int (*state_chunk)(
    struct neap_member *member, const void *data, size_t len, uint64_t total_bytes, void *context);

  /** Reports that the state is complete. Install it and return 0, or return any other value to fail
   * the transfer. */
  int (*state_commit)(struct neap_member *member, void *context);

  /** Reports that the chunks since `state_begin` must be discarded. The transfer then restarts with
   * `state_begin`, or fails. */
  void (*state_abort)(struct neap_member *member, const char *reason, void *context);

  /** Reports that a flush has begun, on a stack with virtual synchrony. Multicasts already fail
   * with NEAP_E_WOULD_BLOCK. The last messages of the view follow, then one or more views, then
   * `unblock`. A joining member gets this call before its first view. */
  void (*block)(struct neap_member *member, void *context);

  /** Reports that the flush has ended. */
  void (*unblock)(struct neap_member *member, void *context);

  /** Delivers a request that names no service, from neap_call(), Lua or a JGroups dispatcher, in
   * order with the caller's messages. Answer each `request_id` once with neap_reply() or
   * neap_reply_error(), now or after returning. While 256 requests are unanswered, further ones are
   * rejected. Without this callback, all are refused. `state_request` and `state_begin` wait for
   * the replies to earlier requests, so apply a request before answering it, and answer it even
   * after a rejoin. Do not delay a reply until `writable`, which may follow the transfer. */
  void (*request)(
    struct neap_member *member, int request_id, const struct neap_message *request, void *context);

  /** Reports the outcome of neap_call(), once for each call and at the latest before `closed`. */
  void (*call_done)(struct neap_member *member, const struct neap_call_info *call, void *context);

  /** On a `raft` stack, reports a new leader, or with NULL that this member knows of none. */
  void (*leader)(struct neap_member *member, uint64_t term, const char *leader, void *context);

  void *reserved[32]; /**< Must be zero. */
};

/** A service; see neap_serve(). `args` is the caller's argument, which has been validated, and is
 * nil if there is none. If it is a string or a table, `request` has it as `body` or `table` too. */
typedef void neap_service_callback(struct neap_member *member, int request_id,
  struct neap_value_ref *args, const struct neap_message *request, void *context);

/** Flags for neap_send(). */
enum neap_send_flags {
  NEAP_SEND_OOB = 1,         /**< Out of band: may be delivered before earlier messages. */
  NEAP_SEND_UNRELIABLE = 2,  /**< No retransmission or flow control; may be lost. */
  NEAP_SEND_NO_LOOPBACK = 4, /**< Do not deliver a multicast to its sender. */
  NEAP_SEND_RSVP = 8,        /**< Request an ack from each receiver; `done` reports the outcome. */
};

/** When a receiver acknowledges a message that was sent with NEAP_SEND_RSVP. */
enum neap_ack_policy {
  NEAP_ACK_DEFAULT,    /**< As the parameter rsvp.ack_on says. */
  NEAP_ACK_RECEPTION,  /**< When it has buffered the message. */
  NEAP_ACK_COMPLETION, /**< When it also has all earlier messages of the sender. */
  NEAP_ACK_DELIVERY,   /**< When its callbacks for all of these have returned. */
};

/** For how many members a call or a synchronous multicast waits. An error is not an answer. */
enum neap_wait_mode {
  NEAP_WAIT_DEFAULT = 0,   /**< A call waits for all, and a send as rsvp.wait_for says. */
  NEAP_WAIT_FIRST = 1,     /**< Until one member has answered, or all have failed. */
  NEAP_WAIT_ALL = -1,      /**< Until each member has answered or failed. */
  NEAP_WAIT_MAJORITY = -2, /**< Until more than half have answered, or that is impossible. */
};

/** Options of neap_new_with(). */
struct neap_options {
  /** Non-zero to accept connections from `neap repl --attach`. Setting the environment variable
   * `NEAP_REPL=1` has the same effect. */
  int repl;
  void *reserved[16]; /**< Must be zero. */
};

/** Options of neap_join_with(). Exactly one of `stack` and `stack_text` is required. */
struct neap_join_options {
  const char *stack;      /**< Name of a stack, such as "lan", or the path of a stack file. */
  const char *stack_text; /**< The contents of a stack file. */
  /** Parameters that replace those of the stack, such as "fd_all.timeout=2s". NULL ends the
   * list. */
  const char *const *overrides;
  const char *name;                /**< Name of the member, or NULL to generate one. */
  const struct neap_callbacks *on; /**< The callbacks, or NULL for none. */
  void *context;                   /**< Passed to every callback. */
  /** Up to 512 bytes that all members find in their views, such as the port of a service; or NULL.
   * The stack must contain gms. */
  const void *metadata;
  size_t metadata_len; /**< Length of `metadata`: 1 to 512, or 0 if that is NULL. */
  void *reserved[14];  /**< Must be zero. */
};

/** Options of neap_send_with(). */
struct neap_send_options {
  const char *to;           /**< Name or address of the destination, or NULL to multicast. */
  unsigned flags;           /**< Bitwise OR of `enum neap_send_flags`. */
  enum neap_ack_policy ack; /**< Requires NEAP_SEND_RSVP. */
  /** Deadline, NEAP_NO_TIMEOUT, or 0 for rsvp.timeout (on `raft`, raft.timeout) without
   * progress. Requires NEAP_SEND_RSVP. A message that has timed out may still be delivered. */
  int timeout_ms;
  /** The acks that complete a multicast with NEAP_SEND_RSVP: a number, or an `enum neap_wait_mode`.
   * The sender's own ack counts, and a majority is more than half of the view in which the message
   * is sent. This is not a quorum. The message goes to all members, even if the send fails with
   * NEAP_E_TOO_FEW. Must be 0 on `raft`. */
  intptr_t wait_for;
  void *reserved[7]; /**< Must be zero. */
};

/** Options of neap_call(). */
struct neap_call_options {
  /** Names or addresses of the members to call; NULL ends the list. By default, all are called. */
  const char *const *to;
  enum neap_wait_mode mode; /**< When the call ends. */
  int no_loopback;          /**< Non-zero to omit the caller from a call to all members. */
  int timeout_ms;           /**< Deadline, NEAP_NO_TIMEOUT, or 0 for 5 s without progress. */
  /** The name of the service; see neap_serve(). By default, the request is only bytes. */
  const char *service;
  void *reserved[7]; /**< Must be zero. */
};

/** The value of neap_log_options.rate_limit that turns the limit off. */
#define NEAP_NO_RATE_LIMIT (-1)

/** A record of the log. */
struct neap_log_entry {
  const char *line;   /**< The whole record in the configured format, without a newline. */
  const char *level;  /**< "error", "warning", "info" or "debug". */
  const char *event;  /**< A stable name for the kind of record, such as "view". */
  const char *text;   /**< The message. */
  const char *member; /**< Name of the member that logged it, or NULL. */
  const char *group;  /**< Name of that member's group, or NULL. */
  uint64_t time_ns;   /**< Nanoseconds since 1970. */
};

/** Options of neap_log_configure(). */
struct neap_log_options {
  /** "off", "error", "warning", "info" or "debug". The default is the environment variable
   * `NEAP_LOG`, or else "warning". A second level in it, after a comma, is for simulations. */
  const char *level;
  /** "text" or "json". The default is `NEAP_LOG_FORMAT`, or else "text". */
  const char *format;
  /** Maximum number of records in 10 seconds with the same event, level and member, or
   * NEAP_NO_RATE_LIMIT. The default is 100. */
  int rate_limit;
  /** Receives the records instead of standard error. It runs in neap_step(), neap_log_configure()
   * and neap_free(), and cannot use the instance or its members. A record can arrive after the
   * member callback for the same event, even after `closed`, so keep `context` valid until
   * neap_free() has returned. */
  void (*callback)(const struct neap_log_entry *entry, void *context);
  void *context;      /**< Passed to `callback`. */
  void *reserved[16]; /**< Must be zero. */
};

/** A counter or gauge; see neap_each_metric(). */
struct neap_metric_info {
  const char *name;  /**< The name in the Prometheus text, such as "neap_nakack_sent_total". */
  const char *layer; /**< The layer, such as "nakack"; NULL for a metric of the member itself. */
  const char *attribute; /**< The attribute of the layer, such as "sent". */
  const char *help;      /**< Description. */
  int is_counter;        /**< Non-zero if the value only grows, until the member rejoins. */
  double value;          /**< Times are in seconds, and sizes in bytes. */
  const char *service;   /**< For a metric of calls, the service; otherwise NULL. */
  const char *result;    /**< For a count of calls or synchronous sends, such as "ok"; else NULL. */
};

/** Returns the version of the library that the program has loaded, in the format of NEAP_VERSION.
 * @return A static string. */
NEAP_API const char *neap_version(void);

/** Returns the name of an error code, such as "would block". These are the codes of the Lua API.
 * @param code 0 or an `enum neap_status`.
 * @return A static string: "ok" for 0, and "unknown" for an undefined code. */
NEAP_API const char *neap_strerror(int code);

/** Describes the most recent failure on the calling thread. Successful calls do not reset it.
 * @return A string owned by the library and overwritten by the next failure. Never NULL. */
NEAP_API const char *neap_last_error(void);

/** Returns the code of the most recent failure on the calling thread. Use it after a function has
 * returned NULL.
 * @return An `enum neap_status`, or 0 if nothing has failed. */
NEAP_API int neap_last_status(void);

/** Creates an instance of the library.
 *
 * The location of Neap's Lua modules is compiled in. The environment variable `NEAP_ROOT`, a
 * directory that contains `neap/init.lua`, overrides it.
 * @return The instance, to be freed with neap_free(). NULL (`NEAP_E_SYSTEM`) if LuaJIT or the
 *   modules cannot be loaded, or the system is out of resources. LuaJIT cannot be loaded if the
 *   program has another Lua in the global scope, and also uses a sanitizer, musl or LuaJIT. */
NEAP_API struct neap *neap_new(void);

/** Like neap_new(), with options.
 * @param options The options, or NULL for the defaults. */
NEAP_API struct neap *neap_new_with(const struct neap_options *options);

/** Frees an instance and all its member handles. Members that are still open first leave their
 * groups as with neap_leave(), for which the call waits. In an outage that can take 25 s or more;
 * close the members first to avoid it. No member callback runs, so to handle what has arrived, call
 * neap_leave() and step until `closed` first.
 * @param neap The instance, or NULL to do nothing.
 * @return 0, or a negative code if a leave has failed, and no `closed` callback has said so:
 *   `NEAP_E_TIMEOUT`, `NEAP_E_NO_ANSWER`, `NEAP_E_RESET` or `NEAP_E_CLOSED`. That includes reliable
 *   messages of other members, and services, that it has not handled. neap_last_error() gives their
 *   number or names the destinations, and the instance is freed all the same. `NEAP_E_INVALID` if
 *   called from a callback; nothing is freed then. */
NEAP_API int neap_free(struct neap *neap);

/** Replaces the log settings of an instance.
 * @param neap    The instance.
 * @param options The new settings. A field that is zero restores the default.
 * @return 0, or `NEAP_E_INVALID`, in which case the settings are unchanged. */
NEAP_API int neap_log_configure(struct neap *neap, const struct neap_log_options *options);

/** Creates a member and starts joining a group. The first member to join creates the group.
 *
 * Returns immediately. The `view` callback runs when the join succeeds, and `closed` if it fails.
 * @param neap    The instance that runs the member.
 * @param group   Name of the group.
 * @param stack   Name of a protocol stack, such as "lan", or the path of a stack file.
 * @param name    Name by which the other members address this one, or NULL to generate one.
 * @param on      The callbacks, or NULL for none. The struct is copied.
 * @param context Passed to every callback.
 * @return The member, or NULL. The status is then `NEAP_E_INVALID` if an argument or the stack is
 *   invalid, and `NEAP_E_SYSTEM` if a layer cannot be opened, even if an address is the cause. */
NEAP_API struct neap_member *neap_join(struct neap *neap, const char *group, const char *stack,
  const char *name, const struct neap_callbacks *on, void *context);

/** Like neap_join(), with options.
 *
 * @code
 * const char *overrides[] = {"fd_all.timeout=5s", "fd_all.interval=1s", NULL};
 * struct neap_join_options options = {.stack = "lan", .overrides = overrides, .on = &on};
 * struct neap_member *member = neap_join_with(neap, "chat", &options);
 * @endcode */
NEAP_API struct neap_member *neap_join_with(
  struct neap *neap, const char *group, const struct neap_join_options *options);

/** Returns the name of a member. The string is valid as long as `member`. */
NEAP_API const char *neap_member_name(const struct neap_member *member);

/** Returns the address of a member. The string is valid as long as `member`. It changes if the
 * member has to rejoin. */
NEAP_API const char *neap_member_address(const struct neap_member *member);

/** Returns the view that was last reported to the `view` callback.
 * @return The view, which is valid until the next one is reported or `member` is freed. NULL
 *   (`NEAP_E_NOT_JOINED`) before the first view. */
NEAP_API const struct neap_view_info *neap_member_view(const struct neap_member *member);

/** Queues a message for one member or for the whole group. Never blocks.
 *
 * The stack determines the delivery guarantees. With "lan", messages are retransmitted when lost,
 * and the multicasts of each sender are delivered in the order in which they were sent.
 *
 * With "vsync" and "total", a reliable multicast is delivered in the view that neap_member_view()
 * returned when it was sent, and `NEAP_SEND_OOB` has no effect on it. With "total", all members
 * deliver multicasts in the same order, and a multicast with any other flag than `NEAP_SEND_RSVP`
 * fails with `NEAP_E_REFUSED`.
 *
 * On these stacks, a multicast fails with `NEAP_E_WOULD_BLOCK` during a flush, until the `view`
 * callback for the new view starts. That can happen in any callback, and unlike the Lua API, this
 * function does not keep the message. Put it in a queue of your own, and call a function like this
 * one both then and as the `writable` callback:
 *
 * @code
 * static void send_queued(struct neap_member *member, void *context)
 * {
 *   struct queue *queue = context;
 *   while (queue->first) {
 *     int code = neap_send(member, NULL, queue->first->body, queue->first->len, 0);
 *     if (code == NEAP_E_WOULD_BLOCK) return;
 *     if (code < 0) fprintf(stderr, "%s\n", neap_last_error());
 *     remove_first(queue);
 *   }
 * }
 * @endcode
 *
 * With `NEAP_SEND_RSVP`, `done` accounts for every member of the view that neap_member_view()
 * returns during the call. A call that fails with `NEAP_E_WOULD_BLOCK` has no effect, and the retry
 * is a new call: only the `view` callback reports the members that leave between the two.
 * @param member The sender.
 * @param to     Name or address of the destination, or NULL to multicast. If several members have
 *   the name, it means the newest.
 * @param body   The payload, or NULL for none. Lua members receive it as a string.
 * @param len    Size of the payload in bytes.
 * @param flags  Bitwise OR of `enum neap_send_flags`, or 0.
 * @return 0 if the message was queued; with `NEAP_SEND_RSVP`, a positive request id that is later
 *   passed to `done`. `NEAP_E_WOULD_BLOCK` if the send window or the flow control credits are
 *   exhausted, or during a flush: retry after `writable`. Other errors are `NEAP_E_NOT_JOINED`,
 *   `NEAP_E_CLOSED`, `NEAP_E_NOT_A_MEMBER`, `NEAP_E_TOO_BIG`, `NEAP_E_REFUSED` and
 *   `NEAP_E_INVALID`. */
NEAP_API int neap_send(
  struct neap_member *member, const char *to, const void *body, size_t len, unsigned flags);

/** Like neap_send(), with options.
 *
 * @code
 * struct neap_send_options options = {
 *   .to = "bob", .flags = NEAP_SEND_RSVP, .ack = NEAP_ACK_RECEPTION, .timeout_ms = 500};
 * int request_id = neap_send_with(member, "hello", 5, &options);
 * @endcode
 * @param options The options, or NULL for a plain multicast. */
NEAP_API int neap_send_with(struct neap_member *member, const void *body, size_t len,
  const struct neap_send_options *options);

/** Like neap_send_with(), for a table. Lua members read it as `msg.value`.
 * @param value The table: a result of neap_builder_finish(), or one that has been received. NULL
 *   fails with `NEAP_E_INVALID`, and neap_last_error() then includes the builder's error. */
NEAP_API int neap_send_table(struct neap_member *member, const struct neap_value_ref *value,
  const struct neap_send_options *options);

/** Returns the value of a string key, like Lua's `table[key]`. The functions that read values
 * allocate nothing, and treat NULL or a value of another type as an empty table.
 *
 * @code
 * struct neap_value_ref item = neap_table_get(message->table, "item");
 * if (item.type == NEAP_TYPE_STRING) printf("%.*s\n", (int)item.len, item.string);
 * @endcode
 *
 * A search continues from the previous one, so reading all entries in the order of their keys
 * passes over the table once. Any other search may do so by itself. Each enclosing table that is
 * read passes over it once more.
 * @return The value, or nil if there is none. */
NEAP_API struct neap_value_ref neap_table_get(struct neap_value_ref *table, const char *key);

/** Like neap_table_get(), for a number as the key. The indices of a list start at 1. */
NEAP_API struct neap_value_ref neap_table_at(struct neap_value_ref *table, int64_t index);

/** Reads an entry of a table. In a table that Neap has built, the keys are distinct and in
 * order: false, true, numbers and strings.
 *
 * @code
 * struct neap_value_ref key, value;
 * for (size_t i = 0; neap_table_entry(table, i, &key, &value); i++) use(&key, &value);
 * @endcode
 * @param table    The table.
 * @param position The entry, from 0.
 * @param key      Receives its key, unless NULL.
 * @param value    Receives its value, unless NULL.
 * @return 1, or 0 if there is no such entry. The key and the value are then nil. */
NEAP_API int neap_table_entry(struct neap_value_ref *table, size_t position,
  struct neap_value_ref *key, struct neap_value_ref *value);

/** Returns 1 if `value` is a string that equals `text`, and otherwise 0. */
NEAP_API int neap_value_is(const struct neap_value_ref *value, const char *text);

/** Reads a value from the result of neap_builder_bytes(). Any other bytes are safe too.
 * @param bytes The encoding, which must outlive the value.
 * @param len   Its size in bytes.
 * @param value Receives the value, or nil after an error.
 * @return 0, or `NEAP_E_INVALID` unless the bytes are exactly one value. */
NEAP_API int neap_value_decode(const void *bytes, size_t len, struct neap_value_ref *value);

/** Creates a builder. It belongs to no instance; use it from one thread at a time.
 *
 * @code
 * neap_put_table(builder); // { item = "tea", sizes = { 250 } }
 * neap_put_text(builder, "item");
 * neap_put_text(builder, "tea");
 * neap_put_text(builder, "sizes");
 * neap_put_list(builder);
 * neap_put_number(builder, 250);
 * neap_put_end(builder);
 * neap_put_end(builder);
 * if (neap_send_table(member, neap_builder_finish(builder), NULL) < 0) puts(neap_last_error());
 * @endcode
 *
 * As in Lua, a value has at most 32 levels of tables, and its encoding at most 1,000,000 bytes.
 * The `neap_put` functions return 0, `NEAP_E_TOO_BIG` or `NEAP_E_INVALID`. There is no need to test
 * that: the builder keeps its first error, with which neap_builder_finish() then fails.
 * @return The builder, to be freed with neap_builder_free(). Never NULL. */
NEAP_API struct neap_builder *neap_builder_new(void);

/** Frees a builder and its last value. NULL does nothing. */
NEAP_API void neap_builder_free(struct neap_builder *builder);

/** Adds a copy of any value, even of a whole table. In a table, nil omits the entry, and in a list
 * it skips an index. */
NEAP_API int neap_put(struct neap_builder *builder, const struct neap_value_ref *value);

/** Adds a NUL-terminated string. */
NEAP_API int neap_put_text(struct neap_builder *builder, const char *text);

/** Adds a number. */
NEAP_API int neap_put_number(struct neap_builder *builder, double number);

/** Adds true if `boolean` is non-zero, and otherwise false. */
NEAP_API int neap_put_boolean(struct neap_builder *builder, int boolean);

/** Starts a table. Add each key and then its value, with the keys in any order, and call
 * neap_put_end(). A key is a string, a boolean, or a number other than NaN. */
NEAP_API int neap_put_table(struct neap_builder *builder);

/** Starts a list. Add its values, which get the keys 1, 2, ..., and call neap_put_end(). */
NEAP_API int neap_put_list(struct neap_builder *builder);

/** Ends the innermost table or list. Fails if a key occurs twice or has no value. */
NEAP_API int neap_put_end(struct neap_builder *builder);

/** Completes the value. Whether or not that succeeds, the builder is then ready for the next one.
 * @return The value, which is valid until the next call or neap_builder_free(). NULL after an
 *   error, or (`NEAP_E_INVALID`) if a table is still open or nothing has been added. */
NEAP_API struct neap_value_ref *neap_builder_finish(struct neap_builder *builder);

/** Returns the encoding of the last finished value, for example to store it. Equal values that
 * Neap has built have equal bytes. neap_value_decode() reads them.
 * @param builder The builder.
 * @param len     Receives the size in bytes.
 * @return The bytes, which are valid as long as the value. NULL if there is no such value. */
NEAP_API const void *neap_builder_bytes(const struct neap_builder *builder, size_t *len);

/** Starts a call: sends a request to members, and collects their replies for `call_done`. They may
 * serve it with the `request` callback, with `channel:serve(nil, f)` in Lua, or with a JGroups
 * MessageDispatcher. The request is a multicast, or with `to` a unicast to each member, and keeps
 * its order among the caller's other messages of that kind. A member that has not answered when the
 * call ends may still execute the request.
 *
 * If the options name a `service`, the call goes to the C or Lua function with that name instead,
 * and its argument is `body` as a string, or nil.
 *
 * @code
 * const char *replicas[] = {"ann", "bob", "cho", NULL};
 * struct neap_call_options options = {.to = replicas, .mode = NEAP_WAIT_FIRST};
 * int id = neap_call(member, "get tea", 7, &options);
 * @endcode
 * @param member  The caller.
 * @param body    The request, or NULL for no payload.
 * @param len     Its size in bytes.
 * @param options The options, or NULL to wait for all members.
 * @return A positive id that is later passed to `call_done`. `NEAP_E_WOULD_BLOCK` if no request
 *   can be sent now or 1024 calls are pending: retry after `writable`. Other errors are
 *   `NEAP_E_NOT_JOINED`, `NEAP_E_CLOSED`, `NEAP_E_TOO_BIG` and `NEAP_E_INVALID`. */
NEAP_API int neap_call(struct neap_member *member, const void *body, size_t len,
  const struct neap_call_options *options);

/** Like neap_call(), for a service whose argument is any value. A NULL `value` fails as in
 * neap_send_table().
 *
 * @code
 * struct neap_call_options options = {.to = (const char *[]){"shop", NULL}, .service = "order"};
 * int id = neap_call_value(member, neap_builder_finish(builder), &options);
 * @endcode */
NEAP_API int neap_call_value(struct neap_member *member, const struct neap_value_ref *value,
  const struct neap_call_options *options);

/** Offers a service to neap_call() and to Lua's `channel:call`, or replaces or removes one. Call it
 * right after neap_join(), because requests for an unknown name are refused.
 *
 * The rules of the `request` callback apply to each service. Answer each request once, now or
 * later, with neap_reply_value(), neap_reply() or neap_reply_error(), even after a removal.
 * @param member   The member that serves.
 * @param name     1 to 64 bytes. Names that start with "neap." are reserved.
 * @param callback The service, or NULL to remove it.
 * @param context  Passed to `callback`, instead of the member's context.
 * @return 0, or `NEAP_E_INVALID`. */
NEAP_API int neap_serve(
  struct neap_member *member, const char *name, neap_service_callback *callback, void *context);

/** Answers a request, in or after its callback. The library keeps a reply that flow control holds
 * back, and sends none if the caller has left or does not expect one. The caller of a named service
 * gets a string or nil.
 * @param member     The member that received the request.
 * @param request_id The id that was passed to its callback.
 * @param body       The answer, or NULL for no payload. A Java caller gets a byte array or null.
 * @param len        Its size in bytes.
 * @return 0, or `NEAP_E_CLOSED` if the request has been answered, or the member has closed or
 *   rejoined since. `NEAP_E_TOO_BIG`, or `NEAP_E_MEMORY` if 64 MB of replies are held back;
 *   the caller then gets that error as the reply. */
NEAP_API int neap_reply(struct neap_member *member, int request_id, const void *body, size_t len);

/** Like neap_reply(), for a named service whose result is any value.
 * @return As for neap_reply(). `NEAP_E_INVALID` if `value` is invalid or NULL, as after a builder's
 *   error; the caller then gets that text as an error. `NEAP_E_INVALID` also if the request names
 *   no service; it then stays unanswered. */
NEAP_API int neap_reply_value(
  struct neap_member *member, int request_id, const struct neap_value_ref *value);

/** Answers a request with an error. A Neap caller gets `NEAP_E_RAISED`, and a Java caller a
 * RuntimeException.
 * @param member     The member that received the request.
 * @param request_id The id that was passed to its callback.
 * @param text       One line that explains the error. About 1000 bytes of it are sent.
 * @return 0, or `NEAP_E_CLOSED` as for neap_reply(). */
NEAP_API int neap_reply_error(struct neap_member *member, int request_id, const char *text);

/** Starts waiting until the messages sent so far have reached their destinations. The stack must
 * contain the `rsvp` layer. The request ends with NEAP_E_REFUSED if a destination runs JGroups,
 * which cannot be asked for a confirmation.
 * @param member     The sender.
 * @param to         Name or address of a member, to wait only for the unicasts to it. NULL waits
 *   for all multicasts and unicasts.
 * @param timeout_ms Deadline, NEAP_NO_TIMEOUT, or 0 for the default of a send with NEAP_SEND_RSVP.
 * @return A positive request id that is later passed to `done`, or an error of neap_send(). */
NEAP_API int neap_flush_sent(struct neap_member *member, const char *to, int timeout_ms);

/** On a `raft` stack, starts waiting until `message` has been called for all entries that are
 * committed now. A read of the local state in `done` is then linearizable.
 * @param member     The reader.
 * @param timeout_ms Deadline, NEAP_NO_TIMEOUT, or 0 for raft.timeout without progress.
 * @return A positive request id that is later passed to `done`. `NEAP_E_REFUSED` on other stacks,
 *   `NEAP_E_WOULD_BLOCK` if 4096 requests are in progress, `NEAP_E_CLOSED` or `NEAP_E_INVALID`. */
NEAP_API int neap_read_barrier(struct neap_member *member, int timeout_ms);

/** Runs an operation of a layer, such as "raft.status"; `neap help LAYER.all` lists them.
 *
 * @code
 * char *json;
 * if (neap_run_operation(member, "fd_all.last_heard", NULL, &json) >= 0) puts(json);
 * free(json);
 * @endcode
 *
 * The value is one line of ASCII, with the fields that Lua gets. Durations are numbers of seconds,
 * and sizes of bytes. Integers are exact up to 64 bits, which a parser that uses doubles may round.
 * Bytes that are not UTF-8 become U+FFFD. An empty list or record is `[]`. NaN, infinities and a
 * false element of a list are `null`. An operation without a value gives `true`.
 * @param member    The member.
 * @param operation The layer and the operation, for example "raft.add_voter".
 * @param argument  Its argument, or NULL.
 * @param json      Receives the value as JSON text that the caller frees with free(), or NULL after
 *   an error. Pass NULL to discard the value.
 * @return 0, or 1 if the text is valid but lacks the last elements of a value that took more than
 *   640 kB in the layer. Otherwise the operation's error, such as `NEAP_E_REFUSED`, `NEAP_E_CLOSED`
 *   or `NEAP_E_INVALID`. */
NEAP_API int neap_run_operation(
  struct neap_member *member, const char *operation, const char *argument, char **json);

/** Starts a flush: the group installs a new view, even if its members are the same. All of them
 * have then received every multicast that any of them sent in the old view, which includes those
 * that this member sent before the call. The stack must contain the `flush` layer, as "vsync" and
 * "total" do. Each member gets the callbacks `block`, `view` and `unblock`.
 * @param member     The member that requests the flush.
 * @param timeout_ms Deadline, NEAP_NO_TIMEOUT, or 0 for 30 seconds without progress. The flush
 *   continues after a timeout, and `done` names the members for which it waits.
 * @return A positive request id that is later passed to `done`. `NEAP_E_REFUSED` if the layer is
 *   missing or 1024 requests are in progress. Other errors are `NEAP_E_NOT_JOINED`, `NEAP_E_CLOSED`
 *   and `NEAP_E_INVALID`. */
NEAP_API int neap_flush_group(struct neap_member *member, int timeout_ms);

/** Starts fetching the application state from another member. The stack must contain the
 * `state_transfer` layer, as "state" does, and the member needs a `state_chunk` callback.
 *
 * The callbacks are `state_begin`, any number of `state_chunk`, `state_commit` and `done`.
 * Multicasts are held back in the meantime. Those that the state does not include are delivered
 * afterwards. If the provider fails, `state_abort` is called and the transfer restarts with another
 * member, unless `from` was given.
 *
 * A member that has `state_chunk` and has not founded its group fetches automatically, without a
 * `done`, unless it calls this function in its first `view` callback or before the next step. A
 * later call waits for that fetch, and then runs. `warning` reports if the automatic fetch fails.
 * If no other member has a `state_request` callback, the joiner keeps its own state instead.
 *
 * The requests of calls wait until the state is installed. If the transfer fails, they are refused,
 * except that those to all members are delivered and their replies are discarded. With ordered
 * delivery, a request to all members that precedes the state is delivered in its place, and its
 * reply is discarded too. The fetch waits for unanswered requests, so the old state answers a call
 * to this member that `request` makes, or that `call_done` makes after such a call.
 *
 * Until a fetch succeeds, a joiner provides no state and answers no calls, and its fetches fail
 * even if it is alone. To continue with its local state, it passes its own name as `from`.
 * neap_leave() ends a fetch with `NEAP_E_CLOSED`.
 * @param member     The requester.
 * @param from       Name or address of the provider, or NULL for any other member.
 * @param timeout_ms Deadline, or NEAP_NO_TIMEOUT, which is also the default (0). In any case, the
 *   transfer gives up on a provider that makes no progress for state_transfer.stall_timeout.
 * @return A positive request id that is later passed to `done`. 0 if there is nothing to fetch
 *   because the member is alone or is `from`; no callback follows then. `NEAP_E_REFUSED` if the
 *   layer is missing or an earlier call is in progress. Other errors are `NEAP_E_NOT_JOINED`,
 *   `NEAP_E_CLOSED`, `NEAP_E_NOT_A_MEMBER` and `NEAP_E_INVALID`. */
NEAP_API int neap_get_state(struct neap_member *member, const char *from, int timeout_ms);

/** Sends the next part of the state, in or after the `state_request` callback. Never blocks. Call
 * neap_state_end() after the last part. A member serves one requester at a time.
 *
 * @code
 * // In state_request, after setting `sent` to 0, and in state_writable:
 * int64_t accepted = neap_state_write(member, state + sent, size - sent, size);
 * if (accepted >= 0 && (sent += accepted) == size) neap_state_end(member);
 * @endcode
 * @param member      The provider.
 * @param data        The bytes to send.
 * @param len         Their number.
 * @param total_bytes Size of the whole state, or 0 if unknown.
 * @return The number of bytes accepted. If that is less than `len`, write the rest after
 *   `state_writable`. `NEAP_E_CLOSED` if the transfer has ended. */
NEAP_API int64_t neap_state_write(
  struct neap_member *member, const void *data, size_t len, uint64_t total_bytes);

/** Call this once you have a snapshot of the state, so that multicasts are delivered again.
 *
 * The provider gets no multicasts between `state_request` and this call, or else neap_state_end().
 * If state_transfer.mode is `flush`, it gets no views either. To keep that pause short, copy the
 * state in `state_request`.
 * @param member The provider.
 * @return 0, or `NEAP_E_CLOSED` if the transfer has ended. */
NEAP_API int neap_state_copied(struct neap_member *member);

/** Completes the state after neap_state_write() has accepted all of it.
 * @param member The provider.
 * @return 0, or `NEAP_E_CLOSED` if the transfer had already ended. */
NEAP_API int neap_state_end(struct neap_member *member);

/** Declines a state request, or gives up on a transfer that has started.
 * @param member The provider.
 * @param reason An explanation for the requester.
 * @return 0, or `NEAP_E_CLOSED` if the transfer had already ended. */
NEAP_API int neap_state_refuse(struct neap_member *member, const char *reason);

/** Changes a layer parameter of one running member.
 * @param member    The member to change.
 * @param attribute Layer and parameter, such as "stable.interval"; see `neap help LAYER.all`.
 * @param value     The value as it is written in a stack file, such as "5s".
 * @return 0, or `NEAP_E_INVALID` if the parameter is unknown or cannot be changed at run time, or
 *   if the value is rejected. `NEAP_E_CLOSED` if the member is closed. */
NEAP_API int neap_set(struct neap_member *member, const char *attribute, const char *value);

/** Starts changing a layer parameter at every member of the group. If a member rejects the value,
 * none applies it. The stack must contain the `settings` layer.
 * @param member    The member that proposes the change.
 * @param attribute Layer and parameter, as for neap_set().
 * @param value     The new value, as for neap_set().
 * @return A positive request id that is later passed to `done`, or a negative error code. */
NEAP_API int neap_set_all(struct neap_member *member, const char *attribute, const char *value);

/** Makes one running member match a stack file, as one step. The file is a Lua program, which this
 * call runs. If any change is invalid or needs a restart, nothing changes.
 * @param member The member to change.
 * @param stack  The path of the file, or the name of a stack.
 * @return 0, `NEAP_E_INVALID` if the file has errors, `NEAP_E_REFUSED` if a change is not possible
 *   at run time, or `NEAP_E_CLOSED`. neap_last_error() names the setting. */
NEAP_API int neap_apply(struct neap_member *member, const char *stack);

/** Starts making every member of the group match a stack file, like neap_apply(). Either all
 * members change or none. Values that the file takes from `env` stay each member's own.
 * @param member The member that runs the file and proposes the change.
 * @param stack  As for neap_apply().
 * @return A positive request id that is later passed to `done`, or a negative error code. */
NEAP_API int neap_apply_all(struct neap_member *member, const char *stack);

/** Writes the running configuration as a stack file that extends the member's original one.
 * Each value that is left out, such as one from the environment, causes a warning.
 * @param member    The member whose parameters and layers are saved.
 * @param path      The file to write.
 * @param overwrite Non-zero to replace an existing file.
 * @return 0, `NEAP_E_REFUSED` if the file exists or has been edited since it was loaded, or
 *   another negative error code. */
NEAP_API int neap_save(struct neap_member *member, const char *path, int overwrite);

/** Inserts a layer without a wire header, such as a fault injector, into one running member. No
 * queued message is lost. A change at all members can be made through the member's REPL.
 * @param member The member to change.
 * @param layer  The layer as it is written in a stack file, such as "discard { up = 0.1 }". The
 *   text is run as Lua code, so it must be trusted.
 * @param above  The name of the layer directly above which the new one goes, such as "udp".
 * @return 0, `NEAP_E_INVALID` if the layer or one of its parameters is invalid, `NEAP_E_REFUSED` if
 *   the stack does not allow the change, `NEAP_E_CLOSED`, or the code of a layer that cannot open.
 *   After an error, the layers are unchanged. */
NEAP_API int neap_insert_layer(struct neap_member *member, const char *layer, const char *above);

/** Removes a layer without a wire header from one running member. The layer first passes on the
 * messages that it holds.
 * @param member The member to change.
 * @param name   The name of the layer.
 * @return As for neap_insert_layer(). */
NEAP_API int neap_remove_layer(struct neap_member *member, const char *name);

/** Makes the `encrypt` layer of one running member read its key file again. To switch to a new key,
 * do this at every member and then set "encrypt.key_id" with neap_set_all().
 * @param member The member whose keys are replaced.
 * @return 0, `NEAP_E_SYSTEM` if the file cannot be read, `NEAP_E_CONFIG` if it is malformed,
 *   `NEAP_E_REFUSED` if it lacks the key in use, `NEAP_E_INVALID` if the stack has no such layer,
 *   or `NEAP_E_CLOSED`. After an error, the keys are unchanged. */
NEAP_API int neap_reload_keys(struct neap_member *member);

/** Reads a parameter or a metric of a layer as text.
 * @param member    The member to read from.
 * @param attribute Layer and attribute, such as "stable.interval" or "udp.packets_received".
 * @param value     Receives the NUL-terminated value, as it is written in a stack file, or
 *   `<secret>` for a secret parameter.
 * @param size      Size of `value` in bytes.
 * @return 0, `NEAP_E_TOO_BIG` if the value does not fit, `NEAP_E_INVALID` if there is no such layer
 *   or attribute, or `NEAP_E_CLOSED`. */
NEAP_API int neap_get(struct neap_member *member, const char *attribute, char *value, size_t size);

/** Reads a parameter or a metric of a layer as a number. The metrics of the channel itself, such as
 * `neap_channel_view_members`, belong to no layer; read them with neap_each_metric().
 * @param member    The member to read from.
 * @param attribute Layer and attribute, as for neap_get().
 * @param value     Receives the value. Times are in seconds, sizes in bytes, and booleans 0 or 1.
 *   A keyword such as "auto" is NaN.
 * @return 0, `NEAP_E_INVALID` if the attribute is unknown, secret or not a number, or
 *   `NEAP_E_CLOSED`. */
NEAP_API int neap_get_number(struct neap_member *member, const char *attribute, double *value);

/** Calls a function for each counter and gauge of a member and its layers.
 * @param member  The member to read from.
 * @param visit   The function. `metric` is valid until it returns. It cannot use the instance
 *   or its members.
 * @param context Passed to `visit`.
 * @return 0, or `NEAP_E_CLOSED`. */
NEAP_API int neap_each_metric(struct neap_member *member,
  void (*visit)(const struct neap_metric_info *metric, void *context), void *context);

/** Returns the metrics of all open members in the Prometheus text format.
 * @param neap The instance.
 * @return A string that the caller frees with free(). */
NEAP_API char *neap_prometheus_text(struct neap *neap);

/** Serves the text of neap_prometheus_text() over HTTP at `/metrics`, until neap_free(). Requests
 * are answered in neap_step(). The environment variable `NEAP_METRICS=[ADDRESS:]PORT` makes
 * neap_new() do the same, and fail if the port is in use. Unset the variable before you create a
 * second instance or start a child process that uses Neap.
 * @param neap    The instance.
 * @param address Numeric IPv4 or IPv6 address to listen on, or NULL for 127.0.0.1.
 * @param port    TCP port, or 0 for any free port.
 * @return The port. `NEAP_E_CONFIG` if the address is malformed, `NEAP_E_ADDRESS` if it is in use
 *   or not local, `NEAP_E_SYSTEM` or `NEAP_E_INVALID`. */
NEAP_API int neap_prometheus_serve(struct neap *neap, const char *address, int port);

/** Starts leaving the group gracefully, so that the others install a new view without waiting for
 * failure detection. The member refuses new calls, except those to all members. It runs the
 * callbacks of what has arrived and awaits the replies of its services, and can still send. After
 * that, sends fail with `NEAP_E_CLOSED`. It waits until each destination has confirmed its messages
 * or, with `raft`, until they are committed. It then leaves the view, and delivers what has arrived
 * meanwhile.
 *
 * Keep calling neap_step() until the `closed` callback has run. Its reason is "left", unless one of
 * these steps has made no progress for 25 s by default, or a destination that lacks a message was
 * excluded meanwhile. One that has itself left, or was excluded earlier, does not count.
 * @param member The member that leaves.
 * @return 0, also if the member is already leaving or closed. */
NEAP_API int neap_leave(struct neap_member *member);

/** Closes a member immediately. To the rest of the group this looks like a crash. Accepted messages
 * are transmitted once, and the `warning` callback names the members that have not confirmed them.
 * Use neap_leave() to be sure that they arrive. The `closed` callback follows from neap_step();
 * until then, further calls to neap_close() have no effect.
 * @param member The member to close.
 * @return 0, also if the member is already closed. */
NEAP_API int neap_close(struct neap_member *member);

/** Runs the event loop until the timeout expires, neap_wakeup() is called, or a member has events,
 * such as messages or a view. Runs the callbacks for those events. Must not be called from a
 * callback. Once the callbacks have taken about 5 ms, the remaining events are left for the next
 * call, and neap_fd() is readable.
 * @param neap       The instance.
 * @param timeout_ms Maximum time to wait, in milliseconds, or NEAP_NO_TIMEOUT. 0 does the pending
 *   work without waiting.
 * @return 1 if there is a member whose `closed` callback has not run, 0 if there is none, or
 *   `NEAP_E_INVALID`. */
NEAP_API int neap_step(struct neap *neap, int timeout_ms);

/** Makes the running or the next neap_step() return, and makes neap_fd() readable. It may be called
 * from any thread and from a signal handler, until neap_free() is called. It preserves `errno` and
 * does not set neap_last_error().
 * @param neap The instance.
 * @return 0, or `NEAP_E_INVALID` if `neap` is NULL or belongs to the parent process. */
NEAP_API int neap_wakeup(struct neap *neap);

/** Returns a file descriptor for running Neap inside another event loop. Watch it for reading,
 * level-triggered, and call neap_step() with a timeout of 0 when it is readable. The host needs
 * no timer.
 *
 * @code
 * struct pollfd fd = {.fd = neap_fd(neap), .events = POLLIN};
 * while (neap_step(neap, 0) > 0) poll(&fd, 1, -1);
 * @endcode
 *
 * The descriptor becomes readable when there is I/O, when a timer is due, and when a step or any
 * other call, such as neap_send(), has left work. It may also be readable once without a reason.
 * @param neap The instance.
 * @return The descriptor, which stays the same until neap_free(). Do not read from it or close it.
 */
NEAP_API int neap_fd(struct neap *neap);

/** Returns the time until neap_step() has work even without I/O. Does not itself wait. This is
 * optional, because neap_fd() becomes readable at that time. Any other call may change the value.
 * @param neap The instance.
 * @return Milliseconds, 0 if work is pending, or -1 if no timer is running. */
NEAP_API int neap_wait(struct neap *neap);

#ifdef __cplusplus
}
#endif

#endif
#endif
