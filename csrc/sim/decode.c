/* Decodes packets in transit, for fault rules and human-readable summaries.
 *
 * One registry holds the headers of all stacks in the world. Messages are decoded one at a time
 * into a scratch message that belongs to no stack. Sealed packets are decrypted first, which is
 * possible because the keys of a simulation follow from their ids. */

#include "sim/net.h"

#include "base/alloc.h"
#include "base/text.h"
#include "core/result.h"
#include "debug/header_text.h"
#include "reliable/seqno_list.h"
#include "schema/protocols.h"
#include "wire/sealed.h"

#include <inttypes.h>

void neap_sim_register_headers(struct neap_world *world, const struct neap_header *headers)
{
  struct sim *sim = neap_sim_of(world);
  unsigned slot, form;
  char reason[160];
  while (headers->name &&
         neap_registry_find(&sim->registry, headers->protocol, headers->class, &slot, &form))
    headers++;
  /* Failure (conflicting ids or a full registry) is ignored. Its only effect is that fault rules
   * and the packet log cannot decode these headers. */
  if (headers->name) neap_registry_add(&sim->registry, headers, 0, NULL, reason, sizeof reason);
}

const struct neap_registry *neap_sim_registry(const struct neap_world *world)
{
  return &neap_sim_of(world)->registry;
}

/* Returns the plaintext of a sealed packet that has the given marker, valid until the next call.
 * Returns a null slice for any other packet. */
static struct neap_slice unseal(
  struct sim *sim, struct neap_slice packet, uint16_t marker, struct neap_sealed_header *header)
{
  if (!neap_sealed_read(packet, header) || header->marker != marker) return (struct neap_slice){0};
  sim->plain = neap_realloc(sim->plain, packet.len);
  neap_sealed_peek(packet, header->key_id, sim->plain);
  return (struct neap_slice){sim->plain, packet.len - NEAP_SEAL_OVERHEAD};
}

void neap_sim_decrypt(struct neap_world *world, struct neap_sim_packet *packet)
{
  struct neap_sealed_header header;
  struct neap_slice bytes = {packet->at, packet->len};
  struct neap_slice plain = unseal(neap_sim_of(world), bytes, NEAP_SEALED_PACKET, &header);
  if (!plain.at) return;
  packet->at = plain.at;
  packet->len = plain.len;
}

/* Returns a description of a challenge or reply of the encrypt layer, or NULL for other packets. */
static const char *describe_handshake(struct sim *sim, struct neap_slice packet)
{
  struct neap_sealed_header header;
  struct neap_slice plain = unseal(sim, packet, NEAP_SEALED_HANDSHAKE, &header);
  if (packet.len == NEAP_SEAL_OVERHEAD && neap_sealed_read(packet, &header)) return "encrypt hello";
  if (!plain.len) return NULL;
  if (!(plain.at[0] & NEAP_HANDSHAKE_REPLY)) return "encrypt challenge";
  return plain.at[0] & NEAP_HANDSHAKE_CHALLENGE ? "encrypt reply and challenge" : "encrypt reply";
}

bool neap_sim_decode_begin(
  struct sim *sim, struct decoder *decoder, const uint8_t *bytes, uint32_t len)
{
  struct neap_sealed_header header;
  struct neap_slice plain =
    unseal(sim, (struct neap_slice){bytes, len}, NEAP_SEALED_PACKET, &header);
  decoder->is_sealed = plain.at != NULL;
  if (decoder->is_sealed) {
    decoder->seal_kind =
      header.counter & NEAP_SEALED_MULTICAST ? NEAP_SEAL_MULTICAST : NEAP_SEAL_UNICAST;
    bytes = plain.at;
    len = plain.len;
  }
  if (len < 3) return false;
  /* Accept any wire version, because the stacks of one world may use different ones. */
  uint16_t version = (uint16_t)(bytes[0] << 8 | bytes[1]);
  if (!neap_packet_open(&decoder->packet, &sim->registry, bytes, len, version)) return false;
  decoder->head = bytes;
  decoder->end = decoder->packet.r.at;
  decoder->list = (bytes[2] & NEAP_PACKET_LIST) != 0;
  decoder->first = decoder->end;
  if (sim->scratch_size >= sim->registry.size) return true;
  free(sim->scratch);
  sim->scratch_size = sim->registry.size;
  sim->scratch = neap_calloc(1, sim->scratch_size);
  return true;
}

