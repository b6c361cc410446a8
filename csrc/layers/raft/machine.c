/* Applies committed entries: keeps the table of sessions, and passes proposals to the application.
 *
 * A proposal takes effect only if it has the next counter of its session, so it is delivered at
 * most once and in order, however often it is in the log (6.3). A new session expires the least
 * recently used one if there are too many. This depends only on the log, so all members agree.
 *
 * In a snapshot: u64 jump and log_bytes, voters, u8 count, the u64 hashes of the lists, u16 count;
 * for each session: u64 id, nonce, counter and used_at, name, u32 length, parts. */

#include "base/alloc.h"
#include "base/array.h"
#include "layers/raft/raft.h"

/* Entries that may be on their way to the application, or waiting for it. */
enum { MAX_UNAPPLIED = 4096 };

/* ---- Sessions ---- */

static int compare_id(const void *id, const void *session)
{
  uint64_t a = *(const uint64_t *)id, b = ((const struct raft_session *)session)->id;
  return (a > b) - (a < b);
}

static struct raft_session *find_session(const struct raft_machine *machine, uint64_t id)
{
  if (!machine->session_count) return NULL;
  return bsearch(
    &id, machine->sessions, machine->session_count, sizeof *machine->sessions, compare_id);
}

/* Returns the session (borrowed) that was opened with `nonce`, or NULL. */
const struct raft_session *raft_machine_find_nonce(
  const struct raft_machine *machine, uint64_t nonce)
{
  for (uint32_t i = 0; i < machine->session_count; i++)
    if (machine->sessions[i].nonce == nonce) return &machine->sessions[i];
  return NULL;
}

static struct raft_session *add_session(struct raft_machine *machine)
{
  NEAP_ARRAY_RESERVE(machine->sessions, machine->sessions_capacity, machine->session_count + 1);
  return memset(&machine->sessions[machine->session_count++], 0, sizeof *machine->sessions);
}

static void expire_session(struct raft_machine *machine)
{
  struct raft_session *oldest = machine->sessions, *end = oldest + machine->session_count--;
  for (struct raft_session *session = oldest; session < end; session++)
    if (session->used_at < oldest->used_at) oldest = session;
  free(oldest->parts);
  memmove(oldest, oldest + 1, (size_t)(end - oldest - 1) * sizeof *oldest);
}

static void open_session(struct raft_machine *machine, const struct raft_entry *entry)
{
  if (raft_machine_find_nonce(machine, entry->counter)) return;
  while (machine->session_count >= neap_min(entry->session, RAFT_MAX_SESSIONS))
    expire_session(machine);
  struct raft_session *session = add_session(machine);
  session->id = session->used_at = machine->index;
  session->nonce = entry->counter;
  memcpy(session->name, entry->payload.at, entry->payload.len);
}

/* No proposer exceeds the limit, so only a forged proposal is cut short. */
static void add_part(struct raft_session *session, struct neap_slice part)
{
  if (!part.len || session->parts_len + part.len > RAFT_MAX_PROPOSAL) return;
  session->parts = neap_realloc(session->parts, session->parts_len + part.len);
  memcpy(session->parts + session->parts_len, part.at, part.len);
  session->parts_len += part.len;
}

/* ---- Snapshots ---- */

/* Returns the beginning of a snapshot, including its length field. The caller frees the bytes. */
struct neap_slice raft_machine_encode(const struct raft_machine *machine)
{
  const struct raft_session *sessions = machine->sessions;
  size_t size = 24 + RAFT_MAX_VOTERS_BYTES + sizeof machine->lists;
  for (uint32_t i = 0; i < machine->session_count; i++)
    size += 40 + NEAP_NAME_MAX + sessions[i].parts_len;
  uint8_t *bytes = neap_malloc(size);
  struct neap_writer out = {bytes + 4, bytes + size, false};
  neap_write_u64(&out, machine->jump);
  neap_write_u64(&out, machine->log_bytes);
  raft_write_voters(&out, &machine->voters);
  neap_write_u8(&out, (uint8_t)machine->lists.count);
  for (uint32_t i = 0; i < machine->lists.count; i++)
    neap_write_u64(&out, machine->lists.hashes[i]);
  neap_write_u16(&out, (uint16_t)machine->session_count);
  for (uint32_t i = 0; i < machine->session_count; i++) {
    neap_write_u64(&out, sessions[i].id);
    neap_write_u64(&out, sessions[i].nonce);
    neap_write_u64(&out, sessions[i].counter);
    neap_write_u64(&out, sessions[i].used_at);
    raft_write_name(&out, sessions[i].name);
    neap_write_u32(&out, sessions[i].parts_len);
    neap_write_bytes(&out, sessions[i].parts, sessions[i].parts_len);
  }
  uint32_t len = neap_written(&out, bytes);
  neap_write_u32(&(struct neap_writer){bytes, bytes + 4, false}, len - 4);
  return (struct neap_slice){bytes, len};
}

/* Fills an empty machine from the bytes after the length field. Returns false if they are
 * malformed. The caller frees the machine in either case. */
