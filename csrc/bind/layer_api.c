/* FFI functions that give Lua layers the services that C layers get from core/layer.h: messages,
 * peers, events, receipts (notifications that a message was processed) and send limits.
 *
 * They never run a layer or raise a Lua error. A function without a comment has the
 * contract of the function that it calls. */

#include "bind/bind.h"

#include "base/fnv.h"
#include "config/reconfig.h"
#include "core/custody.h"
#include "debug/oracle.h"
#include "schema/protocols.h"
#include "wire/nested.h"

#include <endian.h>
#include <sodium.h>

/* ---- Messages ---- */

/* Returns a copy of `bytes` that lives as long as `m`; see neap_msg_store(). */
NEAP_EXPORT const char *neap_bind_msg_store_bytes(struct neap_msg *m, const char *bytes, int len)
{
  return (const char *)neap_msg_store(m, bytes, (uint32_t)len).at;
}

/* Like neap_bind_msg_store_bytes(), but repeating it with the same bytes takes no more memory. */
NEAP_EXPORT const char *neap_bind_msg_store_once(struct neap_msg *m, const char *bytes, int len)
{
  const struct neap_slab *last = m->slab;
  if (last && last->used == (uint32_t)len && !memcmp(last->at, bytes, last->used))
    return (const char *)last->at;
  return neap_bind_msg_store_bytes(m, bytes, len);
}

/* Prepares a received message for sending: removes the headers of all lower layers, and addresses
 * it from this member to `to`. */
NEAP_EXPORT void neap_bind_msg_redirect(
  struct neap_layer *layer, struct neap_msg *m, struct neap_peer *to)
{
  neap_custody_strip_lower_headers(layer, m);
  neap_msg_set_from(m, neap_self(layer));
  neap_msg_set_to(m, to);
}

NEAP_EXPORT struct neap_msg *neap_bind_msg_unpack(
  struct neap_layer *layer, const char *bytes, int len)
{
  return neap_nested_unpack(layer, (struct neap_slice){(const uint8_t *)bytes, (uint32_t)len});
}

/* Returns the 64-bit FNV-1a hash of a string. */
NEAP_EXPORT uint64_t neap_bind_fnv64(const char *text, size_t len)
{
  return neap_fnv64(NEAP_FNV64_BASIS, text, len);
}

/* Continues `hash`, which starts as 0, with an integer and a string. The result is an integer below
 * 2^52, which a Lua number holds exactly: the string's SipHash, keyed with the other two. */
NEAP_EXPORT double neap_bind_hash(uint64_t hash, uint64_t number, const char *text, size_t len)
{
  uint64_t key[2] = {htole64(hash), htole64(number)}, result;
  crypto_shorthash((uint8_t *)&result, (const uint8_t *)text, len, (const uint8_t *)key);
  return (double)(le64toh(result) >> 12);
}

/* Returns the name of an enum neap_field_type, as written in header declarations. */
NEAP_EXPORT const char *neap_bind_field_type_name(unsigned type)
{
  return neap_field_type_names[type];
}

/* Returns the C type that stores a field of the given enum neap_field_type. */
NEAP_EXPORT const char *neap_bind_field_ctype(unsigned type)
{
#define X(name, ctype) #ctype,
  static const char *const ctypes[] = {NEAP_FIELD_TYPES(X)};
#undef X
  return ctypes[type];
}

/* ---- Peers ---- */

/* Returns the peer (borrowed) with the address `text`, or NULL if it is malformed or unknown. */
NEAP_EXPORT struct neap_peer *neap_bind_peer_find(struct neap_layer *layer, const char *text)
{
  struct neap_addr addr;
  return neap_addr_parse(text, &addr) ? neap_peer_find(layer->stack, &addr) : NULL;
}

/* Like neap_bind_peer_find(), but creates an unknown peer if there is space for it. */
NEAP_EXPORT struct neap_peer *neap_bind_peer_intern(struct neap_layer *layer, const char *text)
{
  struct neap_addr addr;
  return neap_addr_parse(text, &addr) ? neap_peer_intern(layer->stack, &addr) : NULL;
}

/* Like neap_peer_named(), but returns NULL if `text` is an address. */
NEAP_EXPORT struct neap_peer *neap_bind_peer_named(struct neap_layer *layer, const char *text)
{
  struct neap_addr addr;
  return neap_addr_parse(text, &addr) ? NULL : neap_peer_named(layer, text);
}

/* Returns the 0-based rank of `peer` in the layer's view, or -1 if it is not a member. */
NEAP_EXPORT int neap_bind_rank(const struct neap_layer *layer, const struct neap_peer *peer)
{
  return neap_rank(layer->view, peer);
}

/* ---- Progress ---- */

NEAP_EXPORT void neap_bind_note_received(struct neap_peer *peer, bool is_multicast)
{
  neap_note_received(peer, is_multicast);
}

NEAP_EXPORT void neap_bind_note_acked(struct neap_peer *peer, bool is_multicast)
{
  neap_note_acked(peer, is_multicast);
}

NEAP_EXPORT void neap_bind_note_alive(struct neap_peer *peer)
{
  neap_note_alive(peer);
}

