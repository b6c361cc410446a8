/* Explaining why the messages of a Neap member with other layers are dropped.
 *
 * A member's address has a hash of its stack's signature (core/signature.h). If that differs from
 * the local one, receive.c passes up only the member's discovery messages. The hash cannot say what
 * differs, so the transports exchange their signatures, and both report the difference:
 *
 *   receiver                              sender
 *      |<------------ any message ----------|    dropped
 *      |------------- SIGNATURE_REQ ------->|    with the receiver's signature
 *      |<------------ SIGNATURE ------------|
 *
 * There is no timer. If the exchange fails, a later message of the sender starts it again.
 *
 * The body of both messages is the member's name, followed by a u32 hash and a name for each layer.
 * Names are `utf` fields. */

#include "layers/transport/transport.h"

#include "core/signature.h"
#include "wire/compat.h"

/* Minimum time between two signatures sent to the same member. An incompatible joiner runs
 * discovery for about a second, so there is time to repeat a failed exchange several times. */
#define SEND_INTERVAL NEAP_MS(100)

static void get_own_signature(const struct neap_stack *stack, struct neap_signature *signature)
{
  signature->count = 0;
  for (uint32_t i = 0; i < stack->count; i++) {
    const struct neap_class *class = stack->layers[i]->class;
    neap_signature_add(signature, class->name, neap_signature_hash_class(class));
  }
}

static void write_name(struct neap_writer *w, const char *name)
{
  struct neap_slice text = neap_text_slice(name);
  neap_write_u16(w, (uint16_t)text.len);
  neap_write_bytes(w, text.at, text.len);
}

static void read_name(struct neap_reader *r, char name[NEAP_NAME_MAX])
{
  struct neap_slice bytes = neap_read_slice(r, neap_read_u16(r));
  struct neap_text text = neap_text_of(name, NEAP_NAME_MAX);
  neap_text_add_printable(&text, bytes.at, bytes.len);
}

/* Sends the local signature at a limited rate. In a stack without discovery, the physical address
 * of `to` may be unknown, so the signature goes to the source of the packet being received. */
static void send_signature(struct neap_transport *t, struct neap_peer *to, uint8_t type)
{
  struct neap_stack *stack = t->layer.stack;
  struct neap_addr_entry *p = neap_peer_state(&t->layer, to);
  if (!neap_rate_limit_allow(&p->signature_limit, neap_now(&t->layer), SEND_INTERVAL)) return;
  struct neap_signature own;
  uint8_t bytes[2 * sizeof own];
  struct neap_writer w = {bytes, bytes + sizeof bytes, false};
  get_own_signature(stack, &own);
  write_name(&w, stack->self->name);
  for (uint32_t i = 0; i < own.count; i++) {
    neap_write_u32(&w, own.entries[i].hash);
    write_name(&w, own.entries[i].name);
  }
  struct neap_addr_entry source = {.peer = to, .physical_addr = *t->source};
  neap_transport_send_control(t, &source, &(struct neap_tp_ext_hdr){.type = type},
    (struct neap_slice){bytes, neap_written(&w, bytes)}, stack->world->background);
}

/* Compares the signature in `m` with the local one, and stores a description of the difference in
 * the sender's peer. Returns false if the signature is malformed or does not differ. */
static bool store_difference(struct neap_transport *t, const struct neap_msg *m)
{
  struct neap_reader r = neap_reader_of(m->body, m->len);
  struct neap_signature own, other = {0};
  char member[NEAP_NAME_MAX], layer[NEAP_NAME_MAX];
  read_name(&r, member);
  while (!r.fault && neap_reader_remaining(&r)) {
    uint32_t hash = neap_read_u32(&r);
    read_name(&r, layer);
    neap_signature_add(&other, layer, hash);
  }
  if (r.fault) return false;
  if (!m->from->name[0]) neap_peer_set_name(m->from, member, (uint32_t)strlen(member));

  char buffer[NEAP_EVENT_TEXT];
  struct neap_text text = neap_text_of(buffer, sizeof buffer);
  get_own_signature(t->layer.stack, &own);
  if (!neap_signature_differs(&other, member, &own, neap_self(&t->layer)->name, &text))
    return false;
  neap_peer_set_stack_difference(m->from, buffer);
  return true;
}

/* Warns if the received message has a header for which this stack has no layer. Until the sender's
 * signature arrives, that is the only clue to how the stacks differ. */
static void warn_missing_header(
  struct neap_transport *t, struct neap_peer *from, const struct neap_decode_info *arrival)
{
  char name[NEAP_ADDR_TEXT];
  if (!arrival->missing_protocol || !neap_may_warn(&t->header_warnings, neap_now(&t->layer)))
    return;
  const struct neap_header *known =
    neap_known_header(arrival->missing_protocol, arrival->missing_class);
  neap_warn(&t->layer, from,
    "dropping messages from %s, whose layers differ: this stack has no layer for header %u (%s)",
    neap_peer_text(from, name), arrival->missing_protocol, known ? known->name : "user-defined");
}

/* Handles a message (borrowed) from a member with another signature. */
void neap_transport_on_other_stack(
  struct neap_transport *t, const struct neap_msg *m, const struct neap_decode_info *arrival)
{
  struct neap_peer *from = m->from;
  const struct neap_tp_ext_hdr *hdr = neap_tp_ext_hdr_get(m, &t->layer);
  if (hdr && (hdr->type == NEAP_TP_SIGNATURE_REQ || hdr->type == NEAP_TP_SIGNATURE)) {
    if (!store_difference(t, m))
      neap_transport_count_bad(t, NEAP_FAULT_VALUE);
    else if (hdr->type == NEAP_TP_SIGNATURE_REQ)
      send_signature(t, from, NEAP_TP_SIGNATURE);
  } else if (!from->stack_difference) {
    send_signature(t, from, NEAP_TP_SIGNATURE_REQ);
    warn_missing_header(t, from, arrival);
  }
  if (from->stack_difference) neap_compat_report_stack(&t->layer, from);
}
