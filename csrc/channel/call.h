/* Calls: a request to one or more members, each of which sends a reply.
 *
 * Requests and replies are messages with the header of JGroups' RequestCorrelator, so a Java
 * MessageDispatcher can be either end. The header's `correlator` field says what the payload is
 * (enum neap_correlator). Message callbacks never see such messages.
 *
 *     caller                                      called member
 *     neap_channel_call
 *     neap_channel_send        --- request -->    inbox, in order with the caller's messages
 *                                                 neap_channel_accept
 *                                                 neap_channel_dispatch
 *     (on arrival)             <--- reply ----    neap_channel_reply, at any later time
 *     delivery queue: `call`
 *
 * The caller sends the requests itself, so that they pass the gate and any queue of blocked sends
 * like its other messages. Replies that would block wait in the channel instead. A reply, or a
 * request for inspection, does not enter an inbox. A suspended callback can therefore call the
 * sender of its message, and a member that is stuck can still be inspected.
 * Both also pass a closed barrier and, up to a limit, a full gate.
 *
 * To the layers, a request is applied once it has been accepted. Otherwise a stuck service would
 * fill the caller's send window. State transfers account for running services; see pause.c.
 *
 * The payloads of a named call are values in the encoding of schema/value.h. The request has two,
 * the name of the service and its argument, and the reply has the result. If a service with or
 * without a name has several results, the reply has the type RESULTS, and a value for each. A
 * caller below NEAP_LEVEL_RESULTS gets an ordinary reply with the first instead.
 *
 * An error reply to a JGroups member is a serialized Java exception. To a Neap member, it is the
 * negated error code in one byte, followed by a text. The code implies whether the service has run.
 *
 * The default timeout counts from the latest progress of the request. When it ends while unicasts
 * from a called member are arriving, the reply may be among them or behind them. The caller then
 * sends a PING, and those unicasts count as progress until the ECHO, which follows any reply.
 * They do not count if the request is stuck, or if the unicasts of either direction have long been
 * stuck at one message, because the ECHO may then never come.
 *
 * Invariant: each result of a call is settled by a reply, the member's departure, a merge, a
 * connection reset, the timeout, the stack's closing, or the other results. */

#ifndef NEAP_CHANNEL_CALL_H
#define NEAP_CHANNEL_CALL_H

#include "base/list.h"
#include "core/byte_map.h"
#include "core/progress.h"
#include "core/rate_limit.h"
#include "core/stack.h"

struct neap_channel;

/* How many of the called members must answer without an error. */
enum neap_call_mode { NEAP_CALL_ALL, NEAP_CALL_FIRST, NEAP_CALL_MAJORITY };

/* Whether a member has run the service. */
enum neap_call_status { NEAP_CALL_NOT_RUN, NEAP_CALL_UNKNOWN, NEAP_CALL_RAN };

enum {
  NEAP_CALL_TIMEOUT_SECONDS = 5, /* The default of both APIs. */
  NEAP_CALL_PENDING = 1,         /* The code of a result that is not known yet. */
  NEAP_CALL_SEVERAL = 2,         /* The code for neap_channel_reply with several results. */
  NEAP_CALL_NAME_MAX = 64,       /* Maximum length of the name of a service. */
  NEAP_CALL_ERROR_SIZE = 1024,   /* Maximum size of the explanation of an error reply. */
};

/* What became of a call at one member. It does not refer to the stack, and can outlive it. */
struct neap_call_result {
  struct neap_addr addr; /* Null if the member is not in the view. */
  char name[NEAP_ADDR_TEXT], address[NEAP_ADDR_TEXT];
  bool is_superseded; /* A newer member has the same name. */
  bool has_several;   /* `data` is a sequence of values, which are not validated. */
  uint8_t status;     /* enum neap_call_status */
  int code;           /* NEAP_CALL_PENDING, 0 for an answer, or a negative code. */
  /* Owned, and followed by a NUL: the answer, or the explanation of `code`. May be NULL. */
  char *data;
  uint32_t len;
  struct neap_transit transit;
  uint64_t seqno; /* The end of the request's stream at the first look after the send; or 0. */
  bool was_pinged, awaits_echo;
};