const struct neap_msg *neap_sim_decode_next(struct sim *sim, struct decoder *decoder)
{
  memset(sim->scratch, 0, sizeof *sim->scratch);
  decoder->begin = decoder->end;
  if (!neap_packet_next(&decoder->packet, sim->scratch, &decoder->arrival)) return NULL;
  decoder->end = decoder->packet.r.at;
  return sim->scratch;
}

/* ---- Packet summaries ---- */

/* Returns true for fields that would lengthen a summary without helping the reader, such as hashes.
 * `neap decode` and the packet details of a report show all fields. */
static bool is_omitted(const struct neap_header *header, const char *field, const void *hdr)
{
  if (!strcmp(field, "type")) return false;
  if (header->protocol == NEAP_EXT_GMS) return strcmp(field, "number") != 0;
  /* Without the position, consecutive multicasts have one prefix, and a ladder combines them. */
  if (header->protocol == NEAP_EXT_FLUSH) return strcmp(field, "view") != 0;
  if (header->protocol == NEAP_EXT_NAKACK)
    return ((const struct neap_nak_ext_hdr *)hdr)->type == NEAP_NAK_CHECKPOINT &&
           strcmp(field, "repairs");
  if (header->protocol != NEAP_EXT_UNICAST) return false;
  const struct neap_uni_ext_hdr *unicast = hdr;
  if (unicast->type == NEAP_UNI_HIGHEST) return strcmp(field, "high") && strcmp(field, "wants_ack");
  /* Of the other types that belong to no connection, only the last has a field of interest. */
  if (unicast->type == NEAP_UNI_PROBE || unicast->type == NEAP_UNI_REPORT ||
      unicast->type == NEAP_UNI_CHECKPOINT)
    return strcmp(field, "repairs") != 0;
  return false;
}

/* Returns true for the header that adds an echo to a NAK, which summaries omit as a detail. */
static bool is_echo(const struct neap_header *header, const void *hdr)
{
  if (header->protocol == NEAP_EXT_NAKACK) return neap_nak_has_echo(hdr);
  return header->protocol == NEAP_EXT_UNICAST &&
         ((const struct neap_uni_ext_hdr *)hdr)->type == NEAP_UNI_ECHO;
}

/* Appends the name of a value, or those of its bits. What has no name stays a number. */
static void add_value(struct neap_text *text, const struct neap_field *names, int64_t number)
{
  for (unsigned i = 0; names && names->values[i].name; i++) {
    const struct neap_value_name *entry = &names->values[i];
    if (number == entry->value) {
      neap_text_add(text, "%s", entry->name);
      return;
    }
    if (!names->is_bits || !(number & entry->value)) continue;
    neap_text_add(text, "%s|", entry->name);
    number -= entry->value;
  }
  neap_text_add(text, "%" PRId64, number);
}

/* `is_only` is true if the message has no header other than this one and the transport's. */
static void add_number(struct neap_text *text, const struct neap_header *header,
  const struct neap_field *field, const void *hdr, bool is_only, struct neap_summary *summary)
{
  if (!neap_field_is_number(field->type) || is_omitted(header, field->name, hdr)) return;
  int64_t number = neap_field_number(field, hdr);
  const char *type_name =
    strcmp(field->name, "type") ? NULL : neap_header_type_name(header, number);
  if (type_name) {
    neap_text_add(text, " %s", type_name);
    /* `types` maps header names to message types. An extension header has the name of the JGroups
     * header that it extends, and must not overwrite that header's entry. */
    if (summary->types && (header->protocol < NEAP_EXT_HEADERS || is_only))
      neap_result_string(summary->types, header->name, type_name);
    return;
  }
  neap_text_add(text, " %s=", field->name);
  if (!summary->prefix_len && !strcmp(field->name, "seqno")) {
    summary->prefix_len = text->len;
    summary->seqno = (uint64_t)number;
  }
  add_value(text, neap_header_enum(header, field->name), number);
}

/* Maximum number of seqno ranges in the summary of a retransmission request. For example, "5 7..9"
 * is two ranges. */
enum { MAX_RANGES_SHOWN = 6 };

static void add_seqnos(struct neap_text *text, struct neap_seqnos *it)
{
  uint64_t seqno = 0, first = 0, last = 0;
  unsigned ranges = 0;
  neap_text_add(text, ", missing");
  for (bool more = true; more;) {
    more = neap_seqnos_next(it, &seqno);
    if (more && ranges && seqno == last + 1) {
      last = seqno;
      continue;
    }
    if (ranges && first == last) neap_text_add(text, " %" PRIu64, first);
    if (ranges && first != last) neap_text_add(text, " %" PRIu64 "..%" PRIu64, first, last);
    first = last = seqno;
    if (more && ++ranges > MAX_RANGES_SHOWN) {
      neap_text_add(text, " ...");
      return;
    }
  }
}