NEAP_EXPORT void neap_bind_note_round_trip(
  struct neap_peer *peer, uint64_t base_rtt, uint64_t base_reply_time, uint64_t reply_time)
{
  neap_note_round_trip(peer, base_rtt, base_reply_time, reply_time);
}

/* ---- Events and their fields ---- */

/* Returns the C declaration of a field type, for ffi.typeof. */
NEAP_EXPORT const char *neap_bind_event_ctype(unsigned type)
{
#define X(TYPE, name, ctype) #ctype,
  static const char *const ctypes[] = {NEAP_EVENT_FIELD_TYPES(X)};
#undef X
  return ctypes[type];
}

/* Registers an event type that is declared in Lua. Returns NULL on success, or an error message
 * that is valid until the next call. */
NEAP_EXPORT const char *neap_bind_event_register(
  const char *name, unsigned flags, const char *doc, const struct neap_event_field *fields)
{
  static thread_local struct neap_error error;
  struct neap_event_def def = {name, flags, doc, fields};
  error.text[0] = 0;
  return neap_event_register(&def, &error) < 0 ? error.text : NULL;
}

NEAP_EXPORT void neap_bind_digest_add(
  struct neap_digest *digest, struct neap_peer *peer, uint64_t delivered, uint64_t received)
{
  neap_digest_add(
    digest, (struct neap_digest_entry){.peer = peer, .delivered = delivered, .received = received});
}

NEAP_EXPORT void neap_bind_member_list_add(
  struct neap_member_list *list, const struct neap_member_info *entry)
{
  neap_member_list_add(list, *entry);
}

/* ---- Tracking which messages, and how many bytes, have been processed ---- */

/* Tags `m` so that `seqno` is reported to `receipts` when the application has finished with the
 * message. Returns false, and does nothing, if `m` already has such a tag. */
NEAP_EXPORT bool neap_bind_receipt_attach(
  struct neap_receipts *receipts, struct neap_msg *m, uint64_t seqno)
{
  if (m->receipts) return false;
  neap_receipt_attach(receipts, m, seqno);
  return true;
}

NEAP_EXPORT void neap_bind_receipt_done(struct neap_receipts *receipts, uint64_t seqno)
{
  neap_receipt_release(receipts, seqno);
}

/* Restarts the tracking of processed messages, with `applied` as the highest processed seqno.
 * Returns false, and does nothing, if a tracked message is still being processed. */
NEAP_EXPORT bool neap_bind_receipts_reset(struct neap_receipts *receipts, uint64_t applied)
{
  if (receipts->completion.outstanding) return false;
  neap_receipts_reset(receipts, applied);
  return true;
}

/* Tags `m` so that its size is added to `counter` when the message has been consumed. Returns
 * false, and does nothing, if `m` already has a byte counter. */
NEAP_EXPORT bool neap_bind_byte_counter_attach(
  struct neap_byte_counter *counter, struct neap_msg *m)
{
  if (m->byte_counter) return false;
  neap_byte_counter_attach(counter, m);
  return true;
}

/* ---- Flow control limits on sending ---- */

/* Returns false, and does nothing, if the layer would take the place of a built-in layer in
 * stack->gate.owners. Those may set their first limit later, and assert that there is a place. */
NEAP_EXPORT bool neap_bind_gate_set_limit(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t bytes, uint64_t messages)
{
  unsigned lua_owners = 0;
  for (unsigned i = 0; i < NEAP_GATE_OWNERS; i++) {
    const struct neap_layer *owner = layer->stack->gate.owners[i];
    lua_owners += owner && owner->class->open == layer->class->open;
  }
  if (!layer->gate_owner && lua_owners >= NEAP_GATE_OWNERS - NEAP_GATE_BUILTIN_OWNERS) return false;
  neap_gate_set_limit(layer, peer, bytes, messages);
  return true;
}

/* Returns how many more bytes flow control allows to be sent to `peer` (NULL: multicast). Stores
 * the number of messages allowed in `*messages`. */
NEAP_EXPORT uint64_t neap_bind_gate_space(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t *messages)
{
  struct neap_gate_position space = neap_gate_space(layer->stack, peer);
  *messages = space.messages;
  return space.bytes;
}

/* Returns the total bytes that flow control has admitted for sending to `peer` (NULL: multicast).
 * Stores the total number of messages in `*messages`. */
NEAP_EXPORT uint64_t neap_bind_gate_admitted(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t *messages)
{
  struct neap_gate_position admitted = neap_gate_admitted(layer, peer);
  *messages = admitted.messages;
  return admitted.bytes;
}

/* ---- Other services ---- */

NEAP_EXPORT uint64_t neap_bind_rx_space(const struct neap_layer *layer)
{
  return neap_rx_space(layer);
}

NEAP_EXPORT uint64_t neap_bind_pending_value(
  const struct neap_layer *layer, const struct neap_attr *attr)
{
  return neap_pending_value(layer, attr->at, neap_attr_get(layer, attr).number);
}

NEAP_EXPORT void neap_bind_violation(const struct neap_layer *layer, const char *text)
{
  neap_checker_violation(layer, "%s", text);
}

NEAP_EXPORT double neap_bind_layer_now(const struct neap_layer *layer)
{
  return (double)neap_now(layer);
}