struct neap_call {
  struct neap_link link; /* In neap_calls.pending, until the call ends. */
  struct neap_channel *channel;
  struct neap_progress_timer limit;
  uint64_t id, timeout, started_at, progress_at;
  uint8_t mode;      /* enum neap_call_mode */
  bool is_multicast; /* One multicast carries the request. Otherwise each member gets a unicast. */
  bool is_named;     /* The payloads are values. */
  bool is_from_handler;     /* See neap_call_args. */
  bool is_for_c_api;        /* For use by libneap, whose Lua state can make calls too. */
  int lua_id;               /* For use by Lua. */
  int wait_index;           /* Set by the API: the call's record in waits.h. */
  uint64_t wait_started_at; /* By the world's clock, which unlike the member's does not drift. */
  uint32_t needed, answered, unsettled;
  uint32_t first; /* Index of the first answer to arrive, if `answered` is not 0. */
  /* NEAP_CALL_PENDING, 0 if enough members have answered, or the code of a member that has not. */
  int code;
  char *detail; /* Owned. For a negative `code`, names the members that have failed. */
  uint32_t count;
  struct neap_call_result *results; /* Owned; `count` entries. */
};

/* What happens to requests because this member fetches its state; see call_hold.c. */
enum neap_call_hold {
  NEAP_HOLD_NONE,
  NEAP_HOLD_ALL,       /* The fetch is running. */
  NEAP_HOLD_INSTALLED, /* It has succeeded, and the multicasts that it held back are arriving. */
  NEAP_HOLD_FAILED,    /* It has failed, and those multicasts are arriving. */
};

/* A service of either API. */
struct neap_service {
  int lua_id;             /* Positive for a Lua function. */
  void (*callback)(void); /* Otherwise, a callback of the C API and its argument. */
  void *context;
};

/* A channel's calls in both directions. */
struct neap_calls {
  struct neap_link pending;      /* Owned struct neap_call, oldest first. */
  struct neap_link unanswered;   /* Owned; the requests that the application has accepted. */
  struct neap_link unsent;       /* Owned; replies that could not be sent yet, oldest first. */
  struct neap_byte_map services; /* A struct neap_service by its name, which may be empty. */
  uint32_t pending_count, unanswered_count, unsent_count;
  uint32_t awaited_count; /* Unanswered requests for which a state transfer waits or has waited. */
  uint32_t queued_inspections; /* Requests for inspection in the delivery queue. */
  uint64_t unsent_bytes;
  uint8_t hold; /* enum neap_call_hold */
  /* The requests that wait: those that were taken from an inbox, newest first, and the unicasts
   * that have arrived since the fetch began, oldest first. */
  struct neap_batch held_from_inbox, held_on_arrival;
  uint64_t last_call_id;
  uint64_t dropped; /* Requests and replies that were malformed, or exceeded a limit. */
  struct neap_rate_limit warning_limit;
  struct neap_timer retry_timer; /* Sends the unsent replies. */
};

/* ---- Calling ---- */

/* The arguments of neap_channel_call. */
struct neap_call_args {
  const char *const *to; /* `to_count` names or addresses, or NULL for all members. */
  uint32_t to_count;
  bool no_loopback;     /* Omit this member if `to` is NULL. */
  bool is_from_handler; /* A service or a message callback is waiting for the call. */
  uint8_t mode;         /* enum neap_call_mode */
  uint16_t correlator;  /* enum neap_correlator */
  uint32_t len;         /* Size of the request. */
  uint64_t timeout;     /* In ns, or NEAP_TIMEOUT_NONE or NEAP_TIMEOUT_DEFAULT. */
};

