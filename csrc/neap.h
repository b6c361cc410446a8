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
 * `cc app.c $(pkg-config --cflags --libs neap)`. If you installed with `PREFIX=dir`, first set
 * `PKG_CONFIG_PATH=dir/lib/pkgconfig`. `examples/06-embed.c` is a complete program.
 *
 * **Event loop.** Neap sends, receives and runs timers in neap_step(), the only function that waits
 * for the network. Call it regularly, or the other members will suspect this one and exclude it.
 * To use your own event loop, see neap_fd().
 *
 * **Threads.** Use a `struct neap` and its members from one thread only. Callbacks run on that
 * thread, inside neap_step(). They may call any function except neap_step() and neap_free().
 *
 * **Errors.** A function that fails returns NULL or a negative `enum neap_status`.
 * neap_last_error() then returns a description. Warnings, such as a network outage, are printed to
 * standard error.
 *
 * **Memory.** Arguments are copied before a function returns. Strings, arrays and messages that are
 * passed to a callback are valid until the callback returns.
 *
 * **Plug-ins.** To write a protocol layer instead of an application, define `NEAP_LAYER` before
 * including this header. It then provides the layer API described in `api/plugin.h`. */

#ifndef NEAP_H
#define NEAP_H

#ifdef NEAP_LAYER
#include "api/plugin.h"
#else

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define NEAP_API __attribute__((visibility("default")))

/** An instance of the library: an event loop that runs any number of members. It has a private Lua
 * state, in which it loads stack files and layers written in Lua. */
struct neap;

/** A member of one group, the equivalent of a JGroups channel. The library owns the handle and
 * frees it when the `closed` callback returns, or in neap_free(). */
struct neap_member;

/** Error codes. All are negative. */
enum neap_status {
  NEAP_E_TIMEOUT = -1,      /**< Not all members responded in time. */
  NEAP_E_CLOSED = -2,       /**< The member is closed, or a member involved has left the group. */
  NEAP_E_NOT_JOINED = -3,   /**< The member has not joined yet; wait for the `view` callback. */
  NEAP_E_NOT_A_MEMBER = -4, /**< The destination is not in the current view. */
  NEAP_E_TOO_BIG = -5,      /**< The payload exceeds the maximum size that the stack can send. */
  NEAP_E_WOULD_BLOCK = -6,  /**< Flow control blocks the send; retry after `writable`. */
  NEAP_E_REFUSED = -7,      /**< The request was rejected, or failed for another reason. */
  NEAP_E_INVALID = -100,    /**< An argument or the configuration is invalid. */
};

/** A received message. Copy anything that you need after the `message` callback returns. */
struct neap_message {
  const char *from; /**< Name of the sender. */
  const char *to;   /**< Name of the destination, or NULL for a multicast. */
  const void *body; /**< Payload, or NULL if there is none. An empty payload is not NULL. */
  size_t len;       /**< Size of the payload in bytes. */
  int oob;          /**< Non-zero if the message was sent with NEAP_SEND_OOB. */
};

/** The callbacks of a member. Any of them may be NULL. `context` is the pointer that was passed to
 * neap_join(). */
struct neap_callbacks {
  /** Delivers a message. By default, a member also receives its own multicasts. */
  void (*message)(struct neap_member *member, const struct neap_message *message, void *context);

  /** Reports a new view, that is, a new membership list. The first call completes the join.
   * `id` identifies the view, for example "ann|3". `members` holds `count` names, starting with
   * the coordinator. */
  void (*view)(struct neap_member *member, const char *id, const char *const *members,
    unsigned count, void *context);

  /** Reports that a send that failed with NEAP_E_WOULD_BLOCK can be retried. */
  void (*writable)(struct neap_member *member, void *context);

  /** Reports the outcome of neap_set_all(), or of neap_send() with NEAP_SEND_RSVP. `request_id` is
   * the value that the call returned. `code` is 0 or an enum neap_status. `detail` is never NULL:
   * it lists the members that did not respond, separated by spaces, or explains why a change was
   * rejected, or is empty. */
  void (*done)(
    struct neap_member *member, int request_id, int code, const char *detail, void *context);

  /** Reports that the member is closed. `reason` is the error message if the join or a Lua layer
   * failed, and otherwise "left". This is the last callback; `member` is freed when it returns. */
  void (*closed)(struct neap_member *member, const char *reason, void *context);
};

/** Flags for neap_send(). */
enum neap_send_flags {
  NEAP_SEND_OOB = 1,         /**< Out of band: may be delivered before earlier messages. */
  NEAP_SEND_UNRELIABLE = 2,  /**< Do not retransmit the message if it is lost. */
  NEAP_SEND_NO_LOOPBACK = 4, /**< Do not deliver a multicast to its sender. */
  NEAP_SEND_RSVP = 8,        /**< Request an ack from each receiver; `done` reports the outcome. */
};

/** Creates an instance of the library.
 *
 * The locations of Neap's Lua modules are compiled in. Two environment variables override them:
 * `NEAP_ROOT` is the directory that contains `lua/`, and `NEAP_LIB` the one that contains
 * `neap/core.so`.
 * @return The instance, to be freed with neap_free(). NULL if the modules cannot be loaded or the
 *   system is out of resources. */
NEAP_API struct neap *neap_new(void);

/** Frees an instance and all its member handles. Members that are still open are closed without
 * notifying their groups. Must not be called from a callback.
 * @param neap The instance, or NULL to do nothing. */