bool raft_machine_decode(struct raft_machine *machine, struct neap_slice bytes)
{
  struct neap_reader in = neap_reader_of(bytes.at, bytes.len);
  machine->jump = neap_read_u64(&in);
  machine->log_bytes = neap_read_u64(&in);
  raft_read_voters(&in, &machine->voters);
  for (unsigned left = neap_read_u8(&in); left; left--)
    raft_lists_add(&machine->lists, neap_read_u64(&in));
  uint32_t count = neap_read_u16(&in);
  if (count > RAFT_MAX_SESSIONS || machine->jump >= RAFT_NUMBER_LIMIT) return false;
  for (; count; count--) {
    struct raft_session *session = add_session(machine);
    session->id = neap_read_u64(&in);
    session->nonce = neap_read_u64(&in);
    session->counter = neap_read_u64(&in);
    session->used_at = neap_read_u64(&in);
    raft_read_name(&in, session->name);
    add_part(session, neap_read_slice(&in, neap_read_u32(&in)));
  }
  return !in.fault && !neap_reader_remaining(&in);
}

void raft_machine_free(struct raft_machine *machine)
{
  for (uint32_t i = 0; i < machine->session_count; i++) free(machine->sessions[i].parts);
  free(machine->sessions);
}

/* ---- Applying ---- */

/* Returns the peer (borrowed) that has proposed an entry, or this member if there is none. Returns
 * NULL while the table of peers is full. `previous` is the last delivery, or NULL. */
static struct neap_peer *find_proposer(
  struct raft *r, const struct raft_entry *entry, const struct neap_msg *previous)
{
  const struct raft_session *session = find_session(&r->machine, entry->session);
  if (entry->kind != RAFT_ENTRY_DATA || !session) return neap_self(&r->layer);
  if (previous && !strcmp(previous->from->name, session->name)) return previous->from;
  return neap_peer_named(&r->layer, session->name);
}

/* Returns the message for a proposal that the entry completes, or NULL. */
static struct neap_msg *apply_proposal(struct raft *r, const struct raft_entry *entry)
{
  struct raft_session *session = find_session(&r->machine, entry->session);
  if (!session || entry->counter != session->counter + 1) return NULL;
  session->counter = entry->counter;
  session->used_at = r->machine.index;
  if (session->id == r->client.session) raft_client_on_committed(r, entry->counter);
  if (entry->kind == RAFT_ENTRY_PART || session->parts) add_part(session, entry->payload);
  if (entry->kind == RAFT_ENTRY_PART) return NULL;
  struct neap_slice body =
    session->parts ? (struct neap_slice){session->parts, session->parts_len} : entry->payload;
  struct neap_msg *m = neap_msg_new_bytes(r->layer.stack, body.at, body.len);
  if (session->parts && !entry->payload.len) m->flags |= NEAP_LITERAL;
  free(session->parts);
  session->parts = NULL;
  session->parts_len = 0;
  return m;
}

/* Applies the entry at machine.index, and adds its message, if it has one, to `batch`. */
static void apply_entry(
  struct raft *r, const struct raft_entry *entry, struct neap_peer *from, struct neap_batch *batch)
{
  struct raft_machine *machine = &r->machine;
  struct neap_msg *m = NULL;
  if (entry->kind == RAFT_ENTRY_PART || entry->kind == RAFT_ENTRY_DATA) {
    m = apply_proposal(r, entry);
  } else if (entry->kind == RAFT_ENTRY_OPEN) {
    const struct raft_session *own = find_session(machine, r->client.session);
    bool may_repeat = own && !own->parts;
    open_session(machine, entry);
    raft_client_on_sessions(r, may_repeat);
  } else if (entry->kind == RAFT_ENTRY_VOTERS) {
    struct neap_reader in = neap_reader_of(entry->payload.at, entry->payload.len);
    raft_read_voters(&in, &machine->voters);
    raft_lists_add(&machine->lists, raft_names_hash(&machine->voters));
  } else if (entry->kind == RAFT_ENTRY_JUMP) {
    machine->jump = (machine->jump + entry->counter) % RAFT_NUMBER_LIMIT;
    neap_receipts_reset(r->receipts, machine->index + machine->jump - 1);
  }
  if (m) {
    neap_msg_set_from(m, from);
    neap_receipt_attach(r->receipts, m, machine->index + machine->jump);
    neap_batch_push(batch, m);
  } else {
    neap_receipt_release(r->receipts, machine->index + machine->jump);
  }
}

/* Delivers committed entries, as far as the application keeps up, and updates r->applied. */
void raft_machine_advance(struct raft *r)
{
  struct raft_machine *machine = &r->machine;
  struct neap_batch batch = {0};
  struct raft_entry entry;
  while (machine->index < r->commit && !raft_snapshot_blocks_delivery(r) &&
         machine->index + machine->jump - r->receipts->applied < MAX_UNAPPLIED &&
         batch.bytes < neap_rx_space(&r->layer) && raft_log_entry(r, machine->index + 1, &entry)) {
    if (entry.kind == RAFT_ENTRY_JUMP && r->receipts->completion.outstanding) break;
    struct neap_peer *from = find_proposer(r, &entry, batch.last);
    if (!from) break; /* Unused peers expire, and each tick tries again. */
    machine->index++;
    machine->log_bytes += RAFT_ENTRY_OVERHEAD + entry.payload.len;
    apply_entry(r, &entry, from, &batch);
  }
  if (raft_is_stopped(r)) neap_batch_free(&batch);
  neap_pass_up(&r->layer, &batch);
  uint64_t applied = r->receipts->applied - machine->jump;
  if (r->snapshot.needs_install || applied == r->applied) return;
  r->applied = applied;
  r->client.advanced_at = r->client.progress_at = raft_now(r);
}