/* Starts a call, and stores it in *call. While its code is NEAP_CALL_PENDING, the caller sends the
 * request with neap_channel_send: as a multicast if `is_multicast` is set, and otherwise to each
 * member whose result is pending. The call comes out of neap_channel_next when it has ended, and is
 * borrowed until then. Once it has ended, a send of its request fails with NEAP_NO_ANSWER.
 *
 * Returns 0, NEAP_NOT_JOINED, NEAP_CLOSED, NEAP_TOO_BIG, NEAP_WOULD_BLOCK if too many calls are
 * pending, or NEAP_REFUSED if `to` has more entries than a view can or the stack has consensus. */
NEAP_EXPORT int neap_channel_call(
  struct neap_channel *channel, const struct neap_call_args *args, struct neap_call **call);

/* Settles one result with a negative code and an explanation, unless it is settled already. */
void neap_call_fail_member(struct neap_call *call, uint32_t index, int code, const char *detail);

/* Frees a call that has come out of neap_channel_next, or cancels one that is pending. */
NEAP_EXPORT void neap_call_free(struct neap_call *call);

/* ---- Serving ---- */

/* Returns true if a message from an inbox is for neap_channel_accept, and not for a callback. */
static inline bool neap_msg_is_call(const struct neap_msg *m)
{
  return (m->present & NEAP_CALL_HEADERS) != 0;
}

/* Tests whether the request `m` is for a service with a name. */
bool neap_request_is_named(const struct neap_msg *m);

/* Tests whether the name of a service belongs to Neap. */
static inline bool neap_is_reserved_service(const char *name)
{
  return !strncmp(name, "neap.", 5);
}

/* Adds or replaces the service with a name of up to NEAP_CALL_NAME_MAX bytes. NULL removes it. */
NEAP_EXPORT void neap_channel_set_service(
  struct neap_channel *channel, const char *name, uint32_t len, const struct neap_service *service);

/* Takes up the request `m`, which is borrowed. Returns a positive id that the caller must pass to
 * neap_channel_reply once. Returns 0 if there is nothing to do, because the request is for other
 * members, malformed or has been refused. It also does so during a fetch. The request then comes
 * out of its inbox again if it is to run. */
NEAP_EXPORT int neap_channel_accept(struct neap_channel *channel, const struct neap_msg *m);

/* The results of neap_channel_dispatch. */
struct neap_dispatch {
  struct neap_service service;
  /* The encoded argument, which is not validated, or the payload of a request without a name. */
  struct neap_slice args;
  char refusal[NEAP_ADDR_TEXT + 2 * NEAP_CALL_NAME_MAX + 64];
};

/* Finds the service for an accepted request. If there is none, returns false. The caller then
 * replies with NEAP_REFUSED and `refusal`, so that a replay, which has no services, repeats it. */
NEAP_EXPORT bool neap_channel_dispatch(
  struct neap_channel *channel, const struct neap_msg *m, struct neap_dispatch *dispatch);

/* Makes a leave not wait for the reply to an accepted request, because its service waits for it. */
NEAP_EXPORT void neap_channel_excuse_service(struct neap_channel *channel, int request_id);

/* Returns the enum neap_correlator of an unanswered request, or 0 if the request is unknown. */
int neap_channel_correlator_of(struct neap_channel *channel, int request_id);

/* Tests whether the caller of an unanswered request understands a reply with several results. */
NEAP_EXPORT bool neap_channel_may_reply_several(struct neap_channel *channel, int request_id);

/* Answers a request with `len` bytes, or with no payload if `body` is NULL. If `code` is negative,
 * reports that error instead, and `body` explains it. Sends nothing if the caller expects no reply.
 * With NEAP_CALL_SEVERAL instead of 0, `body` is a sequence of values.
 *
 * Returns 0, or NEAP_CLOSED if the request is unknown, for example because the stack has closed. A
 * reply that is NEAP_TOO_BIG, or NEAP_MEMORY because too many wait, is replaced by that error,
 * which is also returned. */
NEAP_EXPORT int neap_channel_reply(
  struct neap_channel *channel, int request_id, int code, const void *body, size_t len);

#endif