NEAP_API void neap_free(struct neap *neap);

/** Describes the most recent failure on the calling thread. Successful calls do not reset it.
 * @return A string owned by the library and overwritten by the next failure. Never NULL. */
NEAP_API const char *neap_last_error(void);

/** Creates a member and starts joining a group. The first member to join creates the group.
 *
 * Returns immediately. The `view` callback runs when the join succeeds, and `closed` if it fails.
 * @param neap    The instance that runs the member.
 * @param group   Name of the group.
 * @param stack   Name of a protocol stack, such as "lan", or the path of a stack file.
 * @param name    Name by which the other members address this one, or NULL to generate one.
 * @param on      The callbacks, or NULL for none. The struct is copied.
 * @param context Passed to every callback.
 * @return The member, or NULL if an argument or the stack is invalid or a socket cannot be
 *   opened. */
NEAP_API struct neap_member *neap_join(struct neap *neap, const char *group, const char *stack,
  const char *name, const struct neap_callbacks *on, void *context);

/** Queues a message for one member or for the whole group. Never blocks.
 *
 * The stack determines the delivery guarantees. With "lan", messages are retransmitted when lost,
 * and the multicasts of each sender are delivered in the order in which they were sent.
 * @param member The sender.
 * @param to     Name of the destination, or NULL to multicast.
 * @param body   The payload, or NULL for none.
 * @param len    Size of the payload in bytes.
 * @param flags  Bitwise OR of `enum neap_send_flags`, or 0.
 * @return 0 if the message was queued; with `NEAP_SEND_RSVP`, a positive request id that is later
 *   passed to `done`. `NEAP_E_WOULD_BLOCK` if the send window or the flow control credits are
 *   exhausted: retry after `writable`. Other errors are `NEAP_E_NOT_JOINED`, `NEAP_E_CLOSED`,
 *   `NEAP_E_NOT_A_MEMBER`, `NEAP_E_TOO_BIG`, `NEAP_E_REFUSED` and `NEAP_E_INVALID`. */
NEAP_API int neap_send(
  struct neap_member *member, const char *to, const void *body, size_t len, unsigned flags);

/** Changes a layer parameter of one running member.
 * @param member    The member to change.
 * @param attribute Layer and parameter, such as "stable.interval". `neap help LAYER` lists them.
 * @param value     The value as it is written in a stack file, such as "5s".
 * @return 0, or `NEAP_E_INVALID` if the parameter is unknown or cannot be changed at run time, or
 *   if the value is rejected. */
NEAP_API int neap_set(struct neap_member *member, const char *attribute, const char *value);

/** Starts changing a layer parameter at every member of the group. If a member rejects the value,
 * none applies it. The stack must contain the `settings` layer.
 * @param member    The member that proposes the change.
 * @param attribute Layer and parameter, as for neap_set().
 * @param value     The new value, as for neap_set().
 * @return A positive request id that is later passed to `done`, or a negative error code. */
NEAP_API int neap_set_all(struct neap_member *member, const char *attribute, const char *value);

/** Reads a parameter or a metric of a layer as text.
 * @param member    The member to read from.
 * @param attribute Layer and attribute, such as "stable.interval" or "udp.packets_received".
 * @param value     Receives the NUL-terminated value, which is truncated if it does not fit.
 * @param size      Size of `value` in bytes.
 * @return 0, or `NEAP_E_INVALID` if there is no such layer or attribute. */
NEAP_API int neap_get(struct neap_member *member, const char *attribute, char *value, size_t size);

/** Starts leaving the group gracefully, so that the others install a new view without waiting for
 * failure detection. Keep calling neap_step() until the `closed` callback has run.
 * @param member The member that leaves. */
NEAP_API void neap_leave(struct neap_member *member);

/** Closes a member immediately. To the rest of the group this looks like a crash. The `closed`
 * callback follows from neap_step(); until then, further calls to neap_close() have no effect.
 * @param member The member to close. */
NEAP_API void neap_close(struct neap_member *member);

/** Runs the event loop until the timeout expires or a member has an event, such as a message or a
 * view. Runs the callback for that event, if one is set. Must not be called from a callback.
 * @param neap       The instance.
 * @param timeout_ms Maximum time to wait, in milliseconds. 0 does the pending work without waiting.
 *   Must not be negative.
 * @return 1 if any member is open, 0 if none is, or `NEAP_E_INVALID` on error. */
NEAP_API int neap_step(struct neap *neap, int timeout_ms);

/** Returns a file descriptor for running Neap inside another event loop.
 *
 * @code
 * struct pollfd fd = {.fd = neap_fd(neap), .events = POLLIN};
 * while (neap_step(neap, 0) > 0) poll(&fd, 1, neap_wait(neap));
 * @endcode
 * @param neap The instance.
 * @return A descriptor that is readable when neap_step() has I/O to process. Do not read from it or
 *   close it. */
NEAP_API int neap_fd(struct neap *neap);

/** Returns the timeout to use when polling neap_fd(). Does not itself wait. The value changes, so
 * call this function before every poll.
 * @param neap The instance.
 * @return Milliseconds until neap_step() must be called, 0 if work is pending, or -1 if no timer is
 *   running. */
NEAP_API int neap_wait(struct neap *neap);

#ifdef __cplusplus
}
#endif

#endif
#endif
