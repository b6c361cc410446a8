/* bind_rights: what layers in Lua call that layers in C have by core/layer.h: texts in headers,
 * digests and lists in events, receipts, admission, the oracle.
 *
 * All of it by FFI, so nothing here runs a turn or raises.  A name or an address is looked up in
 * Lua; here is only who is known by it. */

#include "bind/bind.h"

#include "schema/protocols.h"
#include "debug/oracle.h"

#include <string.h>

/* ---- messages ---- */

/* Copies these bytes to where they live as long as the message: for texts in its headers. */
const char *neap_bind_msg_store_bytes(struct neap_msg *m, const char *bytes, int len)
{
  struct neap_slab *slab = neap_slab_new(m->stack->world, (uint32_t)len);
  memcpy(slab->at, bytes, (size_t)len);
  slab->used = (uint32_t)len;
  slab->parent = m->slab; /* What the message had until now is held by this one. */
  m->slab = slab;
  return (const char *)slab->at;
}

/* A message that came from below goes there again, from this member to `to`: without what the
 * layers below have put on it. */
void neap_bind_msg_redirect(struct neap_layer *layer, struct neap_msg *m, struct neap_peer *to)
{
  const struct neap_registry *registry = &layer->stack->registry;
  for (uint32_t i = 0; i < registry->count; i++)
    if (registry->slots[i].owner > layer->position) m->present &= ~((uint64_t)1 << i);
  neap_msg_set_from(m, neap_self(layer));
  neap_msg_set_to(m, to);
}

void neap_bind_msg_set_from(struct neap_msg *m, struct neap_peer *from)
{
  neap_msg_set_from(m, from);
}

/* FINISHED with this number and time comes to the layer when the message is done with. */
void neap_bind_done_attach(
  struct neap_layer *layer, struct neap_msg *m, uint64_t number, uint64_t time)
{
  neap_done_attach(layer, m, number, time);
}

/* A known header by its ids, or NULL; its fields go to `rows`. */
const struct neap_header *neap_bind_known_header(
  int protocol, int class, const struct neap_field **rows, unsigned *count)
{
  for (const struct neap_header *h = neap_known_headers; h->name; h++) {
    if (h->protocol != protocol || h->class != class) continue;
    *rows = neap_header_fields(h, count);
    return h;
  }
  return NULL;
}

/* ---- members ---- */

/* Who has this address, as text; NULL: nobody that is known. */
struct neap_peer *neap_bind_peer_find(struct neap_layer *layer, const char *text)
{
  struct neap_addr addr;
  return neap_addr_parse(text, &addr) ? neap_peer_find(layer->stack, &addr) : NULL;
}

bool neap_bind_addr_parse(const char *text, struct neap_addr *addr)
{
  return neap_addr_parse(text, addr);
}

/* Place in the view, from 0; -1 outside of it. */
int neap_bind_rank(const struct neap_layer *layer, const struct neap_peer *peer)
{
  return neap_rank(layer->view, peer);
}

/* ---- what events carry ---- */

const struct neap_event_def *neap_bind_event_describe(int kind)
{
  return neap_event_describe((unsigned)kind);
}

int neap_bind_event_find(const char *name)
{
  return neap_event_find(name);
}

const char *neap_bind_event_type_name(unsigned type)
{
  return neap_event_type_name(type);
}

/* Returns the C declaration of a field type, for ffi.typeof. */
const char *neap_bind_event_ctype(unsigned type)
{
#define X(TYPE, name, ctype) #ctype,
  static const char *const ctypes[] = {NEAP_EVENT_FIELD_TYPES(X)};
#undef X
  return ctypes[type];
}

/* Registers an event. Returns NULL, or an error message that is valid until the next call. */
const char *neap_bind_event_register(
  const char *name, unsigned flags, const char *doc, const struct neap_event_field *fields)
{
  static _Thread_local struct neap_error error;
  struct neap_event_def def = {name, flags, doc, fields};
  error.text[0] = 0;
  return neap_event_register(&def, &error) < 0 ? error.text : NULL;
}