void neap_summarize_message(struct neap_text *text, const struct neap_registry *registry,
  const struct neap_msg *m, const struct neap_decode_info *arrival, struct neap_summary *summary)
{
  bool any = false;
  unsigned headers = 0;
  for (unsigned i = 0; i < arrival->order_count; i++)
    headers += registry->slots[arrival->order[i]].forms[0].protocol != NEAP_P_TP;
  for (unsigned i = 0; i < arrival->order_count; i++) {
    const struct neap_slot *slot = &registry->slots[arrival->order[i]];
    const struct neap_header *header = neap_slot_header(slot, m);
    const void *hdr = neap_slot_at(slot, m);
    unsigned count;
    const struct neap_field *fields = neap_header_fields(header, &count);
    if (header->protocol == NEAP_P_TP) continue; /* Every message has a transport header. */
    if (is_echo(header, hdr)) continue;
    /* The extension follows a heartbeat header, which has the same name and no fields. */
    if (!any || header->protocol != NEAP_EXT_FD_ALL)
      neap_text_add(text, "%s%s", any ? ", " : "", header->name);
    any = true;
    if (header->label) neap_text_add(text, " %s", header->label);
    for (unsigned f = 0; f < count; f++) {
      if (!neap_field_present(&fields[f], hdr)) continue;
      bool is_seqno = neap_field_is_number(fields[f].type) && !strcmp(fields[f].name, "seqno");
      if (header->protocol >= NEAP_USER_HEADERS && !is_seqno)
        neap_field_text(text, summary->world, &fields[f], hdr);
      else
        add_number(text, header, &fields[f], hdr, headers == 1, summary);
    }
  }
  summary->headers_len = text->len;
  struct neap_seqnos requested;
  if (neap_seqnos_of(&requested, m))
    add_seqnos(text, &requested);
  else
    neap_text_add(text, "%s%u B", any ? ", " : "", m->len);
}

const char *neap_sim_describe(
  struct neap_world *world, const uint8_t *at, uint32_t len, char *out, size_t size)
{
  struct sim *sim = neap_sim_of(world);
  struct neap_text text = neap_text_of(out, size);
  struct decoder decoder;
  const char *handshake = describe_handshake(sim, (struct neap_slice){at, len});
  bool any = handshake != NULL;
  if (handshake) {
    neap_text_add(&text, "%s", handshake);
  } else if (neap_sim_decode_begin(sim, &decoder, at, len)) {
    for (; neap_sim_decode_next(sim, &decoder); any = true) {
      if (any) neap_text_add(&text, " | ");
      neap_summarize_message(&text, &sim->registry, sim->scratch, &decoder.arrival,
        &(struct neap_summary){.world = world});
    }
  }
  if (!any) neap_text_add(&text, "%u undecodable bytes", len);
  return out;
}

void neap_sim_summarize(
  struct neap_world *world, const uint8_t *at, uint32_t len, struct neap_result *result)
{
  struct sim *sim = neap_sim_of(world);
  struct decoder decoder;
  const char *handshake = describe_handshake(sim, (struct neap_slice){at, len});
  neap_result_list(result, NULL);
  if (handshake) {
    neap_result_record(result, NULL);
    neap_result_record(result, "types");
    neap_result_string(result, "encrypt", "handshake");
    neap_result_end(result);
    neap_result_string(result, "text", handshake);
    neap_result_uint(result, "body_len", 0);
    neap_result_uint(result, "headers_len", strlen(handshake));
  }
  if (handshake || !neap_sim_decode_begin(sim, &decoder, at, len)) return;
  while (neap_sim_decode_next(sim, &decoder)) {
    char buffer[1024];
    struct neap_text text = neap_text_of(buffer, sizeof buffer);
    struct neap_summary summary = {.types = result, .world = world};
    neap_result_record(result, NULL);
    neap_result_record(result, "types");
    neap_summarize_message(&text, &sim->registry, sim->scratch, &decoder.arrival, &summary);
    neap_result_end(result);
    neap_result_string(result, "text", buffer);
    neap_result_uint(result, "body_len", sim->scratch->len);
    neap_result_uint(result, "headers_len", summary.headers_len);
    if (decoder.arrival.skipped) neap_result_uint(result, "skipped", 1);
    if (summary.prefix_len) {
      neap_result_uint(result, "seqno", summary.seqno);
      neap_result_uint(result, "prefix_len", summary.prefix_len);
    }
    neap_result_end(result);
  }
}