struct neap_digest *neap_bind_digest(int room)
{
  return neap_digest_new((uint32_t)room);
}

void neap_bind_digest_add(
  struct neap_digest *digest, struct neap_peer *peer, uint64_t delivered, uint64_t received)
{
  neap_digest_add(
    digest, (struct neap_digest_entry){.peer = peer, .delivered = delivered, .received = received});
}

struct neap_member_list *neap_bind_member_list(int room)
{
  return neap_member_list_new((uint32_t)room);
}

void neap_bind_member_list_add(struct neap_member_list *list, const struct neap_member_info *entry)
{
  neap_member_list_add(list, *entry);
}

/* ---- receipts ---- */

struct neap_receipts *neap_bind_receipts(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t applied)
{
  return neap_receipts_new(layer, peer, applied);
}

void neap_bind_receipts_close(struct neap_receipts *run)
{
  neap_receipts_close(run);
}

/* False: it has one already. */
bool neap_bind_receipt_attach(struct neap_receipts *run, struct neap_msg *m, uint64_t seqno)
{
  if (m->receipts) return false;
  neap_receipt_attach(run, m, seqno);
  return true;
}

void neap_bind_receipt_done(struct neap_receipts *run, uint64_t seqno)
{
  neap_receipt_done(run, seqno);
}

/* False: something of it is out still. */
bool neap_bind_receipts_reset(struct neap_receipts *run, uint64_t applied)
{
  if (run->completion.outstanding) return false;
  neap_receipts_reset(run, applied);
  return true;
}

struct neap_byte_counter *neap_bind_byte_counter(struct neap_layer *layer, struct neap_peer *peer)
{
  return neap_byte_counter_new(layer, peer);
}

/* False: it is counted already. */
bool neap_bind_byte_counter_attach(struct neap_byte_counter *tally, struct neap_msg *m)
{
  if (m->byte_counter) return false;
  neap_byte_counter_attach(tally, m);
  return true;
}

void neap_bind_byte_counter_close(struct neap_byte_counter *tally)
{
  neap_byte_counter_close(tally);
}

/* ---- admission ---- */

void neap_bind_gate_set_limit(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t bytes, uint64_t messages)
{
  neap_gate_set_limit(layer, peer, bytes, messages);
}

/* Bytes, and by `messages` messages, that could be admitted now. */
uint64_t neap_bind_gate_space(struct neap_layer *layer, struct neap_peer *peer, uint64_t *messages)
{
  struct neap_gate_position room = neap_gate_space(layer->stack, peer);
  *messages = room.messages;
  return room.bytes;
}

/* How much was admitted so far: what a horizon is counted from. */
uint64_t neap_bind_gate_admitted(
  struct neap_layer *layer, struct neap_peer *peer, uint64_t *messages)
{
  struct neap_gate_position at = neap_gate_admitted(layer, peer);
  *messages = at.messages;
  return at.bytes;
}

bool neap_bind_gate_admit(struct neap_layer *layer, struct neap_msg *m)
{
  if (!neap_gate_admit(layer->stack, m->to, m->len)) return false;
  m->charge = m->len;
  m->charges = 1;
  return true;
}

void neap_bind_gate_set_rsvp_limit(struct neap_layer *layer, uint64_t horizon)
{
  neap_gate_set_rsvp_limit(layer, horizon);
}

/* ---- the rest ---- */

uint64_t neap_bind_rx_space(const struct neap_layer *layer)
{
  return neap_rx_space(layer);
}

uint64_t neap_bind_pending_value(const struct neap_layer *layer, const struct neap_attr *attr)
{
  return neap_pending_value(layer, attr->at, neap_attr_get(layer, attr).number);
}

void neap_bind_violation(const struct neap_layer *layer, const char *text)
{
  neap_checker_violation(layer, "%s", text);
}
